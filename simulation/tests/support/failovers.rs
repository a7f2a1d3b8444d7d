//! Runs the work of leaders on three nodes, and interrupts these leaders in the middle of it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt as _;
use meridian_cluster::NotRemoved;
use meridian_node::node::Node;
use meridian_shard::{META_GROUP, Offset, log};
use meridian_simulation::clients::Environment;
use meridian_simulation::cluster::{Cluster, first_cluster};
use meridian_simulation::defect::{Defect, Plan};
use meridian_simulation::layout::Layout;
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{MS, Nanos, SECOND, Sim, SimRuntime};
use meridian_simulation::{faults, log_lines};

use super::{WAIT_MAX, environment_of, seeds, start_nodes};

/// The region of all devices, and the name of its shard.
pub const REGION: &str = "eu";
/// The groups whose leaders fail, in turn.
pub const TARGETS: [&str; 3] = [META_GROUP, REGION, META_GROUP];
/// How long a fault waits for a step that it can interrupt.
const AIM_MAX: Nanos = 12 * SECOND;
/// The seeds that may find a planted defect.
const DEFECT_SEEDS: Range<u64> = 0..10;

/// Starts the nodes, interrupts their work, and returns the violations of its invariants.
pub type Workload = fn(&Arc<Cluster>, &mut Failovers) -> Vec<String>;

/// The faults of a run.
pub struct Failovers {
    cluster: Arc<Cluster>,
    rng: Rng,
    /// By group, the faults that met an unfinished step, and after which a new term began.
    within_steps: BTreeMap<&'static str, u32>,
}

impl Failovers {
    /// Interrupts the leader of `group` soon after `is_within_step` holds for that node. Returns
    /// when the fault has ended.
    pub fn interrupt(&mut self, group: &'static str, is_within_step: impl Fn(&Node) -> bool) {
        let (cluster, sim) = (&self.cluster, &self.cluster.sim);
        let is_busy = || (cluster.leader_of(group)).is_some_and(|(node, _)| is_within_step(&node));
        wait(sim, AIM_MAX, is_busy);
        let delay_max = [2 * MS, 8 * MS, 20 * MS, 60 * MS, SECOND][self.rng.usize(..5)];
        sim.run_until(sim.now() + self.rng.u64(..delay_max), || false);
        let node = leader(cluster, group).id.0;
        let term = || cluster.leader_of(group).map(|(_, status)| status.term);
        let (was_busy, earlier_term) = (is_busy(), term());
        let until = sim.now() + self.rng.u64(SECOND..4 * SECOND);
        faults::interrupt_node(cluster, node, until, &mut self.rng);
        sim.run_until(until + MS, || false);
        leader(cluster, group);
        *self.within_steps.entry(group).or_default() +=
            u32::from(was_busy && term() > earlier_term);
    }
}

/// Starts the nodes, each with `services`, and waits for their leaders.
pub fn start(
    cluster: &Arc<Cluster>,
    services: impl Fn(&Arc<Node>) + Send + 'static,
) -> Environment {
    cluster.add_service(services);
    start_nodes(cluster);
    environment_of(Arc::clone(cluster))
}

/// Lets up to `limit` pass until `is_done` holds. Returns whether it does.
pub fn wait(sim: &Arc<Sim>, limit: Nanos, mut is_done: impl FnMut() -> bool) -> bool {
    let end = sim.now() + limit;
    while !is_done() {
        if sim.now() >= end {
            return false;
        }
        sim.run_until(sim.now() + 5 * MS, || false);
    }
    true
}

/// Waits for the leader of `group`.
pub fn leader(cluster: &Cluster, group: &str) -> Arc<Node> {
    wait(&cluster.sim, WAIT_MAX, || {
        cluster.leader_of(group).is_some()
    });
    let leader = cluster.leader_of(group).map(|(node, _)| node);
    leader.unwrap_or_else(|| panic!("seed {}: {group} has no leader", cluster.sim.seed))
}

/// Asks node `id` to remove a region that the cluster was started with.
pub fn remove_region(cluster: &Cluster, id: u64, name: &'static str) -> Result<(), NotRemoved> {
    for node in cluster.ids.iter().filter_map(|id| cluster.node(*id)) {
        meridian_cluster::set_configured_regions(&node.cluster.regions, Vec::new()).unwrap();
    }
    let node = cluster.node(id).unwrap();
    call(&cluster.sim, id, async move {
        meridian_cluster::remove_region(&node.cluster.regions, name).await
    })
}

