//! Gives a node another role, if the cluster can have that.
//!
//! `operator ─► **role change** ─► meta group`. The leaders and the node then move the replicas.

use std::time::Duration;

use meridian_core::agreed::LogVersion;
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_proto::NodeId;
use meridian_settings::Mistake;
use meridian_shard::{MetaReply, MetaState, log};

use super::copies::{Copies, is_session_shard, light_nodes};
use super::member::Member;
use super::meta_log::entry_of;
use super::placement_rule::Voting;
use super::region_voters::too_few_without;

/// How long this node waits until its copy of the meta group has a new role.
const OWN_COPY_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a node keeps its role.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleRefusal {
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    #[error(
        "with sharding.client_region alone, each node must store all shards: set sharding.sessions_by_region, too"
    )]
    RegionsHaveSessions,
    #[error(
        "the shard {0} has sessions, which a light node of release 0.3 cannot serve: upgrade all nodes first"
    )]
    ShardHasSessions(String),
    #[error(
        "only {left} accepted nodes would store the shards of the regions, and cluster.replication is {replication}: add or accept another node first"
    )]
    TooFewVoters { left: usize, replication: usize },
    #[error("could not record the role: {0}; try again")]
    Change(#[from] CommandRefusal),
}

/// Checks that the cluster can have light nodes.
pub(super) fn check_light_nodes(node: &Member) -> Result<(), RoleRefusal> {
    if node.regions.sharding.needs_full_nodes() {
        return Err(RoleRefusal::RegionsHaveSessions);
    }
    if node.tracking.log_format.is_ready(LogVersion::V7) {
        return Ok(());
    }
    let has_sessions = |shard: &&Shard| {
        !is_session_shard(&shard.name)
            && (shard.replica()).is_some_and(|state| state.sessions().next().is_some())
    };
    if let Some(shard) = node.groups.shards.iter().find(has_sessions) {
        return Err(RoleRefusal::ShardHasSessions(shard.name.clone()));
    }
    Ok(())
}

/// Checks the role of a starting node, before other nodes can ask it for anything.
///
/// # Errors
/// The configuration does not fit the roles of the nodes.
pub fn check_role(node: &Member) -> Result<(), Mistake> {
    let light = light_nodes(&node.meta.lock()).pop_first();
    if let Some(light) = light.filter(|_| node.regions.sharding.needs_full_nodes()) {
        let detail = format!(
            "needs all shards on each node, and node {light} does not store them: set sharding.sessions_by_region, too, or remove the key"
        );
        return Err(Mistake::new("sharding.client_region", detail));
    }
    Ok(())
}

/// Gives node `id` the role `copies`. The call may be repeated.
///
/// # Errors
/// [`RoleRefusal`].
pub async fn change_copies(node: &Member, id: NodeId, copies: Copies) -> Result<(), RoleRefusal> {
    let plan = |meta: &MetaState| planned(meta, &node.placer.voting(meta), id, copies);
    let before = node.meta.lock().nodes().get(&id).cloned();
    let before = before.ok_or(RoleRefusal::UnknownNode(id))?;
    if copies.is_light() {
        check_light_nodes(node)?;
    }
    match node.meta.update(plan).await?? {
        MetaReply::Done if copies == Copies::Sessions => keep_enough_voters(node, &before).await,
        MetaReply::Done => Ok(()),
        _ => Err(RoleRefusal::UnknownNode(id)),
    }
}

/// Takes the role `sessions` back if too few voters are left. `before`: the former entry of the
/// node. A leader of release 0.3 compares only that entry, so another node may have got the role
/// meanwhile.
async fn keep_enough_voters(node: &Member, before: &log::ClusterNode) -> Result<(), RoleRefusal> {
    let id = NodeId(before.id);
    // A copy with this change has all earlier ones.
    let has_role = |meta: &MetaState| {
        let member = meta.nodes().get(&id);
        member.is_none_or(|member| Copies::of(member) == Copies::Sessions)
    };
    if !node.meta.wait_until(OWN_COPY_TIMEOUT, has_role).await {
        return Err(CommandRefusal::Unknown.into());
    }
    let checked = {
        let meta = node.meta.lock();
        check_voters(&meta, &node.placer.voting(&meta), before)
    };
    if checked.is_err() {
        let take_back = |member: &mut log::ClusterNode| member.copies = before.copies;
        node.meta.change_member(id, take_back).await?;
    }
    checked
}

fn planned(
    meta: &MetaState,
    voting: &Voting,
    id: NodeId,
    copies: Copies,
) -> Result<log::MetaEntry, RoleRefusal> {
    let member = meta.nodes().get(&id).ok_or(RoleRefusal::UnknownNode(id))?;
    if copies == Copies::Sessions {
        check_voters(meta, voting, member)?;
    }
    Ok(entry_of(log::ClusterNode {
        copies: copies.to_log(),
        ..member.clone()
    }))
}

/// Fails if the shards of the regions need `member` as a voter.
fn check_voters(
    meta: &MetaState,
    voting: &Voting,
    member: &log::ClusterNode,
) -> Result<(), RoleRefusal> {
    let replication = voting.replication;
    match too_few_without(meta, voting, member) {
        Some(left) => Err(RoleRefusal::TooFewVoters { left, replication }),
        None => Ok(()),
    }
}
