//! The API for clients: the sessions of the cluster, with the connections that each node knows.
//!
//! `home shards, registry ─► **clients** ◄─ connections, from all nodes`.

use std::collections::{BTreeSet, HashMap};

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use meridian_mqtt::topic::TopicFilter;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_shard::Session;
use serde_json::{Value, json};

use super::Shared;
use super::operate::STATUS_MAX;
use super::request::{LIMIT_MAX, Name, Parameters};
use meridian_base::runtime;
use meridian_core::session::{BacklogSnapshot, SessionHandle};
use meridian_gateways::http::Problem;
use meridian_node::node::Node;

/// Ended connections of one client in an answer.
const ENDED_SHOWN: usize = 10;

/// Sessions in the order of their client ids; the cursor is the last client id. With `slow=true`,
/// only clients connected here that read too slowly. With `details=true`, the other nodes are asked
/// for the connections.
pub(super) async fn list(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["limit", "cursor", "slow", "details"])?;
    let limit = parameters.limit(LIMIT_MAX)?;
    let is_slow = parameters.boolean("slow")?.unwrap_or(false);
    let after = parameters.get("cursor").unwrap_or_default();
    let mut ids = client_ids(&api.node, after, limit + 1, is_slow);
    let has_more = ids.len() > limit;
    ids.truncate(limit);
    let mut data: Vec<Value> = ids.iter().filter_map(|id| session(&api.node, id)).collect();
    if parameters.boolean("details")?.unwrap_or(false) {
        let known = ask_nodes(&api.node, ids.clone(), Vec::new()).await;
        add_connections(&mut data, &known);
    }
    let cursor = ids.last().filter(|_| has_more);
    Ok(Json(json!({ "data": data, "meta": { "cursor": cursor } })))
}

/// One client: its session, its connection, and why earlier connections were refused or ended.
pub(super) async fn show(State(api): Shared, Name(id): Name) -> Result<Json<Value>, Problem> {
    let node = &api.node;
    let mut known = ask_nodes(node, vec![id.clone()], Vec::new()).await;
    // A handshake that fails names no client, so the address has to tell.
    let addresses = addresses_of(&known);
    if !addresses.is_empty() {
        known = ask_nodes(node, vec![id.clone()], addresses).await;
    }
    let (refused, mut ended) = (in_order(&known, "refused"), in_order(&known, "ended"));
    ended.drain(..ended.len().saturating_sub(ENDED_SHOWN));
    let stored = session(node, &id);
    let is_connected = known.iter().any(|node| !node["connections"][&id].is_null());
    if stored.is_none() && !is_connected && refused.is_empty() && ended.is_empty() {
        return Err(Problem::not_found(format!(
            "no node has seen a client \"{id}\" lately; `meridian trace --client` shows its next attempt"
        )));
    }
    let unknown = || describe(node, &id, None, Stored::default());
    let mut client = [stored.unwrap_or_else(unknown)];
    add_connections(&mut client, &known);
    let [mut client] = client;
    client["refused"] = refused.into();
    client["ended"] = ended.into();
    client["limits"] = limits(node, &id, &api.config["limits"]["max_queued"]);
    Ok(Json(client))
}

/// The limits that apply to each client.
fn limits(node: &Node, id: &str, queued_messages: &Value) -> Value {
    let session = &node.broker.session_limits;
    let state = node.shards.get(node.shards.home_of(id)).state.lock();
    json!({
        "subscriptions": node.broker.limits.max_subscriptions, "packet_bytes": session.max_packet,
        "inflight": session.max_inflight, "session_expiry_s": session.session_expiry_max_s,
        "queued_messages": queued_messages, "queued_bytes": state.settings().queue_bytes_max,
    })
}

/// The first `count` client ids behind `after`, in order.
fn client_ids(node: &Node, after: &str, count: usize, is_slow: bool) -> Vec<String> {
    let mut sessions = node.broker.registry.all();
    if is_slow {
        sessions.retain(|session| session.is_online() && session.backlog_snapshot().is_slow());
    }
    sessions.retain(|session| *session.client_id > *after);
    if sessions.len() > count {
        // Only the results need to be sorted.
        sessions.select_nth_unstable_by(count, |a, b| a.client_id.cmp(&b.client_id));
        sessions.truncate(count);
    }
    let ids = sessions.iter().map(|session| session.client_id.to_string());
    let mut ids: BTreeSet<String> = ids.collect();
    // This node has no handles for the clients of other nodes whose sessions end with their
    // connections.
    if !is_slow && !node.cluster.is_alone() {
        for shard in node.shards.iter() {
            let state = shard.state.lock();
            let stored = state.sessions().map(|session| &session.record.client_id);
            let stored = stored.filter(|id| id.as_str() > after);
            ids.extend(stored.take(count).cloned());
        }
    }
    ids.into_iter().take(count).collect()
}

/// The state of a session in its home shard.
#[derive(Default)]
struct Stored {
    /// The node that the client is connected to.
    node: Option<NodeId>,
    owner: String,
    queued_messages: usize,
    queued_bytes: u64,
    subscriptions: Vec<String>,
}

impl Stored {
    fn of(session: &Session) -> Self {
        let record = &session.record;
        let filters = session.subscriptions();
        Stored {
            node: record.connected.then_some(NodeId(record.node)),
            owner: record.owner.clone(),
            queued_messages: session.queue.len(),
            queued_bytes: session.queue_bytes,
            subscriptions: filters.map(|known| known.filter.clone()).collect(),
        }
    }
}

