//! Full disks: writes wait, no process ends, and everything continues once there is space.

use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::{
    GroupOptions, OpenError, ProposeError, SpaceLevel, Storage, StorageOptions, Volume,
};

use crate::support::{Cluster, MIN_FREE, WAIT_TIMEOUT, store_options};

async fn level(cluster: &Cluster, node: u64, level: SpaceLevel) {
    let mut watch = cluster.nodes[&node].storage.space().watch();
    let reached = tokio::time::timeout(WAIT_TIMEOUT, watch.wait_for(|now| *now == level));
    reached.await.expect("in time").expect("open");
}

/// Lets the disk of node 1 get low, and waits until its log has at most `entries`.
async fn log_shrinks_when_low(cluster: &Cluster, entries: u64) {
    let status = || cluster.nodes[&1].group.status();
    assert!(status().last_index - status().purged_index > entries);
    cluster.set_free(1, MIN_FREE * 3 / 4);
    let started = Instant::now();
    while status().last_index - status().purged_index > entries {
        assert!(started.elapsed() < 2 * WAIT_TIMEOUT, "{:?}", status());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_low_disk_gets_the_space_of_large_flushed_entries_back() {
    let options = GroupOptions {
        flush_after_entries: 1,
        ..GroupOptions::new(NodeId(0))
    };
    let cluster = Cluster::start_with(1, options).await;
    for _ in 0..40 {
        cluster.propose(&"x".repeat(100_000)).await;
    }
    log_shrinks_when_low(&cluster, 12).await;
    let status = cluster.nodes[&1].group.status();
    assert!(status.purged_index < status.last_index, "some stay");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_low_disk_one_small_entry_is_flushed_because_it_may_have_deleted_rows() {
    let options = GroupOptions {
        keep_entries: 0,
        ..GroupOptions::new(NodeId(0))
    };
    let cluster = Cluster::start_with(1, options).await;
    cluster.propose("delete").await;
    log_shrinks_when_low(&cluster, 0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_disk_space_falls_behind_and_the_majority_continues() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let full = leader % 3 + 1;
    cluster.set_free(full, MIN_FREE * 3 / 4);
    level(&cluster, full, SpaceLevel::Low).await;
    cluster.propose("low").await;
    cluster.agreed().await;
    cluster.set_free(full, MIN_FREE / 4);
    level(&cluster, full, SpaceLevel::Exhausted).await;
    let before = cluster.nodes[&full].group.status();
    for number in 0..50 {
        cluster.propose(&format!("{number}")).await;
    }
    // The node still gets heartbeats, so it does not campaign for longer than an election timeout.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let now = cluster.nodes[&full].group.status();
    assert_eq!(now.last_index, before.last_index, "nothing was appended");
    assert_eq!((now.leader, now.term), (Some(NodeId(leader)), before.term));
    cluster.set_free(full, 1 << 40);
    assert_eq!(cluster.agreed().await.len(), 51);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_disk_space_refuses_commands_until_there_is_some() {
    let cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    let leader = cluster.leader().await;
    let group = cluster.nodes[&leader].group.clone();
    // The free space drops to zero at once.
    cluster.set_free(leader, 0);
    level(&cluster, leader, SpaceLevel::Exhausted).await;
    let refused = group.propose("too much".into()).await;
    assert!(matches!(refused, Err(ProposeError::NoSpace)), "{refused:?}");
    assert!(
        group.linearize(WAIT_TIMEOUT).await.is_ok(),
        "it can be read from"
    );
    let other = leader % 3 + 1;
    // The old leader cannot store the new vote, so it does not see the new leader.
    let seen = group.transfer_leader(NodeId(other)).await;
    assert!(matches!(seen, Err(ProposeError::Unknown)), "{seen:?}");
    let mut watch = cluster.nodes[&other].group.leader_watch();
    let led = tokio::time::timeout(
        WAIT_TIMEOUT,
        watch.wait_for(|leads| *leads == Some(NodeId(other))),
    );
    led.await.expect("in time").expect("open");
    cluster.set_free(leader, 1 << 40);
    cluster.propose("after").await;
    assert_eq!(cluster.agreed().await, ["before", "after"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_accepted_before_the_disk_was_full_are_written_when_there_is_space() {
    let cluster = Cluster::start(1).await;
    cluster.propose("before").await;
    let group = cluster.nodes[&1].group.clone();
    let proposals: Vec<_> = (0..500)
        .map(|number| {
            let group = group.clone();
            tokio::spawn(async move { (number, group.propose(format!("{number}").into()).await) })
        })
        .collect();
    cluster.set_free(1, 0);
    level(&cluster, 1, SpaceLevel::Exhausted).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.set_free(1, 1 << 40);
    let mut kept = 0;
    for proposal in proposals {
        match proposal.await.expect("no panic") {
            (_, Ok(_)) => kept += 1,
            (_, Err(ProposeError::NoSpace)) => {}
            (number, Err(error)) => panic!("{number}: {error}"),
        }
    }
    let started = Instant::now();
    while cluster.nodes[&1].storage.space().level() != SpaceLevel::Ample {
        assert!(started.elapsed() < WAIT_TIMEOUT, "there is room");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.propose("after").await;
    assert_eq!(cluster.agreed().await.len(), kept + 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_can_be_stopped() {
    let mut cluster = Cluster::start(1).await;
    cluster.propose("before").await;
    cluster.set_free(1, 0);
    level(&cluster, 1, SpaceLevel::Exhausted).await;
    cluster.nodes[&1].storage.stop_waiting();
    let stopped = tokio::time::timeout(WAIT_TIMEOUT, cluster.kill(1)).await;
    stopped.expect("nothing waits for room for ever");
    cluster.set_free(1, 1 << 40);
    cluster.open(1, meridian_raft::GroupInit::Bootstrap).await;
    assert_eq!(cluster.agreed().await, ["before"]);
    cluster.shutdown().await;
}

#[test]
fn a_store_is_not_opened_without_room_and_nothing_is_written() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = |free| StorageOptions {
        min_free: Some(MIN_FREE),
        measure: std::sync::Arc::new(move |_| {
            Ok(Volume {
                total: 1 << 40,
                free,
            })
        }),
        ..store_options()
    };
    let refused = Storage::open(folder.path(), options(1 << 20)).err();
    assert!(
        matches!(refused, Some(OpenError::Full { .. })),
        "{refused:?}"
    );
    let files = std::fs::read_dir(folder.path()).expect("listed");
    assert_eq!(files.count(), 0);
    assert!(Storage::open(folder.path(), options(MIN_FREE)).is_ok());
}
