//! Three voters: they agree, they survive the loss of one, and a minority acknowledges nothing.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_raft::GroupInit;

use crate::support::{Cluster, WAIT_TIMEOUT};

fn strings(commands: &[Bytes]) -> Vec<String> {
    commands
        .iter()
        .map(|command| String::from_utf8_lossy(command).into_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replicas_apply_acknowledged_commands_in_the_same_order() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let proposals: Vec<_> = (0..8)
        .map(|proposer| {
            let group = cluster.nodes[&leader].group.clone();
            tokio::spawn(async move {
                for number in 0..50 {
                    let command = format!("{proposer}/{number}");
                    group.propose(command.into()).await.expect("acknowledged");
                }
            })
        })
        .collect();
    for proposal in proposals {
        proposal.await.expect("no panic");
    }
    let applied = strings(&cluster.agreed().await);
    assert_eq!(applied.len(), 400, "none lost, none twice");
    for proposer in 0..8 {
        let own: Vec<_> = applied
            .iter()
            .filter_map(|command| command.strip_prefix(&format!("{proposer}/")))
            .map(|number| number.parse::<u64>().expect("a number"))
            .collect();
        assert_eq!(own, (0..50).collect::<Vec<_>>(), "in the order of proposal");
    }
    let status = cluster.nodes[&leader].group.status();
    assert_eq!(status.voters.len(), 3);
    assert!(!status.joint);
    assert!(status.quorum_acked.expect("it leads") < Duration::from_secs(2));
    assert_eq!(status.matched.len(), 3);
    let follower = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        *cluster.nodes[&follower].group.leader_watch().borrow(),
        Some(NodeId(leader))
    );
    let refused = cluster.nodes[&follower].group.propose(Bytes::new()).await;
    assert!(
        matches!(refused, Err(meridian_raft::ProposeError::NotLeader { leader: Some(named) }) if named == NodeId(leader)),
        "{refused:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_followed_by_another_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start(3).await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        for number in 0..30 {
            let command = format!("{round}/{number}");
            cluster.propose(&command).await;
            acknowledged.push(command);
        }
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        let command = format!("{round}/without {leader}");
        let started = Instant::now();
        cluster.propose(&command).await;
        assert!(
            started.elapsed() < Duration::from_secs(8),
            "two election timeouts and more: {:?}",
            started.elapsed()
        );
        acknowledged.push(command);
        cluster.open(leader, meridian_raft::GroupInit::Join).await;
    }
    assert_eq!(
        strings(&cluster.agreed().await),
        acknowledged,
        "each once, in order"
    );
    cluster.shutdown().await;
}

/// Like a virtual machine that is reset to an old snapshot. Such a node may have lost its votes,
/// too, so its copy must not count.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_older_copy_of_its_disk_neither_disturbs_the_leader_nor_catches_up() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.agreed().await;
    let leader = cluster.leader().await;
    let old = 1 + leader % 3;
    let copy = cluster.copy_of(old);
    for number in 0..50 {
        cluster.propose(&format!("confirmed/{number}")).await;
    }
    cluster.agreed().await;
    cluster.kill(old).await;
    cluster.folders.insert(old, copy);
    cluster.open(old, meridian_raft::GroupInit::Join).await;
    for number in 0..50 {
        cluster.propose(&format!("after/{number}")).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.leader().await, leader, "the leader stays");
    assert!(cluster.nodes[&old].applied().len() <= 1);
    assert_eq!(cluster.nodes[&leader].applied().len(), 101);
    cluster.shutdown().await;
}

