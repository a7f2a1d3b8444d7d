//! Operators call different nodes at the same time, or a node that is cut off from another one.

use std::sync::Arc;

use futures::FutureExt as _;
use meridian_cluster::copies::{Copies, copies_of};
use meridian_cluster::{Member, RoleRefusal, change_copies};
use meridian_proto::NodeId;
use meridian_shard::log::ClusterNode;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, Scenario, THREE_NODES};
use meridian_simulation::sim::{SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::failovers::{call, remove_region};
use crate::support::{WAIT_MAX, environment_with, start, start_with};

fn member(cluster: &Cluster, id: u64) -> Arc<Member> {
    let node = cluster.node(id).expect("it serves");
    Arc::clone(&node.cluster)
}

/// Both operators call another node, and these read the entry before either change is made.
#[test]
fn two_changes_of_a_member_at_the_same_time_are_both_kept() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = start(&sim);
    type Change = fn(&mut ClusterNode);
    let drain: Change = |member| member.draining = true;
    let leave: Change = |member| member.leaving = true;
    let made = Arc::new(Mutex::new(0));
    for (id, change) in [(1, drain), (3, leave)] {
        let (member, made) = (member(&cluster, id), Arc::clone(&made));
        let changing = async move {
            let changed = member.meta.change_member(NodeId(2), change).await;
            assert_eq!(changed, Ok(Some(())), "through node {id}");
            *made.lock() += 1;
        };
        sim.spawn(id, changing.boxed());
    }
    sim.run_until(sim.now() + WAIT_MAX, || *made.lock() == 2);
    assert_eq!(*made.lock(), 2);
    // The other replicas follow.
    sim.run_until(sim.now() + SECOND, || false);
    for &id in THREE_NODES {
        let entry = member(&cluster, id).meta.lock().nodes()[&NodeId(2)].clone();
        assert!(entry.draining && entry.leaving, "node {id} has {entry:?}");
    }
    cluster.end();
}

/// Four nodes can vote in the regions. Each change alone would leave the three that they need.
#[test]
fn two_changes_of_roles_at_the_same_time_leave_enough_voters() {
    let sim = Sim::new(0);
    let _guard = SimRuntime::enter(&sim);
    let cluster = start_with(&sim, Layout::of_run(&sim, Scenario::Light, Plan::Ordinary));
    sim.run_until(sim.now() + 3 * SECOND, || false);
    let answers = Arc::new(Mutex::new(Vec::new()));
    for (called, changed) in [(3, NodeId(1)), (4, NodeId(2))] {
        let (member, answers) = (member(&cluster, called), Arc::clone(&answers));
        let changing = async move {
            let answer = change_copies(&member, changed, Copies::Sessions).await;
            answers.lock().push((changed, answer));
        };
        sim.spawn(called, changing.boxed());
    }
    sim.run_until(sim.now() + WAIT_MAX, || answers.lock().len() == 2);
    sim.run_until(sim.now() + SECOND, || false);
    let answers = answers.lock();
    let refusal = Err(RoleRefusal::TooFewVoters {
        left: 2,
        replication: 3,
    });
    assert!(answers.iter().any(|(_, it)| *it == refusal), "{answers:?}");
    for (changed, answer) in answers.iter() {
        let role = copies_of(&member(&cluster, 5).meta.lock(), *changed);
        assert_eq!(role == Copies::Sessions, answer.is_ok(), "node {changed}");
    }
    cluster.end();
}

/// The shards would give up a voter as soon as the log has the second role, also if it is taken
/// back a moment later.
#[test]
fn a_node_that_has_missed_a_change_of_a_role_cannot_take_a_needed_voter() {
    let sim = Sim::new(0);
    let _guard = SimRuntime::enter(&sim);
    let cluster = start_with(&sim, Layout::of_run(&sim, Scenario::Light, Plan::Ordinary));
    sim.run_until(sim.now() + 3 * SECOND, || false);
    let (informed, lagging) = (member(&cluster, 3), member(&cluster, 5));
    for other in 1..5 {
        cluster.network.cut(other, 5);
        cluster.network.cut(5, other);
    }
    sim.run_until(sim.now() + 8 * SECOND, || false);
    let first = Arc::clone(&informed);
    let changing = async move { change_copies(&first, NodeId(1), Copies::Sessions).await };
    assert_eq!(call(&sim, 3, changing), Ok(()));
    let answer = Arc::new(Mutex::new(None));
    let stored = Arc::clone(&answer);
    let changing = async move {
        let changed = change_copies(&lagging, NodeId(2), Copies::Sessions).await;
        *stored.lock() = Some(changed);
    };
    sim.spawn(5, changing.boxed());
    sim.run_until(sim.now() + SECOND, || false);
    cluster.network.restore_links();
    sim.run_until(sim.now() + WAIT_MAX, || {
        assert_eq!(copies_of(&informed.meta.lock(), NodeId(2)), Copies::Share);
        answer.lock().is_some()
    });
    let refusal = RoleRefusal::TooFewVoters {
        left: 2,
        replication: 3,
    };
    assert_eq!(*answer.lock(), Some(Err(refusal)));
    cluster.end();
}

/// `cluster evict` must not remove a node that only the called node has lost.
#[test]
fn a_node_that_is_connected_to_another_node_is_not_lost() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = start(&sim);
    for (cut_off_from, witness) in [(1, Some(NodeId(2))), (2, None)] {
        cluster.network.cut(cut_off_from, 3);
        cluster.network.cut(3, cut_off_from);
        sim.run_until(sim.now() + 10 * SECOND, || false);
        let answer = Arc::new(Mutex::new(None));
        let (called, stored) = (member(&cluster, 1), Arc::clone(&answer));
        let asking = async move {
            let connected = called.others.connected_to(NodeId(3)).await;
            *stored.lock() = Some(connected);
        };
        sim.spawn(1, asking.boxed());
        sim.run_until(sim.now() + WAIT_MAX, || answer.lock().is_some());
        assert_eq!(*answer.lock(), Some(witness));
    }
    cluster.end();
}

#[test]
fn a_region_is_not_closed_while_a_move_out_of_it_waits_for_a_stopped_node() {
    let sim = Sim::new(0);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_region("us").with_new_regions(&["us-east"]);
    let cluster = environment_with(&sim, layout).cluster;
    cluster.crash(3);
    sim.run_until(sim.now() + 8 * SECOND, || false);
    let member = member(&cluster, 1);
    call(&sim, 1, async move {
        member.regions.add_region("us-east").await.unwrap()
    });
    sim.run_until(sim.now() + 15 * SECOND, || false);
    let refusal = remove_region(&cluster, 1, "us").unwrap_err().to_string();
    assert!(refusal.contains("region us-east"), "{refusal}");
    cluster.end();
}
