//! Two of three disks are set back to an older copy, and the third one has newer data. Raft assumes
//! that this does not happen, and the two would be a majority.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_raft::{Fork, GroupInit, GroupOptions, GroupStatus, recover_as_only_member};

use crate::support::{Cluster, WAIT_TIMEOUT};

/// Stops all nodes, and sets the disks of nodes 1 and 2 back. Returns all acknowledged commands,
/// which node 3 has.
async fn all_stopped_and_two_set_back(cluster: &mut Cluster) -> Vec<Bytes> {
    cluster.propose("before").await;
    cluster.agreed().await;
    let older = [1, 2].map(|id| (id, cluster.copy_of(id)));
    for number in 0..20 {
        cluster.propose(&format!("acknowledged/{number}")).await;
    }
    let acknowledged = cluster.agreed().await;
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    cluster.folders.extend(older);
    acknowledged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_disk_leads_if_it_starts_with_the_others() {
    let mut cluster = Cluster::start(3).await;
    let acknowledged = all_stopped_and_two_set_back(&mut cluster).await;
    let newest = cluster.storage(3);
    for id in [1, 2] {
        cluster.open(id, GroupInit::Join).await;
    }
    // The others could have elected a leader by now.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.open_on(3, newest, GroupInit::Join).await;
    assert_eq!(cluster.agreed().await, acknowledged);
    cluster.propose("after").await;
    assert_eq!(cluster.agreed().await.len(), acknowledged.len() + 1);
    cluster.shutdown().await;
}

/// The other nodes go on without the newest disk for `more` commands, and until they have purged
/// entry `purged`. Then its node starts, keeps its data, and can go on alone.
async fn the_newest_disk_comes_too_late(options: GroupOptions, mut more: usize, purged: u64) {
    let mut cluster = Cluster::start_with(3, options).await;
    let acknowledged = all_stopped_and_two_set_back(&mut cluster).await;
    for id in [1, 2] {
        cluster.open(id, GroupInit::Join).await;
    }
    for number in 0..more {
        cluster.propose(&format!("without it/{number}")).await;
    }
    let leader = cluster.leader().await;
    let started = Instant::now();
    while cluster.nodes[&leader].group.status().purged_index < purged {
        assert!(started.elapsed() < WAIT_TIMEOUT, "not purged");
        // For an absent member, a purge waits for a further flush. During a slow flush, all the
        // commands above may have passed.
        cluster.propose(&format!("without it/{more}")).await;
        more += 1;
    }
    cluster.open(3, GroupInit::Join).await;
    let status = |cluster: &Cluster| cluster.nodes[&3].group.status();
    let entries = |status: &GroupStatus| (status.last_index, status.applied_index);
    let before = entries(&status(&cluster));
    let started = Instant::now();
    while status(&cluster).refused_leader.is_none() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "it follows");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.propose("while it refuses").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(entries(&status(&cluster)), before);
    assert!(status(&cluster).refused_leader.is_some());
    let leader = cluster.leader().await;
    assert_eq!(cluster.nodes[&leader].applied().len(), more + 2);

    for id in 1..=3 {
        cluster.kill(id).await;
    }
    let storage = cluster.storage(3);
    let own = (NodeId(3), "127.0.0.1:3");
    let recovered = recover_as_only_member(&storage, own, &BTreeMap::new()).await;
    recovered.expect("recovered");
    drop(storage);
    cluster.open(3, GroupInit::Join).await;
    assert_eq!(cluster.agreed().await, acknowledged);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_disk_refuses_the_log_of_older_ones() {
    the_newest_disk_comes_too_late(GroupOptions::new(NodeId(0)), 5, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_disk_refuses_a_snapshot_of_older_ones() {
    let short_log = GroupOptions {
        flush_after_entries: 50,
        keep_entries: 5,
        ..GroupOptions::new(NodeId(0))
    };
    the_newest_disk_comes_too_late(short_log, 200, 60).await;
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Node 3 has the highest term, so by the rules of Raft alone it would depose the leader, and win
/// each election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_disk_with_a_higher_term_leaves_the_lead_to_the_majority_and_counts_the_entries() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.agreed().await;
    let status = |cluster: &Cluster, id| cluster.nodes[&id].group.status();
    let GroupStatus {
        applied_index: common,
        term,
        ..
    } = status(&cluster, 1);
    let older = [1, 2].map(|id| (id, cluster.copy_of(id)));
    for number in 0..20 {
        cluster.propose(&format!("acknowledged/{number}")).await;
    }
    for _ in 0..10 {
        let leader = cluster.leader().await;
        let group = &cluster.nodes[&leader].group;
        // A successor that lacks the last entry refuses, and an election follows.
        let _refused = group.transfer_leader(NodeId(leader % 3 + 1)).await;
    }
    cluster.propose("in a late term").await;
    cluster.agreed().await;
    assert!(status(&cluster, 3).term > term + 4);
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    cluster.folders.extend(older);
    for id in [1, 2] {
        cluster.open(id, GroupInit::Join).await;
    }
    cluster.propose("without it").await;
    for round in ["node 3 starts late", "all nodes start again"] {
        cluster.open(3, GroupInit::Join).await;
        let group = &cluster.nodes[&3].group;
        until(round, || group.forks().len() == 2).await;
        cluster.propose(round).await;
        let leader = cluster.leader().await;
        assert_ne!(leader, 3);
        let is_counted = || {
            let [own, other] = [3, leader].map(|id| status(&cluster, id).applied_index - common);
            group.forks().get(&NodeId(leader)) == Some(&Fork { own, other })
        };
        until("the entries of both sides are counted", is_counted).await;
        assert!(status(&cluster, leader).term < status(&cluster, 3).term);
        assert_eq!(status(&cluster, 3 - leader).refused_leader, None);
        for id in 1..=3 {
            cluster.stop(id).await;
        }
        for id in [1, 2] {
            cluster.open(id, GroupInit::Join).await;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_leader_brings_the_others_up_to_date() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.agreed().await;
    let leader = cluster.leader().await;
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let older = others.map(|id| (id, cluster.copy_of(id)));
    for number in 0..20 {
        cluster.propose(&format!("acknowledged/{number}")).await;
    }
    let acknowledged = cluster.agreed().await;
    for id in others {
        cluster.kill(id).await;
    }
    cluster.folders.extend(older);
    for id in others {
        cluster.open(id, GroupInit::Join).await;
    }
    assert_eq!(cluster.agreed().await, acknowledged);
    assert_eq!(cluster.leader().await, leader);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_delays_the_first_election_by_seconds_only() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.agreed().await;
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    for id in [1, 2] {
        cluster.open(id, GroupInit::Join).await;
    }
    let started = Instant::now();
    cluster.leader().await;
    let took = started.elapsed();
    assert!(took < Duration::from_secs(8), "{took:?}");
    assert_eq!(cluster.agreed().await, ["before"]);
    cluster.shutdown().await;
}
