//! The API for operators: nodes, shards, clients.

// The comments on the members of an answer are part of /openapi.json, which omits the obvious ones.
#![allow(missing_docs)]

pub(crate) mod access_check;
pub(crate) mod activity;
pub mod answers;
pub(crate) mod audit;
pub(crate) mod backup;
mod client_search;
pub(crate) mod clients;
pub(crate) mod cluster;
mod consumer_lag;
pub(crate) mod end_session;
pub(crate) mod health;
pub(crate) mod load;
mod node_answer;
pub(crate) mod problems;
pub(crate) mod regions;
pub(crate) mod retained;
pub(crate) mod shard_recovery;
mod shard_sizes;
mod shown_config;
pub(crate) mod sinks;
pub(crate) mod subscriptions;
mod tenant_clients;
mod topic_parameter;
pub(crate) mod trace;
pub(crate) mod unknown_node;

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use end_session::end_session;
use meridian_base::reload::ReloadOutcome;
use meridian_base::runtime::join_all;
use meridian_cluster::RaftReport;
use meridian_gateways::http::HttpProblem;
use meridian_mqtt::reason::ReasonCode;
use node_answer::{NodeAnswer, statuses};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shard_sizes::ShardSizes;
use tenant_clients::SeenClients;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{LIMIT_MAX, Lenient, Name, Parameters, page};
use crate::http::shared_parameters::Paging;
use crate::{Api, ApiState};

/// How long another node may take to report its status.
pub(crate) const ANSWER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

type NodePage = Paged<NodeAnswer>;

/// The nodes, by id.
#[utoipa::path(
    get, path = "/api/v1/nodes", operation_id = "listNodes",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = NodePage, description = "One page")),
)]
pub(crate) async fn nodes(
    State(api): ApiState,
    Lenient(parameters): Lenient,
) -> Result<Json<NodePage>, HttpProblem> {
    let nodes = statuses(&api.node).await.into_iter();
    page(&parameters, nodes.map(|node| (node.id.0, node)).collect()).map(Json)
}

/// A shard, as this node sees it.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Shard)]
pub struct ShardAnswer {
    pub shard: String,
    #[serde(flatten)]
    pub raft: RaftReport,
    pub purged_index: u64,
    /// Intended number of voters (`cluster.replication`).
    pub replication: usize,
    /// Whether the group has fewer voters than that.
    pub under_replicated: bool,
    /// Whether the voters and the leader are the intended ones.
    pub settled: bool,
    /// Voters that an operator has chosen; empty for automatic placement.
    pub placed_voters: Vec<u64>,
    /// Leader that an operator has chosen.
    #[schema(required)]
    pub placed_leader: Option<u64>,
    pub events_first: u64,
    pub events_next: u64,
    pub devices: usize,
    pub retained: usize,
    pub sessions: usize,
    pub fences_revision: u64,
}

type ShardPage = Paged<ShardAnswer>;

/// The shards with their leaders and sizes, in the order in which they were added.
#[utoipa::path(
    get, path = "/api/v1/shards", operation_id = "listShards",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = ShardPage, description = "One page")),
)]
pub(crate) async fn shards(
    State(api): ApiState,
    Lenient(parameters): Lenient,
) -> Result<Json<ShardPage>, HttpProblem> {
    page(&parameters, shard_answers(&api).await).map(Json)
}

/// All shards, each with its place in the shard map.
pub(crate) async fn shard_answers(api: &Api) -> Vec<(usize, ShardAnswer)> {
    // A shard whose leader does not answer shows its last report, and soon no leader.
    let remote = api.node.shards.iter().filter(|shard| !shard.has_replica());
    let reporter = &api.node.cluster.placer.reporter;
    let refreshed: Vec<_> = remote.map(|shard| reporter.refresh(shard)).collect();
    join_all(refreshed).await;
    let replication = if api.node.cluster.is_alone() {
        1
    } else {
        api.node.cluster.agreed.settings().replication
    };
    let nodes = api.node.cluster.meta.lock().nodes().clone();
    let shard = |shard: &meridian_core::shards::Shard| {
        let status = api.node.cluster.groups.shard_status(shard);
        let wanted = api
            .node
            .cluster
            .placer
            .wanted(&nodes, shard.index.at() + 1, &shard.name);
        let is_there = api.node.cluster.is_alone()
            || !status.joint
                && status.voters.keys().eq(&BTreeSet::from_iter(wanted.voters))
                && wanted
                    .leader
                    .is_none_or(|leader| status.leader == Some(leader));
        let meta = api.node.cluster.meta.lock();
        let placement = meta.placement(&shard.name).cloned().unwrap_or_default();
        drop(meta);
        let sizes = ShardSizes::of(shard);
        let described = ShardAnswer {
            shard: shard.name.clone(),
            purged_index: status.purged_index,
            replication,
            under_replicated: status.voters.len() < replication,
            raft: status.into(),
            settled: is_there,
            placed_voters: placement.voters,
            placed_leader: Some(placement.leader).filter(|leader| *leader != 0),
            events_first: sizes.events_first,
            events_next: sizes.events_next,
            devices: sizes.devices,
            retained: sizes.retained,
            sessions: sizes.sessions,
            fences_revision: sizes.fences_revision,
        };
        (shard.index.at(), described)
    };
    api.node.shards.iter().map(shard).collect()
}

