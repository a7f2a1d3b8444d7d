//! Fixes of devices on their way to the log, and the state of each device in the shard to which it
//! publishes.
//!
//! `publish ─► **tracking** ─► pipeline of the leader ─► log`.
//!
//! - `fixes` sends publishes to the leader of their shard, and `judge` decides there whether they
//!   must go into the log. `parts` cuts messages with thousands of fixes, and `slices` cuts the
//!   parts by their work. `publish` serves callers that wait for the outcome.
//! - `reports` makes publishes of the messages about devices that their topics do not name.
//! - `repetitions` recognises retained positions that a bridge brings again.
//! - `crossing` moves the state of a device that publishes to another region, and `redirect` sends
//!   publishes after it. `home` tells whether that may be needed, without all replicas by the
//!   `places` that the node remembers. `search` finds the `traces` of a device in all shards.
//!   `freshness` lets the replicas catch up before a device counts as new.
//! - `settings` writes the settings into the logs, and `fence_changes` the fences. `review`
//!   compares the devices with changed fences.

mod crossing;
mod fence_changes;
mod fixes;
mod freshness;
mod home;
mod import_watch;
mod judge;
mod parts;
mod places;
mod publish;
mod questions;
mod redirect;
mod repetitions;
mod reports;
mod review;
mod search;
mod search_batches;
mod settings;
mod slices;
mod traces;
mod unlogged;

use std::sync::Arc;
use std::time::Duration;

pub use crossing::{BroughtDevice, Crossed, run as run_crossings};
pub use fence_changes::FenceAttachments;
pub use fixes::run as run_fixes;
pub use freshness::Freshness;
pub use home::DeviceHome;
pub(crate) use import_watch::ImportWatch;
use meridian_proto::NodeId;
use meridian_raft::Transport;
use meridian_shard::MetaState;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
pub use parts::{LargeMessages, may_need_parts};
pub use places::DevicePlaces;
pub use questions::register as register_questions;
pub use redirect::run as run_redirects;
pub use repetitions::RetainedTopics;
pub use search::Whereabouts;
pub use search_batches::SearchBatches;
pub use settings::run as run_settings;

use crate::agreed::{Agreed, LogFormat, SinkTopics};
use crate::delivery::Dispatch;
use crate::geo::GeoInputs;
use crate::shards::{Redirects, Shards};

/// Accepts the fixes of devices; see the module.
#[derive(ThreadSafe)]
pub struct Tracking {
    /// Number of this node.
    pub id: NodeId,
    /// Whether this is a cluster of one that no other node can join.
    pub is_alone: bool,
    pub transport: Transport,
    pub shards: Arc<Shards>,
    pub dispatch: Arc<Dispatch>,
    /// Input topics.
    pub geo: GeoInputs,
    /// The longest time for which a device may keep its positions.
    pub max_hold: Option<Duration>,
    pub agreed: Arc<Agreed>,
    pub log_format: Arc<LogFormat>,
    /// This node's replica of the meta group.
    pub meta: Arc<Mutex<MetaState>>,
    /// Topics whose messages sinks get.
    pub sink_topics: Arc<SinkTopics>,
    /// Publishes that go to another shard than the one that received them.
    pub redirects: Redirects,
    /// Shares the requests for the newest index of the shards' logs.
    pub freshness: Freshness,
    /// Devices that this node has moved to another region lately.
    pub crossed: Crossed,
    /// Where this node has found devices, if it lacks replicas.
    pub places: DevicePlaces,
    /// Shares the requests for devices in the shards that other nodes lead.
    pub searches: SearchBatches,
    /// Limits the messages that are sent in parts at a time.
    pub large_messages: LargeMessages,
    pub fence_attachments: FenceAttachments,
}
