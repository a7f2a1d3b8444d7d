//! Checks in all tests of the history that the rows of a day change only with its version. A
//! replica or a backup would otherwise keep an outdated day.

use std::collections::BTreeSet;

use meridian_shard::history::day_of_section;
use meridian_shard::{MemoryStore, Writes};

/// The writes of one entry.
pub(super) struct DayWrites<'a> {
    pub(super) store: &'a mut MemoryStore,
    /// The days whose rows have changed since their last version.
    pub(super) outdated: BTreeSet<i64>,
}

impl DayWrites<'_> {
    fn note(&mut self, key: &[u8]) {
        self.outdated.extend(key.get(..3).and_then(day_of_section));
    }
}

impl Writes for DayWrites<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.note(key);
        self.store.put(key, value);
    }
    fn delete(&mut self, key: &[u8]) {
        if self.store.state.remove(key).is_some() {
            self.note(key);
        }
    }
    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.note(from);
        self.store.delete_range(from, to);
    }
    fn append_event(&mut self, offset: u64, record: &[u8]) {
        self.store.append_event(offset, record);
    }
    fn purge_events_below(&mut self, offset: u64) {
        self.store.purge_events_below(offset);
    }
    fn put_section(&mut self, prefix: &[u8], _version: u64, _bytes: u64) {
        self.end_section(prefix);
    }
    fn end_section(&mut self, prefix: &[u8]) {
        self.outdated.remove(&day_of_section(prefix).unwrap());
    }
}
