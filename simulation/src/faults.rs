//! The faults of a run and their times, drawn from the seed.
//!
//! Crashes of one, two or all nodes that lose unflushed data; nodes that pause; network links that
//! are cut in one direction or both, or slow; slow disks; wall clocks that jump; a volume that is
//! not mounted. Monotonic clocks drift all the time.

mod aimed;
mod mix;
mod moving;

use std::sync::Arc;

use fastrand::Rng;
use mix::{Fault, FaultMix};
pub use moving::interrupt_moves;

use crate::cluster::{Cluster, Times, first_cluster};
use crate::defect::{Defect, Plan};
use crate::history::Shared;
use crate::sim::{Clock, MS, Nanos, SECOND};

/// Maximum drift of a monotonic clock, parts per million.
const DRIFT_MAX_PPM: i64 = 50_000;

/// Whether one wall clock is wrong in this run. A leader that has heard no other clock since its
/// start uses its own (a known limit, see `docs/internals/architecture.md`), so such runs have no
/// crashes.
fn has_wrong_clocks(cluster: &Cluster) -> bool {
    cluster.plan == Plan::Ordinary && cluster.sim.rng("wrong clocks").u8(..3) == 0
}

/// The node with the wrong clock. The others outvote it.
fn wrong_clock(cluster: &Cluster) -> u64 {
    cluster.any_node(&mut cluster.sim.rng("wrong clock"))
}

/// Sets the clocks of each node.
pub fn set_clocks(cluster: &Cluster) {
    let mut rng = cluster.sim.rng("clocks");
    for &node in cluster.ids {
        let wrong = has_wrong_clocks(cluster) && node == wrong_clock(cluster);
        let clock = Clock {
            drift_ppm: rng.i64(-DRIFT_MAX_PPM..=DRIFT_MAX_PPM),
            wall_offset_ms: if wrong {
                rng.i64(-3_600_000..3_600_000)
            } else {
                rng.i64(-200..200)
            },
        };
        cluster.sim.set_clock(node, clock);
    }
}

/// Whether a node starts without its volume in this run.
fn has_missing_volume(cluster: &Cluster) -> bool {
    match cluster.plan.provoked() {
        Some(defect) => defect == Defect::MixesClusters,
        // A second cluster would have no roles.
        None if cluster.layout.is_light() => false,
        None => !has_wrong_clocks(cluster) && cluster.sim.rng("missing volume").u8(..3) == 0,
    }
}

/// Gives the data of the nodes the identity of their cluster.
///
/// In some runs, the data come from a release without such identities, and the nodes agree on one.
/// In runs with a second cluster they have it from the start, because a node without an identity
/// cannot tell the clusters apart.
pub fn set_cluster_ids(cluster: &Cluster) {
    let agrees = !has_missing_volume(cluster) && cluster.sim.rng("identity").bool();
    for &node in cluster.ids {
        let id = (!agrees).then(first_cluster);
        cluster.network.set_cluster_id(node, id);
    }
}

/// Restarts a node without its volume in some runs, and with it later. In half of these runs an
/// operator believes that there is no cluster, because the node reaches no other one, and lets it
/// found a second cluster of the same name.
pub async fn miss_volume(cluster: Arc<Cluster>, history: Shared, times: Times) {
    if !has_missing_volume(&cluster) {
        return;
    }
    let mut rng = cluster.sim.rng("volume");
    let node = cluster.any_node(&mut rng);
    let from = rng.u64(times.faults_from..times.heal_from);
    let until = (from + rng.u64(3 * SECOND..8 * SECOND)).min(times.heal_from);
    cluster.sim.sleep_until(from).await;
    disturb(&cluster, &history, until);
    let founds = rng.bool() || cluster.plan.provoked() == Some(Defect::MixesClusters);
    let founds_at = founds.then(|| from + rng.u64(..SECOND));
    let silent_until = match founds_at {
        Some(founds_at) => Some(founds_at + SECOND),
        None => rng.bool().then_some(until),
    };
    for other in cluster.others(node) {
        // The others may still reach the node.
        if let Some(silent_until) = silent_until {
            cut(&cluster, node, other, silent_until);
        }
    }
    cluster.unmount(node, founds_at);
    cluster.sim.sleep_until(until).await;
    cluster.mount(node);
}

