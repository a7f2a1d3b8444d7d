//! One run, from its seed to its result.

use std::sync::Arc;

use futures::FutureExt as _;

use crate::clients::{Environment, read_retained};
use crate::cluster::{Cluster, FIVE_NODES, THREE_NODES, Times};
use crate::defect::Defect;
use crate::history::{History, Shared};
use crate::invariants::{self, View};
use crate::sim::{CLIENTS, Nanos, SECOND, Sim, SimRuntime};
use crate::{faults, workload};

/// Maximum number of steps. An ordinary run takes 30,000 to 100,000. Replicas that repeat the same
/// messages without an end take hundreds of times as many, and never settle.
const STEPS_MAX: u64 = 5_000_000;

/// One run in so many has five nodes. Such a run takes twice as long.
const FIVE_NODES_ONE_IN: u8 = 8;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// Violations. Each begins with the name of the invariant.
    pub faults: Vec<String>,
    /// Number of polls and events, which is equal for equal seeds.
    pub steps: u64,
    /// True time at the end.
    pub took: Nanos,
    /// Number of acknowledged messages.
    pub acked: usize,
    /// Number of messages that arrived at subscribers.
    pub arrived: usize,
    /// Number of comparisons between replicas.
    pub compared: u64,
    /// The events of the run as text, if requested.
    pub event_texts: Vec<String>,
}

/// Runs seed `seed`, with a planted defect if given.
#[must_use]
pub fn run(seed: u64, defect: Option<Defect>) -> Outcome {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let mut rng = sim.rng("times");
    let faults_from = 3 * SECOND;
    let heal_from = faults_from + rng.u64(4 * SECOND..16 * SECOND);
    let times = Times {
        faults_from,
        heal_from,
        end: heal_from + 90 * SECOND,
    };
    let has_five = sim.rng("nodes").u8(..FIVE_NODES_ONE_IN) == 0;
    let ids = if has_five { FIVE_NODES } else { THREE_NODES };
    let cluster = Cluster::new(&sim, ids, defect);
    faults::set_clocks(&cluster);
    faults::set_cluster_ids(&cluster);
    let history = Shared::default();
    let environment = Environment {
        cluster: Arc::clone(&cluster),
        history: Arc::clone(&history),
        times,
    };
    for &node in ids {
        cluster.start(node);
    }
    sim.spawn(
        CLIENTS,
        faults::inject_faults(Arc::clone(&cluster), Arc::clone(&history), times).boxed(),
    );
    sim.spawn(
        CLIENTS,
        faults::miss_volume(Arc::clone(&cluster), Arc::clone(&history), times).boxed(),
    );
    workload::start(&environment);
    while sim.now() < times.heal_from {
        pass_second(&cluster, times.heal_from);
    }
    faults::heal(&cluster);
    let mut settled = false;
    while sim.now() < times.end && sim.steps() < STEPS_MAX && !settled {
        pass_second(&cluster, times.end);
        settled = invariants::is_settled(&View {
            history: &history.lock(),
            cluster: &cluster,
        });
    }
    sim.spawn(
        CLIENTS,
        read_retained(environment.clone(), "state/#".to_owned()).boxed(),
    );
    let read_until = sim.now() + 40 * SECOND;
    let is_read = || history.lock().read_retained.len() == ids.len();
    while sim.now() < read_until && sim.steps() < STEPS_MAX && !is_read() {
        sim.run_until(sim.now() + SECOND, || false);
    }
    ids.iter().for_each(|node| cluster.check_states(*node));
    let outcome = outcome(seed, &cluster, &history.lock(), settled);
    cluster.end();
    outcome
}

/// Lets a second pass, but not beyond `end`. Then checks the states of one node's shards. The nodes
/// take turns, because a check takes as long as hundreds of steps.
fn pass_second(cluster: &Cluster, end: Nanos) {
    let sim = &cluster.sim;
    sim.run_until(end.min(sim.now() + SECOND), || false);
    let turn = usize::try_from(sim.now() / SECOND).unwrap_or(0) % cluster.ids.len();
    cluster.check_states(cluster.ids[turn]);
}

/// Judges the run that has ended.
fn outcome(seed: u64, cluster: &Cluster, history: &History, settled: bool) -> Outcome {
    let groups = cluster.groups().values();
    Outcome {
        seed,
        faults: invariants::check(&View { history, cluster }, settled),
        steps: cluster.sim.steps(),
        took: cluster.sim.now(),
        acked: acked(history),
        arrived: arrived(history),
        event_texts: cluster.sim.event_texts(),
        compared: groups.map(|group| group.compared()).sum(),
    }
}

fn acked(history: &History) -> usize {
    let published = history.published.values();
    published
        .filter(|published| published.acked.is_some())
        .count()
}

fn arrived(history: &History) -> usize {
    let subscribers = history.subscribers.values();
    subscribers.map(|seen| seen.arrivals.len()).sum()
}
