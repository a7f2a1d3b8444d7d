//! The interface through which a test replaces a group with one that behaves as it needs.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;
use tokio::sync::watch;

use crate::propose_error::ProposeError;
use crate::replica::status::GroupStatus;
use crate::state_machine::AnyReply;

/// Replaces one Raft group on one node.
pub trait GroupStandIn: Send + Sync {
    /// Same as [`crate::Group::propose`].
    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<AnyReply, ProposeError>>;
    /// Same as [`crate::AnyGroup::linearize`].
    fn linearize(&self, timeout: Duration) -> BoxFuture<'static, Result<(), ProposeError>>;
    /// Same as [`crate::AnyGroup::leader_watch`].
    fn leader_watch(&self) -> watch::Receiver<Option<NodeId>>;
    /// Same as [`crate::AnyGroup::status`].
    fn status(&self) -> GroupStatus;
    /// Same as [`crate::AnyGroup::is_transferring`].
    fn is_transferring(&self, term: u64) -> bool;
}
