//! The interface through which a simulation replaces the disk of a replica: see
//! [`crate::stand_in`].

mod log;
mod machine;
mod transfer;

use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
pub(crate) use log::SimulatedLog;
pub(crate) use machine::{SimulatedFlusher, SimulatedMachine};
use meridian_proto::raft::v1;
pub(crate) use transfer::SimulatedTransfers;

use crate::state_machine::{AnyReply, Committed};

/// Keeps the log and the state of one group on one node.
pub trait ReplicaStandIn: Send + Sync {
    /// The marks of the log, with all changes that were written.
    fn marks(&self) -> LogMarks;
    /// The entries with these indexes, as far as the log has them.
    fn entries(&self, indexes: Range<u64>) -> Vec<v1::Entry>;
    /// Changes the log at once for readers. Calls `flushed` when these changes and all earlier ones
    /// would survive a crash.
    fn write(&self, changes: Vec<LogChange>, flushed: Box<dyn FnOnce() + Send>);

    /// The position of the state.
    fn position(&self) -> StatePosition;
    /// Applies the commands of the entries up to `position`. Returns a reply for each command.
    fn apply(
        &self,
        commands: Vec<Committed>,
        position: StatePosition,
    ) -> BoxFuture<'_, Vec<AnyReply>>;
    /// Returns when the present state, or a later one, would survive a crash.
    fn flush_state(&self) -> BoxFuture<'_, ()>;
    /// The whole state with its position, for another replica.
    fn export(&self) -> Bytes;
    /// Replaces the state by an exported one. Returns when that would survive a crash.
    fn install(&self, exported: Bytes) -> BoxFuture<'_, ()>;

    /// The record of the last replica that the node has dropped.
    fn tombstone(&self) -> Option<v1::Tombstone>;
    /// Replaces the log and the state by `tombstone`, whose vote is that of the next log. Returns
    /// when that would survive a crash.
    fn delete(&self, tombstone: v1::Tombstone) -> BoxFuture<'_, ()>;
}

/// The records of a log beside its entries.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogMarks {
    /// The last vote.
    pub vote: Option<v1::Vote>,
    /// An entry that is known to be committed.
    pub committed: Option<v1::LogId>,
    /// The last entry that was purged.
    pub purged: Option<v1::LogId>,
    /// The last entry, also if it was purged.
    pub last: Option<v1::LogId>,
}

/// A change of a log.
#[derive(Debug, Clone)]
pub enum LogChange {
    /// Adds an entry at the end.
    Append(v1::Entry),
    /// Sets the vote.
    Vote(v1::Vote),
    /// Sets the commit mark.
    Commit(v1::LogId),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this one.
    Purge(v1::LogId),
}

/// The records that Raft stores with a state.
#[derive(Debug, Clone, Default)]
pub struct StatePosition {
    /// The last applied entry, and the members.
    pub applied: v1::Applied,
    /// The leaders of the applied entries, encoded.
    pub term_starts: Vec<u8>,
}
