//! One node's wall clock is wrong (P18). No session ends early. No will and no offline alert is
//! published early or twice (P16). Linearizable reads of positions return the last ones.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Filter, Packet, PingReq, PubAckReason, Publish, Subscribe};
use tokio::task::JoinHandle;

use super::positions::PositionClients;
use super::{Options, finish_round, require_acknowledged};
use crate::client::{Client, Hello};
use crate::fixes::{Fix, REGION};
use crate::history::percentile;
use crate::random::Random;
use crate::report::Report;
use crate::scene::{Scene, Work, blocking};
use crate::shim::{Shim, Slot};

const NODES: usize = 3;
/// Offline clients. Their sessions and wills end long after the campaign, but within an hour, so
/// that a clock that is an hour ahead would end them early.
const OFFLINE_CLIENTS: usize = 30;
/// Will delay of these clients, seconds. Their sessions live longer.
const OFFLINE_WILL_DELAY_S: u32 = 3000;
/// Clients in each round that disconnect without a DISCONNECT, and whose wills are expected.
const WILL_CLIENTS: usize = 6;
/// Will delay of these clients, seconds.
const WILL_DELAY_S: u32 = 4;
/// A will that is later than this is recorded as late, and the clock is corrected.
const LATE_MAX: Duration = Duration::from_secs(15);
/// Tolerance between two clocks: the broker counts from the time at which it noticed the lost
/// connection, and the campaign from the time at which it closed it.
const TOLERANCE: Duration = Duration::from_millis(50);
/// Minimum of linearizable reads in a round.
const READS_MIN: u64 = 100;
/// Offsets of the wrong clock, milliseconds.
const MOVES: [i64; 4] = [60_000, -60_000, 3_600_000, -3_600_000];

/// Topics of wills and alerts, and when they arrived.
type Wills = Arc<Mutex<Vec<(String, Instant)>>>;

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut random = Random::new(options.seed);
    let mut trial = Trial::start(options, &mut random).await?;
    let started = Instant::now();
    for number in 0..OFFLINE_CLIENTS {
        let address = trial.scene.cluster.node(number % NODES).mqtt;
        connect_and_drop(address, &format!("sleeper-{number}"), OFFLINE_WILL_DELAY_S).await?;
    }
    for round in 0..options.rounds {
        let leader = trial.scene.leader(0, |_| true).await?;
        let fault = Fault::of(round, leader, &mut random);
        trial.round(round, &fault, report).await?;
    }
    let delays = trial.judge_wills(report);
    trial.observer.abort();
    let expired = expired_sessions(&trial.scene).await?;
    if started.elapsed() > Duration::from_secs(u64::from(OFFLINE_WILL_DELAY_S)) {
        return Err(format!(
            "the campaign took longer than the sessions are kept, {OFFLINE_WILL_DELAY_S} s: use fewer rounds"
        ));
    }
    report.none("sessions that ended too early", expired);
    let rounds = u64::from(options.rounds);
    let cluster = &trial.scene.cluster;
    trial
        .position_clients
        .finish(cluster, report, rounds)
        .await?;
    report.at_least(
        "linearizable reads in each round while a clock is wrong",
        trial.fewest_reads,
        READS_MIN,
    );
    let (_cluster, published) = trial.scene.finish(report, NODES).await?;
    report.times(
        "from the lost connection to its will (delay 4 s) and its offline alert (delay 6 s)",
        &delays,
    );
    report.figure(
        "longest delay of a will or alert, s",
        percentile(&delays, 100).as_secs_f64().round(),
    );
    report.figure(
        "rounds with a will or alert that was more than 9 s late while the clock was wrong",
        trial.late,
    );
    report.at_least(
        "readings of a wrong clock",
        u64::try_from(trial.clock_reads).unwrap_or(0),
        rounds,
    );
    report.at_least(
        "received wills and offline alerts",
        delays.len() as u64,
        rounds,
    );
    require_acknowledged(report, options, &published);
    Ok(())
}

