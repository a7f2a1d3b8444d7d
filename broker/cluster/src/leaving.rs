//! Removes nodes that have left from the list of members.
//!
//! `members: no group has the node any more ─► **leaving** ─► meta group`. The leader of the meta
//! group decides by its own replicas, and by the reports on the other shards. They show the members
//! of each group only when all shards are open and have caught up, which takes a while after a
//! start. A node that was removed too early would still vote, and its operator would stop it and
//! delete its data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;
use meridian_raft::GroupStatus;
use meridian_shard::log::{ClusterNode, MetaEntry};

use super::groups::LocalGroups;
use super::shard_reports::ShardReporter;

/// Removes leaving nodes that have neither replicas nor clients any more. Called on the leader of
/// the meta group.
pub(super) async fn remove_left(
    groups: &LocalGroups,
    reporter: &ShardReporter,
    nodes: &BTreeMap<NodeId, ClusterNode>,
) {
    for (leaving, _) in nodes.iter().filter(|(_, member)| member.leaving) {
        if !is_out(groups, *leaving)
            || !have_caught_up(groups, reporter).await
            || !is_out(groups, *leaving)
        {
            continue;
        }
        let entry = MetaEntry {
            remove_node: leaving.0,
            ..Default::default()
        };
        match groups.meta.change_here(entry).await {
            Ok(_) => tracing::info!(node = leaving.0, "The node has left the cluster"),
            Err(error) => {
                tracing::warn!(node = leaving.0, %error, "Could not remove the node yet")
            }
        }
    }
}

/// Whether a leaving node has neither replicas nor clients, as far as this node knows.
fn is_out(groups: &LocalGroups, leaving: NodeId) -> bool {
    let serves = |shard: &Shard| {
        let state = shard.replica();
        state.is_some_and(|state| state.connected_runs().any(|run| run.node == leaving))
    };
    has_no_replica(leaving, &statuses(groups)) && !groups.shards.iter().any(serves)
}

/// The groups of the cluster as this node sees them; one is `None` if a shard is not open here.
fn statuses(groups: &LocalGroups) -> Vec<Option<GroupStatus>> {
    let regions: Vec<String> = {
        let meta = groups.meta.lock();
        meta.regions().map(|region| region.name.clone()).collect()
    };
    let is_closed = |region: &String| groups.shards.named(region).is_none();
    let is_one_closed = !groups.shards.are_open() || regions.iter().any(is_closed);
    let shards = groups.shards.iter().map(|shard| groups.shard_status(shard));
    let open = std::iter::once(groups.meta.group().status()).chain(shards);
    open.map(Some)
        .chain(is_one_closed.then_some(None))
        .collect()
}

/// Whether a node is a member of none of these groups.
fn has_no_replica(leaving: NodeId, groups: &[Option<GroupStatus>]) -> bool {
    let is_without = |group: &GroupStatus| {
        // A replica that knows no voters has not heard of its group yet.
        !group.voters.is_empty()
            && !group.joint
            && !group.voters.contains_key(&leaving)
            && !group.learners.contains_key(&leaving)
    };
    let mut groups = groups.iter();
    groups.all(|group| group.as_ref().is_some_and(is_without))
}

/// Whether the replicas and the reports on this node show all entries that the leaders had at the
/// call. Until then, they may show former members.
async fn have_caught_up(groups: &LocalGroups, reporter: &ShardReporter) -> bool {
    let shards = groups.shards.iter();
    let shards: Vec<_> = shards.map(|shard| has_caught_up(shard, reporter)).collect();
    join_all(shards)
        .await
        .into_iter()
        .all(|is_current| is_current)
}

async fn has_caught_up(shard: &Shard, reporter: &ShardReporter) -> bool {
    match shard.has_replica() {
        true => shard.catch_up(Duration::ZERO).await && shard.has_replica(),
        false => reporter.refresh(shard).await && !shard.has_replica(),
    }
}

/// Keeps this node, which leads the meta group, if all nodes that serve clients are leaving. That
/// happens when they are told to at the same time: each command then finds others that stay.
pub(super) async fn keep_last(groups: &LocalGroups, nodes: &BTreeMap<NodeId, ClusterNode>) {
    if !would_be_last(groups.id, nodes, &groups.meta.standbys()) {
        return;
    }
    let stays = |member: &mut ClusterNode| member.leaving = false;
    match groups.meta.change_member(groups.id, stays).await {
        Ok(_) => tracing::warn!(
            "All nodes were told to leave the cluster: this node stays, because the last one cannot leave"
        ),
        Err(error) => tracing::warn!(%error, "All nodes are leaving, and none could be kept yet"),
    }
}

/// Whether the node `own` may serve clients, and is leaving together with all others that may.
fn would_be_last(
    own: NodeId,
    nodes: &BTreeMap<NodeId, ClusterNode>,
    standbys: &BTreeSet<NodeId>,
) -> bool {
    let mut serving = nodes.iter().filter(|(id, _)| !standbys.contains(*id));
    nodes.contains_key(&own)
        && !standbys.contains(&own)
        && serving.all(|(_, member)| member.leaving)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(voters: &[u64], learners: &[u64]) -> Option<GroupStatus> {
        let named = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), String::new())).collect();
        Some(GroupStatus {
            leader: Some(NodeId(1)),
            term: 1,
            last_index: 1,
            committed_index: 1,
            applied_index: 1,
            purged_index: 0,
            voters: named(voters),
            learners: named(learners),
            joint: false,
            has_failed: false,
            refused_leader: None,
            quorum_acked: None,
            matched: BTreeMap::new(),
        })
    }

    #[test]
    fn a_node_has_left_only_when_each_group_is_known_to_be_without_it() {
        let meta = || group(&[1, 2], &[3]);
        let is_out = |shard| has_no_replica(NodeId(4), &[meta(), shard]);
        assert!(is_out(group(&[1, 2, 3], &[])));
        assert!(!is_out(group(&[1, 2, 4], &[3])));
        assert!(!is_out(group(&[1, 2], &[3, 4])));
        assert!(!is_out(group(&[], &[])), "its members are not known yet");
        assert!(!is_out(None), "the shard is not open yet");
    }

    #[test]
    fn one_node_stays_though_all_are_told_to_leave() {
        let nodes = |leaving: &[bool]| -> BTreeMap<NodeId, ClusterNode> {
            let node = |(id, leaving): (u64, &bool)| {
                let leaving = *leaving;
                let node = ClusterNode {
                    id,
                    leaving,
                    ..Default::default()
                };
                (NodeId(id), node)
            };
            (1..).zip(leaving).map(node).collect()
        };
        let stays = |leaving: &[bool], standbys: &[u64]| {
            let standbys = standbys.iter().copied().map(NodeId).collect();
            would_be_last(NodeId(1), &nodes(leaving), &standbys)
        };
        assert!(stays(&[true, true], &[]));
        assert!(!stays(&[true, false], &[]), "node 2 stays");
        assert!(stays(&[true, false], &[2]), "node 2 serves no clients");
        assert!(!stays(&[false, true], &[1]));
        assert!(!stays(&[], &[]), "node 1 is no member yet");
    }
}
