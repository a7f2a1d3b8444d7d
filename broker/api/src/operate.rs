//! The API for operators: nodes, shards, clients.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use serde_json::{Value, json};

use super::Shared;
use super::caller::Caller;
use super::end_session::end_session;
use super::request::{Name, Parameters, page};
use meridian_auth::Role;
use meridian_base::reload::Outcome;
use meridian_gateways::http::Problem;
use meridian_node::node::Node;

/// How long another node may take to report its status.
pub(super) const STATUS_MAX: std::time::Duration = std::time::Duration::from_secs(2);

pub(super) async fn nodes(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read_known(&uri, &["limit", "cursor"])?;
    let entries = statuses(&api.node).await.into_iter().map(|node| {
        let id = node["id"].as_u64().unwrap_or_default();
        (id, node)
    });
    page(&parameters, entries.collect())
}

/// Asks all nodes for their status.
pub(super) async fn statuses(node: &Node) -> Vec<Value> {
    let mut nodes = vec![describe(node, meridian_cluster::own_status(&node.cluster))];
    let others = node.broker.dispatch.peers.others();
    let asked = others.iter().map(|id| async move {
        let request = request::Body::Status(v1::Status {});
        let status = match node
            .broker
            .dispatch
            .peers
            .ask(*id, request, STATUS_MAX)
            .await
        {
            Ok(reply::Body::Status(status)) => serde_json::from_slice(&status).ok(),
            _ => None,
        };
        let status = match status {
            Some(status) => status,
            None => meridian_cluster::probe(&node.cluster.links, *id, STATUS_MAX).await,
        };
        describe(node, status)
    });
    nodes.extend(futures::future::join_all(asked).await);
    nodes
}

/// Combines the status that a node reports with the facts that this node knows about it.
fn describe(node: &Node, mut status: Value) -> Value {
    let id = NodeId(status["id"].as_u64().unwrap_or_default());
    let meta = node.cluster.meta.lock();
    let member = meta.nodes().get(&id).cloned().unwrap_or_default();
    drop(meta);
    status["standby"] = node.cluster.meta.standbys().contains(&id).into();
    let peers = node.cluster.groups.transport.peers();
    let peer = peers.iter().find(|peer| peer.node == id);
    let up = id == node.id || status.get("version").is_some();
    status["up"] = up.into();
    status["address"] = member.address.into();
    status["zone"] = member.zone.into();
    status["draining"] = member.draining.into();
    status["leaving"] = member.leaving.into();
    if let Some(heard) = peer.and_then(|peer| peer.heard) {
        status["heard_ms_ago"] = u64::try_from(heard.elapsed().as_millis())
            .unwrap_or(u64::MAX)
            .into();
    }
    status["shards"] = node.shards.iter().count().into();
    status
}

pub(super) async fn shards(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read_known(&uri, &["limit", "cursor"])?;
    let replication = if api.node.cluster.is_alone() {
        1
    } else {
        api.node.cluster.agreed.settings().replication
    };
    let nodes = api.node.cluster.meta.lock().nodes().clone();
    let shard = |shard: &meridian_core::shards::Shard| {
        let status = shard.group.status();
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
        let state = shard.state.lock();
        let described = json!({
            "shard": shard.name, "leader": status.leader, "term": status.term, "last_index": status.last_index,
            "applied_index": status.applied_index, "purged_index": status.purged_index,
            "voters": status.voters, "learners": status.learners, "joint": status.joint,
            "replication": replication, "under_replicated": status.voters.len() < replication, "settled": is_there,
            "placed_voters": placement.voters, "placed_leader": Some(placement.leader).filter(|leader| *leader != 0),
            "events_first": state.first_offset().0, "events_next": state.next_offset().0,
            "devices": state.positions().len(), "retained": state.retained_count(),
            "sessions": state.sessions().count(), "fences_revision": state.fences().revision,
        });
        (shard.index.at(), described)
    };
    let entries = api.node.shards.iter().map(shard).collect();
    page(&parameters, entries)
}

/// Disconnects a client; with `end_session=true` its session ends as well, for any owner.
pub(super) async fn kick(
    State(api): Shared,
    Name(id): Name,
    uri: Uri,
) -> Result<StatusCode, Problem> {
    let parameters = Parameters::read(&uri, &["end_session"])?;
    if parameters.boolean("end_session")?.unwrap_or(false) {
        return match end_session(&api.node, &id).await {
            Ok(true) => Ok(StatusCode::NO_CONTENT),
            Ok(false) => Err(Problem::not_found(format!(
                "client \"{id}\" has no session"
            ))),
            Err(error) => Err(Problem::unavailable(format!(
                "could not end the session of client \"{id}\": {error}; try again"
            ))),
        };
    }
    let session = api.node.broker.registry.get(&id);
    let mut ended = session.is_some_and(|session| session.end(ReasonCode::AdministrativeAction));
    if !ended && !api.node.cluster.is_alone() {
        let home = api.node.shards.home_of(&id);
        // The client may be connected to another node; its home shard knows that.
        let state = api.node.shards.get(home).state.lock();
        ended = state
            .session(&id)
            .is_some_and(|session| session.record.connected);
        drop(state);
        if ended {
            api.node.broker.dispatch.peers.kick(&id);
        }
    }
    if ended {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Problem::not_found(format!(
            "no connected client \"{id}\"; to end its stored session, use end_session=true (`client kick --end-session`)"
        )))
    }
}

/// The configuration. A viewer or dispatcher gets only the parts that the dashboard needs.
pub(super) async fn config(State(api): Shared, caller: Caller) -> Json<Value> {
    let config = &api.config;
    if caller.grant.role >= Role::Operator {
        return Json(config.clone());
    }
    // These two keys name regions and devices that the caller may not be allowed to see.
    let mut geo = config["geo"].as_object().cloned().unwrap_or_default();
    geo.retain(|key, _| key != "region" && key != "regions");
    Json(json!({
        "node": { "id": config["node"]["id"] }, "geo": geo, "dashboard": config["dashboard"],
    }))
}

/// Reads all watched files again: access rules, users, keys, certificates, authorities, revocation
/// lists.
pub(super) async fn reload(State(api): Shared) -> Result<Json<Value>, Problem> {
    let outcomes = api.reloads.all().await;
    let outcomes = outcomes
        .ok_or_else(|| Problem::unavailable("the file watcher has stopped: restart this node"))?;
    let outcome = |outcome: Outcome| {
        let result = if outcome.result.is_ok() {
            "done"
        } else {
            "refused"
        };
        json!({ "what": outcome.name, "result": result, "error": outcome.result.err() })
    };
    let data: Vec<Value> = outcomes.into_iter().map(outcome).collect();
    Ok(Json(json!({ "data": data, "meta": { "cursor": null } })))
}
