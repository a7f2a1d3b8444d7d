//! Thousands of single MQTT flows, while connections are cut at any point and leaders are killed. A
//! QoS 2 handshake has one result (P8). No message after a SUBACK is missed (P15). A will is
//! published once or not at all (P16). The retained message is the one that was acknowledged last
//! (P17).

mod roaming_client;
mod work;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;

use self::work::{Handshakes, Racer, ReceivingClient, RetainedWorker, WillWorker};
use super::{Options, finish_round};
use crate::cluster::Cluster;
use crate::random::Random;
use crate::report::Report;
use crate::scene::{SHARD, blocking};

const NODES: usize = 3;
/// Clients of each kind.
const WORKERS: usize = 8;
/// Handshakes, subscriptions and retained messages in a round, each.
const PER_ROUND: u64 = 1000;
/// Wills in a round.
const WILLS_PER_ROUND: u64 = 104;
/// Time limit for a round.
const ROUND_MAX: Duration = Duration::from_secs(180);
/// Time for the last wills: their delay, and the time until a node counts as lost.
const WILLS_MAX: Duration = Duration::from_secs(25);

/// State that all clients share.
struct Stage {
    addresses: Vec<SocketAddr>,
    seed: u64,
    /// Violations by kind: how often each occurred, and a description of the first.
    faults: Mutex<BTreeMap<&'static str, (u64, String)>>,
    /// Connections that were cut by clients, and those that ended otherwise.
    cut: AtomicU64,
    lost: AtomicU64,
    is_over: AtomicBool,
}

impl Stage {
    fn fault(&self, what: &'static str, which: impl FnOnce() -> String) {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.entry(what).or_insert_with(|| (0, which())).0 += 1;
    }

    /// Reports the closed connections and all violations.
    fn add_to_report(&self, rounds: u64, report: &mut Report) {
        report.at_least(
            "connections closed by a client",
            self.cut.load(Ordering::Relaxed),
            rounds * PER_ROUND,
        );
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        for what in work::FAULTS {
            let (count, first) = faults.get(what).cloned().unwrap_or_default();
            report.none(what, count);
            if count > 0 {
                report.figure(&format!("{what}: the first"), first);
            }
        }
    }
}

/// A client that works in rounds.
trait Worker: Sized + Send + 'static {
    /// Does its work `count` times. The node `victim` is about to be killed.
    fn round(
        self,
        count: u64,
        victim: SocketAddr,
    ) -> impl Future<Output = Result<Self, String>> + Send;
}

/// Starts all workers of a kind, each with an equal part of `count`. A worker that has done its
/// part goes on until `is_killed` is set, so the kill meets flows on a machine of any speed.
fn set_out<W: Worker>(
    workers: Vec<W>,
    count: u64,
    victim: SocketAddr,
    is_killed: &Arc<AtomicBool>,
) -> JoinSet<Result<W, String>> {
    let each = count / workers.len() as u64;
    let mut tasks = JoinSet::new();
    for worker in workers {
        let is_killed = Arc::clone(is_killed);
        tasks.spawn(async move {
            let mut worker = worker.round(each - 1, victim).await?;
            while !is_killed.load(Ordering::Relaxed) {
                worker = worker.round(1, victim).await?;
            }
            worker.round(1, victim).await
        });
    }
    tasks
}

