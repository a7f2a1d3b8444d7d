//! Brings this node's copy of the meta group up to date, before a change that follows from it.

use meridian_base::operation_error::{OperationError, OperationErrorKind};

use crate::node::Node;

/// This node cannot tell whether its copy is up to date.
#[derive(Debug, thiserror::Error)]
#[error(
    "the meta group has no leader, so nothing was changed: try again when \
     `meridian cluster status` reports no problem"
)]
pub struct NoMetaLeader;

impl OperationError for NoMetaLeader {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

/// Waits until this node has all changes that the meta group has acknowledged.
pub async fn catch_up(node: &Node) -> Result<(), NoMetaLeader> {
    let has_caught_up = node.cluster.meta.catch_up().await;
    has_caught_up.then_some(()).ok_or(NoMetaLeader)
}
