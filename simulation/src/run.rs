//! One run, from its seed to its result.

use std::sync::Arc;

use futures::FutureExt as _;

use crate::clients::{Environment, read_retained};
use crate::cluster::{Cluster, Times};
use crate::defect::{Defect, Plan};
use crate::history::{History, Shared};
use crate::invariants::{self, View};
use crate::layout::{Layout, Scenario};
use crate::log_lines;
use crate::sim::{CLIENTS, Nanos, SECOND, Sim, SimRuntime};
use crate::{faults, workload};

/// Maximum number of steps. An ordinary run takes about 100,000. Replicas that repeat the same
/// messages without an end take many times as many, and never settle.
const STEPS_MAX: u64 = 5_000_000;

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
}

/// Runs the seed of `sim`, which has not run yet.
pub(crate) fn run_in(sim: &Arc<Sim>, scenario: Scenario, plan: Plan) -> Outcome {
    let _guard = SimRuntime::enter(sim);
    let _logging = log_lines::record(sim);
    let faults_from = 3 * SECOND;
    let heal_from = match plan {
        Plan::Ordinary => faults_from + sim.rng("times").u64(4 * SECOND..16 * SECOND),
        // A replica must move twice.
        _ if plan.provoked() == Some(Defect::ForgetsRemoval) => faults_from + 16 * SECOND,
        Plan::Planted(_) | Plan::Control(_) => faults_from + 10 * SECOND,
    };
    let times = Times {
        faults_from,
        heal_from,
        end: heal_from + 90 * SECOND,
    };
    let cluster = Cluster::new(sim, Layout::of_run(sim, scenario, plan), plan);
    faults::set_clocks(&cluster);
    faults::set_cluster_ids(&cluster);
    let history = Shared::default();
    let environment = Environment {
        cluster: Arc::clone(&cluster),
        history: Arc::clone(&history),
        times,
    };
    for &node in cluster.ids {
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
    if cluster.layout.is_light() {
        let crashing = faults::interrupt_moves(Arc::clone(&cluster), Arc::clone(&history), times);
        sim.spawn(CLIENTS, crashing.boxed());
    }
    workload::start(&environment);
    let faults = play(&environment).err().unwrap_or_default();
    let outcome = outcome(&cluster, &history.lock(), faults);
    cluster.end();
    outcome
}

/// Lets the faults happen and the cluster recover, and judges the run.
///
/// # Errors
/// The violations, as soon as there are certain ones.
fn play(environment: &Environment) -> Result<(), Vec<String>> {
    let (cluster, history) = (&environment.cluster, &environment.history);
    let (sim, times) = (&cluster.sim, environment.times);
    while sim.now() < times.heal_from {
        pass_second(environment, times.heal_from)?;
    }
    faults::heal(cluster);
    let mut settled = false;
    while sim.now() < times.end && sim.steps() < STEPS_MAX && !settled {
        pass_second(environment, times.end)?;
        settled = judge(environment, invariants::is_settled);
    }
    let reading = read_retained(environment.clone(), "state/#".to_owned());
    sim.spawn(CLIENTS, reading.boxed());
    let read_until = sim.now() + 40 * SECOND;
    let is_read = || history.lock().read_retained.len() == cluster.ids.len();
    while sim.now() < read_until && sim.steps() < STEPS_MAX && !is_read() {
        sim.run_until(sim.now() + SECOND, || false);
    }
    (cluster.ids.iter()).for_each(|node| cluster.check_states(*node));
    none(judge(environment, |view| invariants::check(view, settled)))
}

/// Lets a second pass, but not beyond `end`. Then checks the groups, and the states of one node's
/// shards. The nodes take turns, because a check takes as long as hundreds of steps.
fn pass_second(environment: &Environment, end: Nanos) -> Result<(), Vec<String>> {
    let (cluster, sim) = (&environment.cluster, &environment.cluster.sim);
    sim.run_until(end.min(sim.now() + SECOND), || false);
    let turn = usize::try_from(sim.now() / SECOND).unwrap_or(0) % cluster.ids.len();
    cluster.check_states(cluster.ids[turn]);
    (cluster.groups().values()).for_each(|group| group.check_forks());
    none(judge(environment, invariants::check_so_far))
}

fn judge<T>(environment: &Environment, check: impl FnOnce(&View<'_>) -> T) -> T {
    check(&View {
        history: &environment.history.lock(),
        cluster: &environment.cluster,
    })
}

fn none(faults: Vec<String>) -> Result<(), Vec<String>> {
    if faults.is_empty() {
        Ok(())
    } else {
        Err(faults)
    }
}

/// The result of the run that has ended.
fn outcome(cluster: &Cluster, history: &History, faults: Vec<String>) -> Outcome {
    let groups = cluster.groups().values();
    Outcome {
        seed: cluster.sim.seed,
        faults,
        steps: cluster.sim.steps(),
        took: cluster.sim.now(),
        acked: acked(history),
        arrived: arrived(history),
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
