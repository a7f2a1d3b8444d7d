//! Gives a node another role, if the cluster can have that.
//!
//! `operator ─► **role change** ─► meta group`. The leaders and the node then move the replicas.

use meridian_core::shards::CommandRefusal;
use meridian_proto::NodeId;
use meridian_shard::{MetaReply, MetaState, log};

use super::copies::Copies;
use super::member::Member;
use super::members::Voting;
use super::meta_log::entry_of;

/// The reason why a node keeps its role.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleRefusal {
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    #[error(
        "with sharding.client_region, the shards of the regions have sessions, so each node must store all shards"
    )]
    RegionsHaveSessions,
    #[error(
        "not all members have confirmed that they know light nodes: upgrade the nodes of release 56a3658, and start those that are down"
    )]
    OlderMembers,
    #[error(
        "only {left} accepted nodes would store the shards of the regions, and cluster.replication is {replication}: add or accept another node first"
    )]
    TooFewVoters { left: usize, replication: usize },
    #[error("could not record the role: {0}; try again")]
    Change(#[from] CommandRefusal),
}

/// Gives node `id` the role `copies`. The call may be repeated.
///
/// # Errors
/// [`RoleRefusal`].
pub async fn change_copies(node: &Member, id: NodeId, copies: Copies) -> Result<(), RoleRefusal> {
    let plan = |meta: &MetaState| planned(meta, &node.placer.voting(meta), id, copies);
    // A change that is refused must not begin the new log format.
    plan(&node.meta.lock())?;
    if copies.is_light() {
        if node.regions.sharding.client_region.is_some() {
            return Err(RoleRefusal::RegionsHaveSessions);
        }
        if !node.tracking.log_format.may_write_newest().await {
            return Err(RoleRefusal::OlderMembers);
        }
    }
    match node.meta.update(plan).await?? {
        MetaReply::Done => Ok(()),
        _ => Err(RoleRefusal::UnknownNode(id)),
    }
}

fn planned(
    meta: &MetaState,
    voting: &Voting,
    id: NodeId,
    copies: Copies,
) -> Result<log::MetaEntry, RoleRefusal> {
    let member = meta.nodes().get(&id).ok_or(RoleRefusal::UnknownNode(id))?;
    let can_vote = |id: &NodeId, node: &log::ClusterNode| {
        let stores = Copies::of(node) != Copies::Sessions && !node.leaving;
        stores && voting.accepted.contains(id) && !voting.standbys.contains(id)
    };
    let others = meta.nodes().iter().filter(|(other, _)| **other != id);
    let left = others.filter(|(id, node)| can_vote(id, node)).count();
    let replication = voting.replication;
    if copies == Copies::Sessions && can_vote(&id, member) && left < replication {
        return Err(RoleRefusal::TooFewVoters { left, replication });
    }
    Ok(entry_of(log::ClusterNode {
        copies: copies.to_log(),
        ..member.clone()
    }))
}
