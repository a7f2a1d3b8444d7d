//! Jobs: one command to many devices, which each of them is sent once.
//!
//! `routes ─► job, roster ─► listeners ─► runner ─► turn ─► message to the device`. The roster has
//! the devices of a job. Each node reports those that are connected to it, and the leader of the
//! meta group sends them their commands. These have records and fates like single commands.

mod due;
pub mod job;
mod listeners;
pub mod progress;
pub mod roster;
pub mod runner;
pub mod target;
mod turn;

use std::sync::Arc;

use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_queries::questions;

/// Starts this node's part of the jobs.
pub fn start(node: &Arc<Node>) {
    questions::register::<v1::JobIdsQuery>(node);
    node.spawn(listeners::report(Arc::clone(node)));
    node.spawn(runner::run(Arc::clone(node)));
}
