//! A node closes the sessions of connections that have ended with its earlier run.

use meridian_shard::{NodeRun, log};
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, leader, wait};
use crate::support::{WAIT_MAX, environment_with};

/// A command can reach the log long after the crash of its node: a leader that has paused reads it
/// late.
#[test]
fn a_session_that_the_log_opens_after_the_restart_of_its_node_is_closed() {
    for layout in [Layout::with_region("eu"), Layout::with_shares(&["eu"])] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let cluster = environment_with(&sim, layout.with_sessions_in(&["eu"; 3])).cluster;
        // Two of the five light nodes have no replica of the shard.
        for &id in cluster.ids {
            let earlier = cluster.boot(id);
            cluster.crash(id);
            cluster.start(id);
            assert!(wait(&sim, WAIT_MAX, || cluster.node(id).is_some()));
            sim.run_until(sim.now() + 10 * SECOND, || false);

            let open = log::OpenSession {
                client_id: format!("truck-{id}"),
                expiry_s: 3600,
                node: id,
                boot: earlier,
                ..log::OpenSession::default()
            };
            let node = leader(&cluster, "eu");
            let runs = || -> Vec<NodeRun> {
                let home = node.shards.named("eu").unwrap().home_state().unwrap();
                home.connected_runs().collect()
            };
            let proposer = node.clone();
            let opened = call(&sim, node.id.0, async move {
                let home = proposer.shards.named("eu").unwrap();
                home.propose(log::command::Body::OpenSession(open)).await
            });
            assert!(opened.is_ok(), "{opened:?}");
            assert_eq!(runs().len(), 1);
            assert!(wait(&sim, 3 * SECOND, || runs().is_empty()), "node {id}");
        }
        cluster.end();
    }
}
