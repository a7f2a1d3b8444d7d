//! Links for customers: each shows the present position of one device, without a sign-in.
//!
//! `dispatcher ─► stored ─► ending ─► customer`.

pub mod ending;
pub mod stored;

use std::sync::Arc;

use ending::ArrivalSearches;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use meridian_queries::history::HistoryQueryError;
use meridian_queries::questions::QueryFailure;

/// Why a link was not changed, or why it is unknown whether the link has ended.
#[derive(Debug, thiserror::Error)]
pub enum CustomerLinkError {
    #[error("the cluster could not change a customer link ({0}): try again")]
    Unchanged(#[source] CommandRefusal),
    #[error(transparent)]
    Device(#[from] QueryFailure),
    #[error(transparent)]
    History(#[from] HistoryQueryError),
    /// The event logs have too many events for one search.
    #[error("the history is not ready: try again later")]
    SearchTooLong,
}

impl OperationError for CustomerLinkError {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

/// Ends the links that are due, until the node stops. Requests share the returned searches.
pub fn start(node: &Arc<Node>) -> Arc<ArrivalSearches> {
    let searches = Arc::new(ArrivalSearches::default());
    node.spawn(ending::sweep(Arc::clone(node), Arc::clone(&searches)));
    searches
}