/// Causes faults until `times.heal_from`.
pub async fn inject_faults(cluster: Arc<Cluster>, history: Shared, times: Times) {
    cluster.sim.sleep_until(times.faults_from).await;
    let mix = match cluster.plan.provoked() {
        None => mix::ORDINARY,
        Some(Defect::CommitsAlone) => mix::ISOLATIONS,
        Some(Defect::AcknowledgesUnflushed) => mix::POWER_CUTS,
        Some(Defect::LosesQueues) => mix::LONG_CRASHES,
        Some(
            Defect::ForgetsHandover
            | Defect::ForgetsOrigins
            | Defect::ForgetsNames
            | Defect::ForgetsChoices
            | Defect::ForgetsReleased,
        ) => return aimed::restart_exposed(&cluster, &history, times).await,
        Some(Defect::TrustsWallClocks) => {
            return aimed::advance_clock_of_leader(&cluster, times).await;
        }
        Some(Defect::ForgetsConnections) => {
            return aimed::delay_command(&cluster, &history, times).await;
        }
        Some(Defect::ForgetsRemoval) => {
            return moving::isolate_returning(&cluster, &history, times).await;
        }
        Some(Defect::ContinuesAtEnd) => {
            return aimed::fail_sources(&cluster, &history, times).await;
        }
        Some(
            Defect::PlacesRouteEarly | Defect::CountsReturnedAsDone | Defect::ReportsSealEarly,
        ) => return aimed::delay_events(&cluster),
        // `interrupt_moves` causes its faults.
        Some(Defect::DropsTooEarly) => return,
        // Their tests call `interrupt_node`.
        Some(
            Defect::ForgetsJobIds | Defect::ForgetsConditions | Defect::CountsAttemptAsDelivered,
        ) => return,
        // These need no fault, or only the mistake of an operator.
        Some(Defect::SkipsEntries | Defect::MixesClusters | Defect::LosesSettings) => return,
    };
    let mut rng = cluster.sim.rng("faults");
    let regions = &cluster.layout.sharding.regions;
    if cluster.layout.is_light() && !regions.is_empty() && rng.u8(..3) == 0 {
        let region = &regions[rng.usize(..regions.len())];
        cluster.network.delay_events(region, rng.u64(..800 * MS));
    }
    let pause_max = rng.u64(mix.pause_max.clone());
    while cluster.sim.now() < times.heal_from {
        one(&cluster, &history, &mix, &mut rng, times);
        let pause = rng.u64(50 * MS..pause_max);
        cluster.sim.sleep(pause).await;
    }
}

/// Notes a fault that lasts until `until`. The nodes count as disturbed until they hear each other
/// again, and have caught up.
fn disturb(cluster: &Cluster, history: &Shared, until: Nanos) {
    let disturbed = |node: &u64| (*node, cluster.sim.now(), until + 3 * SECOND);
    let nodes = cluster.ids.iter().map(disturbed);
    history.lock().disturbed.extend(nodes);
}

/// Crashes, pauses or isolates `node` until `until`. Half of these faults are crashes.
pub fn interrupt_node(cluster: &Arc<Cluster>, node: u64, until: Nanos, rng: &mut Rng) {
    let sim = &cluster.sim;
    match rng.u8(..4) {
        0 => {
            sim.record(|| format!("node {node} pauses"));
            sim.stop(node, until);
        }
        1 => {
            sim.record(|| format!("node {node} is cut off"));
            isolate(cluster, node, until);
        }
        _ => crash(cluster, node, until),
    }
}

