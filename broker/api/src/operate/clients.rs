//! The API for clients: the sessions of the cluster, with the connections that each node knows.
//!
//! `home shards, registry ─► **clients** ◄─ connections, from all nodes`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use axum::Json;
use axum::extract::State;
use meridian_auth::Scope;
use meridian_base::client_trace::PastConnectionReport;
use meridian_base::runtime;
use meridian_cluster::{BacklogReport, ClientsCall, NodeClients};
use meridian_core::session::{BacklogSnapshot, SessionHandle};
use meridian_core::shards::{Shard, Unanswered};
use meridian_gateways::http::HttpProblem;
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::operate::ANSWER_TIMEOUT;
use crate::operate::client_search::ClientQuery;
use crate::operate::consumer_lag::ConsumerLag;
use crate::operate::tenant_clients::SeenClients;
use crate::{Api, ApiState};

/// Ended connections of one client in an answer.
const ENDED_SHOWN: usize = 10;

/// A session, with the connection of its client.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Client)]
pub struct ClientAnswer {
    pub client_id: String,
    pub connected: bool,
    /// Node to which the client is connected.
    #[schema(required, value_type = Option<u64>)]
    pub node: Option<NodeId>,
    pub persistent: bool,
    /// The shard that has the queue of a persistent session. Null for the user of a tenant.
    #[schema(required)]
    pub home: Option<String>,
    /// Authenticated user that owns the session.
    #[schema(required)]
    pub user: Option<String>,
    /// The topic filters that this node knows. `GET subscriptions` asks all nodes.
    pub subscriptions: Vec<String>,
    #[serde(flatten)]
    pub backlog: BacklogReport,
    /// Messages in the queue of the session.
    pub queued_messages: u64,
    /// Bytes of the queue. An event that is still in the log takes only a few.
    pub queued_bytes: u64,
    // Only the answer of a node of release 0.3 lacks the next three members.
    /// Messages of a persistent session that the client has not acknowledged, without those that a
    /// replay has yet to read.
    #[schema(required, value_type = u64)]
    pub lag_events: Option<u64>,
    /// Age of the oldest of these messages, or of the place of a replay, seconds; 0 without any.
    #[schema(required, value_type = u64)]
    pub lag_s: Option<u64>,
    /// Events that the session has lost since it began.
    #[schema(required, value_type = u64)]
    pub lost_events: Option<u64>,
    /// Whether the client has to wait before it publishes again, because it, its user or the device
    /// with its id publishes too fast.
    pub throttled: bool,
    /// Address of the client, while it is connected. In lists only with `details`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub address: Option<String>,
    /// Listener that accepted the client; present with `address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub listener: Option<String>,
    /// Version of MQTT; present with `address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub protocol: Option<String>,
    /// Begin of the connection; present with `address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, format = DateTime)]
    pub connected_at: Option<String>,
    /// The last connection that has ended; null if no node remembers one. In lists only with
    /// `details`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<PastConnectionAnswer>)]
    pub last_disconnect: Option<Option<PastConnectionAnswer>>,
}

type ClientPage = Paged<ClientAnswer>;

/// A connection that was refused or has ended.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = PastConnection)]
pub struct PastConnectionAnswer {
    #[schema(value_type = u64)]
    pub node: NodeId,
    #[serde(flatten)]
    pub past: PastConnectionReport,
}

/// A client with its past connections and its limits.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClientDetails {
    #[serde(flatten)]
    pub client: ClientAnswer,
    /// Refused connections of the client, subscriptions and messages that a limit has refused,
    /// oldest first, and failed handshakes from its addresses. Each node remembers the latest ones
    /// of all clients.
    pub refused: Vec<PastConnectionAnswer>,
    /// Connections that have ended, oldest first.
    pub ended: Vec<PastConnectionAnswer>,
    pub limits: ClientLimitsAnswer,
}

/// The limits that apply to each client.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = ClientLimits)]
pub struct ClientLimitsAnswer {
    pub subscriptions: usize,
    pub packet_bytes: u32,
    pub inflight: u16,
    pub session_expiry_s: u32,
    #[schema(required)]
    pub queued_messages: Option<u64>,
    pub queued_bytes: u64,
}

