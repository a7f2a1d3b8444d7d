//! The requests between nodes, each paired with the type of its reply.
//!
//! `caller ─► **call** ─► transport ─► the calls of the other node ─► reply`. A read of a shard is
//! a [`Question`](crate::shards::Question), which travels in the call [`v1::Ask`]. `Append` and
//! `Fixes` are on the path of each message, and their senders read the replies themselves.

use std::time::Duration;

use bytes::Bytes;
use meridian_base::{audit, runtime};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_raft::{RequestError, Transport, long_copy};
use prost::Message as _;
use serde_json::Value;

/// A request to another node. The node that asks and the node that answers both use this pairing.
pub trait Call: Sized + Send {
    /// The reply if the node has carried out the request.
    type Reply: Send;

    fn into_request(self) -> request::Body;

    /// Returns `None` if `body` is no reply to this request.
    fn read_reply(body: reply::Body) -> Option<Self::Reply>;

    fn write_reply(reply: Self::Reply) -> reply::Body;

    /// Writes the reply to a request that may have been refused.
    fn write_result(result: Result<Self::Reply, v1::Refusal>) -> reply::Body {
        result.map_or_else(reply::Body::Refusal, Self::write_reply)
    }

    /// The request for the transport.
    fn encode_request(self) -> Bytes {
        encode(self.into_request())
    }

    /// Reads the result of the transport.
    ///
    /// # Errors
    /// [`CallError`].
    fn decode_reply(received: Result<Bytes, RequestError>) -> Result<Self::Reply, CallError> {
        Self::read_reply(decode(received?)?).ok_or(CallError::Unexpected)
    }
}

/// Why a call has no reply.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum CallError {
    /// The node has not carried out the request.
    #[error("{}", .0.reason)]
    Refused(v1::Refusal),
    /// The node was not reached, or has not answered in time.
    #[error(transparent)]
    Transport(#[from] RequestError),
    /// The reply is empty or cannot be read. The node may have carried out the request.
    #[error("the node sent an unexpected answer")]
    Unexpected,
}

impl CallError {
    /// The error in words, for a call to the node at `address`.
    #[must_use]
    pub fn reason_at(&self, address: &str) -> String {
        match self {
            CallError::Refused(refusal) => format!("{address}: {}", refusal.reason),
            CallError::Transport(
                RequestError::Unsent { reason } | RequestError::Unknown { reason },
            ) => reason.clone(),
            CallError::Unexpected => format!("{address} sent an unexpected answer"),
        }
    }
}

/// Calls a member.
pub(crate) async fn call_node<C: Call>(
    transport: &Transport,
    node: NodeId,
    call: C,
    timeout: Duration,
) -> Result<C::Reply, CallError> {
    C::decode_reply(send(transport, node, call.encode_request(), timeout).await)
}

#[runtime::boxed_future]
async fn send(
    transport: &Transport,
    node: NodeId,
    request: Bytes,
    timeout: Duration,
) -> Result<Bytes, RequestError> {
    transport.request(node, request, timeout).await
}

/// Calls the node at `address`, which need not be a member, over a connection of its own.
///
/// # Errors
/// [`CallError`].
pub async fn call_address<C: Call>(
    transport: &Transport,
    address: &str,
    call: C,
    timeout: Duration,
) -> Result<C::Reply, CallError> {
    let request = call.encode_request();
    C::decode_reply(transport.request_addr(address, request, timeout).await)
}

fn encode(body: request::Body) -> Bytes {
    let request = v1::Request { body: Some(body) };
    long_copy(request.encoded_len(), move || {
        request.encode_to_vec().into()
    })
}

fn decode(reply: Bytes) -> Result<reply::Body, CallError> {
    match v1::Reply::decode(reply).map(|reply| reply.body) {
        Ok(Some(reply::Body::Refusal(refusal))) => Err(CallError::Refused(refusal)),
        Ok(Some(body)) => Ok(body),
        Ok(None) | Err(_) => Err(CallError::Unexpected),
    }
}

/// Implements [`Call`] as `type, |call| Request(content) => Reply(type)`, with the variants of
/// [`request::Body`] and [`reply::Body`]. With `Reply as json(type)`, the variant holds JSON.
#[macro_export]
macro_rules! impl_call {
    ($call:ty, |$this:pat_param| $request:ident($content:expr) => $reply:ident($type:ty)) => {
        $crate::impl_call!(
            @with $call, $this, $request($content), $reply($type),
            content => Some(content), reply => reply
        );
    };
    (
        $call:ty, |$this:pat_param| $request:ident($content:expr)
        => $reply:ident as json($type:ty)
    ) => {
        $crate::impl_call!(
            @with $call, $this, $request($content), $reply($type),
            json => serde_json::from_slice(&json).ok(),
            reply => serde_json::json!(reply).to_string().into()
        );
    };
    (
        @with $call:ty, $this:pat_param, $request:ident($content:expr), $reply:ident($type:ty),
        $received:ident => $read:expr, $sent:ident => $write:expr
    ) => {
        impl $crate::call::Call for $call {
            type Reply = $type;

            fn into_request(self) -> meridian_proto::cluster::v1::request::Body {
                let $this = self;
                meridian_proto::cluster::v1::request::Body::$request($content)
            }

            fn read_reply(body: meridian_proto::cluster::v1::reply::Body) -> Option<$type> {
                match body {
                    meridian_proto::cluster::v1::reply::Body::$reply($received) => $read,
                    _ => None,
                }
            }

            fn write_reply($sent: $type) -> meridian_proto::cluster::v1::reply::Body {
                meridian_proto::cluster::v1::reply::Body::$reply($write)
            }
        }
    };
}

