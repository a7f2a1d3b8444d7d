//! Jobs: one command to many devices, which each of them is sent once.
//!
//! `operations ─► job, roster ─► listeners ─► runner ─► round ─► turn ─► message to the device`.
//! The roster has the devices of a job. Each node reports those that are connected to it, and the
//! leader of the meta group sends them their commands. These have records and fates like single
//! commands.

mod due;
mod first_devices;
mod leftovers;
mod listeners;
mod operations;
pub mod progress;
mod request;
mod room;
pub mod roster;
mod round;
mod runner;
mod target;
mod turn;

use std::sync::Arc;

pub use first_devices::JobDevicesError;
use meridian_node::node::Node;
pub use operations::{JobError, add, cancel, get, list};
pub use request::{NewJob, NewJobError};
pub use room::JobRoomError;

pub use crate::job_record::{JobCondition, JobRecord, JobState, JobTarget, JobTargetError};

/// Starts this node's part of the jobs.
pub fn start(node: &Arc<Node>) {
    node.spawn(listeners::report(Arc::clone(node)));
    node.start_duty(runner::JobRunner::new(Arc::clone(node)));
}