/// The sessions of all nodes, by client id.
#[utoipa::path(
    get, path = "/api/v1/clients", operation_id = "listClients",
    params(
        Paging<LIMIT_MAX>,
        ("search" = Option<String>, Query,
            description = "Only clients whose id or user contains this text, in any case"),
        ("slow" = Option<bool>, Query,
            description = "`true`: only clients of this node that read too slowly: messages have \
            waited for them for a second, or were dropped on this connection. With `details`, \
            those of all nodes"),
        ("lagging" = Option<bool>, Query,
            description = "`true`: only persistent sessions that are at least 5 s behind the event \
            log, whether their clients are connected to any node or offline"),
        ("details" = Option<bool>, Query,
            description = "`true`: asks all nodes for the connections, and adds address, protocol, \
            time and last disconnect"),
    ),
    responses((status = 200, body = ClientPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<ClientPage>, HttpProblem> {
    let query = ClientQuery {
        seen: SeenClients::new(&api.node, caller.scope()),
        text: parameters.get("search").unwrap_or_default().to_lowercase(),
        limit: parameters.limit(LIMIT_MAX)?,
        after: parameters.get("cursor").unwrap_or_default(),
        is_slow: parameters.boolean("slow")?.unwrap_or(false),
        is_lagging: parameters.boolean("lagging")?.unwrap_or(false),
        has_details: parameters.boolean("details")?.unwrap_or(false),
    };
    let page = page_of_clients(&api.node, caller.scope(), &query).await;
    page.map(Json)
        .map_err(|error| unreadable(caller.scope(), &error))
}

fn unreadable(scope: &Scope, error: &Unanswered) -> HttpProblem {
    HttpProblem::unavailable(match scope.tenant() {
        // A shard may have the name of a region of another tenant.
        Some(_) => "some sessions cannot be read now: try again".to_owned(),
        None => format!("some sessions cannot be read, because {error}"),
    })
}

/// One page of the clients that `scope` covers.
async fn page_of_clients(
    node: &Node,
    scope: &Scope,
    query: &ClientQuery<'_>,
) -> Result<ClientPage, Unanswered> {
    let mut ids = query.ids(node).await?;
    let has_more = ids.len() > query.limit;
    ids.truncate(query.limit);
    let mut data = sessions(node, &ids).await?;
    if query.has_details {
        let known = ask_nodes(node, scope, ids.clone(), Vec::new()).await;
        add_connections(&mut data, &known);
    }
    if scope.tenant().is_some() {
        // A shard may have the name of a region of another tenant.
        for client in &mut data {
            client.home = None;
        }
    }
    let cursor = ids.last().filter(|_| has_more);
    Ok(Paged::new(data, cursor.cloned()))
}

/// One client: its session, its connection, its limits, and why earlier connections were refused or
/// ended.
#[utoipa::path(
    get, path = "/api/v1/clients/{id}", operation_id = "getClient",
    params(("id" = String, Path, description = "Id of the client")),
    responses((status = 200, body = ClientDetails, description = "The client"), (status = 404)),
)]
pub(crate) async fn show(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<ClientDetails>, HttpProblem> {
    details(&api, caller.scope(), id).await.map(Json)
}

/// The client that has this id within `scope`.
async fn details(api: &Api, scope: &Scope, id: String) -> Result<ClientDetails, HttpProblem> {
    let node = &api.node;
    let seen = SeenClients::new(node, scope);
    let id = seen.whole_id(id);
    let mut ids = vec![id.clone()];
    // A client that fails to sign in has only the id that it has sent.
    ids.extend(seen.tenant.map(|tenant| tenant.short_id(&id).to_owned()));
    let mut known = ask_nodes(node, scope, ids, Vec::new()).await;
    // A handshake that fails names no client, so the address has to tell.
    let addresses = addresses_of(&known);
    if !addresses.is_empty() && seen.tenant.is_none() {
        known = ask_nodes(node, scope, vec![id.clone()], addresses).await;
    }
    let refused = in_order(&known, |node| &node.refused);
    let mut ended = in_order(&known, |node| &node.ended);
    ended.drain(..ended.len().saturating_sub(ENDED_SHOWN));
    let stored = sessions(node, std::slice::from_ref(&id)).await;
    let stored = stored.map_err(|error| unreadable(scope, &error))?.pop();
    let is_connected = known.iter().any(|node| node.connections.contains_key(&id));
    if stored.is_none() && !is_connected && refused.is_empty() && ended.is_empty() {
        let next_step = match seen.tenant {
            None => "`meridian trace --client` shows its next attempt",
            Some(_) => "check its id and its user",
        };
        let detail = format!("no node has seen a client \"{id}\" lately; {next_step}");
        return Err(HttpProblem::not_found(detail));
    }
    let unknown = || describe(node, &id, None, HomeSession::default());
    let mut client = [stored.unwrap_or_else(unknown)];
    add_connections(&mut client, &known);
    let [mut client] = client;
    client.home = client.home.filter(|_| seen.tenant.is_none());
    let limits = limits(node, &id, api.config["limits"]["max_queued"].as_u64());
    Ok(ClientDetails {
        client,
        refused,
        ended,
        limits,
    })
}

fn limits(node: &Node, id: &str, queued_messages: Option<u64>) -> ClientLimitsAnswer {
    let session = &node.broker.session_limits;
    let home = node.shards.get(node.shards.home_of(id)).outline();
    ClientLimitsAnswer {
        subscriptions: node.broker.limits.max_subscriptions,
        packet_bytes: session.max_packet,
        inflight: session.max_inflight,
        session_expiry_s: session.session_expiry_max_s,
        queued_messages,
        queued_bytes: home.settings().queue_bytes_max,
    }
}

/// The state of a session in its home shard.
#[derive(Default)]
struct HomeSession {
    /// The node that the client is connected to.
    node: Option<NodeId>,
    owner: String,
    /// The name of the shard, if the session is persistent.
    queue_home: Option<String>,
    queued_messages: u64,
    queued_bytes: u64,
    lag: ConsumerLag,
    lost_events: u64,
    subscriptions: Vec<String>,
}

impl HomeSession {
    fn of(home: &Shard, session: v1::SessionSummary, now_ms: i64) -> Self {
        let heading = session.heading.unwrap_or_default();
        HomeSession {
            node: heading.node.map(NodeId),
            owner: heading.owner,
            queue_home: heading.is_persistent.then(|| home.name.clone()),
            queued_messages: session.queued_messages,
            queued_bytes: session.queued_bytes,
            lag: ConsumerLag::of(session.queued_messages, session.oldest_queued_ms, now_ms),
            lost_events: session.lost_count,
            subscriptions: session.filters,
        }
    }
}

/// The sessions of these clients, without those that have ended.
async fn sessions(node: &Node, ids: &[String]) -> Result<Vec<ClientAnswer>, Unanswered> {
    let (registry, mut by_home) = (&node.broker.registry, BTreeMap::<_, Vec<String>>::new());
    for id in ids {
        let home = registry.get(id).and_then(|handle| handle.home);
        let home = home.map_or_else(|| node.shards.home_of(id), |home| home.shard);
        by_home.entry(home).or_default().push(id.clone());
    }
    let (now_ms, mut stored) = (node.broker.dispatch.clocks.message_ms(), HashMap::new());
    for (home, ids) in by_home {
        let home = node.shards.get(home);
        for one in node.shards.session_summaries(home, &ids, None).await? {
            stored.insert(one.client_id.clone(), HomeSession::of(home, one, now_ms));
        }
    }
    let found = ids.iter().filter_map(|id| {
        let (handle, stored) = (registry.get(id), stored.remove(id));
        let is_known = handle.is_some() || stored.is_some();
        is_known.then(|| describe(node, id, handle.as_deref(), stored.unwrap_or_default()))
    });
    Ok(found.collect())
}

fn describe(
    node: &Node,
    id: &str,
    handle: Option<&SessionHandle>,
    stored: HomeSession,
) -> ClientAnswer {
    let at = match handle {
        Some(handle) if handle.is_online() => Some(node.id),
        Some(handle) => handle.remote_node(),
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
    let behind = handle.map_or_else(BacklogSnapshot::default, SessionHandle::backlog_snapshot);
    ClientAnswer {
        client_id: id.to_owned(),
        connected: at.is_some(),
        node: at,
        persistent: stored.queue_home.is_some(),
        home: stored.queue_home,
        user: (!user.is_empty()).then(|| user.to_owned()),
        subscriptions,
        backlog: behind.into(),
        queued_messages: stored.queued_messages,
        queued_bytes: stored.queued_bytes,
        lag_events: Some(stored.lag.events),
        lag_s: Some(stored.lag.seconds),
        lost_events: Some(stored.lost_events),
        throttled: is_throttled(node, id, handle),
        address: None,
        listener: None,
        protocol: None,
        connected_at: None,
        last_disconnect: None,
    }
}

/// Whether the client has to wait before it publishes again. It may be a device that publishes
/// through another node, or over HTTP.
fn is_throttled(node: &Node, id: &str, handle: Option<&SessionHandle>) -> bool {
    handle.is_some_and(|handle| handle.backlog.is_throttled())
        || node.broker.device_rates.ready(id, runtime::now()).is_some()
}

/// Asks all nodes for the connections of these clients. Nodes that do not answer are left out, and
/// so are the past connections of users outside `scope`.
pub(super) async fn ask_nodes(
    node: &Node,
    scope: &Scope,
    client_ids: Vec<String>,
    addresses: Vec<String>,
) -> Vec<NodeClients> {
    let asked = v1::AskClients {
        client_ids,
        addresses,
    };
    let mut known = vec![node.cluster.clients.own_clients(&asked)];
    let peers = &node.broker.dispatch.peers;
    let answers = peers.call_all(ClientsCall(asked), ANSWER_TIMEOUT).await;
    known.extend(answers.into_iter().filter_map(|(_, answer)| answer.ok()));
    SeenClients::new(node, scope).hide_other_users(&mut known);
    known
}

/// The addresses from which the clients have connected, without ports.
pub(crate) fn addresses_of(known: &[NodeClients]) -> Vec<String> {
    let mut addresses = BTreeSet::new();
    for node in known {
        let present = node.connections.values().map(|present| &present.address);
        let past = node.refused.iter().chain(&node.ended);
        for address in present.chain(past.map(|past| &past.address)) {
            if let Ok(address) = address.parse::<std::net::SocketAddr>() {
                addresses.insert(address.ip().to_canonical().to_string());
            }
        }
    }
    addresses.into_iter().collect()
}

/// The entries of `list` on all nodes, oldest first, each with its node.
fn in_order(
    known: &[NodeClients],
    list: fn(&NodeClients) -> &[PastConnectionReport],
) -> Vec<PastConnectionAnswer> {
    let mut all = Vec::new();
    for of_node in known {
        let (node, entries) = (of_node.node, list(of_node).iter().cloned());
        all.extend(entries.map(|past| PastConnectionAnswer { node, past }));
    }
    all.sort_by(|a, b| a.past.time.cmp(&b.past.time));
    all
}

/// Adds to each client its connection, and the last one that has ended.
fn add_connections(clients: &mut [ClientAnswer], known: &[NodeClients]) {
    let ended = in_order(known, |node| &node.ended);
    // A later entry replaces an earlier one.
    let ended: HashMap<&String, _> = (ended.iter())
        .map(|one| (&one.past.client_id, one))
        .collect();
    for client in clients {
        let id = &client.client_id;
        client.last_disconnect = Some(ended.get(id).copied().cloned());
        let present =
            (known.iter()).filter_map(|node| Some((node.node, node.connections.get(id)?)));
        // Two nodes have one during a takeover. This node may not know yet which one counts.
        let current = present.min_by_key(|(at, _)| Some(*at) != client.node);
        let Some((at, connection)) = current else {
            continue;
        };
        client.node = Some(at);
        client.connected = true;
        client.backlog = connection.backlog;
        client.address = Some(connection.address.clone());
        client.listener = Some(connection.listener.clone());
        client.protocol = Some(connection.protocol.clone());
        client.connected_at = Some(connection.connected_at.clone());
    }
}
