//! The volume of the leader, or in every second round those of all nodes, are filled to the last
//! byte. Then space is freed again (P20). The only node with a full disk sends its clients away; if
//! no node has room, they stay.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, PingReq, PubAckReason, Publish};

use super::NODES;
use crate::campaigns::{Options, finish_round, require_acknowledged};
use crate::client::{Client, Hello};
use crate::history::{End, Published, percentile};
use crate::report::Report;
use crate::scene::{SHARD, Scene, Work, blocking};

/// How long a disk stays full.
const FULL_FOR: Duration = Duration::from_secs(8);
/// Size of a node's volume that is to be filled.
const VOLUME_BYTES: u64 = 512 << 20;
/// Time limit for a node to notice that its disk is full.
const NOTICED_MAX: Duration = Duration::from_secs(60);
/// Time limit for a node to serve again once there is space.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut setup = options.setup(NODES, None);
    setup.volume_bytes = Some(VOLUME_BYTES);
    let mut scene = Scene::start(setup, &Work::on_each(NODES, options.rate)).await?;
    let mut found = Found::default();
    for round in 0..options.rounds {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let leader = scene.leader(0, |_| true).await?;
        let all_of_them = round % 2 == 1;
        found.round(&mut scene, leader, all_of_them, report).await?;
    }
    let (_cluster, published) = scene.finish(report, NODES).await?;
    found.add_to_report(options.rounds, report);
    require_acknowledged(report, options, &published);
    Ok(())
}

/// Results of all rounds.
#[derive(Default)]
struct Found {
    /// Waits for answers on the other nodes while one disk was full.
    elsewhere: Vec<Duration>,
    /// For each round, the time from free space until all nodes served again.
    healing: Vec<Duration>,
    /// Rounds in which the only node with a full disk stayed the leader.
    kept: u64,
    /// Rounds in which all disks were full, and a publication was refused for that reason.
    told_so: u64,
    /// Rounds in which the only node with a full disk kept a client.
    clients_kept: u64,
    /// Publications that the only node with a full disk refused, although other nodes had room.
    refused: u64,
}

impl Found {
    /// Fills the disk of the leader, or those of all nodes, and frees the space again.
    async fn round(
        &mut self,
        scene: &mut Scene,
        leader: usize,
        all_of_them: bool,
        report: &mut Report,
    ) -> Result<(), String> {
        let (victims, whose): (Vec<usize>, String) = if all_of_them {
            ((0..NODES).collect(), "all".to_owned())
        } else {
            (vec![leader], format!("node {}", leader + 1))
        };
        let mqtt = scene.cluster.node(leader).mqtt;
        let (mut guest, _) =
            Client::connect_patiently(mqtt, &Hello::persistent("chaos-guest")).await?;
        fill(scene, &victims, leader).await?;
        let started = Instant::now();
        let staying = all_of_them.then_some(&mut guest);
        let seen = Seen::until(started + FULL_FOR, scene, leader, staying).await;
        self.clients_kept += u64::from(!all_of_them && ping(&mut guest).await);
        // The guest publishes, because the publishers may have nothing to send: publications from
        // before the disks were full may be in a log, and wait there.
        self.told_so += u64::from(all_of_them && is_refused(&mut guest).await);
        let leads = blocking(|| scene.cluster.leader(SHARD, (leader + 1) % NODES));
        self.kept += u64::from(!all_of_them && leads == Some(leader));
        for victim in &victims {
            scene.cluster.node(*victim).volume()?.clear()?;
        }
        let freed = Instant::now();
        let ended = restart_ended(scene, &victims, report)?;
        report.none("nodes that stopped", ended);
        seen.judge(report);
        let mut last = Duration::ZERO;
        for victim in &victims {
            last = last.max(scene.served_again(*victim, freed).await?);
        }
        self.healing.push(last);
        blocking(|| scene.cluster.wait_for_all_replicas(&[0, 1, 2]))?;
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        let published = scene.published();
        let now = Instant::now();
        for other in (0..NODES).filter(|at| !victims.contains(at)) {
            let waits = published[other].waits(started, freed, now);
            self.elsewhere.extend(waits);
        }
        let (answers, refused) = answers(&published[leader], started, freed);
        self.refused += if all_of_them { 0 } else { refused };
        finish_round(
            report,
            format!(
                "{whose}: {answers}; {ended} ended; served again after {last:.2?}; {missing} missing"
            ),
        );
        Ok(())
    }

