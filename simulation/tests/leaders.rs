//! Transfers of the leadership, in simulated time.

use meridian_proto::NodeId;
use meridian_shard::META_GROUP;
use meridian_simulation::sim::{MS, SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, leader, wait};
use crate::support::{WAIT_MAX, environment};

#[test]
fn a_restarted_node_takes_over_an_idle_group_without_an_election_timeout() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    let node = leader(&cluster, META_GROUP);
    let successor = cluster.others(node.id.0).next().unwrap();
    let last_index = || node.cluster.meta.group().status().last_index;
    let before = last_index();
    cluster.crash(successor);
    cluster.start(successor);
    assert!(wait(&sim, WAIT_MAX, || cluster.node(successor).is_some()));
    sim.run_until(sim.now() + SECOND, || false);
    assert_eq!(last_index(), before, "the successor has got an entry");
    let begun = sim.now();
    call(&sim, node.id.0, async move {
        let group = node.cluster.meta.group();
        group.transfer_leader(NodeId(successor)).await.unwrap();
    });
    assert_eq!(leader(&cluster, META_GROUP).id.0, successor);
    let took = sim.now() - begun;
    assert!(took < 200 * MS, "{took} ns");
    cluster.end();
}
