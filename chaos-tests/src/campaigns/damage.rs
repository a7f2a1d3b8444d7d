//! Files of a stopped node are damaged (P22). The node must refuse to start and name the file, or
//! recover from the other nodes. In both cases it serves no wrong data, and deletes no file that it
//! refuses.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Filter, Packet, Publish, Subscribe};

use super::{Options, finish_round};
use crate::client::{Client, Hello};
use crate::damage::{Content, DamagedFile, Kind, content, damage_file, gone_or_altered};
use crate::message::Message;
use crate::random::Random;
use crate::report::Report;
use crate::scene::{Scene, Work, blocking};

const NODES: usize = 3;
/// The files that are damaged, in turn.
const KINDS: [Kind; 5] = [
    Kind::Log,
    Kind::WriteAheadLog,
    Kind::Table,
    Kind::Log,
    Kind::Manifest,
];
/// Time limit for a damaged node to refuse or recover.
const REACTION_MAX: Duration = Duration::from_secs(60);
/// Number of retained messages. Every node must always serve them as they were published.
const RETAINED: u64 = 300;
/// The publisher's number in these messages.
const RETAINING_PUBLISHER: usize = 99;

/// How the next start of a damaged node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Refused,
    Healed,
    /// The node runs, but does not serve.
    Stuck,
}

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut random = Random::new(options.seed);
    let work = Work {
        publishers: vec![vec![0, 1, 2]],
        ..Work::on_each(NODES, options.rate)
    };
    let mut scene = Scene::start(options.setup(NODES, None), &work).await?;
    retain_messages(&scene).await?;
    let (mut refused, mut healed) = (0, 0);
    for (round, _) in (0..options.rounds).enumerate() {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let victim = usize::try_from(random.below(NODES as u64)).unwrap_or(0);
        scene.cluster.kill(&[victim])?;
        let kind = KINDS[round % KINDS.len()];
        let data = scene.cluster.node(victim).data();
        let Some(damage) = Damage::new(data, kind, &mut random).map_err(describe)? else {
            report.none("nodes without log files", u64::from(kind == Kind::Log));
            scene.cluster.restart(&[victim])?;
            blocking(|| scene.cluster.wait_for_all_replicas(&[0, 1, 2]))?;
            finish_round(
                report,
                format!("node {} has no {kind:?} to damage", victim + 1),
            );
            continue;
        };
        let Reaction {
            outcome,
            altered,
            last,
        } = start_damaged(&mut scene, victim, &damage, report).await?;
        refused += u64::from(outcome == Outcome::Refused);
        healed += u64::from(outcome == Outcome::Healed);
        if outcome != Outcome::Healed || damage.is_still_there() {
            repair(&mut scene, victim, &damage)?;
        }
        let wrong = wrong_retained(&scene, victim).await?;
        report.none(
            "retained messages that are wrong or missing on the node",
            wrong,
        );
        scene.read_at(victim);
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        finish_round(
            report,
            format!(
                "node {}, {damage}: {outcome:?}, altered {altered:?}; \
                 {missing} missing, {wrong} wrong; {last}",
                victim + 1
            ),
        );
    }
    let (_cluster, published) = scene.finish(report, NODES).await?;
    report.figure("refused", refused);
    report.figure("recovered", healed);
    report.at_least("damaged files", refused + healed, 1);
    report.at_least(
        "acknowledged",
        published[0].acknowledgements().len() as u64,
        u64::from(options.rounds) * 100,
    );
    Ok(())
}

fn describe(error: io::Error) -> String {
    error.to_string()
}

/// A damaged file, with the content of all files of the node.
struct Damage {
    data: PathBuf,
    kind: Kind,
    damaged_file: DamagedFile,
    /// The content before the damage.
    whole: Content,
    /// The content after it, and before the next start of the node.
    damaged: Content,
}

impl fmt::Display for Damage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.damaged_file.path.file_name().unwrap_or_default();
        write!(out, "{}: {}", name.display(), self.damaged_file.what)
    }
}

impl Damage {
    /// Damages a file of that kind below `data`, if there is one.
    fn new(data: PathBuf, kind: Kind, random: &mut Random) -> io::Result<Option<Self>> {
        let whole = content(&data)?;
        let Some(damaged_file) = damage_file(&data, kind, random)? else {
            return Ok(None);
        };
        let damaged = content(&data)?;
        Ok(Some(Damage {
            data,
            kind,
            damaged_file,
            whole,
            damaged,
        }))
    }

    fn is_still_there(&self) -> bool {
        let path = &self.damaged_file.path;
        std::fs::read(path).is_ok_and(|now| self.damaged.get(path) == Some(&now))
    }

    /// The names of the files that the node has deleted or altered since the damage.
    fn altered_since(&self) -> io::Result<Vec<String>> {
        Ok(gone_or_altered(&self.damaged, &content(&self.data)?))
    }

    /// Checks that a refusal names the file, and that no file was changed. A damaged table is
    /// detected only when it is read. By then the engine has opened, and has turned its log into
    /// tables as at every start, so only the damaged file itself must be unchanged.
    fn judge_refusal(&self, report: &mut Report, log_text: &str, altered: &[String]) {
        let name = self.damaged_file.path.file_name();
        let name = name.and_then(|name| name.to_str()).unwrap_or_default();
        report.none(
            "refusals that do not name the file",
            u64::from(!log_text.contains(name)),
        );
        let judged = |altered: &&String| self.kind != Kind::Table || *altered == name;
        report.none(
            "files that a refusing node deleted or altered",
            altered.iter().filter(judged).count() as u64,
        );
    }
}

