//! The changes that a batch of commands makes to the state of a group, and their net effect.
//!
//! `apply ─► **changes** ─► collected ─► RocksDB`. `apply` only copies bytes into one buffer. Keys
//! are compared later, for many batches at once and in another thread.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use meridian_prefetch::prefetch;

use crate::attachment::Attachment;

/// The changes of a fix have about this size on average.
const STEP_BYTES: usize = 384;
/// A longer batch may be a single large value.
const STEPS_RESERVED_MAX: usize = 1024;
/// A new buffer is not in the processor's cache. So much of it is prefetched ahead of the changes.
const PREFETCHED_BYTES: usize = 2048;

/// One change. The ranges are places in [`BatchChanges::bytes`].
enum Step {
    Put(Range<usize>, Range<usize>),
    Delete(Range<usize>),
    DeleteRange(Range<usize>, Range<usize>),
    Event(u64, Range<usize>),
    PurgeEvents(u64),
}

/// A key without the prefix of its group: the letter of its kind, and the rest.
pub(crate) type RowKey<'a> = (u8, &'a [u8]);

/// A whole key without the prefix of its group, and the new value; `None` if the row is deleted.
pub(crate) type ChangedRow<'a> = (&'a [u8], Option<&'a [u8]>);

/// Changes in the order in which they were made.
#[derive(Default)]
pub(crate) struct BatchChanges {
    bytes: Vec<u8>,
    steps: Vec<Step>,
    /// The attachments that rows hold, each with the key of its row.
    held: Vec<(Range<usize>, Arc<Attachment>)>,
    has_detached: bool,
    has_row_ranges: bool,
    has_purge: bool,
    put_events: Option<Range<u64>>,
}

impl BatchChanges {
    /// Has room for `bytes` of records, which would otherwise be copied again and again.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        BatchChanges {
            bytes: Vec::with_capacity(bytes),
            steps: Vec::with_capacity(STEPS_RESERVED_MAX.min(bytes / STEP_BYTES)),
            ..BatchChanges::default()
        }
    }

    pub(crate) fn put(&mut self, key: RowKey<'_>, value: &[u8]) {
        let step = Step::Put(self.copy_key(key), self.copy(value));
        self.steps.push(step);
    }

    pub(crate) fn delete(&mut self, key: RowKey<'_>) {
        let step = Step::Delete(self.copy_key(key));
        self.steps.push(step);
    }

    pub(crate) fn delete_range(&mut self, from: RowKey<'_>, to: RowKey<'_>) {
        if from < to {
            let step = Step::DeleteRange(self.copy_key(from), self.copy_key(to));
            self.steps.push(step);
            self.has_row_ranges = true;
        }
    }

    pub(crate) fn attach(&mut self, key: RowKey<'_>, attachment: Attachment) {
        self.put(key, attachment.id.as_bytes());
        let key = self.copy_key(key);
        self.held.push((key, Arc::new(attachment)));
    }

    pub(crate) fn detach(&mut self, key: RowKey<'_>) {
        self.delete(key);
        self.has_detached = true;
    }

    pub(crate) fn put_event(&mut self, offset: u64, record: &[u8]) {
        let step = Step::Event(offset, self.copy(record));
        self.steps.push(step);
        let known = self.put_events.take().unwrap_or(offset..offset);
        self.put_events = Some(known.start.min(offset)..known.end.max(offset.saturating_add(1)));
    }

    pub(crate) fn purge_events_below(&mut self, offset: u64) {
        self.steps.push(Step::PurgeEvents(offset));
        self.has_purge = true;
    }

    /// The memory that these changes take.
    pub(crate) fn memory_bytes(&self) -> usize {
        let held = self.held.iter().map(|(_, held)| held.bytes.len());
        self.bytes.capacity() + self.steps.capacity() * size_of::<Step>() + held.sum::<usize>()
    }

    /// Whether rows or events are deleted in ranges.
    pub(crate) fn has_ranges(&self) -> bool {
        self.has_row_ranges || self.has_purge
    }

    /// Whether [`BatchChanges::rows`] has all changes of the state.
    pub(crate) fn has_only_single_rows(&self) -> bool {
        !self.has_row_ranges && !self.has_detached && self.held.is_empty()
    }

    /// The rows that are set or deleted one by one, in order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = ChangedRow<'_>> {
        self.steps.iter().filter_map(|step| match step {
            Step::Put(key, value) => Some((self.at(key), Some(self.at(value)))),
            Step::Delete(key) => Some((self.at(key), None)),
            Step::DeleteRange(..) | Step::Event(..) | Step::PurgeEvents(_) => None,
        })
    }

    /// The events below this offset are unchanged.
    pub(crate) fn lowest_event(&self) -> u64 {
        match &self.put_events {
            _ if self.has_purge => 0,
            Some(events) => events.start,
            None => u64::MAX,
        }
    }

    /// A range with the offsets of all new and replaced events.
    pub(crate) fn put_events(&self) -> Option<Range<u64>> {
        self.put_events.clone()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    fn at(&self, place: &Range<usize>) -> &[u8] {
        &self.bytes[place.clone()]
    }

    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        let room = self.bytes.spare_capacity_mut();
        (room
            .get(PREFETCHED_BYTES..PREFETCHED_BYTES + bytes.len())
            .into_iter())
        .for_each(prefetch);
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    fn copy_key(&mut self, (kind, rest): RowKey<'_>) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.push(kind);
        start..self.copy(rest).end
    }
}

