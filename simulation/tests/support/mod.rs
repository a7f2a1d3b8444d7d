//! Starts a cluster, and reads the seeds that are to run.
#![allow(unreachable_pub, reason = "a module of several test files")]

pub mod alert_feed;
pub mod device;
pub mod failovers;

use std::ops::Range;
use std::sync::Arc;

use meridian_simulation::clients::Environment;
use meridian_simulation::cluster::{Cluster, Times};
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::search::parse_seeds;
use meridian_simulation::sim::{Nanos, SECOND, Sim};

/// Time limit for the start of the nodes, and for each request.
pub const WAIT_MAX: Nanos = 60 * SECOND;

/// Starts three full nodes. Returns when each node serves, and knows all nodes.
pub fn start(sim: &Arc<Sim>) -> Arc<Cluster> {
    start_with(sim, Layout::full(sim, THREE_NODES))
}

/// The same for any nodes.
pub fn start_with(sim: &Arc<Sim>, layout: Layout) -> Arc<Cluster> {
    let cluster = Cluster::new(sim, layout, Plan::Ordinary);
    start_nodes(&cluster);
    cluster
}

fn start_nodes(cluster: &Arc<Cluster>) {
    let (sim, ids) = (&cluster.sim, cluster.ids);
    for &id in ids {
        cluster.start(id);
    }
    let knows_all = |id: &u64| {
        let node = cluster.node(*id);
        node.is_some_and(|node| node.cluster.meta.lock().nodes().len() == ids.len())
    };
    sim.run_until(WAIT_MAX, || ids.iter().all(knows_all));
    assert!(ids.iter().all(knows_all), "a node has not started");
}

/// A cluster without faults, whose shards have leaders and a history.
pub fn environment(sim: &Arc<Sim>) -> Environment {
    environment_with(sim, Layout::full(sim, THREE_NODES))
}

/// The same for any nodes.
pub fn environment_with(sim: &Arc<Sim>, layout: Layout) -> Environment {
    environment_of(start_with(sim, layout))
}

fn environment_of(cluster: Arc<Cluster>) -> Environment {
    let sim = &cluster.sim;
    sim.run_until(sim.now() + 10 * SECOND, || false);
    Environment {
        cluster,
        history: Arc::default(),
        times: Times {
            faults_from: 0,
            heal_from: 0,
            end: 0,
        },
    }
}

/// Whether the tests run in their long form, as in `make nightly`.
pub fn is_long() -> bool {
    std::env::var_os("MERIDIAN_LONG").is_some()
}

/// The seeds in `variable`, or else those of the short or the long form.
pub fn seeds(variable: &str, short: Range<u64>, long: Range<u64>) -> Range<u64> {
    range(variable).unwrap_or(if is_long() { long } else { short })
}

/// Parses an environment variable of the form `from..to`.
pub fn range(variable: &str) -> Option<Range<u64>> {
    let value = std::env::var(variable).ok()?;
    let seeds = parse_seeds(&value);
    assert!(
        seeds.is_some(),
        "{variable} is to be from..to, such as 0..10000, and not {value:?}"
    );
    seeds
}
