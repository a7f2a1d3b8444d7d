//! The newest rows of a group's state, which RocksDB gets about every two minutes.
//!
//! `collected ─► **deferred rows** ─► RocksDB`. Each fix replaces the rows of its device. RocksDB
//! would insert each version into its memory table, and write most of them to disk. Here a new
//! version takes the place of the last one.
//!
//! All rows of the group are deferred together with its applied index. So RocksDB always has the
//! state after one entry, from which the log continues after a crash.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::time::{Duration, Instant};

use meridian_prefetch::{PrefetchMap, likely_entries, prefetch};
use smallvec::SmallVec;

use super::changes::ChangedRow;
use super::keys::USER;
use super::unsaved_rows::UnsavedRows;
use super::write_pace::WritePace;
use crate::long_work::long_work;
use crate::random::random;

/// Longest time for which a row is deferred. A start after a crash applies these entries again.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(120);
/// Each deferral is shorter by up to so much, so that the replicas do not write at the same time.
const WRITE_SPREAD_MS: u64 = 30_000;
/// A group defers nothing for this long if its rows have filled the memory before they repeated.
const RESUME_DELAY: Duration = Duration::from_secs(600);
/// The memory of a row beside its key and its value.
const ROW_OVERHEAD_BYTES: usize = 128;
/// A value grows in these steps, because the row of a device grows a little with each fix.
const VALUE_STEP_BYTES: usize = 128;
/// Writing a row costs about as much as so many copies of it for readers.
const COPIES_PER_WRITE: usize = 16;
/// Rows that are prefetched together.
const PREFETCHED_ROWS: usize = 32;

/// A short key lies in the table itself, which saves each fix a wait for memory.
type DeferredKey = SmallVec<u8, 36>;

/// A key, and its value or `None` if the row is deleted.
pub(super) type CopiedRow = (DeferredKey, Option<Vec<u8>>);

/// See the module. Keys are without the prefix of the group.
#[derive(Default)]
pub(super) struct DeferredRows {
    values: PrefetchMap<DeferredKey, Option<Vec<u8>>>,
    /// The keys of `values`, for readers of ranges.
    sorted_keys: BTreeSet<DeferredKey>,
    /// Whether `sorted_keys` has the many rows of the state machine, too. Most of them are written
    /// before a reader asks for their order.
    sorts_user_rows: bool,
    bytes: usize,
    /// The versions that RocksDB will never get.
    replaced: usize,
    /// The rows that readers of ranges have copied.
    copied: usize,
    due: Option<Instant>,
    paused_until: Option<Instant>,
    /// The events below this offset are deleted together with the write of the rows.
    pub(super) purged_below: u64,
    /// The offset behind the early events. It saves a search in each table of RocksDB.
    pub(super) next_event: Option<u64>,
}

