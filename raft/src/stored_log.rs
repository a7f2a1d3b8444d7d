//! The interface to the logs of all groups on disk: changes and reads.
//!
//! It has two implementations: [`crate::log_files`], and [`crate::database::log_tables`] for nodes
//! that lack the disk space to move their logs out of RocksDB.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::attachment::Attachment;

/// A value that a group stores beside its entries. The numbers are on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    Vote = 0,
    Committed = 1,
    Purged = 2,
}

impl Mark {
    pub(crate) const ALL: [Mark; 3] = [Mark::Vote, Mark::Committed, Mark::Purged];
}

/// A change of one group's log.
#[derive(Debug, Clone)]
pub(crate) enum LogUpdate {
    /// Stores an encoded entry, which has only the id of its attachment.
    Entry {
        index: u64,
        value: Bytes,
        attachment: Option<Arc<Attachment>>,
    },
    Mark(Mark, Bytes),
    /// Removes the entries with these indexes.
    Remove(Range<u64>),
    /// Removes all entries and marks.
    Delete,
}

impl LogUpdate {
    /// The most bytes that the change writes, without keys and headers.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            LogUpdate::Entry {
                value, attachment, ..
            } => value.len() + attachment.as_ref().map_or(0, |held| held.bytes.len()),
            LogUpdate::Mark(_, value) => value.len(),
            LogUpdate::Remove(_) | LogUpdate::Delete => 0,
        }
    }
}

/// Reads the content of an entry's attachment, by its id.
pub(crate) type ReadAttachment<'a> = &'a dyn Fn(&str) -> io::Result<Bytes>;

/// An entry as [`LogUpdate::Entry`] has stored it.
pub(crate) struct StoredEntry<'a> {
    pub(crate) index: u64,
    pub(crate) value: Bytes,
    /// Also works if the entry was removed meanwhile.
    pub(crate) attachment: ReadAttachment<'a>,
}

/// Takes an entry, and returns whether it wants the next one.
pub(crate) type VisitEntry<'a> = &'a mut dyn FnMut(StoredEntry<'_>) -> io::Result<bool>;

/// Reads the logs, from any thread.
pub(crate) trait LogReader {
    /// The sorted names of the groups that have an entry or a mark.
    fn groups(&self) -> io::Result<Vec<String>>;

    fn mark(&self, group: &str, mark: Mark) -> io::Result<Option<Bytes>>;

    fn last_index(&self, group: &str) -> io::Result<Option<u64>>;

    /// Calls `visit` with the entries of `indexes` in order, as they are at one moment. May end
    /// early once they have more than `bytes_max`.
    fn entries(
        &self,
        group: &str,
        indexes: Range<u64>,
        bytes_max: usize,
        visit: VisitEntry<'_>,
    ) -> io::Result<()>;

    /// Estimates the disk space of the entries from `index` on.
    fn bytes_from(&self, group: &str, index: u64) -> u64;
}
