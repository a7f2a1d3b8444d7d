//! The interface through which a simulation replaces the transport: see [`crate::stand_in`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use tokio::sync::oneshot;

use super::{Link, PeerStatus, RequestError, Transport};

/// Replaces the transport to other nodes.
pub trait TransportStandIn: Send + Sync {
    /// Same as [`crate::Transport::request`].
    fn request(
        &self,
        node: NodeId,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>>;
    /// Same as [`crate::Transport::notify`].
    fn notify(&self, node: NodeId, body: Bytes) -> bool;
    /// Same as [`crate::Transport::peers`].
    fn peers(&self) -> Vec<PeerStatus>;
    /// Sends a message of a group to [`Transport::answer_simulated`] of `node`, in order with
    /// others to that node. Drops `answer` if the connection is lost. Returns false if there is no
    /// connection.
    fn send_to_group(
        &self,
        node: NodeId,
        request: v1::frame::Body,
        answer: oneshot::Sender<v1::frame::Body>,
    ) -> bool;
}

impl Transport {
    /// The connection to `node` through `stand_in`. It outlasts the simulated connections.
    pub(super) fn simulated_link(
        &self,
        stand_in: &Arc<dyn TransportStandIn>,
        node: u64,
    ) -> Arc<Link> {
        let mut links = self.shared.simulated_links.lock();
        let link = links.entry(node).or_insert_with(|| {
            let stand_in = Arc::clone(stand_in);
            let send = move |body, answer| stand_in.send_to_group(NodeId(node), body, answer);
            Link::simulated(Box::new(send))
        });
        Arc::clone(link)
    }

    /// Answers a message of [`TransportStandIn::send_to_group`]. The first poll hands the message
    /// to its group, so it must come before that of the next message.
    pub fn answer_simulated(
        &self,
        from: NodeId,
        request: v1::frame::Body,
    ) -> BoxFuture<'static, v1::frame::Body> {
        if let v1::frame::Body::GroupRequest(request) = request
            && let Some(group) = self.shared.groups.read().get(&request.group)
            && let Some(body) = request.body
        {
            let handled = group.handle(from.0, body);
            return Box::pin(async { v1::frame::Body::GroupResponse(handled.await) });
        }
        let reason = "this node does not have the group".to_owned();
        Box::pin(async { v1::frame::Body::Refused(v1::Refused { reason }) })
    }

    /// Forgets the groups of a simulated node that has crashed. They refer to this transport, and
    /// would stay in memory.
    pub fn end_simulated(&self) {
        self.shared.groups.write().clear();
    }
}
