//! Sends the messages of the application to other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;

use super::{Lane, Link, PendingAnswer, Transport, link, peer, queue};

/// Reason why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The peer did not handle the request, so it may be sent elsewhere.
    #[error("the request was not handled: {reason}")]
    Unsent {
        /// The reason.
        reason: String,
    },
    /// The outcome is unknown: the peer may have handled the request, or may still do so.
    #[error("the outcome of the request is unknown: {reason}")]
    Unknown {
        /// The reason.
        reason: String,
    },
}

impl Transport {
    /// Sends a request to the application of node `node`. The request waits while the peer is being
    /// dialled for the first time, or just after its connection was lost. It does not wait for a
    /// peer that is known to be unreachable.
    ///
    /// # Errors
    /// [`RequestError`], which says whether the request was certainly not handled.
    pub fn request(
        &self,
        node: NodeId,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RequestError>> {
        Box::pin(async move {
            if let Some(stand_in) = &self.shared.stand_in {
                return stand_in.request(node, body, timeout).await;
            }
            let unsent = |reason: &str| RequestError::Unsent {
                reason: format!("node {node}: {reason}"),
            };
            let until = tokio::time::Instant::now() + timeout;
            let peer = self.peer(node.0).ok_or_else(|| unsent("unknown node"))?;
            let link = tokio::time::timeout_at(until, peer.link_or_dialled())
                .await
                .ok()
                .flatten()
                .ok_or_else(|| unsent("not connected"))?;
            let answer = link
                .request(Lane::Application, v1::frame::Body::Request(body))
                .map_err(unsent)?;
            response(&format!("node {node}"), until, answer).await
        })
    }

    /// Sends a request to the application of the node at `addr`, over a separate connection.
    ///
    /// # Errors
    /// Same as [`Transport::request`].
    pub fn request_addr<'a>(
        &'a self,
        addr: &'a str,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, RequestError>> {
        Box::pin(async move {
            let unsent = |reason: &dyn ToString| RequestError::Unsent {
                reason: format!("{addr}: {}", reason.to_string()),
            };
            let until = tokio::time::Instant::now() + timeout;
            let dialled = peer::dial(&self.shared.own, self.shared.tls.as_ref(), addr, 0, true);
            let (reader, writer) = tokio::time::timeout_at(until, dialled)
                .await
                .map_err(|_| unsent(&"no answer"))?
                .map_err(|error| unsent(&error))?;
            let (link, carry) = Link::open(reader, writer, Arc::default());
            let answer = link
                .request(Lane::Application, v1::frame::Body::Request(body))
                .map_err(|reason| unsent(&reason))?;
            tokio::select! {
                answered = response(addr, until, answer) => answered,
                ended = carry => Err(RequestError::Unknown { reason: format!("{addr}: {ended}") }),
            }
        })
    }

    /// Sends node `node` a message without an answer, in order with others to the same node.
    /// Returns false, and counts the message as dropped, if the peer is unreachable or its queue is
    /// full. True does not guarantee delivery.
    pub fn notify(&self, node: NodeId, body: Bytes) -> bool {
        if let Some(stand_in) = &self.shared.stand_in {
            return stand_in.notify(node, body);
        }
        let dropped = |reason: &'static str| {
            metrics::counter!("meridian_raft_notifications_dropped_total", "reason" => reason)
                .increment(1);
            false
        };
        let Some(link) = self.peer(node.0).and_then(|peer| peer.link()) else {
            return dropped("away");
        };
        match link.send_one_way(Lane::Application, v1::frame::Body::Notify(body)) {
            Ok(()) => true,
            Err(queue::Full) => dropped("queue_full"),
        }
    }
}

/// Waits for the application's answer.
async fn response(
    node: &str,
    until: tokio::time::Instant,
    answer: PendingAnswer,
) -> Result<Bytes, RequestError> {
    let unknown = |reason: &str| RequestError::Unknown {
        reason: format!("{node}: {reason}"),
    };
    let answer = tokio::time::timeout_at(until, answer)
        .await
        .map_err(|_| unknown("the answer did not arrive in time"))?
        .map_err(|link::Lost| unknown("the connection was lost"))?;
    match answer {
        v1::frame::Body::Response(body) => Ok(body),
        v1::frame::Body::Refused(refused) => Err(RequestError::Unsent {
            reason: format!("{node}: {}", refused.reason),
        }),
        _ => Err(unknown("unexpected answer")),
    }
}
