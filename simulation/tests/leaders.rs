//! Leaders and transfers of the leadership, in simulated time.

use futures::FutureExt as _;
use meridian_base::clock::wall_ms;
use meridian_proto::NodeId;
use meridian_shard::{META_GROUP, log};
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{MS, SECOND, Sim, SimRuntime};

use crate::support::failovers::{REGION, call, leader, wait};
use crate::support::{WAIT_MAX, environment, environment_with};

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

#[test]
fn the_election_timers_rest_while_the_leaders_are_heard() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    sim.run_until(sim.now() + 5 * SECOND, || false);
    let before = sim.steps();
    sim.run_until(sim.now() + 10 * SECOND, || false);
    let steps = (sim.steps() - before) / 10;
    // The timer of each follower would add two steps, eleven times a second.
    assert!(steps <= 520, "{steps} steps in an idle second");
    cluster.end();
}

#[test]
fn a_probe_outlasts_a_transfer_of_the_leadership_but_not_the_loss_of_the_majority() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    let node = leader(&cluster, META_GROUP);
    let (id, readiness) = (node.id.0, node.cluster.readiness.clone());
    let probe_when_unready = || {
        sim.run_until(sim.now() + WAIT_MAX, || readiness.not_ready().is_some());
        assert!(readiness.not_ready().is_some());
        let (readiness, begun) = (readiness.clone(), sim.now());
        let answer = call(&sim, id, async move { readiness.probe().await });
        assert!(sim.now() - begun < SECOND);
        answer.map(|not_ready| not_ready.code())
    };
    for node in cluster.ids {
        cluster.disks.slow(*node, 50 * MS);
    }
    let successor = NodeId(cluster.others(id).next().unwrap());
    let transfer = async move {
        let group = node.cluster.meta.group();
        group.transfer_leader(successor).await.unwrap();
    };
    sim.spawn(id, transfer.boxed());
    assert_eq!(probe_when_unready(), None);
    for other in cluster.others(id) {
        cluster.crash(other);
    }
    assert_eq!(probe_when_unready(), Some("no_leader"));
    cluster.end();
}

#[test]
fn a_node_that_has_applied_an_old_entry_last_does_not_set_the_time_of_the_log_back() {
    for is_restarted in [false, true] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let cluster = environment_with(&sim, Layout::with_region(REGION)).cluster;
        let first = leader(&cluster, REGION);
        let (id, away) = (first.id.0, cluster.others(first.id.0).next().unwrap());
        let pause = |time| sim.run_until(sim.now() + time, || false);
        match is_restarted {
            true => cluster.crash(away),
            false => cluster.others(away).for_each(|other| {
                cluster.network.cut(other, away);
                cluster.network.cut(away, other);
            }),
        }
        let node = first.clone();
        call(&sim, id, async move {
            node.shards.named(REGION).unwrap().drained().await.unwrap();
        });
        pause(20 * SECOND);
        match is_restarted {
            true => cluster.start(away),
            false => cluster.network.restore_links(),
        }
        pause(5 * SECOND);
        call(&sim, id, async move {
            let group = &first.shards.named(REGION).unwrap().group;
            group.transfer_leader(NodeId(away)).await.unwrap();
        });
        let next = cluster.node(away).unwrap();
        let lag_ms = call(&sim, away, async move {
            wall_ms() - next.shards.named(REGION).unwrap().leader.log_ms()
        });
        assert!(lag_ms < 100, "restarted: {is_restarted}; {lag_ms} ms");
        cluster.end();
    }
}

/// A leader that stops, or is unfit, would otherwise ask the same successor again and again.
#[test]
fn the_third_voter_takes_over_if_the_successor_cannot_flush() {
    for seed in 1..=3 {
        let sim = Sim::new(seed);
        let _guard = SimRuntime::enter(&sim);
        let cluster = environment_with(&sim, Layout::with_region(REGION)).cluster;
        let node = leader(&cluster, REGION);
        let others = Vec::from_iter(cluster.others(node.id.0));
        cluster.disks.slow(others[0], 20 * SECOND);
        let successor = NodeId(others[0]);
        call(&sim, node.id.0, async move {
            let shard = node.shards.named(REGION).unwrap();
            let tick = log::command::Body::Tick(log::Tick::default());
            shard.propose(tick).await.unwrap();
            shard.group.transfer_leader(successor).await.unwrap();
        });
        assert_eq!(leader(&cluster, REGION).id.0, others[1]);
        cluster.end();
    }
}