/// The result of many changes: each row once.
#[derive(Default)]
pub(crate) struct NetChanges<'a> {
    /// Ranges of keys that are deleted before `rows` are written.
    pub(crate) ranges: Vec<Range<&'a [u8]>>,
    /// The last value of each key; `None` if it is deleted.
    pub(crate) rows: BTreeMap<&'a [u8], Option<&'a [u8]>>,
    pub(crate) held: Vec<(&'a [u8], &'a Arc<Attachment>)>,
    pub(crate) has_detached: bool,
    pub(crate) events: NetEvents<'a>,
}

impl<'a> NetChanges<'a> {
    /// The result of `earlier` rows, and then `batches`.
    pub(crate) fn of(
        earlier: impl Iterator<Item = ChangedRow<'a>>,
        batches: &'a [BatchChanges],
    ) -> Self {
        let mut net = NetChanges {
            rows: earlier.collect(),
            events: NetEvents::of(batches),
            ..NetChanges::default()
        };
        for changes in batches {
            let at = |place| changes.at(place);
            for step in &changes.steps {
                match step {
                    Step::Put(key, value) => drop(net.rows.insert(at(key), Some(at(value)))),
                    Step::Delete(key) => drop(net.rows.insert(at(key), None)),
                    Step::DeleteRange(from, to) => net.delete_range(at(from)..at(to)),
                    Step::Event(..) | Step::PurgeEvents(_) => {}
                }
            }
            let held = changes.held.iter().map(|(key, held)| (at(key), held));
            net.held.extend(held);
            net.has_detached |= changes.has_detached;
        }
        net
    }

    /// The size of all keys, values and events.
    pub(crate) fn bytes(&self) -> usize {
        let rows = self.rows.iter();
        let rows = rows.map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
        rows.sum::<usize>() + self.events.bytes()
    }

    /// The rows whose keys begin with `prefix`.
    pub(crate) fn rows_with(
        &self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let rows = self
            .rows
            .range::<[u8], _>(from)
            .map(|(key, value)| (*key, *value));
        rows.take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn delete_range(&mut self, keys: Range<&'a [u8]>) {
        let deleted = self.rows.extract_if(keys.clone(), |_, _| true);
        deleted.for_each(drop);
        self.ranges.push(keys);
    }
}

/// The result of many changes for the event log.
#[derive(Default)]
pub(crate) struct NetEvents<'a> {
    /// The stored events below this offset are deleted.
    pub(crate) purged_below: u64,
    /// New and replaced events, by rising offset.
    pub(crate) records: Vec<(u64, &'a [u8])>,
}

impl<'a> NetEvents<'a> {
    pub(crate) fn of(batches: &'a [BatchChanges]) -> Self {
        let mut net = NetEvents::default();
        for changes in batches {
            for step in &changes.steps {
                match step {
                    Step::Event(offset, record) => net.put(*offset, changes.at(record)),
                    Step::PurgeEvents(below) => {
                        net.records.retain(|(offset, _)| offset >= below);
                        net.purged_below = net.purged_below.max(*below);
                    }
                    Step::Put(..) | Step::Delete(_) | Step::DeleteRange(..) => {}
                }
            }
        }
        net
    }

    /// The size of the records, each with its offset.
    pub(crate) fn bytes(&self) -> usize {
        let records = self.records.iter();
        records.map(|(_, it)| size_of::<u64>() + it.len()).sum()
    }

    fn put(&mut self, offset: u64, record: &'a [u8]) {
        if self.records.last().is_none_or(|(last, _)| *last < offset) {
            return self.records.push((offset, record));
        }
        match self.records.binary_search_by_key(&offset, |event| event.0) {
            Ok(at) => self.records[at].1 = record,
            Err(at) => self.records.insert(at, (offset, record)),
        }
    }
}
