//! A node drops its replica, and gets one again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::{DropError, GroupInit, GroupOptions, GroupStatus, lacking_groups};

use crate::support::{Cluster, GROUP, Node, Record, WAIT_TIMEOUT};

/// Longer than a single voter needs to elect itself.
const ELECTION_TIME: Duration = Duration::from_millis(700);

/// Node 1 founds the group, leaves it to node 2, and drops its replica. The tombstone names an
/// entry that is `ahead` of the removal.
async fn without_its_founder(ahead: u64) -> Cluster {
    let mut cluster = Cluster::start(1).await;
    cluster.propose_with("first", Some(b"fences")).await;
    let refused = cluster.nodes[&1].group.drop_replica(0).await;
    assert!(matches!(refused, Err(DropError::Member)), "{refused:?}");
    cluster.add(2, GroupInit::Join).await;
    cluster.become_members(&[2]).await;
    cluster.propose("second").await;
    let removed_at = cluster.nodes[&2].group.status().last_index + ahead;
    let (founder, started) = (&cluster.nodes[&1], Instant::now());
    while let Err(error) = founder.group.drop_replica(removed_at).await {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        open_replica(founder).await;
    }
    cluster
}

async fn open_replica(node: &Node) {
    let (options, record) = (GroupOptions::new(NodeId(node.id)), Record::default());
    let (storage, transport, init) = (&node.storage, &node.transport, GroupInit::Bootstrap);
    let opening = (node.group).open_replica(storage, &options, record, transport, init);
    opening.await.expect("opens");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_has_dropped_its_replica_founds_nothing_and_can_return() {
    let mut cluster = without_its_founder(0).await;
    let founder = &cluster.nodes[&1];
    let mut leader = founder.group.leader_watch();
    assert!(founder.group.is_vacant() && leader.borrow().is_none());
    assert_eq!(founder.group.status(), GroupStatus::default());
    assert!(!founder.storage.has_group(GROUP).expect("readable"));
    assert!(founder.applied().is_empty() && founder.events().is_empty());

    open_replica(founder).await;
    let alone = BTreeMap::from([(NodeId(1), "127.0.0.1:1".to_owned())]);
    founder.group.initialize(&alone).await.expect("ignored");
    tokio::time::sleep(ELECTION_TIME).await;
    let status = founder.group.status();
    assert!(status.voters.is_empty() && status.term > 0, "{status:?}");
    let lacking = lacking_groups(&founder.storage, NodeId(1)).await;
    assert_eq!(lacking.expect("readable"), [GROUP]);

    cluster.become_members(&[1, 2]).await;
    cluster.propose("third").await;
    assert_eq!(cluster.agreed().await, ["first", "second", "third"]);
    let known = tokio::time::timeout(WAIT_TIMEOUT, leader.wait_for(Option::is_some));
    assert!(known.await.is_ok_and(|known| known.is_ok()));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_of_a_log_that_ends_before_its_removal_does_not_elect_itself() {
    let mut cluster = without_its_founder(1000).await;
    open_replica(&cluster.nodes[&1]).await;
    // A leader that transfers its leadership vouches for the log of its successor.
    cluster.become_members(&[1]).await;
    cluster.stop(2).await;
    cluster.stop(1).await;
    cluster.open(1, GroupInit::Bootstrap).await;
    tokio::time::sleep(ELECTION_TIME).await;
    let founder = &cluster.nodes[&1].group;
    assert!(founder.status().voters.keys().eq([&NodeId(1)]));
    assert!(!founder.is_leader());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_opened_again_purges_no_entries_that_its_flushed_state_lacks() {
    let mut cluster = Cluster::start(1).await;
    let node = &cluster.nodes[&1];
    cluster.leader().await;
    let count = GroupOptions::new(NodeId(1)).keep_entries + 100;
    let proposals = (0..count).map(|number| node.group.propose(number.to_string().into()));
    let proposed = futures::future::try_join_all(proposals).await;
    proposed.expect("acknowledged");
    node.group.close_replica().await;
    open_replica(node).await;
    cluster.propose("after the purge").await;
    assert!(node.group.status().purged_index > 0);
    cluster.kill(1).await;
    cluster.open(1, GroupInit::Join).await;
    cluster.propose("after the crash").await;
    assert_eq!(cluster.agreed().await.len() as u64, count + 2);
    cluster.shutdown().await;
}