/// A leader replicates an entry while it still flushes it, so after a crash a majority may have the
/// entry and the leader may not. If the leader continued in the same term, another command would
/// get the same index and term, and no node could tell the two apart (Raft §5.3, log matching).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_comes_back_leads_by_a_new_election_only() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[&leader].group.status().term;
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    cluster.open(leader, meridian_raft::GroupInit::Join).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let group = &cluster.nodes[&leader].group;
    assert!(
        !group.is_leader(),
        "no node has elected it: {:?}",
        group.status()
    );
    for other in (1..=3).filter(|other| *other != leader) {
        cluster.open(other, meridian_raft::GroupInit::Join).await;
    }
    cluster.propose("after").await;
    let elected = cluster.leader().await;
    assert!(cluster.nodes[&elected].group.status().term > term);
    assert_eq!(strings(&cluster.agreed().await), ["before", "after"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_cut_off_acknowledges_nothing_and_comes_back_as_a_follower() {
    let cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    let old = cluster.leader().await;
    for other in (1..=3).filter(|other| *other != old) {
        cluster.cut(old, other).await;
    }
    // The old leader does not know of the cut yet and accepts commands, but no majority ever gets
    // them.
    let alone = cluster.nodes[&old].group.clone();
    let waiting: Vec<_> = (0..5)
        .map(|number| {
            let alone = alone.clone();
            tokio::spawn(async move { alone.propose(format!("lost {number}").into()).await })
        })
        .collect();
    assert!(
        alone.linearize(Duration::from_secs(3)).await.is_err(),
        "and no read is current"
    );
    let started = Instant::now();
    loop {
        let newer = cluster
            .nodes
            .values()
            .any(|node| node.id != old && node.group.is_leader());
        if newer {
            break;
        }
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "no other node took over"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.propose("after").await;
    assert!(waiting.iter().all(|proposal| !proposal.is_finished()));
    // The dead connections are detected although their sockets are open.
    let connected = || {
        let peers = cluster.nodes[&old].transport.peers();
        peers.iter().any(|peer| peer.connected)
    };
    let started = Instant::now();
    while connected() {
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "nothing was heard for seconds"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.heal();
    for proposal in waiting {
        let outcome = tokio::time::timeout(WAIT_TIMEOUT, proposal).await;
        let outcome = outcome
            .expect("told once the leader is known")
            .expect("no panic");
        assert!(outcome.is_err(), "not acknowledged: {outcome:?}");
    }
    assert_eq!(strings(&cluster.agreed().await), ["before", "after"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commands_are_applied_once_on_all_nodes_whichever_node_is_killed() {
    let seed = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or(20_261_124);
    let mut random = seed;
    let mut draw = move |below: u64| {
        // Knuth's MMIX generator.
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let mut cluster = Cluster::start_with(
        3,
        meridian_raft::GroupOptions {
            flush_after_entries: 40,
            keep_entries: 5,
            ..meridian_raft::GroupOptions::new(NodeId(0))
        },
    )
    .await;
    let mut acknowledged = HashSet::new();
    let mut proposed = 0;
    for round in 0..8 {
        let leader = cluster.leader().await;
        let mut running = Vec::new();
        for _ in 0..draw(40) + 10 {
            let command = format!("{proposed}");
            proposed += 1;
            let group = cluster.nodes[&leader].group.clone();
            running.push(tokio::spawn(async move {
                let bytes = Bytes::from(command.clone());
                group.propose(bytes).await.is_ok().then_some(command)
            }));
        }
        tokio::time::sleep(Duration::from_millis(draw(40))).await;
        let victim = draw(3) + 1;
        cluster.kill(victim).await;
        for proposal in running {
            let outcome = tokio::time::timeout(WAIT_TIMEOUT, proposal).await;
            let outcome =
                outcome.unwrap_or_else(|_| panic!("seed {seed}, round {round}: a proposal hangs"));
            acknowledged.extend(outcome.expect("no panic"));
        }
        if draw(2) == 0 {
            cluster.propose(&format!("{proposed}")).await;
            acknowledged.insert(format!("{proposed}"));
            proposed += 1;
        }
        cluster.open(victim, meridian_raft::GroupInit::Join).await;
    }
    let applied = strings(&cluster.agreed().await);
    let once: HashSet<_> = applied.iter().cloned().collect();
    assert_eq!(once.len(), applied.len(), "seed {seed}: none twice");
    assert!(
        acknowledged.is_subset(&once),
        "seed {seed}: lost {:?}",
        acknowledged.difference(&once)
    );
    assert!(
        acknowledged.len() > 20,
        "seed {seed}: the test did something"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_have_one_fingerprint_unless_they_differ() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..40 {
        cluster.propose(&number.to_string()).await;
    }
    let equal = |fingerprints: &std::collections::BTreeMap<u64, meridian_raft::Fingerprint>| {
        let all: HashSet<&str> = fingerprints.values().map(|of| &*of.hash).collect();
        all.len() == 1
    };
    let before = cluster.fingerprints().await;
    assert_eq!(before.len(), 3);
    assert!(equal(&before), "{before:?}");
    assert_eq!((before[&1].keys, before[&1].events), (40, 40));
    assert_eq!(cluster.fingerprints().await, before, "nothing was changed");
    cluster.propose("more").await;
    let after = cluster.fingerprints().await;
    assert!(equal(&after) && after[&1].hash != before[&1].hash);
    // A replica that replays the log and one that installs a snapshot get the same state.
    let leader = cluster.leader().await;
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.kill(follower).await;
    cluster.open(follower, meridian_raft::GroupInit::Join).await;
    cluster.add(4, meridian_raft::GroupInit::Join).await;
    cluster.change_members(&[1, 2, 3], &[4]).await;
    cluster.agreed().await;
    let replayed = cluster.fingerprints().await;
    assert_eq!(replayed.len(), 4);
    assert!(equal(&replayed), "{replayed:?}");
    assert_eq!(replayed[&1], after[&1]);

    cluster.propose(crate::support::DIVERGE).await;
    let diverged = cluster.fingerprints().await;
    let hashes: HashSet<&str> = diverged.values().map(|of| &*of.hash).collect();
    assert_eq!(hashes.len(), 4, "{diverged:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_apply_has_panicked_reports_the_failure_and_no_leader() {
    let cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.agreed().await;
    let follower = &cluster.nodes[&(cluster.leader().await % 3 + 1)];
    follower.panics.store(true, Ordering::Relaxed);
    let begun = Instant::now();
    while follower.group.status().leader.is_some() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "it still names a leader");
        cluster.propose("after").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(follower.group.status().has_failed);
    cluster.shutdown().await;
}

/// The entry takes 8 s: more than a connection may be silent, and more than an append may take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_entry_crosses_a_slow_link_once() {
    const BYTES: u64 = 900_000;
    let mut cluster = Cluster::start(1).await;
    cluster.add(2, GroupInit::Join).await;
    cluster.change_members(&[1], &[2]).await;
    cluster.agreed().await;
    cluster.slow_down(1, 2, BYTES / 8);
    cluster.propose(&"x".repeat(BYTES as usize)).await;
    cluster.agreed().await;
    // A repetition of the large entry would be ahead of this one.
    cluster.propose("small").await;
    assert_eq!(cluster.agreed().await.len(), 2);
    let sent = cluster.sent_bytes(1, 2);
    assert!((BYTES..2 * BYTES).contains(&sent), "{sent} bytes");
    cluster.shutdown().await;
}
