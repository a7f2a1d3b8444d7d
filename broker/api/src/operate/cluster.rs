//! The API for operators of nodes and shard placement. Each request can be repeated.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use meridian_cluster::copies::{Copies, may_vote};
use meridian_cluster::{NotPromoted, RoleRefusal, note_eviction, without_room};
use meridian_core::call::CallError;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::Fingerprint;
use meridian_shard::{MetaState, log, standby};
use serde::{Deserialize, Serialize};
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;
use utoipa::{IntoParams, ToSchema};

use crate::ApiState;
#[cfg(test)]
use crate::http::answer::one_of;
use crate::http::request::Parameters;
use crate::operate::ANSWER_TIMEOUT;
use crate::operate::unknown_node::unknown_node;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct NodeOperation {
    /// Number of the node.
    #[param(value_type = u64)]
    id: NodeId,
    #[param(schema_with = operations)]
    what: String,
}

#[cfg(test)]
fn operations() -> ObjectBuilder {
    one_of(&["drain", "undrain", "leave", "evict", "accept"])
}

/// Drain a node or undo that, remove a running node, or remove a lost one.
#[utoipa::path(
    post, path = "/api/v1/nodes/{id}/{what}", operation_id = "changeNode",
    params(NodeOperation),
    responses(
        (status = 202, description = "The operation has begun and continues in the background"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn change_node(
    State(api): ApiState,
    Path(NodeOperation { id, what }): Path<NodeOperation>,
) -> Result<StatusCode, HttpProblem> {
    let node = &api.node;
    refuse_alone(node)?;
    if what == "accept" {
        if !is_member(node, id) {
            return Err(unknown_node(node, id).await);
        }
        let accepted = meridian_cluster::accept_node(&node.cluster.meta, id).await;
        return accepted
            .map(|()| StatusCode::ACCEPTED)
            .map_err(|error| HttpProblem::unavailable(error.to_string()));
    }
    let change: fn(&mut log::ClusterNode) = match what.as_str() {
        "drain" => |member| member.draining = true,
        "undrain" => |member| {
            member.draining = false;
            member.leaving = false;
        },
        "leave" | "evict" => |member| member.leaving = true,
        _ => {
            return Err(HttpProblem::not_found(
                "unknown operation; the operations are accept, drain, undrain, leave and evict",
            ));
        }
    };
    let takes_out = what == "leave" || what == "evict";
    // A node that stands by takes no place of others.
    let standbys = node.cluster.meta.standbys();
    let stays = |(other, member): (&NodeId, &log::ClusterNode)| {
        *other != id && !member.leaving && !standbys.contains(other)
    };
    if takes_out && !node.cluster.meta.lock().nodes().iter().any(stays) {
        return Err(HttpProblem::forbidden(
            "the last node cannot leave its cluster",
        ));
    }
    if what == "evict"
        && let Some(witness) = node.cluster.others.connected_to(id).await
    {
        return Err(HttpProblem::forbidden(format!(
            "node {id} is running: node {witness} is connected to it. Remove a running node with \
             `meridian cluster leave {id}`, which first moves its replicas"
        )));
    }
    if what != "drain" && is_member(node, id) {
        let noted = note_eviction(&node.cluster.meta, id, what == "evict").await;
        noted.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    }
    // A node that is stopped again while it catches up must stay drained despite `--undrain`.
    if what == "drain" && id == node.id {
        node.cluster.meta.forget_earlier_drain();
    }
    let changed = node.cluster.meta.change_member(id, change).await;
    match changed.map_err(|error| HttpProblem::unavailable(error.to_string()))? {
        Some(()) => Ok(StatusCode::ACCEPTED),
        None => Err(unknown_node(node, id).await),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct NodeRole {
    /// Number of the node.
    #[param(value_type = u64)]
    id: NodeId,
    /// The shards of regions that the node is to store: all, its share of them, or none.
    #[param(schema_with = roles)]
    copies: String,
}

#[cfg(test)]
fn roles() -> ObjectBuilder {
    one_of(&["all", "share", "sessions"])
}

/// Let a node store all shards, its share of them, or only the default ones.
#[utoipa::path(
    post, path = "/api/v1/nodes/{id}/copies/{copies}", operation_id = "changeCopies",
    params(NodeRole),
    responses(
        (status = 202, description = "The role is recorded; the replicas move in the background"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn change_copies(
    State(api): ApiState,
    Path(NodeRole { id, copies }): Path<NodeRole>,
) -> Result<StatusCode, HttpProblem> {
    let node = &api.node;
    refuse_alone(node)?;
    let copies: Copies = (copies.parse())
        .map_err(|reason| HttpProblem::not_found(format!("unknown role; {reason}")))?;
    match meridian_cluster::change_copies(&node.cluster, id, copies).await {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(RoleRefusal::UnknownNode(_)) => Err(unknown_node(node, id).await),
        Err(error @ RoleRefusal::Change(_)) => Err(HttpProblem::unavailable(error.to_string())),
        Err(error) => Err(HttpProblem::conflict(error.to_string())),
    }
}

/// Make another node the leader of a shard; it stays the leader.
#[utoipa::path(
    post, path = "/api/v1/shards/{name}/transfer/{to}", operation_id = "transferShard",
    params(
        ("name" = String, Path, description = "Name of the shard, or `meta`"),
        ("to" = u64, Path, description = "Number of the node"),
    ),
    responses(
        (status = 202, description = "The transfer has begun"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn transfer(
    State(api): ApiState,
    Path((name, to)): Path<(String, NodeId)>,
) -> Result<StatusCode, HttpProblem> {
    let node = &api.node;
    let status = status(node, &name)?;
    if !status.voters.contains_key(&to) {
        return Err(HttpProblem::conflict(format!(
            "node {to} is not a voter of {name}, so it cannot lead it; the voters are {}",
            numbers(status.voters.keys())
        )));
    }
    let is_drained = |member: &log::ClusterNode| member.draining || member.leaving;
    if node
        .cluster
        .meta
        .lock()
        .nodes()
        .get(&to)
        .is_some_and(is_drained)
    {
        return Err(HttpProblem::conflict(format!(
            "node {to} is drained, so it cannot lead: run `meridian cluster undrain {to}` first"
        )));
    }
    let Some(leader) = status.leader else {
        return Err(HttpProblem::unavailable(format!(
            "{name} has no leader at the moment; try again"
        )));
    };
    if !node.cluster.others.is_live(to).await {
        return Err(HttpProblem::unavailable(format!(
            "node {to} does not answer, so it cannot lead {name}: start it, or choose another voter"
        )));
    }
    place(node, &name, |_, placement| {
        placement.leader = to.0;
        Ok(())
    })
    .await?;
    // The leader hands over by itself as soon as it can, because the placement is stored.
    if let Err(reason) = hand_over(node, &name, leader, to).await {
        tracing::info!(
            shard = name,
            to = to.0,
            reason = reason.to_string(),
            "The leadership is transferred as soon as the node can take it"
        );
    }
    Ok(StatusCode::ACCEPTED)
}

/// Why the leadership was not transferred at once.
#[derive(Debug, thiserror::Error)]
enum HandOverError {
    /// This node leads the group, and Raft has refused the transfer.
    #[error("{reason}")]
    OwnGroup { reason: String },
    #[error(transparent)]
    OtherLeader(#[from] CallError),
}

/// Asks the `leader` of a group to transfer the leadership at once.
async fn hand_over(
    node: &Node,
    group: &str,
    leader: NodeId,
    to: NodeId,
) -> Result<(), HandOverError> {
    if leader == to {
        return Ok(());
    }
    if leader == node.id {
        let transferred = node.cluster.groups.transfer(group, to).await;
        return transferred.map_err(|reason| HandOverError::OwnGroup { reason });
    }
    let transfer = v1::Transfer {
        group: group.to_owned(),
        to: to.0,
    };
    let peers = &node.broker.dispatch.peers;
    peers.call(leader, transfer, ANSWER_TIMEOUT).await?;
    Ok(())
}

/// Replace a voter of a shard by another node.
#[utoipa::path(
    post, path = "/api/v1/shards/{name}/move/{from}/{to}", operation_id = "moveShard",
    params(
        ("name" = String, Path, description = "Name of the shard, or `meta`"),
        ("from" = u64, Path, description = "Number of the node that is a voter now"),
        ("to" = u64, Path, description = "Number of the node that becomes a voter"),
    ),
    responses(
        (status = 202, description = "The move has begun; the voters show its progress"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn move_copy(
    State(api): ApiState,
    Path((name, from, to)): Path<(String, NodeId, NodeId)>,
) -> Result<StatusCode, HttpProblem> {
    let node = &api.node;
    status(node, &name)?;
    place(node, &name, |meta, placement| {
        // The intended voters, not the current ones, which may be changing.
        let mut voters = node.cluster.placer.wanted_voters(meta, &name);
        if !voters.contains(&from) && voters.contains(&to) {
            // The voter was replaced already.
            return Ok(());
        }
        if let Some(problem) = objection_to_move(meta, &name, &voters, (from, to)) {
            return Err(HttpProblem::conflict(problem));
        }
        for voter in &mut voters {
            if *voter == from {
                *voter = to;
            }
        }
        placement.voters = voters.into_iter().map(|id| id.0).collect();
        if placement.leader == from.0 {
            placement.leader = to.0;
        }
        Ok(())
    })
    .await?;
    Ok(StatusCode::ACCEPTED)
}

/// The reason why node `to` cannot vote in a group instead of node `from`, if any.
fn objection_to_move(
    meta: &MetaState,
    group: &str,
    voters: &[NodeId],
    (from, to): (NodeId, NodeId),
) -> Option<String> {
    if !voters.contains(&from) {
        return Some(format!(
            "node {from} is not a voter of {group}; the voters are {}",
            numbers(voters)
        ));
    }
    if voters.contains(&to) {
        return Some(format!("node {to} is already a voter of {group}"));
    }
    match meta.nodes().get(&to) {
        None => Some(format!("there is no node {to}")),
        Some(member) if member.leaving => Some(format!("node {to} is leaving the cluster")),
        Some(_) if standby::standbys(meta).contains(&to) => Some(format!(
            "node {to} stands by for another site, and cannot vote"
        )),
        Some(member) if !may_vote(member, group) => Some(format!(
            "node {to} stores only sessions: run `meridian cluster copies {to} share` first"
        )),
        Some(_) if without_room(meta, group).contains(&to) => Some(format!(
            "node {to} has no room for {group}: raise its history.max_bytes first"
        )),
        Some(_) => None,
    }
}

/// Place all replicas and leaders automatically again, and undo manual placements.
#[utoipa::path(
    post, path = "/api/v1/cluster/rebalance", operation_id = "rebalance",
    responses(
        (status = 202, description = "The operation has begun and continues in the background"),
        (status = 503),
    ),
)]
pub(crate) async fn rebalance(State(api): ApiState) -> Result<StatusCode, HttpProblem> {
    refuse_alone(&api.node)?;
    let placed = api.node.cluster.meta.lock().placed_groups();
    for group in placed {
        place(&api.node, &group, |_, placement| {
            placement.voters.clear();
            placement.leader = 0;
            Ok(())
        })
        .await?;
    }
    // The caller asks this node next whether the shards are in their places.
    if !api.node.cluster.meta.catch_up().await {
        tracing::debug!("This node does not show the new placement yet");
    }
    Ok(StatusCode::ACCEPTED)
}

/// Let the site of the called node serve clients, and the other site stand by.
#[utoipa::path(
    post, path = "/api/v1/cluster/promote", operation_id = "promote",
    params(
        ("forced" = Option<bool>, Query,
            description = "Begin a new cluster with the data of the called node, although the \
            other site does not answer. Acknowledged messages may be lost. The node starts \
            again"),
        ("replace" = Option<bool>, Query,
            description = "With `forced`: begin the new cluster although other nodes answer. Their \
            cluster stops serving, and its newer data are lost"),
    ),
    responses(
        (status = 202, description = "The operation has begun and continues in the background"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn promote(
    State(api): ApiState,
    parameters: Parameters,
) -> Result<StatusCode, HttpProblem> {
    let is_forced = parameters.boolean("forced")?.unwrap_or(false);
    refuse_alone(&api.node)?;
    let promoted = if is_forced {
        let replaces = parameters.boolean("replace")?.unwrap_or(false);
        api.node.cluster.standby.promote_alone(replaces).await
    } else {
        api.node.cluster.standby.promote().await
    };
    match promoted {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(
            error @ (NotPromoted::Serves
            | NotPromoted::Answers(_)
            | NotPromoted::LacksHistory(_)
            | NotPromoted::LacksShards(_)
            | NotPromoted::Silent(_)),
        ) => Err(HttpProblem::conflict(error.to_string())),
        Err(error) => Err(HttpProblem::unavailable(error.to_string())),
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct ShardComparison {
    pub shard: String,
    /// Index of the log entry.
    pub index: u64,
    /// Whether all replicas were compared and are equal.
    pub equal: bool,
    pub replicas: Vec<ComparedReplica>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct ComparedReplica {
    #[schema(value_type = u64)]
    pub node: NodeId,
    /// SHA-256 of all data of the replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub events: Option<u64>,
    /// Reason why the replica could not be compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub error: Option<String>,
}

/// Compare all replicas of a shard at one entry of its log.
#[utoipa::path(
    post, path = "/api/v1/shards/{name}/verify", operation_id = "verifyShard",
    params(("name" = String, Path, description = "Name of the shard, or `meta`")),
    responses(
        (status = 200, body = ShardComparison, description = "The result"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn verify(
    State(api): ApiState,
    Path(name): Path<String>,
) -> Result<Json<ShardComparison>, HttpProblem> {
    if api.node.cluster.groups.status(&name).is_none() {
        return Err(HttpProblem::not_found(format!("there is no shard {name}")));
    }
    let compared = meridian_cluster::compare_replicas(&api.node.cluster.groups, &name)
        .await
        .map_err(HttpProblem::unavailable)?;
    let replica = |(node, taken): (&NodeId, &Result<Fingerprint, String>)| ComparedReplica {
        node: *node,
        hash: taken.as_ref().ok().map(|taken| taken.hash.clone()),
        keys: taken.as_ref().ok().map(|taken| taken.keys),
        events: taken.as_ref().ok().map(|taken| taken.events),
        error: taken.as_ref().err().cloned(),
    };
    Ok(Json(ShardComparison {
        shard: name,
        index: compared.index,
        equal: compared.all_equal(),
        replicas: compared.replicas.iter().map(replica).collect(),
    }))
}

fn is_member(node: &Node, id: NodeId) -> bool {
    node.cluster.meta.lock().nodes().contains_key(&id)
}

fn refuse_alone(node: &Node) -> Result<(), HttpProblem> {
    if node.cluster.is_alone() {
        return Err(HttpProblem::forbidden(
            "this node runs without a cluster: set cluster.bind, so that other nodes can join",
        ));
    }
    Ok(())
}

fn status(node: &Node, group: &str) -> Result<meridian_raft::GroupStatus, HttpProblem> {
    refuse_alone(node)?;
    node.cluster
        .groups
        .status(group)
        .ok_or_else(|| HttpProblem::not_found(format!("there is no shard {group}")))
}

/// Changes the placement of a group by operators. `change` may be called again, with a newer state
/// of the meta group, which is locked meanwhile.
async fn place(
    node: &Node,
    group: &str,
    change: impl Fn(&MetaState, &mut log::Placement) -> Result<(), HttpProblem>,
) -> Result<(), HttpProblem> {
    let placed = node.cluster.meta.update(|meta| {
        let known = meta.placement(group).cloned();
        let mut placement = known.unwrap_or_else(|| log::Placement {
            group: group.to_owned(),
            ..Default::default()
        });
        change(meta, &mut placement).map(|()| log::MetaEntry {
            place: Some(placement),
            ..Default::default()
        })
    });
    let placed = placed.await;
    placed
        .map_err(|error| HttpProblem::unavailable(error.to_string()))?
        .map(|_| ())
}

fn numbers<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(NodeId::to_string).collect();
    ids.join(", ")
}
