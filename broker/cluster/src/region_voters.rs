//! Checks that a change of a role leaves enough nodes that can vote in the shards of the regions.
//!
//! `role change, the leader of the meta group ─► **region voters**`. The node that an operator asks
//! checks first, to give the reason. The leader checks again, because that node may have missed the
//! change of another node's role.

use meridian_proto::NodeId;
use meridian_shard::{MetaState, log};

use super::copies::Copies;
use super::placement_rule::Voting;

/// The number of the other possible voters, if the shards of the regions need `member`, too.
pub(super) fn too_few_without(
    meta: &MetaState,
    voting: &Voting,
    member: &log::ClusterNode,
) -> Option<usize> {
    let can_vote = |node: &log::ClusterNode| {
        let id = NodeId(node.id);
        let stores = Copies::of(node) != Copies::Sessions && !node.leaving;
        stores && voting.accepted.contains(&id) && !voting.standbys.contains(&id)
    };
    let others = meta.nodes().values().filter(|node| node.id != member.id);
    let left = others.filter(|node| can_vote(node)).count();
    (can_vote(member) && left < voting.replication).then_some(left)
}

/// Whether `entry` gives the role `sessions` to a node that the regions need as a voter.
pub(super) fn takes_needed_voter(
    meta: &MetaState,
    voting: impl FnOnce() -> Voting,
    entry: &log::MetaEntry,
) -> bool {
    let changed = entry.put_node.as_ref().and_then(|put| put.node.as_ref());
    let changed = changed.filter(|node| Copies::of(node) == Copies::Sessions);
    let member = changed.and_then(|node| meta.nodes().get(&NodeId(node.id)));
    member.is_some_and(|member| too_few_without(meta, &voting(), member).is_some())
}
