//! One node is killed or paused, or runs out of memory. Clients on the other nodes notice a short
//! gap at most.

use std::time::{Duration, Instant};

use super::{Options, finish_round};
use crate::history::{gaps, judge, percentile};
use crate::publisher::{Content, Publisher, Task};
use crate::report::Report;
use crate::scene::{Queue, Scene, Work, blocking};

/// Nodes of the clients. The node between them leads the shard when the cluster is healthy.
const PUBLISHER: usize = 0;
const SUBSCRIBER: usize = 2;
const LEADER: usize = 1;

/// Publications a second for each queue. A slow machine must be able to read a queue faster than it
/// grows.
const RATE_OF_A_QUEUE: u32 = 700;

/// Lengths of the pauses, by round, milliseconds. Some are shorter than an election, and some
/// longer than the cluster waits for the clients of a lost node.
const PAUSES: [u64; 7] = [4_000, 500, 16_000, 1_000, 30_000, 2_000, 8_000];

/// The fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Pause,
    Starve,
    Nothing,
}

/// The role of the affected node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
}

pub(super) async fn run(
    options: &Options,
    report: &mut Report,
    fault: Fault,
    role: Role,
) -> Result<(), String> {
    let undisturbed = options.rate.div_ceil(RATE_OF_A_QUEUE).max(1) as usize;
    let mut setup = options.setup(3, None);
    setup.limits_memory = fault == Fault::Starve;
    let work = work(undisturbed, options.rate, fault, role);
    let mut scene = Scene::start(setup, &work).await?;
    let mut other_shard = OtherShard::start(&scene, options).await?;
    let mut faults = Vec::new();
    for round in 0..options.rounds {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let leader = scene.leader(PUBLISHER, |leader| leader == LEADER).await?;
        let victim = if role == Role::Leader {
            leader
        } else {
            SUBSCRIBER
        };
        faults.push(Instant::now());
        other_shard.note(&scene, victim);
        inject(&mut scene, victim, fault, round).await?;
        blocking(|| scene.cluster.wait_for_all_replicas(&[0, 1, 2]))?;
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        finish_round(
            report,
            format!(
                "{fault:?} of node {}: {missing} messages missing",
                victim + 1
            ),
        );
        other_shard.read().await?;
    }
    other_shard.finish(report).await?;
    let (_cluster, published) = scene.finish(report, 3).await?;
    judge_gaps(&gaps(&faults, &published[0].acknowledgements()), report);
    let lost = published[..undisturbed]
        .iter()
        .map(|published| published.connections.len() as u64 - 1);
    report.none("connections lost on the node of the publishers", lost.sum());
    let connections = published[..undisturbed]
        .iter()
        .flat_map(|it| &it.connections);
    for (_, cause) in connections.filter_map(|it| it.closed.as_ref()) {
        report.figure("end of a publisher's connection", cause.as_str());
    }
    super::require_acknowledged(report, options, &published);
    report.at_least("faults", faults.len() as u64, u64::from(options.rounds));
    Ok(())
}

/// The clients, which do not use the affected node, except for a publisher at a leader that is
/// paused.
fn work(undisturbed: usize, rate: u32, fault: Fault, role: Role) -> Work {
    let reads_at = match role {
        Role::Leader => SUBSCRIBER,
        Role::Follower => LEADER,
    };
    let mut publishers = vec![vec![PUBLISHER]; undisturbed];
    if fault == Fault::Pause {
        // Messages that a paused leader acknowledges must arrive, too.
        publishers.push(vec![LEADER]);
    }
    Work {
        publishers,
        rate,
        bytes: 0,
        live: vec![reads_at],
        queue: vec![reads_at],
    }
}

fn judge_gaps(gaps: &[Duration], report: &mut Report) {
    report.times("longest time without an acknowledgement, by round", gaps);
    // Publications through the log of a dead leader may take as long as an election. All others may
    // not.
    report.within(
        "p99 of the times without an acknowledgement",
        percentile(gaps, 99),
        Duration::from_secs(3),
    );
    report.within(
        "longest time without an acknowledgement",
        percentile(gaps, 100),
        Duration::from_secs(10),
    );
}

/// Another shard with its own publisher and queue. Faults of the first shard's leader must not slow
/// it down (P4).
struct OtherShard {
    publisher: Publisher,
    queue: Queue,
    /// Times of the faults on nodes that did not lead this shard.
    faults: Vec<Instant>,
}

impl OtherShard {
    const SHARD: &str = "osl";
    /// Length of the compared periods before and after a fault.
    const WINDOW: Duration = Duration::from_secs(4);

    async fn start(scene: &Scene, options: &Options) -> Result<Self, String> {
        let address = scene.cluster.node(PUBLISHER).mqtt;
        let filter = "cmd/osl/+/numbers";
        let queue = Queue::subscribe("chaos-elsewhere", &[address], filter, 0).await?;
        let publisher = Publisher::start(Task {
            number: 0,
            addresses: vec![address],
            content: Content::Numbers {
                topics: vec!["cmd/osl/chaos/numbers".to_owned()],
                bytes: 0,
            },
            rate: (options.rate / 10).max(50),
        });
        Ok(OtherShard {
            publisher,
            queue,
            faults: Vec::new(),
        })
    }

    /// Records a fault that is about to hit `victim`.
    fn note(&mut self, scene: &Scene, victim: usize) {
        let leader = blocking(|| scene.cluster.leader(Self::SHARD, PUBLISHER));
        if leader.is_some_and(|leader| leader != victim) {
            self.faults.push(Instant::now());
        }
    }

    async fn read(&mut self) -> Result<(), String> {
        self.queue.catch_up(&self.publisher).await?;
        Ok(())
    }

    async fn finish(self, report: &mut Report) -> Result<(), String> {
        let published = [self.publisher.finish(Duration::from_secs(90)).await?];
        let received = self.queue.finish(&published).await?;
        report.verdict("another shard", &judge(&published, &received));
        let waits = |from: fn(Instant) -> Instant| -> Vec<Duration> {
            let wait = |fault: &Instant| {
                let from = from(*fault);
                published[0].waits(from, from + Self::WINDOW, Instant::now())
            };
            self.faults.iter().flat_map(wait).collect()
        };
        let before = waits(|fault| fault.checked_sub(Self::WINDOW).unwrap_or(fault));
        let after = waits(|fault| fault);
        report.compare_times(
            "another shard, PUBLISH to PUBACK",
            ("before a fault", &before),
            ("after a fault", &after),
        );
        Ok(())
    }
}

async fn inject(scene: &mut Scene, victim: usize, fault: Fault, round: u32) -> Result<(), String> {
    match fault {
        Fault::Kill => {
            scene.cluster.kill(&[victim])?;
            tokio::time::sleep(Duration::from_secs(4)).await;
            scene.cluster.restart(&[victim])
        }
        Fault::Pause => {
            scene.cluster.node(victim).pause(true)?;
            let pause = PAUSES[usize::try_from(round).unwrap_or(0) % PAUSES.len()];
            tokio::time::sleep(Duration::from_millis(pause)).await;
            scene.cluster.node(victim).pause(false)
        }
        Fault::Starve => {
            blocking(|| scene.cluster.node_mut(victim).starve())?;
            tokio::time::sleep(Duration::from_secs(4)).await;
            scene.cluster.restart(&[victim])
        }
        Fault::Nothing => {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(())
        }
    }
}
