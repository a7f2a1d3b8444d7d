//! The start of a node, which may need long to read its shards, in simulated time.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_cluster::end_drain;
use meridian_proto::NodeId;
use meridian_shard::META_GROUP;
use meridian_shard::log::ClusterNode;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{Nanos, SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, leader, wait};
use crate::support::{WAIT_MAX, environment_with};

const OPENING: Nanos = 20 * SECOND;

fn led_by(cluster: &Cluster, id: u64) -> Vec<&str> {
    let groups = cluster.groups().iter();
    let led = groups.filter(|(_, it)| it.statuses().iter().any(|at| at.node == id && at.leads));
    led.map(|(name, _)| name.as_str()).collect()
}

/// Starts a node again after others have taken its groups. Its last shard opens slowly.
fn restart_slowly(cluster: &Arc<Cluster>, id: u64) {
    let (sim, map) = (
        &cluster.sim,
        cluster.node(id).unwrap().shards.map().names().to_vec(),
    );
    cluster.crash(id);
    sim.run_until(sim.now() + 5 * SECOND, || false);
    cluster.delay_opening(id, map.last().unwrap(), OPENING);
    cluster.start(id);
}

#[test]
fn a_node_gets_its_leaderships_back_only_when_all_its_shards_are_open() {
    for group in [META_GROUP, "eu"] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let cluster = environment_with(&sim, Layout::with_shares(&["eu"])).cluster;
        let id = leader(&cluster, group).id.0;
        let before = led_by(&cluster, id);
        restart_slowly(&cluster, id);
        let leads_early = wait(&sim, OPENING, || !led_by(&cluster, id).is_empty());
        assert!(!leads_early, "it leads {:?}", led_by(&cluster, id));
        assert!(wait(&sim, WAIT_MAX, || led_by(&cluster, id) == before));
        cluster.end();
    }
}

#[test]
fn a_node_that_stops_hands_its_groups_to_a_started_one() {
    for starting in [0, 1] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let cluster = environment_with(&sim, Layout::with_region("eu")).cluster;
        let node = leader(&cluster, META_GROUP);
        let others = Vec::from_iter(cluster.others(node.id.0));
        restart_slowly(&cluster, others[starting]);
        sim.run_until(sim.now() + OPENING / 2, || false);
        call(&sim, node.id.0, async move {
            let deadline = runtime::now() + Duration::from_secs(3);
            meridian_cluster::hand_over_leads(&node.cluster.placer, deadline).await;
        });
        let all = Vec::from_iter(cluster.groups().keys());
        assert_eq!(led_by(&cluster, others[1 - starting]), all);
        cluster.end();
    }
}

#[test]
fn a_node_reads_its_shards_at_the_same_time() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment_with(&sim, Layout::with_region("eu")).cluster;
    cluster.crash(1);
    for shard in cluster.groups().keys().filter(|name| *name != META_GROUP) {
        cluster.delay_opening(1, shard, OPENING);
    }
    cluster.start(1);
    assert!(!wait(&sim, OPENING, || cluster.node(1).is_some()));
    assert!(wait(&sim, OPENING / 2, || cluster.node(1).is_some()));
    cluster.end();
}

/// Whether node 1 is drained after a start with `--undrain`. `meanwhile` are the marks that an
/// operator sets after the node has caught up, and before the task of that flag has its turn.
fn stays_drained(is_drained_before: bool, meanwhile: &[bool]) -> bool {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment_with(&sim, Layout::with_region("eu")).cluster;
    let member = |id| Arc::clone(&cluster.node(id).unwrap().cluster);
    let set_drained = |is_drained: bool| {
        let other = member(2);
        let changed = call(&sim, 2, async move {
            let change = |entry: &mut ClusterNode| entry.draining = is_drained;
            other.meta.change_member(NodeId(1), change).await
        });
        assert_eq!(changed, Ok(Some(())));
        sim.run_until(sim.now() + 5 * SECOND, || false);
    };
    set_drained(is_drained_before);
    cluster.crash(1);
    cluster.start(1);
    assert!(wait(&sim, WAIT_MAX, || cluster.node(1).is_some()));
    let own = member(1);
    call(&sim, 1, async move {
        own.meta.catch_up_after_start(|| ()).await
    });
    meanwhile.iter().copied().for_each(set_drained);
    let own = member(1);
    call(&sim, 1, async move { end_drain(&own.readiness).await });
    sim.run_until(sim.now() + SECOND, || false);
    let is_drained = member(1).meta.is_draining();
    cluster.end();
    is_drained
}

#[test]
fn a_start_ends_only_the_drain_that_came_before_it() {
    assert!(!stays_drained(true, &[]));
    assert!(stays_drained(false, &[true]), "it was drained later");
    assert!(stays_drained(true, &[false, true]), "it was drained again");
}
