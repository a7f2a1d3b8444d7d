//! Links for customers: each shows the present position of one device, without a sign-in.
//!
//! `operations ─► stored ─► ending ─► customer`.

mod customer;
pub mod ending;
mod error;
mod operations;
pub mod stored;

use std::sync::Arc;

pub use customer::{OpenLinkError, OpenedLink, open};
use ending::ArrivalSearches;
pub use error::{ArrivalError, CustomerLinkError};
use meridian_node::node::Node;
pub use operations::{AddedLink, CustomerLinkRequest, add, list, revoke};

/// Ends the links that are due, until the node stops. Requests share the returned searches.
pub fn start(node: &Arc<Node>) -> Arc<ArrivalSearches> {
    let searches = Arc::new(ArrivalSearches::default());
    node.spawn(ending::sweep(Arc::clone(node), Arc::clone(&searches)));
    searches
}