/// Runs `request` as a task of `owner`, and waits for its result.
pub fn call<T: Send + 'static>(
    sim: &Arc<Sim>,
    owner: u64,
    request: impl Future<Output = T> + Send + 'static,
) -> T {
    let (task, mut handle) = request.remote_handle();
    sim.spawn(owner, task.boxed());
    let mut result = None;
    wait(sim, WAIT_MAX, || {
        result = (&mut handle).now_or_never();
        result.is_some()
    });
    result.unwrap_or_else(|| panic!("seed {}: a request has no answer", sim.seed))
}

/// The event log of the region on `node`, from the offset `from`. No run purges it.
pub fn events(node: &Node, from: u64) -> Vec<(Offset, Arc<log::Event>)> {
    let shard = node.shards.named(REGION).expect("the region has a shard");
    shard.events(Offset(from), 10_000).expect("it is in memory")
}

#[derive(Debug, PartialEq)]
struct RunResult {
    violations: Vec<String>,
    within_steps: BTreeMap<&'static str, u32>,
    steps: u64,
    /// Fingerprints of the states of all replicas at the end.
    fingerprints: Vec<u64>,
}

#[allow(clippy::print_stdout, reason = "MERIDIAN_STORY asks for the events")]
fn run(workload: Workload, seed: u64, plan: Plan) -> RunResult {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let _logging = log_lines::record(&sim);
    let cluster = Cluster::new(&sim, Layout::with_region(REGION), plan);
    // Otherwise the nodes would agree on a random identity, and no two runs had equal states.
    for &id in cluster.ids {
        cluster.network.set_cluster_id(id, Some(first_cluster()));
    }
    let mut failovers = Failovers {
        cluster: Arc::clone(&cluster),
        rng: sim.rng("failovers"),
        within_steps: BTreeMap::new(),
    };
    let mut violations = workload(&cluster, &mut failovers);
    let groups = || cluster.groups().values();
    violations.extend(groups().flat_map(|group| group.faults()));
    cluster.ids.iter().for_each(|id| cluster.check_states(*id));
    if !violations.is_empty() {
        sim.event_texts().iter().for_each(|line| println!("{line}"));
    }
    let replicas = groups().flat_map(|group| group.statuses());
    let result = RunResult {
        violations: Vec::from_iter(violations.iter().map(|text| format!("seed {seed}: {text}"))),
        within_steps: failovers.within_steps,
        steps: sim.steps(),
        fingerprints: replicas.map(|replica| replica.fingerprint).collect(),
    };
    cluster.end();
    result
}

/// Asserts that all seeds pass, that leaders changed within steps, and that a seed repeats its run.
#[allow(clippy::print_stdout, reason = "it shows how well the faults aim")]
pub fn assert_seeds_pass(workload: Workload) {
    let seeds = seeds("MERIDIAN_DUTY_SEEDS", 0..2, 0..6);
    let with_repetition = seeds.clone().chain([seeds.start]);
    let mut results = on_all_cores(with_repetition, |seed| run(workload, seed, Plan::Ordinary));
    let repeated = results.pop();
    let violations = Vec::from_iter(results.iter().flat_map(|run| run.violations.clone()));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert_eq!(
        results.first(),
        repeated.as_ref(),
        "seed {} has two runs",
        seeds.start
    );
    for group in results[0].within_steps.keys() {
        let changes: u32 = results.iter().map(|run| run.within_steps[group]).sum();
        println!("{changes} leaders of {group} were lost within a step, in the seeds {seeds:?}");
        assert!(
            changes as usize >= results.len() / 2,
            "the faults miss the work"
        );
    }
}

/// Asserts that a seed has a violation with the words `expected`, and passes without `defect`.
#[allow(clippy::print_stdout, reason = "it shows how the defect is found")]
pub fn assert_finds(workload: Workload, defect: Defect, expected: &str) {
    for seed in DEFECT_SEEDS {
        let violations = run(workload, seed, Plan::Planted(defect)).violations;
        if let Some(found) = violations.iter().find(|text| text.contains(expected)) {
            println!("{defect:?} is found in {found}");
            let control = run(workload, seed, Plan::Control(defect)).violations;
            assert!(control.is_empty(), "without {defect:?}: {control:#?}");
            return;
        }
    }
    panic!("none of the seeds {DEFECT_SEEDS:?} finds {defect:?}");
}
