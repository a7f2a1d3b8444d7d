//! Interfaces by which a state machine writes its durable changes, and reads them after a restart.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

/// Takes the changes of one batch of entries. The caller makes them durable together with the
/// applied index.
pub trait Writes {
    /// Sets `key`.
    fn put(&mut self, key: &[u8], value: &[u8]);
    /// Removes `key`, if it is there.
    fn delete(&mut self, key: &[u8]);
    /// Removes the keys from `from` to before `to`.
    fn delete_range(&mut self, from: &[u8], to: &[u8]);
    /// Appends to the event log. Offsets are dense and rising.
    fn append_event(&mut self, offset: u64, record: &[u8]);
    /// Deletes all events below `offset`.
    fn purge_events_below(&mut self, offset: u64);
    /// Sets `key` to a value that other shards have, too. A store may keep one copy for all values
    /// with this `id`.
    fn attach(&mut self, key: &[u8], _id: &str, value: Bytes) {
        self.put(key, &value);
    }
    /// Removes a key of [`Writes::attach`].
    fn detach(&mut self, key: &[u8]) {
        self.delete(key);
    }
    /// Notes the new version of the rows whose keys begin with `prefix`, after each change of
    /// them. A store may copy and compare such a section apart from the other rows.
    fn put_section(&mut self, _prefix: &[u8], _version: u64, _bytes: u64) {}
    /// Notes that all rows of a section were deleted.
    fn end_section(&mut self, _prefix: &[u8]) {}
}

/// Reads the state as it was last made durable.
pub trait Reads {
    /// Calls `visit` with each key that starts with `prefix`, in order, and its value.
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]));
    /// The same for the keys of [`Writes::attach`].
    fn scan_attached(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.scan(prefix, visit);
    }
}

/// The keys of one call of [`Rows`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowKeys {
    /// The key for [`Rows::get`].
    One(Vec<u8>),
    /// The range for [`Rows::scan_range`], forwards.
    Range(Range<Vec<u8>>),
}

/// See [`Rows::scan_ranges`].
pub type RangesVisitor<'a> = dyn FnMut(usize, &[u8], &[u8]) -> bool + 'a;

/// Reads single rows and ranges of a state, for its history.
pub trait Rows {
    /// The value of `key`.
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;
    /// Calls `visit` with each key of `keys` and its value, until it returns false.
    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    );

    /// Calls `visit` with the place of each range, and with each of its rows until it returns
    /// false. The ranges are in order and do not overlap, so a store can read them in one pass.
    fn scan_ranges(&self, ranges: &[Range<Vec<u8>>], visit: &mut RangesVisitor<'_>) {
        for (at, keys) in ranges.iter().enumerate() {
            let mut visit = |key: &[u8], value: &[u8]| visit(at, key, value);
            self.scan_range(&keys.start..&keys.end, false, &mut visit);
        }
    }

    /// Announces the next calls, so that rows of another node can come in one message.
    fn read_ahead(&self, _keys: &dyn Fn() -> Vec<RowKeys>) {}

    /// Why rows were missing since the last call, if any were.
    fn take_failure(&self) -> Option<String> {
        None
    }
}

/// A store in memory, for simulation, tests and benchmarks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryStore {
    /// Key to value.
    pub state: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Offset to event record.
    pub events: BTreeMap<u64, Vec<u8>>,
}

impl Writes for MemoryStore {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.state.insert(key.to_vec(), value.to_vec());
    }
    fn delete(&mut self, key: &[u8]) {
        self.state.remove(key);
    }
    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.state.retain(|key, _| !(from..to).contains(&&key[..]));
    }

    fn append_event(&mut self, offset: u64, record: &[u8]) {
        self.events.insert(offset, record.to_vec());
    }
    fn purge_events_below(&mut self, offset: u64) {
        self.events = self.events.split_off(&offset);
    }
}

impl Reads for MemoryStore {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        for (key, value) in self.state.range(prefix.to_vec()..) {
            if !key.starts_with(prefix) {
                break;
            }
            visit(key, value);
        }
    }
}

impl Rows for MemoryStore {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.get(key).cloned()
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        if keys.is_empty() {
            return;
        }
        let mut rows = self.state.range(keys.start.to_vec()..keys.end.to_vec());
        match is_reverse {
            true => rows.rev().all(|(key, value)| visit(key, value)),
            false => rows.all(|(key, value)| visit(key, value)),
        };
    }
}
