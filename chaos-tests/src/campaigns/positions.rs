//! Devices move back and forth through a fence, a subscriber receives the alerts, and clients read
//! the last positions at every node. Meanwhile the leader is killed or paused, or transfers its
//! leadership (P10, P12).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::{ApiClient, Cluster};
use crate::crossings::judge_alerts;
use crate::fixes::{Fix, REGION};
use crate::history::{Published, percentile};
use crate::publisher::{Content, Publisher, Task};
use crate::random::Random;
use crate::reader::LiveReader;
use crate::report::Report;
use crate::scene::blocking;

const NODES: usize = 3;
/// Topic filter of the subscriber to alerts.
const ALERTS: &str = "geo/+/+/alert/#";
const DEVICES: usize = 12;
/// Reading clients for each node.
const READERS: usize = 4;
/// Minimum of linearizable reads in a round.
const READS_MIN: u64 = 1000;
/// How long a round waits for that minimum, on a machine that is slow or busy.
const READS_WITHIN: Duration = Duration::from_secs(60);
/// Limit for the lag of a node's own copy behind the acknowledged fixes, for 99 of 100 reads.
const LAG_MAX: Duration = Duration::from_secs(1);
/// How long the leader stays down or paused.
const AWAY: Duration = Duration::from_secs(4);

/// Pause of a reading client after each answer. Without it, the readers alone would use all cores.
const READ_PAUSE: Duration = Duration::from_millis(10);
/// The same beside other tests, where times are not judged.
const READ_PAUSE_LENIENT: Duration = Duration::from_millis(40);

/// Time limit for the answers to the last fixes.
const FINISH_MAX: Duration = Duration::from_secs(120);

/// Faults of the leader, in the order of the rounds.
const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Pause, Fault::Transfer];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill,
    Pause,
    Transfer,
}

struct Device {
    publisher: Publisher,
    /// Number of the device's fixes that the newest linearizable read has shown.
    shown: AtomicU64,
}

/// Results of one reading client.
#[derive(Default)]
struct Found {
    linearizable: u64,
    cached: Vec<Cached>,
    unanswered: u64,
    /// Linearizable reads older than a fix that was acknowledged before the request.
    stale: u64,
    /// Linearizable reads older than the result of an earlier one.
    back: u64,
    /// Reads of a node's own copy, older than an earlier result for the same client.
    cached_back: u64,
    /// Positions that the device did not have at that time.
    wrong: u64,
}

/// A read of a node's own copy.
struct Cached {
    device: usize,
    /// Number of the device's fixes that the copy had.
    newest: u64,
    asked: Instant,
}

/// Running devices, clients that read their positions at every node, and a subscriber to their
/// alerts.
pub(super) struct PositionClients {
    alerts: LiveReader,
    devices: Arc<Vec<Device>>,
    readers: JoinSet<Found>,
    asked: Arc<AtomicU64>,
    stop: Stop,
}