impl DeferredRows {
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The memory that the rows take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the rows should be written now.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now) || self.copied > COPIES_PER_WRITE * self.values.len()
    }

    /// Whether the group defers no rows: see [`RESUME_DELAY`].
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Notes that the rows must be written early, because there is no memory for more.
    pub(super) fn note_full(&mut self, unsaved: UnsavedRows, now: Instant) {
        if self.replaced + unsaved.replaced < self.values.len() + unsaved.count {
            self.paused_until = Some(now + RESUME_DELAY);
        }
    }

    pub(super) fn extend<'a>(&mut self, rows: impl Iterator<Item = ChangedRow<'a>>, now: Instant) {
        self.due.get_or_insert_with(|| {
            now + WRITE_DELAY_MAX - Duration::from_millis(random() % WRITE_SPREAD_MS)
        });
        for part in Vec::from_iter(rows).chunks(PREFETCHED_ROWS) {
            self.prefetch(part);
            part.iter().for_each(|(key, value)| self.set(key, *value));
        }
    }

    /// Prefetches `rows`, and their old values.
    fn prefetch(&self, rows: &[ChangedRow<'_>]) {
        rows.iter().for_each(|(key, _)| prefetch(*key));
        let known = likely_entries(&self.values, rows.iter().map(|(key, _)| key));
        let old = known.iter().filter_map(|(_, value)| value.as_deref());
        old.for_each(prefetch);
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(known) = self.values.get_mut(key) else {
            self.bytes += key.len() + value.map_or(0, <[u8]>::len) + ROW_OVERHEAD_BYTES;
            let key = DeferredKey::from(key);
            if self.sorts_user_rows || !key.starts_with(&[USER]) {
                self.sorted_keys.insert(key.clone());
            }
            self.values.insert(key, value.map(<[u8]>::to_vec));
            return;
        };
        self.replaced += 1;
        self.bytes -= known.as_ref().map_or(0, Vec::capacity);
        *known = value.map(|value| {
            let reused = known.take().filter(|old| old.capacity() >= value.len());
            let grown = || Vec::with_capacity(value.len().next_multiple_of(VALUE_STEP_BYTES));
            let mut buffer = reused.unwrap_or_else(grown);
            value.clone_into(&mut buffer);
            buffer
        });
        self.bytes += known.as_ref().map_or(0, Vec::capacity);
    }

    /// `None` if the row in RocksDB is current, and `Some(None)` if the row is deleted.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.values.get(key).map(Option::as_deref)
    }

    /// Copies the rows in a range that is not empty, in the order of their keys.
    pub(super) fn copy(&mut self, keys: Range<&[u8]>) -> Vec<CopiedRow> {
        if !self.sorts_user_rows && keys.start < &[USER + 1][..] && keys.end > &[USER][..] {
            self.sorted_keys = long_work(self.bytes, || self.values.keys().cloned().collect());
            self.sorts_user_rows = true;
        }
        let bounds = (Bound::Included(keys.start), Bound::Excluded(keys.end));
        let keys = self.sorted_keys.range::<[u8], _>(bounds);
        let rows = Vec::from_iter(keys.map(|key| (key.clone(), self.values[key].clone())));
        self.copied += rows.len();
        rows
    }

    /// All rows, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ChangedRow<'_>> {
        (self.values.iter()).map(|(key, value)| (&**key, value.as_deref()))
    }

    /// Frees the rows.
    pub(super) fn clear(&mut self, pace: &mut WritePace<'_>) {
        self.values.drain().for_each(|_| pace.count_row());
        *self = DeferredRows {
            paused_until: self.paused_until,
            ..DeferredRows::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows_with(keys: &[&[u8]], now: Instant) -> DeferredRows {
        let mut rows = DeferredRows::default();
        rows.extend(keys.iter().map(|key| (*key, Some(&[7; 1000][..]))), now);
        rows
    }

    #[test]
    fn later_versions_take_no_memory_and_do_not_delay_the_write() {
        let begun = Instant::now();
        let mut rows = rows_with(&[b"a"], begun);
        let (bytes, later) = (rows.bytes(), begun + WRITE_DELAY_MAX / 2);
        rows.extend([(&b"a"[..], Some(&[8; 990][..]))].into_iter(), later);
        assert_eq!(rows.bytes(), bytes);
        assert!(!rows.is_due(later));
        assert!(rows.is_due(begun + WRITE_DELAY_MAX));
    }

    #[test]
    fn only_rows_that_fill_the_memory_without_repeating_cause_a_pause() {
        let now = Instant::now();
        for (second, is_paused) in [(b"a", false), (b"b", true)] {
            let mut rows = rows_with(&[b"a", second], now);
            rows.note_full(UnsavedRows::default(), now);
            rows.clear(&mut WritePace::full_speed());
            assert_eq!(rows.is_paused(now), is_paused);
            assert!(!rows.is_paused(now + RESUME_DELAY));
        }
    }

    #[test]
    fn the_rows_of_the_state_machine_are_sorted_only_for_their_readers() {
        let (now, long) = (Instant::now(), [USER; 100]);
        let mut rows = rows_with(&[&long, &[USER + 1], &[USER], &[0]], now);
        assert_eq!(rows.copy(&[0][..]..&[USER]).len(), 1);
        assert_eq!(rows.copy(&[USER + 1][..]..&[u8::MAX]).len(), 1);
        assert_eq!(rows.sorted_keys.len(), 2);
        assert_eq!(rows.copy(&[0][..]..&[USER, 0]).len(), 2);
        rows.extend([(&[USER, 1][..], None)].into_iter(), now);
        let copied = rows.copy(&[USER][..]..&[USER + 1]);
        let keys = Vec::from_iter(copied.iter().map(|(key, _)| &key[..]));
        assert_eq!(keys, [&[USER][..], &[USER, 1], &long]);
    }

    #[test]
    fn rows_are_written_when_their_copies_have_cost_more_than_that() {
        let now = Instant::now();
        let mut rows = rows_with(&[b"a", b"b"], now);
        for _ in 0..=COPIES_PER_WRITE {
            assert!(!rows.is_due(now));
            assert_eq!(rows.copy(b"a"..b"c").len(), 2);
        }
        assert!(rows.is_due(now));
    }
}
