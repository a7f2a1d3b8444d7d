//! Followers that are too far behind for the log get a snapshot of the state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::{GroupInit, GroupOptions, SpaceLevel};

use crate::support::{Cluster, MIN_FREE, WAIT_TIMEOUT};

fn short_log() -> GroupOptions {
    GroupOptions {
        flush_after_entries: 50,
        keep_entries: 5,
        ..GroupOptions::new(NodeId(0))
    }
}

/// Proposes until the leader has purged its log beyond `index`.
async fn purge_beyond(cluster: &Cluster, index: u64) {
    let started = Instant::now();
    let mut number = 0;
    loop {
        let leader = cluster.leader().await;
        if cluster.nodes[&leader].group.status().purged_index > index {
            return;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "never purged");
        for _ in 0..20 {
            cluster.propose(&format!("filler {number}")).await;
            number += 1;
        }
    }
}

async fn wait_for_purge(cluster: &Cluster, node: u64) {
    let started = Instant::now();
    while cluster.nodes[&node].group.status().purged_index == 0 {
        assert!(started.elapsed() < WAIT_TIMEOUT, "never purged");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Kills the node `away`, and lets the others flush their states once. Returns their leader.
async fn flush_without(cluster: &mut Cluster, away: u64) -> u64 {
    cluster.agreed().await;
    cluster.kill(away).await;
    for number in 0..short_log().flush_after_entries {
        cluster.propose(&format!("meanwhile {number}")).await;
    }
    let leader = cluster.leader().await;
    let follower = cluster.nodes.keys().find(|node| **node != leader);
    wait_for_purge(cluster, *follower.expect("two nodes run")).await;
    leader
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_missed_one_flush_gets_the_log() {
    // A new leader does not know which entries the former one has.
    for has_led in [false, true] {
        let mut cluster = Cluster::start_with(3, short_log()).await;
        let first = cluster.leader().await;
        let away = if has_led { first } else { first % 3 + 1 };
        let leader = flush_without(&mut cluster, away).await;
        cluster.open(away, GroupInit::Join).await;
        cluster.agreed().await;
        let restorations = &cluster.nodes[&away].restorations.count;
        assert_eq!(restorations.load(Ordering::Relaxed), 1, "only at its start");
        wait_for_purge(&cluster, leader).await;
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nearly_full_disk_keeps_no_log_for_an_absent_member() {
    let mut cluster = Cluster::start_with(3, short_log()).await;
    let away = cluster.leader().await % 3 + 1;
    let leader = flush_without(&mut cluster, away).await;
    cluster.set_free(leader, MIN_FREE * 3 / 2);
    wait_for_purge(&cluster, leader).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_keeps_no_log_for_an_absent_member() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.kill(leader % 3 + 1).await;
    for number in 0..20 {
        cluster.propose(&format!("erased {number}")).await;
    }
    let scrub = cluster.nodes[&leader].group.purge_applied();
    let scrubbed = tokio::time::timeout(WAIT_TIMEOUT, scrub).await;
    scrubbed.expect("in time").expect("purged");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_behind_the_purged_log_gets_the_state_and_then_the_log() {
    let mut cluster = Cluster::start_with(3, short_log()).await;
    cluster.propose("before").await;
    let leader = cluster.leader().await;
    let away = leader % 3 + 1;
    let last = cluster.nodes[&away].group.status().last_index;
    cluster.kill(away).await;
    purge_beyond(&cluster, last + 20).await;
    cluster.open(away, GroupInit::Join).await;
    let applied = cluster.agreed().await;
    assert_eq!(applied[0], "before");
    let purged = cluster.nodes[&away].group.status().purged_index;
    assert!(purged > last, "it was given the state, not the log");
    // An installed state survives a kill directly after the installation.
    cluster.kill(away).await;
    cluster.open(away, GroupInit::Join).await;
    cluster.propose("after").await;
    assert_eq!(cluster.agreed().await.last().expect("some"), "after");
    // The node can also lead with this state.
    let leader = cluster.leader().await;
    if leader != away {
        let group = cluster.nodes[&leader].group.clone();
        group
            .transfer_leader(NodeId(away))
            .await
            .expect("handed over");
    }
    cluster.propose("led by it").await;
    cluster.agreed().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_outlasts_several_flushes_is_followed_by_the_log() {
    let mut cluster = Cluster::start_with(1, short_log()).await;
    purge_beyond(&cluster, 20).await;
    cluster.add(2, GroupInit::Join).await;
    let restorations = Arc::clone(&cluster.nodes[&2].restorations);
    let at_start = restorations.count.load(Ordering::Relaxed);
    let installed = || restorations.count.load(Ordering::Relaxed) - at_start;
    restorations.stalls.store(true, Ordering::Relaxed);
    let group = cluster.nodes[&1].group.clone();
    let member = |id| [(NodeId(id), format!("127.0.0.1:{id}"))].into();
    let begun = Instant::now();
    while installed() == 0 {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "no snapshot");
        let _not_caught_up = group.set_members(&member(1), &member(2)).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let last = group.status().last_index;
    for number in 0..300 {
        let command = format!("meanwhile {number}").into();
        group.propose(command).await.expect("acknowledged");
    }
    // Two rounds of the purge. On a slow machine the test proves less, and still passes.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(group.status().purged_index <= last);
    restorations.stalls.store(false, Ordering::Relaxed);
    cluster.agreed().await;
    assert_eq!(installed(), 1);
    purge_beyond(&cluster, last + 200).await;
    cluster.shutdown().await;
}

/// Node 1 has a state of 120 large commands, and node 2 is no member yet.
async fn with_a_state_of_many_chunks() -> Cluster {
    let mut cluster = Cluster::start_with(1, short_log()).await;
    let large = "x".repeat(200_000);
    for number in 0..120 {
        cluster.propose(&format!("{number} {large}")).await;
    }
    purge_beyond(&cluster, 50).await;
    cluster.add(2, GroupInit::Join).await;
    cluster
}

/// The part may be the reason why the disk is too full for the next attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_room_deletes_the_part_of_a_snapshot_that_it_has_got() {
    let cluster = with_a_state_of_many_chunks().await;
    let incoming = cluster.folders[&2].path().join("incoming");
    let has_part = || std::fs::read_dir(&incoming).is_ok_and(|mut files| files.next().is_some());
    let group = cluster.nodes[&1].group.clone();
    let member = |id| [(NodeId(id), format!("127.0.0.1:{id}"))].into();
    let adding = tokio::spawn(async move { group.set_members(&member(1), &member(2)).await });
    let begun = Instant::now();
    let pause = async |reason: &str| {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{reason}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    // If this task misses the transfer, the test proves less, and still passes.
    while !has_part() && cluster.nodes[&2].group.status().applied_index == 0 {
        pause("no snapshot").await;
    }
    cluster.cut(1, 2).await;
    cluster.set_free(2, MIN_FREE * 3 / 4);
    while cluster.nodes[&2].storage.space().level() == SpaceLevel::Ample {
        pause("the disk has room").await;
    }
    cluster.heal();
    while has_part() {
        pause("the part stays").await;
    }
    adding.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_gets_a_state_of_many_chunks_while_others_write() {
    let mut cluster = with_a_state_of_many_chunks().await;
    let group = cluster.nodes[&1].group.clone();
    let writing = tokio::spawn(async move {
        for number in 0..200 {
            let command = format!("meanwhile {number}").into();
            group.propose(command).await.expect("acknowledged");
        }
    });
    cluster.become_members(&[1, 2]).await;
    writing.await.expect("no panic");
    let applied = cluster.agreed().await;
    let large = applied.iter().filter(|command| command.len() > 200_000);
    assert_eq!(large.count(), 120);
    assert!(cluster.nodes[&2].group.status().purged_index > 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_run_of_a_store_has_a_higher_number() {
    let mut cluster = Cluster::start(1).await;
    let mut last = 0;
    for _ in 0..3 {
        let boot = cluster.nodes[&1].storage.boot();
        assert!(boot > last);
        last = boot;
        cluster.kill(1).await;
        cluster.open(1, GroupInit::Join).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attachments_reach_a_new_node_from_the_stored_log_and_in_a_snapshot() {
    let attachments = [vec![0; 700_000], vec![1; 700_000], vec![0; 700_000]];
    let mut cluster = Cluster::start_with(1, short_log()).await;
    for attachment in &attachments {
        cluster.propose_with("large", Some(attachment)).await;
    }
    // The state was not flushed, so it follows from the log again.
    cluster.kill(1).await;
    cluster.open(1, GroupInit::Bootstrap).await;
    cluster.add(2, GroupInit::Join).await;
    cluster.become_members(&[1, 2]).await;
    cluster.agreed().await;
    assert!(cluster.nodes[&2].attached() == attachments);
    assert_eq!(cluster.nodes[&2].group.status().purged_index, 0);

    purge_beyond(&cluster, 50).await;
    cluster.add(3, GroupInit::Join).await;
    cluster.become_members(&[1, 2, 3]).await;
    cluster.agreed().await;
    cluster.kill(3).await;
    cluster.open(3, GroupInit::Join).await;
    assert!(cluster.nodes[&3].attached() == attachments);
    cluster.shutdown().await;
}
