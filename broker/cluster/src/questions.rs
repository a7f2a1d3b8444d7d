//! Single requests to a node that may not be a member, and the words of their answers.

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_raft::{RequestError, Transport};
use prost::Message as _;
use serde_json::Value;

/// The answer of a node to others while it starts.
pub(super) const STARTING: &str = "this node is starting";
/// Key in the status of a node without data: the reason why it waits, and the next step.
pub(super) const WAITS: &str = "waits";
/// Key in the status of a replaced node: the identity of the successor, or null.
pub(super) const REPLACED_BY: &str = "replaced_by";
/// Key in the status of a witness: the clusters that have served a moment ago.
pub(super) const SERVING: &str = "serving";

/// Sends a request to the node at `address`, over a connection of its own. An error is in words.
pub(super) async fn ask(
    transport: &Transport,
    address: &str,
    body: request::Body,
    timeout: Duration,
) -> Result<reply::Body, String> {
    let request = Bytes::from(v1::Request { body: Some(body) }.encode_to_vec());
    let reply = transport.request_addr(address, request, timeout).await;
    let reply = reply.map_err(|error| match error {
        RequestError::Unsent { reason } | RequestError::Unknown { reason } => reason,
    })?;
    let body = v1::Reply::decode(reply).ok().and_then(|reply| reply.body);
    body.ok_or_else(|| format!("{address} sent an answer that this release does not know"))
}

/// Asks the node at `address` for its status over a connection of its own. An error is in
/// words.
pub(super) async fn ask_status(
    transport: &Transport,
    address: &str,
    timeout: Duration,
) -> Result<Value, String> {
    let question = request::Body::Status(v1::Status {});
    let unknown = || format!("{address} sent an answer that this release does not know");
    match ask(transport, address, question, timeout).await? {
        reply::Body::Status(status) => serde_json::from_slice(&status).map_err(|_| unknown()),
        reply::Body::Refusal(refusal) => Err(refusal.reason),
        _ => Err(unknown()),
    }
}

/// Whether a node with such a status has no data and is in no cluster.
pub(super) fn is_new(status: &Value) -> bool {
    status["id"].is_null()
}

/// Refuses a request. `leader`: the node that can grant it, if it is known.
pub(super) fn refuse(reason: &str, leader: Option<NodeId>) -> reply::Body {
    reply::Body::Refusal(v1::Refusal {
        reason: reason.to_owned(),
        leader: leader.map_or(0, |leader| leader.0),
        r#final: false,
        free_number: 0,
    })
}