async fn back<W: Worker>(mut tasks: JoinSet<Result<W, String>>) -> Result<Vec<W>, String> {
    let mut workers = Vec::new();
    while let Some(worker) = tasks.join_next().await {
        workers.push(worker.map_err(|error| error.to_string())??);
    }
    Ok(workers)
}

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut cluster = blocking(|| Cluster::start(options.setup(NODES, None)))?;
    let stage = Arc::new(Stage {
        addresses: cluster.mqtt(),
        seed: options.seed,
        faults: Mutex::default(),
        cut: AtomicU64::new(0),
        lost: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
    });
    let mut receivers = JoinSet::new();
    for number in 0..WORKERS {
        let receiver =
            ReceivingClient::subscribe(&stage, number, &Handshakes::topic(number), true).await?;
        receivers.spawn(receiver.take());
    }
    let will_subscriber =
        ReceivingClient::subscribe(&stage, WORKERS, WillWorker::FILTER, false).await?;
    let will_subscriber = tokio::spawn(will_subscriber.take());
    let mut workers = Workers::new(&stage);
    let mut random = Random::new(options.seed);
    let mut fewest_lost = u64::MAX;
    for _ in 0..options.rounds {
        let victim = blocking(|| cluster.leader(SHARD, 0)).ok_or("the shard has no leader")?;
        let before = stage.lost.load(Ordering::Relaxed);
        let kill = async {
            tokio::time::sleep(Duration::from_millis(200 + random.below(1000))).await;
            cluster.kill(&[victim])
        };
        let work = workers.round(stage.addresses[victim], kill);
        workers = (tokio::time::timeout(ROUND_MAX, work).await)
            .map_err(|_| format!("a round did not finish within {ROUND_MAX:?}"))??;
        cluster.restart(&[victim])?;
        blocking(|| cluster.wait_for_all_replicas(&cluster.all()))?;
        let lost = stage.lost.load(Ordering::Relaxed) - before;
        fewest_lost = fewest_lost.min(lost);
        finish_round(
            report,
            format!(
                "node {} killed, which closed {lost} connections",
                victim + 1
            ),
        );
    }
    tokio::time::sleep(WILLS_MAX).await;
    stage.is_over.store(true, Ordering::Relaxed);
    while let Some(receiver) = receivers.join_next().await {
        let receiver = receiver.map_err(|error| error.to_string())??;
        receiver.judge(workers.handshakes_of(receiver.number));
    }
    let will_subscriber = will_subscriber.await.map_err(|error| error.to_string())??;
    report.at_least("connections closed by each kill", fewest_lost, 1);
    workers.add_to_report(&will_subscriber, u64::from(options.rounds), report);
    stage.add_to_report(u64::from(options.rounds), report);
    report.replicas(&blocking(|| cluster.replicas_agree(&cluster.all())));
    blocking(|| cluster.require_questions(report));
    blocking(|| cluster.require_no_replica(SHARD, report))
}

/// The workers of all kinds, between two rounds.
struct Workers {
    handshakes: Vec<Handshakes>,
    racers: Vec<Racer>,
    retained_workers: Vec<RetainedWorker>,
    will_workers: Vec<WillWorker>,
}

impl Workers {
    fn new(stage: &Arc<Stage>) -> Self {
        let numbers = || 0..WORKERS;
        Workers {
            handshakes: numbers().map(|at| Handshakes::new(stage, at)).collect(),
            racers: numbers().map(|at| Racer::new(stage, at)).collect(),
            retained_workers: numbers().map(|at| RetainedWorker::new(stage, at)).collect(),
            will_workers: numbers().map(|at| WillWorker::new(stage, at)).collect(),
        }
    }

    /// Does the work of one round, while `kill` kills the node at `victim`.
    async fn round(
        mut self,
        victim: SocketAddr,
        kill: impl Future<Output = Result<(), String>>,
    ) -> Result<Self, String> {
        // A node that was killed in an earlier round has lost the clients that do not roam.
        for racer in &mut self.racers {
            racer.publisher.move_to(victim).await?;
        }
        let is_killed = Arc::default();
        let handshakes = set_out(self.handshakes, PER_ROUND, victim, &is_killed);
        let racers = set_out(self.racers, PER_ROUND, victim, &is_killed);
        let retained_workers = set_out(self.retained_workers, PER_ROUND, victim, &is_killed);
        let will_workers = set_out(self.will_workers, WILLS_PER_ROUND, victim, &is_killed);
        kill.await?;
        is_killed.store(true, Ordering::Relaxed);
        let (handshakes, racers, retained_workers, will_workers) = tokio::try_join!(
            back(handshakes),
            back(racers),
            back(retained_workers),
            back(will_workers)
        )?;
        Ok(Workers {
            handshakes,
            racers,
            retained_workers,
            will_workers,
        })
    }

    /// The number of handshakes that sender `number` has completed.
    fn handshakes_of(&self, number: usize) -> u64 {
        let sender = self.handshakes.iter().find(|of| of.number == number);
        sender.map_or(0, |sender| sender.sent)
    }

    /// Compares the wills with those that arrived, and reports how much was tested.
    fn add_to_report(&self, will_subscriber: &ReceivingClient, rounds: u64, report: &mut Report) {
        let (mut wills, mut unsure) = (0, 0);
        for worker in &self.will_workers {
            wills += worker.wills.len() as u64;
            unsure += worker.judge(will_subscriber);
        }
        let sent: u64 = self.handshakes.iter().map(|sender| sender.sent).sum();
        report.at_least("QoS 2 handshakes", sent, rounds * PER_ROUND);
        let raced: u64 = self.racers.iter().map(|racer| racer.raced).sum();
        report.at_least(
            "publications immediately after a SUBACK",
            raced,
            rounds * PER_ROUND,
        );
        let kept: u64 = self.retained_workers.iter().map(|worker| worker.kept).sum();
        report.at_least(
            "retained messages, read on two nodes",
            kept,
            rounds * PER_ROUND,
        );
        report.at_least(
            "wills with a known outcome",
            wills - unsure,
            rounds * WILLS_PER_ROUND / 2,
        );
    }
}