/// Disconnect a client (reason 0x98), and optionally end its session.
#[utoipa::path(
    delete, path = "/api/v1/clients/{id}", operation_id = "kickClient",
    params(
        ("id" = String, Path, description = "Id of the client"),
        ("end_session" = Option<bool>, Query,
            description = "Whether the session also ends, with its subscriptions and its queue, \
            whichever user owns it. Any user can then connect with the client id. Default false"),
    ),
    responses(
        (status = 204, description = "The client is being disconnected"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn kick(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    parameters: Parameters,
) -> Result<StatusCode, HttpProblem> {
    let id = SeenClients::new(&api.node, caller.scope()).whole_id(id);
    if parameters.boolean("end_session")?.unwrap_or(false) {
        return match end_session(&api.node, &id).await {
            Ok(true) => Ok(StatusCode::NO_CONTENT),
            Ok(false) => Err(HttpProblem::not_found(format!(
                "client \"{id}\" has no session"
            ))),
            Err(error) => Err(HttpProblem::unavailable(format!(
                "could not end the session of client \"{id}\": {error}; try again"
            ))),
        };
    }
    let session = api.node.broker.registry.get(&id);
    let mut ended = session.is_some_and(|session| session.end(ReasonCode::AdministrativeAction));
    if !ended && !api.node.cluster.is_alone() {
        let home = api.node.shards.home_of(&id);
        // The client may be connected to another node; its home shard knows that.
        let shard = api.node.shards.get(home);
        ended = shard
            .session_heading(&id)
            .is_some_and(|session| session.node.is_some());
        if ended {
            api.node.broker.dispatch.peers.kick(&id);
        }
    }
    if ended {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(HttpProblem::not_found(format!(
            "no connected client \"{id}\"; to end its stored session, use end_session=true (`client kick --end-session`)"
        )))
    }
}

/// The node's configuration, without secrets.
///
/// A viewer, a dispatcher and each user of a tenant get only the parts that the dashboard needs.
#[utoipa::path(
    get, path = "/api/v1/config", operation_id = "getConfig",
    responses(
        (status = 200, body = std::collections::HashMap<String, Value>,
            description = "The keys of the configuration file, by section"),
    ),
)]
pub(crate) async fn config(State(api): ApiState, caller: Caller) -> Json<Value> {
    Json(shown_config::config_for(&api, caller.scope(), caller.role))
}

#[derive(Serialize, ToSchema)]
pub(crate) struct ReloadedFile {
    what: String,
    result: ReloadResult,
    /// Reason of a refusal.
    #[schema(required)]
    error: Option<String>,
}

/// If a file is refused, its previous version stays in use.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ReloadResult {
    Done,
    Refused,
}

type ReloadPage = Paged<ReloadedFile>;

/// Reload access rules, users, keys, certificates, authorities and revocation lists on this node.
#[utoipa::path(
    post, path = "/api/v1/reload", operation_id = "reload",
    responses(
        (status = 200, body = ReloadPage, description = "The result for each file"),
        (status = 503),
    ),
)]
pub(crate) async fn reload(State(api): ApiState) -> Result<Json<ReloadPage>, HttpProblem> {
    let outcomes = api.reloads.all().await;
    let outcomes = outcomes.ok_or_else(|| {
        HttpProblem::unavailable("the file watcher has stopped: restart this node")
    })?;
    let file = |outcome: ReloadOutcome| ReloadedFile {
        what: outcome.name.to_string(),
        result: match outcome.result {
            Ok(_) => ReloadResult::Done,
            Err(_) => ReloadResult::Refused,
        },
        error: outcome.result.err(),
    };
    Ok(Json(Paged::new(
        outcomes.into_iter().map(file).collect(),
        None,
    )))
}
