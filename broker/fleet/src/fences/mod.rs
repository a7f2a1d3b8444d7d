//! The parts of fences that follow from vehicles and tenants: members of groups, owners and limits.

pub mod groups;
pub mod limits;
mod members;
pub mod owners;
mod repair;

use std::sync::Arc;

use meridian_node::node::Node;

/// Keeps the members and the regions in the fences up to date, until the node stops.
pub fn start(node: &Arc<Node>) {
    node.start_duty(repair::FenceRepair::new(Arc::clone(node)));
}