/// Stops the reading clients, also when the campaign fails.
#[derive(Default)]
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl PositionClients {
    /// Creates the fence, and starts the subscriber, the devices and the readers.
    pub(super) async fn start(
        cluster: &Cluster,
        options: &Options,
        random: &mut Random,
    ) -> Result<Self, String> {
        // Each device waits while its state moves to the other region. With more fixes a second,
        // its queue would only grow on a busy machine.
        let rate = options.rate / 4;
        let pause = match options.lenient {
            true => READ_PAUSE_LENIENT,
            false => READ_PAUSE,
        };
        blocking(|| cluster.put_fence())?;
        let alerts = LiveReader::start("chaos-alerts", &cluster.mqtt(), ALERTS).await?;
        let devices = Arc::new(start_devices(cluster, rate).await?);
        let (stop, asked) = (Stop::default(), Arc::<AtomicU64>::default());
        let mut readers = JoinSet::new();
        for reader in 0..NODES * READERS {
            let api = cluster.node(reader % NODES).api_client();
            let (devices, stop, asked) = (devices.clone(), stop.0.clone(), asked.clone());
            let random = Random::new(random.number());
            readers.spawn_blocking(move || ask(&api, &devices, random, pause, &asked, &stop));
        }
        Ok(PositionClients {
            alerts,
            devices,
            readers,
            asked,
            stop,
        })
    }

    /// Number of linearizable reads so far.
    pub(super) fn reads(&self) -> u64 {
        self.asked.load(Ordering::Relaxed)
    }

    /// Stops all clients, and judges the reads and the alerts. With fewer than `crossings_min`
    /// crossings the campaign fails.
    pub(super) async fn finish(
        self,
        cluster: &Cluster,
        report: &mut Report,
        crossings_min: u64,
    ) -> Result<Vec<Published>, String> {
        drop(self.stop);
        let found = self.readers.join_all().await;
        let devices = Arc::into_inner(self.devices).ok_or("a reader is still running")?;
        let mut published = Vec::new();
        for device in devices {
            published.push(device.publisher.finish(FINISH_MAX).await?);
        }
        report.none(
            "last positions that a node does not return after the campaign",
            blocking(|| not_last(cluster, &published)),
        );
        judge(report, &found, &published);
        let alerts = judge_alerts(&published, &self.alerts.finish_quiet().await?)?;
        alerts.add_to_report(report, crossings_min);
        Ok(published)
    }
}

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut cluster = blocking(|| Cluster::start(options.setup(NODES, None)))?;
    let mut random = Random::new(options.seed);
    let position_clients = PositionClients::start(&cluster, options, &mut random).await?;
    let mut fewest = u64::MAX;
    for round in 0..options.rounds as usize {
        let before = position_clients.reads();
        tokio::time::sleep(Duration::from_millis(1000 + random.below(1000))).await;
        let fault = FAULTS[round % FAULTS.len()];
        let leader = blocking(|| cluster.leader(REGION, 0)).ok_or("the shard has no leader")?;
        inject(&mut cluster, leader, fault).await?;
        blocking(|| cluster.wait_for_all_replicas(&[0, 1, 2]))?;
        let deadline = Instant::now() + READS_WITHIN;
        while position_clients.reads() - before < READS_MIN && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let reads = position_clients.reads() - before;
        fewest = fewest.min(reads);
        finish_round(
            report,
            format!(
                "{fault:?} of node {}: {reads} linearizable reads",
                leader + 1
            ),
        );
    }
    let crossings_min = u64::from(options.rounds);
    let published = position_clients
        .finish(&cluster, report, crossings_min)
        .await?;
    report.at_least("linearizable reads in each round", fewest, READS_MIN);
    require_acknowledged(report, options, &published);
    report.replicas(&blocking(|| cluster.replicas_agree(&[0, 1, 2])));
    Ok(())
}