impl_call!(v1::Ask, |call| Ask(call) => Answer(Bytes));
impl_call!(v1::AskPasswords, |call| Passwords(call) => Passwords(v1::SealedPasswords));
impl_call!(v1::Diverged, |call| Diverged(call) => Done(bool));
impl_call!(v1::EraseDeadLetters, |call| EraseDeadLetters(call) => DeadLetters(u64));
impl_call!(v1::FingerprintAt, |call| Fingerprint(call) => Fingerprint(v1::Fingerprint));
impl_call!(v1::Interest, |call| Interest(call) => Done(bool));
impl_call!(v1::Join, |call| Join(call) => Welcome(v1::Welcome));
impl_call!(v1::Lease, |call| Lease(call) => Verdict(v1::Verdict));
impl_call!(v1::ReadPosition, |call| ReadPosition(call) => PositionRead(v1::PositionRead));
impl_call!(v1::ReleaseDevice, |call| ReleaseDevice(call) => Index(u64));
impl_call!(v1::ReleaseReplica, |call| ReleaseReplica(call) => ReplicaRelease(v1::ReplicaRelease));
impl_call!(v1::SearchDevices, |call| SearchDevices(call) => SearchedDevices(v1::SearchedDevices));
impl_call!(v1::Takeover, |call| Takeover(call) => Verdict(v1::Verdict));
impl_call!(v1::TenantAudit, |call| TenantAudit(call) => Audit as json(Vec<audit::Entry>));
impl_call!(v1::TraceClients, |call| TraceClients(call) => ClientLines as json(Value));
impl_call!(v1::Transfer, |call| Transfer(call) => Done(bool));

/// Asks for at most so many of the last changes that a node has served over the HTTP API.
#[derive(Debug, Clone)]
pub struct AuditCall(pub u32);
impl_call!(AuditCall, |call| Audit(call.0) => Audit as json(Vec<audit::Entry>));

/// Has a node read all packets that the client with this id has sent to it.
#[derive(Debug, Clone)]
pub struct DrainCall(pub String);
impl_call!(DrainCall, |call| Hear(call.0) => Done(bool));

/// Asks for the results of the last fixes of the device with this key.
#[derive(Debug, Clone)]
pub struct ExplainCall(pub String);
impl_call!(ExplainCall, |call| Explain(call.0) => Explanation as json(Vec<Value>));

/// Asks the leader of this shard for an index up to which its log has all acknowledged entries.
#[derive(Debug, Clone)]
pub struct ReadIndexCall(pub String);
impl_call!(ReadIndexCall, |call| ReadIndex(call.0) => Index(u64));

/// Asks the leader of this shard to log the fixes that the movement filter has held back.
#[derive(Debug, Clone)]
pub struct StoreSuppressedCall(pub String);
impl_call!(StoreSuppressedCall, |call| StoreSuppressed(call.0) => Done(bool));

/// Asks a node to prepare for this log format. The reply says whether the node is ready.
#[derive(Debug, Clone)]
pub struct VersionCall(pub u32);
impl_call!(VersionCall, |call| Version(call.0) => Done(bool));

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn received<C: Call>(body: Option<reply::Body>) -> Result<C::Reply, CallError> {
        C::decode_reply(Ok(v1::Reply { body }.encode_to_vec().into()))
    }

    #[test]
    fn the_caller_reads_the_reply_or_the_refusal_that_the_other_node_wrote() {
        let refusal = v1::Refusal {
            reason: "this node is starting".to_owned(),
            ..Default::default()
        };
        for result in [Ok(vec![json!({ "heard": 7 })]), Err(refusal)] {
            let body = ExplainCall::write_result(result.clone());
            assert_eq!(
                received::<ExplainCall>(Some(body)),
                result.map_err(CallError::Refused)
            );
        }
    }

    #[test]
    fn a_reply_that_is_empty_damaged_or_of_another_call_is_unexpected() {
        let damaged = reply::Body::Explanation("[".into());
        for body in [None, Some(damaged), Some(ReadIndexCall::write_reply(7))] {
            assert_eq!(received::<ExplainCall>(body), Err(CallError::Unexpected));
        }
    }
}
