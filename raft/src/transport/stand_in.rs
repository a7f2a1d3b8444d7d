//! The interface through which a simulation replaces the transport: see [`crate::stand_in`].

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;

use super::{PeerStatus, RequestError};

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
}