/// Starts the devices, and returns when each has an acknowledged fix.
async fn start_devices(cluster: &Cluster, rate: u32) -> Result<Vec<Device>, String> {
    let mqtt = cluster.mqtt();
    let start = |number: usize| {
        let mut addresses = mqtt.clone();
        addresses.rotate_left(number % NODES);
        let publisher = Publisher::start(Task {
            number,
            addresses,
            content: Content::Fixes {
                devices: 1,
                // The state of these devices moves between two shards, whichever node dies.
                has_border: number.is_multiple_of(2),
            },
            rate: (rate / DEVICES as u32).max(1),
        });
        Device {
            publisher,
            shown: AtomicU64::new(0),
        }
    };
    let devices: Vec<Device> = (0..DEVICES).map(start).collect();
    let deadline = Instant::now() + Duration::from_secs(20);
    while devices.iter().any(|of| of.publisher.acknowledged() == 0) {
        if Instant::now() > deadline {
            return Err("a device got no acknowledgement".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(devices)
}

async fn inject(cluster: &mut Cluster, leader: usize, fault: Fault) -> Result<(), String> {
    match fault {
        Fault::Kill => {
            cluster.kill(&[leader])?;
            tokio::time::sleep(AWAY).await;
            cluster.restart(&[leader])
        }
        // Reads during the pause are answered after it, by a node that is no longer the leader.
        Fault::Pause => {
            cluster.node(leader).pause(true)?;
            tokio::time::sleep(AWAY).await;
            cluster.node(leader).pause(false)
        }
        Fault::Transfer => {
            let to = (leader + 1) % NODES;
            let path = format!("shards/{REGION}/transfer/{}", to + 1);
            let answered = blocking(|| cluster.node(0).post(&path));
            if answered != Some(202) {
                return Err(format!("{path}: {answered:?}"));
            }
            blocking(|| {
                cluster.wait_until("the lead was not transferred", |cluster| {
                    cluster.leader(REGION, 0) == Some(to)
                })
            })
        }
    }
}

/// Reads the positions of random devices at one node, from its own copy or linearizably, with a
/// pause after each answer.
fn ask(
    api: &ApiClient,
    devices: &[Device],
    mut random: Random,
    pause: Duration,
    linearizable: &AtomicU64,
    stop: &AtomicBool,
) -> Found {
    let mut found = Found::default();
    let mut own = [0; DEVICES];
    while !stop.load(Ordering::Relaxed) {
        let at = usize::try_from(random.below(DEVICES as u64)).unwrap_or(0);
        let (device, is_cached) = (&devices[at], random.below(2) == 0);
        // A linearizable read must not return less than this.
        let acknowledged = device.publisher.acknowledged();
        let shown = device.shown.load(Ordering::SeqCst);
        let asked = Instant::now();
        let Some(newest) = newest(api, at, is_cached, &mut found) else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        if is_cached {
            found.cached_back += u64::from(newest < own[at]);
            own[at] = newest;
            found.cached.push(Cached {
                device: at,
                newest,
                asked,
            });
        } else {
            found.stale += u64::from(newest < acknowledged);
            found.back += u64::from(newest < shown);
            device.shown.fetch_max(newest, Ordering::SeqCst);
            found.linearizable += 1;
            linearizable.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::sleep(pause);
    }
    found
}

/// How many fixes of a device the node knows; `None` without an answer.
fn newest(api: &ApiClient, device: usize, is_cached: bool, found: &mut Found) -> Option<u64> {
    let of = |number| Fix {
        publisher: device,
        number,
        devices: 1,
    };
    let consistency = if is_cached { "cache" } else { "linearizable" };
    let path = format!("positions/{}?consistency={consistency}", of(0).device());
    match api.get(&path) {
        Some((200, position)) => {
            let number = position["ts"].as_u64().and_then(Fix::number_at);
            let is_there = number.is_some_and(|number| of(number).is_at(&position));
            found.wrong += u64::from(!is_there);
            number.map(|number| number + 1)
        }
        // The node knows no fix, although one was acknowledged before the first read.
        Some((404, _)) => Some(0),
        _ => {
            found.unanswered += 1;
            None
        }
    }
}

/// The number of linearizable reads that do not return the last acknowledged fix.
fn not_last(cluster: &Cluster, published: &[Published]) -> u64 {
    let mut count = 0;
    for node in 0..NODES {
        let api = cluster.node(node).api_client();
        for (device, published) in published.iter().enumerate() {
            let last = published
                .publications
                .iter()
                .rposition(|of| of.is_acknowledged());
            let newest_in_copy = newest(&api, device, false, &mut Found::default());
            count += u64::from(newest_in_copy != last.map(|last| last as u64 + 1));
        }
    }
    count
}

fn judge(report: &mut Report, found: &[Found], published: &[Published]) {
    let sum = |of: fn(&Found) -> u64| found.iter().map(of).sum::<u64>();
    report.none(
        "linearizable reads without the last acknowledged position",
        sum(|found| found.stale),
    );
    report.none(
        "linearizable reads that are older than an earlier one",
        sum(|found| found.back),
    );
    report.none(
        "local reads that are older than an earlier one on the same node",
        sum(|found| found.cached_back),
    );
    report.none(
        "positions that no device has sent",
        sum(|found| found.wrong),
    );
    let lag = |read: &Cached| {
        let publications = &published[read.device].publications;
        let missed = publications.get(usize::try_from(read.newest).ok()?)?;
        let acknowledged = missed.end.as_ref().map(|(at, _)| *at)?;
        read.asked.checked_duration_since(acknowledged)
    };
    let lags = found.iter().flat_map(|found| &found.cached);
    let lags: Vec<Duration> = lags.map(|read| lag(read).unwrap_or_default()).collect();
    report.times("delay of local reads", &lags);
    report.within(
        "p99 of the delay of local reads",
        percentile(&lags, 99),
        LAG_MAX,
    );
    report.figure("linearizable reads", sum(|found| found.linearizable));
    report.figure("reads without an answer", sum(|found| found.unanswered));
}