/// Ends all faults.
pub fn heal(cluster: &Arc<Cluster>) {
    cluster.sim.record(|| "it heals".to_owned());
    cluster.network.restore_links();
    for &node in cluster.ids {
        cluster.disks.slow(node, 0);
        cluster.mount(node);
        cluster.start(node);
    }
}

fn one(cluster: &Arc<Cluster>, history: &Shared, mix: &FaultMix, rng: &mut Rng, times: Times) {
    let node = cluster.any_node(rng);
    let other = cluster.any_node(rng);
    let lasts = rng.u64(mix.lasts.clone());
    let until = (cluster.sim.now() + lasts).min(times.heal_from);
    let others = || cluster.others(node);
    let kind = match (mix.draw(rng), has_wrong_clocks(cluster)) {
        (Fault::Crash | Fault::PowerCut, true) => Fault::Isolation,
        (Fault::ClockJump, false) => Fault::SlowLinks,
        (kind, _) => kind,
    };
    if !matches!(kind, Fault::ClockJump | Fault::SlowDisk | Fault::SlowLinks) {
        disturb(cluster, history, until);
    }
    cluster.sim.record(|| {
        let lasts_ms = until.saturating_sub(cluster.sim.now()) / MS;
        format!("{kind:?} at node {node} (other {other}) for {lasts_ms} ms")
    });
    match kind {
        Fault::Crash => crash(cluster, node, until),
        Fault::PowerCut => {
            for &node in cluster.ids {
                crash(cluster, node, until);
            }
        }
        Fault::Isolation => isolate(cluster, node, until),
        Fault::CutOutgoing => {
            for other in others() {
                cut(cluster, node, other, until);
            }
        }
        Fault::CutIncoming => {
            for other in others() {
                cut(cluster, other, node, until);
            }
        }
        Fault::CutLink => {
            cut(cluster, node, other, until);
            if rng.bool() {
                cut(cluster, other, node, until);
            }
        }
        Fault::Pause => {
            if cluster.is_up(node) {
                cluster.sim.stop(node, until);
            }
        }
        Fault::ClockJump => jump_clock(cluster, rng),
        Fault::SlowDisk => slow_disk(cluster, node, rng.u64(20 * MS..500 * MS), until),
        Fault::SlowLinks => {
            for other in others() {
                let slow = rng.u64(10 * MS..600 * MS);
                cluster.network.slow(node, other, slow);
            }
        }
    }
}

fn crash(cluster: &Arc<Cluster>, node: u64, until: Nanos) {
    cluster.crash(node);
    let cluster = Arc::clone(cluster);
    let sim = Arc::clone(&cluster.sim);
    sim.at(until, move |_| cluster.start(node));
}

/// Changes the wrong wall clock, by up to a minute or by up to two hours.
fn jump_clock(cluster: &Cluster, rng: &mut Rng) {
    let is_large = rng.bool();
    let by_ms = if is_large {
        rng.i64(-7_200_000..7_200_000)
    } else {
        rng.i64(-60_000..60_000)
    };
    cluster.sim.jump(wrong_clock(cluster), by_ms);
}

fn slow_disk(cluster: &Arc<Cluster>, node: u64, delay: Nanos, until: Nanos) {
    cluster.disks.slow(node, delay);
    let cluster = Arc::clone(cluster);
    let sim = Arc::clone(&cluster.sim);
    sim.at(until, move |_| cluster.disks.slow(node, 0));
}

fn isolate(cluster: &Arc<Cluster>, node: u64, until: Nanos) {
    for other in cluster.others(node) {
        cut(cluster, node, other, until);
        cut(cluster, other, node, until);
    }
}

fn cut(cluster: &Arc<Cluster>, from: u64, to: u64, until: Nanos) {
    cluster.network.cut(from, to);
    let network = Arc::clone(&cluster.network);
    cluster
        .sim
        .at(until, move |_| network.restore_link(from, to));
}