/// The reaction of a node to the damage.
struct Reaction {
    outcome: Outcome,
    /// The files that a refusing node has deleted or altered.
    altered: Vec<String>,
    /// The last line of the node's log.
    last: String,
}

/// Starts the damaged node, and judges its reaction.
async fn start_damaged(
    scene: &mut Scene,
    victim: usize,
    damage: &Damage,
    report: &mut Report,
) -> Result<Reaction, String> {
    let from = scene.cluster.node(victim).log_since(0).0;
    scene.cluster.restart(&[victim])?;
    let mut outcome = decided(scene, victim).await?;
    if outcome == Outcome::Healed {
        outcome = holds_when_read(scene, victim, report)?;
    }
    let log_text = scene.cluster.node(victim).log_since(from).1;
    let mut altered = Vec::new();
    if outcome == Outcome::Refused {
        altered = damage.altered_since().map_err(describe)?;
        damage.judge_refusal(report, &log_text, &altered);
    }
    report.none(
        "damaged nodes that neither refused to start nor recovered",
        u64::from(outcome == Outcome::Stuck),
    );
    Ok(Reaction {
        outcome,
        altered,
        last: log_text.lines().last().unwrap_or_default().to_owned(),
    })
}

async fn decided(scene: &mut Scene, victim: usize) -> Result<Outcome, String> {
    let deadline = Instant::now() + REACTION_MAX;
    while Instant::now() < deadline {
        if scene.cluster.node_mut(victim).exited()?.is_some() {
            return Ok(Outcome::Refused);
        }
        if blocking(|| scene.cluster.has_all_replicas(&[0, 1, 2])) {
            return Ok(Outcome::Healed);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(Outcome::Stuck)
}

/// A damaged table is detected only when it is read. The comparison of the replicas reads all data,
/// which may end the node.
fn holds_when_read(
    scene: &mut Scene,
    victim: usize,
    report: &mut Report,
) -> Result<Outcome, String> {
    let deadline = Instant::now() + REACTION_MAX;
    loop {
        let timeout = Duration::from_secs(2);
        let agree = blocking(|| {
            let cluster = &scene.cluster;
            cluster.replicas_agree_within(&[0, 1, 2], timeout)
        });
        if scene.cluster.node_mut(victim).exited()?.is_some() {
            return Ok(Outcome::Refused);
        }
        if agree.is_ok() || Instant::now() > deadline {
            report.replicas(&agree);
            return Ok(Outcome::Healed);
        }
    }
}

/// Restores the damaged file only. With an older copy of its whole disk, the node would forget its
/// later messages to other nodes. Damage that was not detected yet would end the node in a later
/// round.
fn repair(scene: &mut Scene, victim: usize, damage: &Damage) -> Result<(), String> {
    if scene.cluster.node_mut(victim).exited()?.is_none() {
        scene.cluster.kill(&[victim])?;
    }
    if damage.is_still_there() {
        let path = &damage.damaged_file.path;
        std::fs::write(path, &damage.whole[path]).map_err(describe)?;
    }
    scene.cluster.restart(&[victim])?;
    blocking(|| scene.cluster.wait_for_all_replicas(&[0, 1, 2]))
}

/// Publishes the retained messages.
async fn retain_messages(scene: &Scene) -> Result<(), String> {
    let address = scene.cluster.node(0).mqtt;
    let (mut client, _) =
        Client::connect_patiently(address, &Hello::persistent("chaos-keeper")).await?;
    for number in 0..RETAINED {
        let message = Message {
            publisher: RETAINING_PUBLISHER,
            number,
        };
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: true,
            topic: Bytes::from(format!("kept/{number}")),
            pkid: u16::try_from(number + 1).unwrap_or(1),
            payload: message.encode(100).into(),
            properties: None,
        };
        client.send(&Packet::Publish(publish)).await?;
        match client.receive().await? {
            Packet::PubAck(_) => {}
            other => return Err(format!("{other:?} instead of PUBACK")),
        }
    }
    client.leave().await
}

/// The number of retained messages that node `at` serves altered, or not at all. Repeats the read
/// after a disconnect, because a node that has just started disconnects subscribers that might have
/// missed messages.
async fn wrong_retained(scene: &Scene, at: usize) -> Result<u64, String> {
    let deadline = Instant::now() + REACTION_MAX;
    loop {
        match wrong_retained_once(scene, at).await {
            Err(_) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            asked => return asked,
        }
    }
}

async fn wrong_retained_once(scene: &Scene, at: usize) -> Result<u64, String> {
    let hello = Hello {
        clean: true,
        expiry_s: 0,
        ..Hello::persistent("chaos-checker")
    };
    let (mut client, _) = Client::connect_patiently(scene.cluster.node(at).mqtt, &hello).await?;
    let mut subscribe = Subscribe::new_many([Filter::new("kept/#", QoS::AtMostOnce)], None);
    subscribe.pkid = 1;
    client.send(&Packet::Subscribe(subscribe)).await?;
    let mut right = std::collections::BTreeSet::new();
    while let Ok(packet) = tokio::time::timeout(Duration::from_secs(2), client.receive()).await {
        let Packet::Publish(publish) = packet? else {
            continue;
        };
        let topic = String::from_utf8_lossy(&publish.topic).into_owned();
        let message = Message::decode(&publish.payload);
        if let Some(Message {
            publisher: RETAINING_PUBLISHER,
            number,
        }) = message
            && topic == format!("kept/{number}")
        {
            right.insert(number);
        } else {
            return Ok(RETAINED);
        }
        if right.len() as u64 == RETAINED {
            break;
        }
    }
    client.leave().await?;
    Ok(RETAINED - right.len() as u64)
}