/// The faults of one round.
struct Fault {
    /// The node whose clock is wrong.
    node: usize,
    /// The offset of that clock, milliseconds.
    ms: i64,
    leader: usize,
    kills_leader: bool,
    restarts_all: bool,
}

impl Fault {
    fn of(round: u32, leader: usize, random: &mut Random) -> Self {
        let kind = round / 4 % 3;
        // The wrong clock is that of the leader, or of a node that may become leader because the
        // leader is killed, or of any node while all nodes restart.
        let node = match kind {
            0 => leader,
            1 => (leader + 1 + usize::try_from(random.below(2)).unwrap_or(0)) % NODES,
            _ => usize::try_from(random.below(3)).unwrap_or(0),
        };
        Fault {
            node,
            ms: MOVES[usize::try_from(round).unwrap_or(0) % MOVES.len()],
            leader,
            kills_leader: kind == 1,
            restarts_all: kind == 2,
        }
    }
}

/// The cluster, its clients, and the results of the rounds so far.
struct Trial {
    scene: Scene,
    position_clients: PositionClients,
    wills: Wills,
    observer: JoinHandle<()>,
    /// Topics of the expected wills and alerts, and when the connections of their clients were
    /// dropped.
    expected_wills: Vec<(String, Instant)>,
    /// Number of rounds in which a will or an alert was late.
    late: u64,
    /// How often nodes have read a wrong clock.
    clock_reads: i64,
    /// The smallest number of linearizable reads in a round.
    fewest_reads: u64,
}

impl Trial {
    async fn start(options: &Options, random: &mut Random) -> Result<Self, String> {
        let shim = Shim::build()?;
        let work = Work::on_any(NODES, options.rate);
        let mut setup = options.setup(NODES, Some(&shim));
        setup.more = format!(
            "[geo]\noffline_grace = \"{WILL_DELAY_S}s\"\ninactive_after = \"{OFFLINE_WILL_DELAY_S}s\"\n"
        );
        let scene = Scene::start(setup, &work).await?;
        let position_clients = PositionClients::start(&scene.cluster, options, random).await?;
        let wills = Wills::default();
        let observer = observe(&scene, Arc::clone(&wills)).await?;
        Ok(Trial {
            scene,
            position_clients,
            wills,
            observer,
            expected_wills: Vec::new(),
            late: 0,
            clock_reads: 0,
            fewest_reads: u64::MAX,
        })
    }

    /// Loses clients while a clock is wrong, and waits for their wills and alerts.
    async fn round(
        &mut self,
        round: u32,
        fault: &Fault,
        report: &mut Report,
    ) -> Result<(), String> {
        let before = self.position_clients.reads();
        self.lose_clients(round, fault).await?;
        let came = wait_for(&self.wills, &self.expected_wills, LATE_MAX).await;
        self.fewest_reads = self
            .fewest_reads
            .min(self.position_clients.reads() - before);
        self.correct_clock(fault)?;
        let came_at_last = came || wait_for(&self.wills, &self.expected_wills, 4 * LATE_MAX).await;
        report.none("missing wills and offline alerts", u64::from(!came_at_last));
        self.late += u64::from(!came);
        let missing = self.scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        finish_round(
            report,
            format!(
                "clock of node {} moved by {} s, leader killed: {}, all restarted: {}; \
                 all wills and alerts in time: {came}; {missing} messages missing",
                fault.node + 1,
                fault.ms / 1000,
                fault.kills_leader,
                fault.restarts_all
            ),
        );
        Ok(())
    }

