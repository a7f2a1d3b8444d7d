//! Jobs: one command to many devices, which each of them is sent once.
//!
//! `routes ─► job, roster ─► listeners ─► runner ─► turn ─► message to the device`. The roster has
//! the devices of a job. Each node reports those that are connected to it, and the leader of the
//! meta group sends them their commands. These have records and fates like single commands.

mod due;
mod job;
mod listeners;
mod progress;
mod roster;
pub(crate) mod routes;
mod runner;
mod target;
mod turn;

use std::sync::Arc;

use meridian_node::node::Node;
pub(super) use roster::erase;

/// Starts this node's part of the jobs.
pub(crate) fn start(node: &Arc<Node>) {
    node.spawn(listeners::report(Arc::clone(node)));
    node.spawn(runner::run(Arc::clone(node)));
}
