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
use meridian_base::client_trace::format_time;
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use ring::rand::{self, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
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
struct TraceLine {
    #[schema(format = DateTime)]
    time: String,
    // A node sends its lines without its number.
    #[serde(default)]
    #[schema(required)]
    node: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<String>,
    /// For example connect, refused, subscribe, publish or disconnected.
    event: String,
    detail: String,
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
    if !asked.client_id.is_empty() {
        let known = ask_nodes(&api.node, vec![asked.client_id.clone()], Vec::new()).await;
        asked.known_addresses = addresses_of(&known);
    }
    let begun = api.node.cluster.clients.trace_clients(asked.clone());
    begun.map_err(|error| HttpProblem::too_many(error.to_string()))?;
    let lapsed = proof.lapsed(Arc::clone(&api), caller.grant);
    let reader = TraceReader {
        api,
        asked,
        last: BTreeMap::new(),
        until: Instant::now() + Duration::from_secs(seconds),
        has_begun: false,
    };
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
    /// Waits for new lines. Returns `None` when the time is over, or when this node stops.
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, TraceReader)> {
        let mut stopped = self.api.stopped.clone();
        loop {
            if *stopped.borrow() || Instant::now() >= self.until {
                return None;
            }
            let lines = self.read().await;
            if !lines.is_empty() {
                let lines = lines.iter().map(|line| format!("{}\n", json!(line)));
                let lines: String = lines.collect();
                return Some((Ok(lines.into()), self));
            }
            tokio::select! {
                () = tokio::time::sleep(READ_INTERVAL) => {}
                // A dropped sender means the same as a stop.
                _ = stopped.changed() => return None,
            }
        }
    }

    /// The new lines of all nodes, in the order of their times.
    async fn read(&mut self) -> Vec<TraceLine> {
        let answers = self.ask_all().await;
        let mut lines = Vec::new();
        for (node, answer) in &answers {
            let last = answer["last"].as_u64().unwrap_or_default();
            self.last.insert(*node, last);
            if let Some(left_out) = answer["left_out"].as_u64().filter(|count| *count > 0) {
                let detail =
                    format!("{left_out} lines of this node came too fast, and are missing");
                lines.push(own_line(*node, "left out", &detail));
            }
            let theirs = answer["lines"].as_array().into_iter().flatten();
            let theirs = theirs.filter_map(|line| TraceLine::deserialize(line).ok());
            lines.extend(theirs.map(|line| TraceLine {
                node: node.0,
                ..line
            }));
        }
        lines.sort_by(|a, b| a.time.cmp(&b.time));
        if !std::mem::replace(&mut self.has_begun, true) {
            let nodes: Vec<String> = answers.iter().map(|(node, _)| node.to_string()).collect();
            let detail = format!("on nodes {}", nodes.join(", "));
            lines.insert(0, own_line(self.api.node.id, "tracing", &detail));
        }
        lines
    }

    /// Asks each node for its lines. Nodes that do not answer are left out.
    async fn ask_all(&self) -> Vec<(NodeId, Value)> {
        let node = &self.api.node;
        let request_of = |id: NodeId| v1::TraceClients {
            after: self.last.get(&id).copied().unwrap_or_default(),
            ..self.asked.clone()
        };
        let own = node.cluster.clients.trace_clients(request_of(node.id));
        let peers = &node.broker.dispatch.peers;
        let others = peers.others();
        let asked = others.iter().map(|id| {
            let request = request::Body::TraceClients(request_of(*id));
            async move {
                match peers.ask(*id, request, ANSWER_TIMEOUT).await {
                    Ok(reply::Body::ClientLines(lines)) => {
                        let lines: Value = serde_json::from_slice(&lines).ok()?;
                        Some((*id, lines))
                    }
                    _ => None,
                }
            }
        });
        let answers: Vec<Option<(NodeId, Value)>> = futures::future::join_all(asked).await;
        let mut answers: Vec<(NodeId, Value)> = answers.into_iter().flatten().collect();
        answers.extend(own.ok().map(|lines| (node.id, lines)));
        answers.sort_by_key(|(node, _)| *node);
        answers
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