    /// Makes the clock wrong, and drops the connections of clients of that node.
    async fn lose_clients(&mut self, round: u32, fault: &Fault) -> Result<(), String> {
        let cluster = &mut self.scene.cluster;
        let address = cluster.node(fault.node).mqtt;
        let mut will_clients = (0..WILL_CLIENTS).map(|number| format!("mortal-{round}-{number}"));
        if fault.restarts_all {
            cluster.kill(&[0, 1, 2])?;
            for at in 0..NODES {
                let ms = if at == fault.node { fault.ms } else { 0 };
                cluster.node_mut(at).restart_with(&[(Slot::ClockMs, ms)])?;
            }
            blocking(|| cluster.wait_for_all_replicas(&[0, 1, 2]))?;
        } else {
            // Half of the clients are lost while the clock is still right.
            let early = will_clients.by_ref().take(WILL_CLIENTS / 2);
            self.expected_wills
                .extend(lose_connections(address, early).await?);
        }
        cluster
            .node(fault.node)
            .faults()?
            .set(Slot::ClockMs, fault.ms)
            .map_err(|error| error.to_string())?;
        if fault.kills_leader {
            cluster.kill(&[fault.leader])?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.expected_wills
            .extend(lose_connections(address, will_clients).await?);
        Ok(())
    }

    /// Corrects the clock, and starts a killed leader again.
    fn correct_clock(&mut self, fault: &Fault) -> Result<(), String> {
        let cluster = &mut self.scene.cluster;
        let faults = cluster.node(fault.node).faults()?;
        self.clock_reads += faults
            .get(Slot::ClockRead)
            .map_err(|error| error.to_string())?;
        faults
            .set(Slot::ClockMs, 0)
            .map_err(|error| error.to_string())?;
        if fault.kills_leader {
            cluster.restart(&[fault.leader])?;
        }
        blocking(|| cluster.wait_for_all_replicas(&[0, 1, 2]))
    }

    /// Checks that no will or alert came twice or too early. Returns the delays of the expected
    /// ones.
    fn judge_wills(&self, report: &mut Report) -> Vec<Duration> {
        let (mut early, mut delays) = (0, Vec::new());
        for (topic, at) in &self.expected_wills {
            let came = self.came();
            let times: Vec<Instant> = came
                .iter()
                .filter(|(came, _)| came == topic)
                .map(|(_, at)| *at)
                .collect();
            report.none(
                "duplicate wills and offline alerts",
                times.len().saturating_sub(1) as u64,
            );
            if let Some(first) = times.first() {
                let delay = first.duration_since(*at);
                early +=
                    u64::from(delay + TOLERANCE < Duration::from_secs(u64::from(WILL_DELAY_S)));
                delays.push(delay);
            }
        }
        // The offline alerts of these clients are due during the campaign, and do not count.
        let asleep = |(topic, _): &&(String, Instant)| {
            topic.contains("sleeper") && !topic.ends_with("deviceOffline")
        };
        let woken = self.came().iter().filter(asleep).count();
        report.none(
            "wills, offline and inactive alerts that came too early",
            early + woken as u64,
        );
        delays
    }

    /// The wills and alerts that have arrived.
    fn came(&self) -> Vec<(String, Instant)> {
        self.wills
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// Connects the offline clients again. Returns how many of them have lost their session.
async fn expired_sessions(scene: &Scene) -> Result<u64, String> {
    let mut expired = 0;
    for number in 0..OFFLINE_CLIENTS {
        let address = scene.cluster.node((number + 1) % NODES).mqtt;
        let hello = hello_with_will(&format!("sleeper-{number}"), OFFLINE_WILL_DELAY_S);
        let (client, ack) = Client::connect_patiently(address, &hello).await?;
        expired += u64::from(!ack.session_present);
        client.leave().await?;
    }
    Ok(expired)
}

/// A client with a will that is published `seconds` after its connection is lost, and with a
/// session that lives twice as long.
fn hello_with_will(id: &str, seconds: u32) -> Hello {
    let hello = Hello {
        expiry_s: 2 * seconds,
        ..Hello::persistent(id)
    };
    hello.leaves(format!("will/{id}"), b"gone".to_vec(), seconds)
}

/// Connects clients that are also devices, and drops their connections. Returns the expected
/// topics, with the time from which the delay counts.
async fn lose_connections(
    address: SocketAddr,
    ids: impl Iterator<Item = String>,
) -> Result<Vec<(String, Instant)>, String> {
    let mut expected = Vec::new();
    for id in ids {
        connect_and_drop(address, &id, WILL_DELAY_S).await?;
        let gone = Instant::now();
        expected.push((format!("will/{id}"), gone));
        expected.push((format!("geo/{REGION}/{id}/alert/deviceOffline"), gone));
    }
    Ok(expected)
}

/// Connects, publishes one fix, and drops the connection. Repeats that while there is no leader.
async fn connect_and_drop(address: SocketAddr, id: &str, seconds: u32) -> Result<(), String> {
    let deadline = Instant::now() + LATE_MAX;
    loop {
        match connect_and_drop_once(address, id, seconds).await {
            Err(_) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            done => return done,
        }
    }
}

async fn connect_and_drop_once(address: SocketAddr, id: &str, seconds: u32) -> Result<(), String> {
    let (mut client, _) = Client::connect_patiently(address, &hello_with_will(id, seconds)).await?;
    let fix = Fix {
        publisher: 0,
        number: 0,
        devices: 1,
    };
    let topic = format!("gps/{REGION}/{id}/position");
    let mut publish = Publish::new(topic, QoS::AtLeastOnce, fix.payload(), None);
    publish.pkid = 1;
    client.send(&Packet::Publish(publish)).await?;
    match client.receive().await? {
        Packet::PubAck(ack)
            if matches!(
                ack.reason,
                PubAckReason::Success | PubAckReason::NoMatchingSubscribers
            ) =>
        {
            Ok(())
        }
        other => Err(format!("{other:?} instead of PUBACK")),
    }
}

/// Waits until a message has arrived for each topic of `expected_wills`. Returns whether that was
/// within `timeout`.
async fn wait_for(wills: &Wills, expected_wills: &[(String, Instant)], timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    loop {
        let came = wills.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let has = |topic: &String| came.iter().any(|(came, _)| came == topic);
        if expected_wills.iter().all(|(topic, _)| has(topic)) {
            return true;
        }
        if Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Records wills and alerts, from any node that is up.
async fn observe(scene: &Scene, wills: Wills) -> Result<JoinHandle<()>, String> {
    let addresses = scene.cluster.mqtt();
    let mut client = subscribe(addresses[0]).await?;
    Ok(tokio::spawn(async move {
        let mut at = 0;
        loop {
            while let Ok(packet) = next(&mut client).await {
                let Packet::Publish(publish) = packet else {
                    continue;
                };
                let topic = String::from_utf8_lossy(&publish.topic).into_owned();
                note(&wills, topic, publish.dup);
                let ack = rumqttc::v5::mqttbytes::v5::PubAck::new(publish.pkid, None);
                if publish.qos == QoS::AtLeastOnce
                    && client.send(&Packet::PubAck(ack)).await.is_err()
                {
                    break;
                }
            }
            loop {
                at += 1;
                if let Ok(new) = subscribe(addresses[at % addresses.len()]).await {
                    client = new;
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }))
}

fn note(wills: &Wills, topic: String, again: bool) {
    let mut wills = wills.lock().unwrap_or_else(PoisonError::into_inner);
    // A redelivery with DUP is not a second will.
    if !again || wills.iter().all(|(known, _)| *known != topic) {
        wills.push((topic, Instant::now()));
    }
}

async fn next(client: &mut Client) -> Result<Packet, String> {
    loop {
        match tokio::time::timeout(Duration::from_secs(10), client.receive()).await {
            Ok(packet) => return packet,
            Err(_) => client.send(&Packet::PingReq(PingReq)).await?,
        }
    }
}

async fn subscribe(address: SocketAddr) -> Result<Client, String> {
    let (mut client, _) =
        Client::connect_patiently(address, &Hello::persistent("chaos-observer")).await?;
    let filters = [
        "will/#",
        "geo/+/+/alert/deviceOffline",
        "geo/+/+/alert/deviceInactive",
    ];
    let filters = filters.map(|filter| Filter::new(filter, QoS::AtLeastOnce));
    let mut subscribe = Subscribe::new_many(filters, None);
    subscribe.pkid = 1;
    client.send(&Packet::Subscribe(subscribe)).await?;
    Ok(client)
}
