//! `GET trace`: what one client does, on any node, as lines of JSON while it happens.
//!
//! `client_trace of each node ─► **trace** ─► stream`. This node asks all nodes for their new lines
//! a few times each second. A node whose lines are not fetched ends the trace by itself.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use meridian_auth::Scope;
use meridian_base::client_trace::format_time;
use meridian_base::runtime::{self, join_all};
use meridian_gateways::http::HttpProblem;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use ring::rand::{self, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use crate::access::caller::{Caller, CallerProof};
use crate::http::request::Parameters;
use crate::operate::ANSWER_TIMEOUT;
use crate::operate::clients::{addresses_of, ask_nodes};
use crate::{Api, ApiState};

/// Interval at which the nodes are asked for new lines.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Default duration of a trace, seconds.
const SECONDS: u64 = 60;
/// Longest duration of a trace, seconds.
const SECONDS_MAX: u64 = 3600;

/// One action of a client, or a line about the trace itself.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TraceLine {
    #[schema(format = DateTime)]
    pub time: String,
    // A node sends its lines without its number.
    #[serde(default)]
    #[schema(required)]
    pub node: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user: Option<String>,
    /// For example connect, refused, subscribe, publish or disconnected.
    pub event: String,
    pub detail: String,
}

/// The actions of one client on any node, as lines of JSON while they happen.
///
/// Give at least one of `client`, `user` and `address`. The answer ends after `seconds`. It never
/// has a password or a payload.
#[utoipa::path(
    get, path = "/api/v1/trace", operation_id = "traceClient",
    params(
        ("client" = Option<String>, Query,
            description = "Id of the client. Connections from its earlier addresses are included \
            as long as they have not named a client"),
        ("address" = Option<String>, Query,
            description = "IP address of the client, without a port"),
        ("user" = Option<String>, Query, description = "User of the client"),
        ("seconds" = Option<u64>, Query, minimum = 1, maximum = 3600,
            description = "Duration of the trace. Default: 60"),
    ),
    responses(
        (status = 200, body = TraceLine, content_type = "application/x-ndjson",
            description = "One JSON object a line. The first one names the nodes that take part"),
        (status = 429),
    ),
)]
pub(crate) async fn trace(
    State(api): ApiState,
    caller: Caller,
    Extension(proof): Extension<CallerProof>,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let given = |name: &str| parameters.get(name).unwrap_or_default().to_owned();
    let mut asked = v1::TraceClients {
        id: new_id(),
        client_id: given("client"),
        user: given("user"),
        address: given("address"),
        known_addresses: Vec::new(),
        after: 0,
    };
    if asked.client_id.is_empty() && asked.user.is_empty() && asked.address.is_empty() {
        return Err(HttpProblem::invalid(
            "client",
            "is missing: give the client, the user or the address to trace",
        ));
    }
    if !asked.address.is_empty() {
        let address: Result<IpAddr, _> = asked.address.parse();
        let address = address.map_err(|_| {
            HttpProblem::invalid(
                "address",
                "must be an IP address without a port, such as 10.0.0.7",
            )
        })?;
        asked.address = address.to_canonical().to_string();
    }
    let seconds = read_seconds(&parameters)?;
    let duration = Duration::from_secs(seconds);
    let reader = TraceReader::begin(Arc::clone(&api), caller.scope(), asked, duration).await?;
    let lapsed = proof.lapsed(api, caller);
    let lines = stream::unfold(reader, TraceReader::next).take_until(lapsed);
    let body = Body::from_stream(lines);
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((kind, body).into_response())
}

/// A number that no other trace has.
fn new_id() -> u64 {
    let random = rand::generate(&SystemRandom::new());
    u64::from_be_bytes(random.expect("the system gives random bytes").expose())
}

fn read_seconds(parameters: &Parameters) -> Result<u64, HttpProblem> {
    let Some(seconds) = parameters.get("seconds") else {
        return Ok(SECONDS);
    };
    let seconds = seconds.parse().ok();
    seconds
        .filter(|seconds| (1..=SECONDS_MAX).contains(seconds))
        .ok_or_else(|| {
            let detail = format!("must be a whole number from 1 to {SECONDS_MAX}");
            HttpProblem::invalid("seconds", detail)
        })
}

/// The new lines of one node.
#[derive(Deserialize)]
struct NodeTraceLines {
    lines: Vec<TraceLine>,
    /// The number of the last line.
    last: u64,
    left_out: u64,
}

