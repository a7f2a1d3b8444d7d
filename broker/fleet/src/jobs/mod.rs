//! Jobs: one command to many devices, which each of them is sent once.
//!
//! `operations ─► job, roster ─► listeners ─► runner ─► round ─► turn ─► message to the device`.
//! The roster has the devices of a job. Each node reports those that are connected to it, and the
//! leader of the meta group sends them their commands. These have records and fates like single
//! commands. Both steps check the `conditions` against the `evidence` of the shard's leader.

mod conditions;
mod due;
mod evidence;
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
mod shares;
mod target;
mod turn;
mod waits;

use std::sync::Arc;

pub use first_devices::JobDevicesError;
use meridian_node::node::Node;
pub use operations::{JobError, add, cancel, count_devices, get, list};
pub use request::{NewJob, NewJobError};
pub use room::JobRoomError;

pub use crate::job_record::{JobCondition, JobRecord, JobState, JobTarget, JobTargetError};

/// Starts this node's part of the jobs.
pub fn start(node: &Arc<Node>) {
    let questions = &node.shards.questions;
    questions.register(evidence::EvidenceQuestion::new(node));
    questions.register(waits::ListenersQuestion(Arc::downgrade(node)));
    node.spawn(listeners::report(Arc::clone(node)));
    node.start_duty(runner::JobRunner::new(Arc::clone(node)));
}
