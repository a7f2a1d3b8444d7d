//! The members of a group can be changed while it works.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::{GroupInit, MembersProgress, ProposeError};

use crate::support::{Cluster, WAIT_TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_from_one_shrinks_and_replaces_a_node() {
    let mut cluster = Cluster::start(1).await;
    let mut expected = Vec::new();
    for (step, voters) in [
        vec![1],
        vec![1, 2, 3],
        vec![1, 2],
        vec![2],
        vec![2, 4],
        vec![4, 5, 6],
    ]
    .into_iter()
    .enumerate()
    {
        for id in &voters {
            if !cluster.nodes.contains_key(id) {
                cluster.add(*id, GroupInit::Join).await;
            }
        }
        cluster.become_members(&voters).await;
        let leader = cluster.leader().await;
        assert!(voters.contains(&leader), "{leader} leads {voters:?}");
        let status = cluster.nodes[&leader].group.status();
        assert!(
            status
                .voters
                .keys()
                .map(|id| id.0)
                .eq(voters.iter().copied())
        );
        assert!(status.learners.is_empty() && !status.joint, "{status:?}");
        let gone: Vec<u64> = cluster
            .nodes
            .keys()
            .filter(|id| !voters.contains(id))
            .copied()
            .collect();
        for id in gone {
            cluster.stop(id).await;
        }
        for number in 0..5 {
            let command = format!("{step}/{number}");
            cluster.propose(&command).await;
            expected.push(command);
        }
        assert_eq!(cluster.agreed().await, expected);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_away_becomes_a_learner_and_never_holds_up_the_rest() {
    let mut cluster = Cluster::start(2).await;
    let leader = cluster.leader().await;
    let named = |ids: &[u64]| -> BTreeMap<NodeId, String> {
        let named = ids
            .iter()
            .map(|id| (NodeId(*id), format!("127.0.0.1:{id}")));
        named.collect()
    };
    let goal = named(&[1, 2, 3]);
    let none = BTreeMap::new();
    let group = cluster.nodes[&leader].group.clone();
    for _ in 0..3 {
        let progress = group.set_members(&goal, &none).await.expect("it leads");
        assert!(
            matches!(&progress, MembersProgress::Pending(reason) if reason.contains("node 3")),
            "{progress:?}"
        );
    }
    let status = group.status();
    assert!(!status.joint);
    assert_eq!(status.voters.len(), 2);
    assert_eq!(status.learners, named(&[3]));
    cluster.propose("without it").await;
    // Node 3 becomes a voter once it runs, and then a learner again.
    cluster.add(3, GroupInit::Join).await;
    cluster.become_members(&[1, 2, 3]).await;
    cluster.change_members(&[1, 2], &[3]).await;
    let leader = cluster.leader().await;
    let status = cluster.nodes[&leader].group.status();
    assert_eq!((status.voters.len(), status.learners), (2, named(&[3])));
    cluster.propose("it learns").await;
    assert_eq!(cluster.agreed().await, ["without it", "it learns"]);
    // Changed addresses are adopted.
    let group = cluster.nodes[&leader].group.clone();
    let mut moved = named(&[1, 2]);
    moved.insert(NodeId(2), "127.0.0.2:2".to_owned());
    let progress = group.set_members(&moved, &named(&[3])).await;
    assert_eq!(progress.expect("it leads"), MembersProgress::Done);
    assert_eq!(group.status().voters, moved);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_chosen_voter() {
    let cluster = Cluster::start(3).await;
    for round in 0..4 {
        // A successor that lacks the last entry refuses.
        cluster.agreed().await;
        let leader = cluster.leader().await;
        let next = leader % 3 + 1;
        let group = cluster.nodes[&leader].group.clone();
        let term = group.status().term;
        assert!(!group.is_transferring(term));
        group
            .transfer_leader(NodeId(next))
            .await
            .expect("handed over");
        // The successor was elected although a majority had confirmed this leader a moment before.
        assert!(group.is_transferring(term));
        assert_eq!(cluster.leader().await, next, "round {round}");
        let refused = group.transfer_leader(NodeId(next)).await;
        assert!(
            matches!(refused, Err(ProposeError::NotLeader { .. })),
            "{refused:?}"
        );
        assert!(group.is_transferring(term), "a late call changes nothing");
        cluster.propose(&format!("{round}")).await;
    }
    let leader = cluster.leader().await;
    let group = cluster.nodes[&leader].group.clone();
    assert!(
        matches!(
            group.transfer_leader(NodeId(9)).await,
            Err(ProposeError::Unknown)
        ),
        "node 9 does not vote"
    );
    assert!(!group.is_transferring(group.status().term), "it stays");
    group
        .linearize(Duration::from_secs(5))
        .await
        .expect("it leads still");
    assert_eq!(cluster.agreed().await, ["0", "1", "2", "3"]);
    cluster.shutdown().await;
}

/// The other voters do not wait for the end of the leader's lease when it transfers its leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_knows_that_it_is_leaving_before_its_successor_can_lead() {
    let cluster = Cluster::start(3).await;
    for _ in 0..5 {
        // A successor that lacks the last entry refuses.
        cluster.agreed().await;
        let leader = cluster.leader().await;
        let next = leader % 3 + 1;
        let (group, successor) = (
            cluster.nodes[&leader].group.clone(),
            &cluster.nodes[&next].group,
        );
        let term = group.status().term;
        assert!(!group.is_transferring(term));
        let (transferred, ()) = tokio::join!(group.transfer_leader(NodeId(next)), async {
            let started = Instant::now();
            while !successor.is_leader() {
                assert!(started.elapsed() < WAIT_TIMEOUT);
                tokio::task::yield_now().await;
            }
            assert!(group.is_transferring(term));
        });
        transferred.expect("handed over");
    }
    let leader = cluster.leader().await;
    let group = &cluster.nodes[&leader].group;
    let term = group.status().term;
    let failed = group.transfer_leader(NodeId(9)).await;
    assert!(matches!(failed, Err(ProposeError::Unknown)), "{failed:?}");
    assert!(!group.is_transferring(term), "it still leads alone");
    cluster.shutdown().await;
}