/// Reads the lines of one trace from all nodes.
struct TraceReader {
    api: Arc<Api>,
    asked: v1::TraceClients,
    /// The number of the last line of each node.
    last: BTreeMap<NodeId, u64>,
    until: Instant,
    has_begun: bool,
}

impl Drop for TraceReader {
    /// The other nodes notice that their lines are not read any more.
    fn drop(&mut self) {
        let traces = &self.api.node.broker.client_traces;
        traces.stop(self.asked.id);
    }
}

impl TraceReader {
    /// Begins the trace on this node. The nodes do not filter their lines by tenant, so the scope
    /// of a tenant gets no trace.
    async fn begin(
        api: Arc<Api>,
        scope: &Scope,
        mut asked: v1::TraceClients,
        duration: Duration,
    ) -> Result<Self, HttpProblem> {
        if scope.tenant().is_some() {
            return Err(HttpProblem::forbidden(
                "the users of a tenant cannot trace clients: ask the operator of the cluster",
            ));
        }
        if !asked.client_id.is_empty() {
            let ids = vec![asked.client_id.clone()];
            let known = ask_nodes(&api.node, scope, ids, Vec::new()).await;
            asked.known_addresses = addresses_of(&known);
        }
        let begun = api.node.cluster.clients.trace_clients(asked.clone());
        begun.map_err(|error| HttpProblem::too_many(error.to_string()))?;
        Ok(TraceReader {
            api,
            asked,
            last: BTreeMap::new(),
            until: runtime::now() + duration,
            has_begun: false,
        })
    }

    /// Waits for new lines. Returns `None` when the time is over, or when this node stops.
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, TraceReader)> {
        let mut stopped = self.api.stopped.clone();
        loop {
            if *stopped.borrow() || runtime::now() >= self.until {
                return None;
            }
            let lines = self.read().await;
            if !lines.is_empty() {
                let lines = lines.iter().map(|line| format!("{}\n", json!(line)));
                let lines: String = lines.collect();
                return Some((Ok(lines.into()), self));
            }
            tokio::select! {
                () = runtime::sleep(READ_INTERVAL) => {}
                // A dropped sender means the same as a stop.
                _ = stopped.changed() => return None,
            }
        }
    }

    /// The new lines of all nodes, in the order of their times.
    async fn read(&mut self) -> Vec<TraceLine> {
        let answers = self.ask_all().await;
        let mut lines = Vec::new();
        let nodes: Vec<String> = answers.keys().map(NodeId::to_string).collect();
        for (node, answer) in answers {
            self.last.insert(node, answer.last);
            if let left_out @ 1.. = answer.left_out {
                let detail =
                    format!("{left_out} lines of this node came too fast, and are missing");
                lines.push(own_line(node, "left out", &detail));
            }
            lines.extend(answer.lines.into_iter().map(|line| TraceLine {
                node: node.0,
                ..line
            }));
        }
        lines.sort_by(|a, b| a.time.cmp(&b.time));
        if !std::mem::replace(&mut self.has_begun, true) {
            let detail = format!("on nodes {}", nodes.join(", "));
            lines.insert(0, own_line(self.api.node.id, "tracing", &detail));
        }
        lines
    }

    /// Asks each node for its lines. Nodes without a readable answer are left out.
    async fn ask_all(&self) -> BTreeMap<NodeId, NodeTraceLines> {
        let node = &self.api.node;
        let request_of = |id: NodeId| v1::TraceClients {
            after: self.last.get(&id).copied().unwrap_or_default(),
            ..self.asked.clone()
        };
        let own = node.cluster.clients.trace_clients(request_of(node.id));
        let peers = &node.broker.dispatch.peers;
        let others = peers.others();
        let asked = others.iter().map(|id| {
            let call = peers.call(*id, request_of(*id), ANSWER_TIMEOUT);
            async move { (*id, call.await.ok()) }
        });
        let mut answers = join_all(asked).await;
        answers.push((node.id, own.ok()));
        answers
            .into_iter()
            .filter_map(|(id, lines)| Some((id, serde_json::from_value(lines?).ok()?)))
            .collect()
    }
}

/// A line about the trace itself.
fn own_line(node: NodeId, event: &str, detail: &str) -> TraceLine {
    TraceLine {
        time: format_time(runtime::wall_ms()),
        node: node.0,
        address: None,
        client_id: None,
        user: None,
        event: event.to_owned(),
        detail: detail.to_owned(),
    }
}