    fn add_to_report(&self, rounds: u32, report: &mut Report) {
        report.none(
            "rounds in which the only node with a full disk stayed the leader",
            self.kept,
        );
        report.none(
            "rounds in which the only node with a full disk kept a client",
            self.clients_kept,
        );
        report.none(
            "publications that a node refused while other nodes had room",
            self.refused,
        );
        report.at_least(
            "rounds in which all disks were full, and a publication was refused with 0x97",
            self.told_so,
            u64::from(rounds / 2),
        );
        report.times(
            "answers on the other nodes while one disk is full",
            &self.elsewhere,
        );
        report.times(
            "from free space to the first acknowledgement of the last node",
            &self.healing,
        );
        report.within(
            "longest recovery after space was free",
            percentile(&self.healing, 100),
            RECOVERY_MAX,
        );
    }
}

/// Fills the volumes of `victims`. That of `last` is filled when the others are known to be full,
/// so that this node sends its clients away only if it is the only victim.
async fn fill(scene: &Scene, victims: &[usize], last: usize) -> Result<(), String> {
    for victim in victims.iter().filter(|victim| **victim != last) {
        blocking(|| scene.cluster.node(*victim).volume()?.fill())?;
    }
    let last = scene.cluster.node(last);
    let full_disks = || {
        let nodes = blocking(|| last.get("nodes"))?;
        let nodes = nodes["data"].as_array()?.iter();
        Some(
            nodes
                .filter(|node| node["disk"]["level"] == "exhausted")
                .count(),
        )
    };
    let deadline = Instant::now() + NOTICED_MAX;
    while full_disks() != Some(victims.len() - 1) {
        if Instant::now() > deadline {
            return Err("the nodes do not notice that their disks are full".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    blocking(|| last.volume()?.fill())
}

/// The reactions of a node with a full disk.
#[derive(Default)]
struct Seen {
    /// PINGREQs without an answer.
    unanswered: u64,
    /// Queries without an answer.
    unread: u64,
    /// Whether the node raised the alarm.
    alarmed: bool,
}

impl Seen {
    /// Asks the node every second, until `end`. `guest` is a client that it should keep.
    async fn until(
        end: Instant,
        scene: &Scene,
        node: usize,
        mut guest: Option<&mut Client>,
    ) -> Self {
        let mut seen = Seen::default();
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if let Some(guest) = &mut guest {
                seen.unanswered += u64::from(!ping(guest).await);
            }
            let node = scene.cluster.node(node);
            seen.unread += u64::from(blocking(|| node.get("shards").is_none()));
            seen.alarmed |= blocking(|| node.metric("meridian_disk_full")) > Some(0.0);
        }
        seen
    }

    fn judge(&self, report: &mut Report) {
        report.none("PINGREQ without an answer", self.unanswered);
        report.none("queries without an answer", self.unread);
        report.none("full disks without an alarm", u64::from(!self.alarmed));
    }
}

/// Starts those of the nodes again that have ended. Returns their number.
fn restart_ended(scene: &mut Scene, victims: &[usize], report: &mut Report) -> Result<u64, String> {
    let mut ended = 0;
    for victim in victims {
        if scene.cluster.node_mut(*victim).exited()?.is_some() {
            ended += 1;
            let log_lines = scene.cluster.node(*victim).last_log_lines(5);
            finish_round(report, format!("node {} stopped: {log_lines}", victim + 1));
            scene.cluster.restart(&[*victim])?;
        }
    }
    Ok(ended)
}

/// Whether a new publication is refused with 0x97, Quota exceeded.
async fn is_refused(guest: &mut Client) -> bool {
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: "cmd/hel/chaos-guest/numbers".into(),
        pkid: 1,
        payload: "not to be taken".into(),
        properties: None,
    };
    if guest.send(&Packet::Publish(publish)).await.is_err() {
        return false;
    }
    let answer = tokio::time::timeout(Duration::from_secs(2), guest.receive()).await;
    matches!(answer, Ok(Ok(Packet::PubAck(ack))) if ack.reason == PubAckReason::QuotaExceeded)
}

async fn ping(guest: &mut Client) -> bool {
    if guest.send(&Packet::PingReq(PingReq)).await.is_err() {
        return false;
    }
    let answer = tokio::time::timeout(Duration::from_secs(2), guest.receive()).await;
    matches!(answer, Ok(Ok(Packet::PingResp(_))))
}

/// Summary of the answers to publications that were sent between two times, and the number of
/// refusals among them.
fn answers(published: &Published, from: Instant, to: Instant) -> (String, u64) {
    let sent = published
        .publications
        .iter()
        .filter(|publication| (from..to).contains(&publication.sent));
    let (mut acknowledged, mut refused, mut open) = (0, 0, 0);
    for publication in sent {
        match &publication.end {
            Some((_, End::Acknowledged)) => acknowledged += 1,
            Some((_, End::Refused(_))) => refused += 1,
            None => open += 1,
        }
    }
    let summary = format!("{acknowledged} acknowledged, {refused} refused, {open} open");
    (summary, refused)
}
