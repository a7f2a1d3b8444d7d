//! The log of one replica: the purged position, the entries, and the flushed position.

use std::collections::VecDeque;

use bytes::Bytes;

/// A log entry. The first entry of a leader's term has no command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that made it.
    pub term: u64,
    /// The proposed command.
    pub command: Option<Bytes>,
}

/// The log of a replica. The first entry of a group has index 1.
#[derive(Debug, Clone, Default)]
pub struct Log {
    /// The last entry that was purged, and its term.
    purged: (u64, u64),
    entries: VecDeque<Entry>,
    durable: u64,
}

impl Log {
    /// A log that starts with entry 1, with all `entries` on disk.
    #[must_use]
    pub fn with_entries(entries: Vec<Entry>) -> Self {
        Log {
            purged: (0, 0),
            durable: entries.len() as u64,
            entries: entries.into(),
        }
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.purged.0 + self.entries.len() as u64
    }

    /// Index and term of the last entry.
    #[must_use]
    pub fn last_id(&self) -> (u64, u64) {
        (self.last(), self.term(self.last()).unwrap_or(0))
    }

    /// The index of the last purged entry.
    #[must_use]
    pub fn purged(&self) -> u64 {
        self.purged.0
    }

    /// The index of the last entry on disk.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// The term of entry `index`, if that is known.
    #[must_use]
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.purged.0 {
            return Some(self.purged.1);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Entry `index`.
    #[must_use]
    pub fn get(&self, index: u64) -> Option<&Entry> {
        let at = usize::try_from(index.checked_sub(self.purged.0 + 1)?).ok()?;
        self.entries.get(at)
    }

    /// Up to `max` entries from `index` on.
    #[must_use]
    pub fn slice(&self, index: u64, max: usize) -> Vec<Entry> {
        let skip = usize::try_from(index - self.purged.0 - 1).unwrap_or(usize::MAX);
        self.entries.iter().skip(skip).take(max).cloned().collect()
    }

    /// Adds an entry; returns its index.
    pub fn push(&mut self, entry: Entry) -> u64 {
        self.entries.push_back(entry);
        self.last()
    }

    /// Removes the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        assert!(index > self.purged.0, "what is purged was committed");
        let keep = usize::try_from(index - self.purged.0 - 1).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
        self.durable = self.durable.min(self.last());
    }

    /// Marks the entries up to `index` as flushed.
    pub fn flushed(&mut self, index: u64) {
        self.durable = self.durable.max(index.min(self.last()));
    }

    /// Drops all entries that were not flushed, and the last `unflushed` of the others, except
    /// those up to `kept`.
    pub fn crash(&mut self, unflushed: u64, kept: u64) {
        let durable = self.durable.saturating_sub(unflushed).max(kept);
        self.truncate(durable.max(self.purged.0) + 1);
    }

    /// Purges the entries up to `index`.
    pub fn purge(&mut self, index: u64) {
        let Some(term) = self.term(index).filter(|_| index > self.purged.0) else {
            return;
        };
        let gone = usize::try_from(index - self.purged.0).unwrap_or(usize::MAX);
        self.entries.drain(..gone);
        self.purged = (index, term);
    }

    /// Replaces the log by a snapshot up to `index`. Keeps later entries if the log contains the
    /// snapshot's last entry.
    pub fn replace(&mut self, index: u64, term: u64) {
        if self.term(index) == Some(term) {
            self.purge(index);
        } else {
            self.entries.clear();
            self.purged = (index, term);
        }
        self.durable = self.durable.clamp(index, self.last());
    }
}
