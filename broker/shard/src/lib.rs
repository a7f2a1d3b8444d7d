//! The replicated state machine of a shard: commands in, effects out.
//!
//! `router ─► admission ─► log ─► **apply** ─► effects ─► delivery, sinks`. One [`ShardState`] is
//! one shard on one replica. [`ShardState::apply`] depends on the state and the entry only. It uses
//! no clock, no randomness and no I/O except the writes that it returns, so all replicas agree.
//! [`Admission`] runs on the leader before the log: it finds the fixes that change nothing and need
//! no entry.
//!
//! The crate does not depend on sockets, tokio or Raft. `broker` passes it to `raft` as the state
//! machine.
#![forbid(unsafe_code)]

pub mod accounts;
mod admission;
mod applied_batches;
mod choices;
mod connections;
mod convert;
mod device_keys;
mod device_topics;
mod doubts;
mod effect;
mod engine_rules;
mod epoch;
mod event;
mod exactly_once_ids;
mod fact_value;
pub mod facts;
mod fence_journal;
mod fence_versions;
mod fences;
pub mod history;
mod keys;
mod leader_terms;
mod message;
mod meta;
mod node_run;
mod offset;
mod old_facts;
mod part;
mod prepared_fences;
mod recent_fences;
mod regions;
mod replaced;
mod restored;
mod restored_moves;
mod retained;
mod session;
mod shard;
mod shared_map;
pub mod standby;
mod store;
mod topic_pattern;
pub mod vehicles;

pub use admission::{Admission, AdmittedFixes, FixVerdict, Judged, NewFixes, SEEN_BUCKETS};
pub use convert::{
    fix_from_log, fix_to_log, position_from_fix, properties_from_message, status_from_log,
    status_to_log,
};
pub use device_keys::DeviceKeys;
pub use device_topics::DeviceTopics;
pub use effect::{Applied, Contents, DropReason, Effect, FixResult, OpenedSession, Reply};
pub use epoch::{ConnectionEpoch, MayTakeOver, SessionEpoch};
pub use event::event_id;
pub use fence_versions::{FenceVersions, FencesByTime};
pub use fences::{FenceCatalog, FenceStore};
/// The commands, events and state records, as written to disk.
pub use meridian_proto::log::v1 as log;
pub use message::{MessageTotals, detach, message_bytes, only_clears};
pub use meta::{META_GROUP, MetaReply, MetaState, Unremovable};
pub use node_run::NodeRun;
pub use offset::Offset;
pub use old_facts::fact_in;
pub use part::{covers, hash_of, is_whole, label_of, region_of};
pub use prepared_fences::{FenceCommand, PreparedFences, take_only_fences};
pub use replaced::{replacing, still_replaces};
pub use restored::{
    continue_after_loss, extend_events, fences_revision, stored_outline, taken_events,
};
pub use restored_moves::{complete_moves, drop_moved};
pub use session::{
    AbsentSessions, EventRef, LogReaders, QueueItem, QueueSearch, RefBlock, RefQueue,
    StoredSession, event_topics, packet_id_of,
};
pub use shard::{ExcerptNews, PREFETCHED_MAX, PREFETCHED_MIN, ShardState, for_each_stored_device};
pub use store::{MemoryStore, RangesVisitor, Reads, RowKeys, Rows, Writes};
pub use topic_pattern::{PatternError, TopicNames, TopicPattern};
