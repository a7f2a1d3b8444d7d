//! The copy of the log between two backups.
//!
//! `log store ─► **sender** ─► objects ─► **plan** ─► **replay** ─► restored data directory`. Each
//! node sends the entries of the groups that it leads, all in one object. A committed entry is the
//! same on each node, so a new leader may send entries again.
//!
//! The objects of different nodes end at different times, but a restoration must not have a later
//! step of one shard without the earlier step of another: a device that has left one shard would be
//! in none. So the objects also have moments, and a restoration ends at moments
//! of which it has all entries.

mod history;
mod moment;
mod object;
mod plan;
mod replay;
mod sender;
mod watch;

pub(super) use object::MARGIN_MS;
pub use plan::Plan;
pub use replay::{LogReplayError, replay};
pub(super) use sender::run;

/// The disk space that the entries of one group may take while they wait for the copy. Above it
/// they are purged, and a new backup closes the gap.
pub const UNCOPIED_BYTES_MAX: u64 = 1 << 30;