/// A session as this node knows it; `None` if it has ended.
fn session(node: &Node, id: &str) -> Option<Value> {
    let handle = node.broker.registry.get(id);
    let home = handle.as_ref().and_then(|handle| handle.home);
    let home = home.map_or_else(|| node.shards.home_of(id), |home| home.shard);
    let stored = {
        let state = node.shards.get(home).state.lock();
        state.session(id).map(Stored::of)
    };
    let is_known = handle.is_some() || stored.is_some();
    is_known.then(|| describe(node, id, handle.as_deref(), stored.unwrap_or_default()))
}

fn describe(node: &Node, id: &str, handle: Option<&SessionHandle>, stored: Stored) -> Value {
    let at = match handle {
        Some(handle) if handle.is_online() => Some(node.id),
        Some(handle) => handle.away(),
        None => stored.node,
    };
    let subscriptions: Vec<String> = match handle {
        Some(handle) => {
            let filters = handle.filters.lock();
            filters.iter().map(TopicFilter::to_string).collect()
        }
        None => stored.subscriptions,
    };
    let owner = handle.and_then(|handle| handle.owner.get());
    let user = owner.map_or(stored.owner.as_str(), |owner| owner);
    let queue_home = handle.and_then(SessionHandle::queue_home);
    let behind = handle.map_or_else(BacklogSnapshot::default, SessionHandle::backlog_snapshot);
    json!({
        "client_id": id, "connected": at.is_some(), "node": at,
        "persistent": queue_home.is_some(),
        "home": queue_home.map(|home| node.shards.get(home.shard).name.as_str()),
        "user": Some(user).filter(|user| !user.is_empty()),
        "waiting_messages": behind.messages, "waiting_bytes": behind.bytes,
        "behind_ms": behind.for_ms, "dropped": behind.dropped,
        "queued_messages": stored.queued_messages, "queued_bytes": stored.queued_bytes,
        "throttled": is_throttled(node, id, handle), "subscriptions": subscriptions,
    })
}

/// Whether the client has to wait before it publishes again. It may be a device that publishes
/// through another node, or over HTTP.
fn is_throttled(node: &Node, id: &str, handle: Option<&SessionHandle>) -> bool {
    handle.is_some_and(|handle| handle.backlog.is_throttled())
        || node.broker.device_rates.ready(id, runtime::now()).is_some()
}

/// Asks all nodes for the connections of these clients. Nodes that do not answer are left out.
pub(super) async fn ask_nodes(
    node: &Node,
    client_ids: Vec<String>,
    addresses: Vec<String>,
) -> Vec<Value> {
    let asked = v1::AskClients {
        client_ids,
        addresses,
    };
    let mut known = vec![node.cluster.clients.own_clients(&asked)];
    let peers = &node.broker.dispatch.peers;
    let others = peers.others();
    let answers = others.iter().map(|other| {
        let request = request::Body::AskClients(asked.clone());
        async move {
            match peers.ask(*other, request, STATUS_MAX).await {
                Ok(reply::Body::Clients(clients)) => serde_json::from_slice(&clients).ok(),
                _ => None,
            }
        }
    });
    let answers: Vec<Option<Value>> = futures::future::join_all(answers).await;
    known.extend(answers.into_iter().flatten());
    known
}

/// The addresses from which the clients have connected, without ports.
pub(super) fn addresses_of(known: &[Value]) -> Vec<String> {
    let mut addresses = BTreeSet::new();
    for node in known {
        let connections = node["connections"].as_object().into_iter().flatten();
        let present = connections.map(|(_, connection)| connection);
        let past = ["refused", "ended"].map(|list| node[list].as_array().into_iter().flatten());
        for connection in present.chain(past.into_iter().flatten()) {
            let address = connection["address"].as_str().unwrap_or_default();
            if let Ok(address) = address.parse::<std::net::SocketAddr>() {
                addresses.insert(address.ip().to_canonical().to_string());
            }
        }
    }
    addresses.into_iter().collect()
}

/// The entries of `list` on all nodes, oldest first, each with its node.
fn in_order(known: &[Value], list: &str) -> Vec<Value> {
    let mut all = Vec::new();
    for node in known {
        for entry in node[list].as_array().into_iter().flatten() {
            let mut entry = entry.clone();
            entry["node"] = node["node"].clone();
            all.push(entry);
        }
    }
    all.sort_by(|a, b| a["time"].as_str().cmp(&b["time"].as_str()));
    all
}

/// Adds to each client its connection, and the last one that has ended.
fn add_connections(clients: &mut [Value], known: &[Value]) {
    let ended = in_order(known, "ended");
    let ended = ended
        .iter()
        .filter_map(|ended| Some((ended["client_id"].as_str()?, ended)));
    // A later entry replaces an earlier one.
    let ended: HashMap<&str, &Value> = ended.collect();
    let mut present: HashMap<&str, Vec<(&Value, &Value)>> = HashMap::new();
    for node in known {
        for (client, connection) in node["connections"].as_object().into_iter().flatten() {
            let connections = present.entry(client).or_default();
            connections.push((&node["node"], connection));
        }
    }
    for client in clients {
        let id = client["client_id"].as_str().unwrap_or_default().to_owned();
        client["last_disconnect"] = ended
            .get(&*id)
            .map_or(Value::Null, |ended| (*ended).clone());
        let connections = present.get(&*id).map_or(&[][..], Vec::as_slice);
        // Two nodes have one during a takeover. This node may not know yet which one counts.
        let current = connections.iter().find(|(at, _)| **at == client["node"]);
        let Some((at, connection)) = current.or(connections.first()) else {
            continue;
        };
        client["node"] = (*at).clone();
        client["connected"] = true.into();
        for (name, value) in connection.as_object().into_iter().flatten() {
            client[name.as_str()] = value.clone();
        }
    }
}
