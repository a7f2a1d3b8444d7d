//! Shows the archived rows of a shard as if its state still had them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::ChunkSource;
use crate::history::keys::{self, TrackKey};
use crate::history::reader::HistoryReader;
use crate::log;
use crate::store::{RangesVisitor, Rows};

/// The rows of a state over those of its archive. A range of positions or checkpoints must lie
/// within one device and day.
pub struct ArchivedRows<'a> {
    local: &'a dyn Rows,
    chunks: &'a dyn ChunkSource,
    failure: RefCell<Option<String>>,
}

impl<'a> ArchivedRows<'a> {
    /// `local` is the state.
    #[must_use]
    pub fn new(local: &'a dyn Rows, chunks: &'a dyn ChunkSource) -> Self {
        ArchivedRows {
            local,
            chunks,
            failure: RefCell::default(),
        }
    }

    fn is_archived(&self, track: &TrackKey<'_>) -> bool {
        self.local.get(&track.of_device(keys::ARCHIVED)).is_some()
    }

    /// The chunk of a device, unless the device was erased.
    fn chunk_of(&self, track: &TrackKey<'_>) -> Option<Arc<log::ArchiveChunk>> {
        // The mark first: it is deleted together with the index row.
        if self.failure.borrow().is_some()
            || self.local.get(&track.of_device(keys::ERASED)).is_some()
        {
            return None;
        }
        let path = self.local.get(&track.of_device(keys::ARCHIVED))?;
        let chunk = self.chunks.chunk(&String::from_utf8_lossy(&path));
        chunk
            .map_err(|error| self.failure.replace(Some(error)))
            .ok()
    }

    /// The rows of a chunk in a range that no repair has deleted.
    fn archived(&self, track: &TrackKey<'_>, range: Range<&[u8]>) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let Some(chunk) = self.chunk_of(track) else {
            return BTreeMap::new();
        };
        let first = chunk.rows.partition_point(|row| row.key < range.start);
        let rows = chunk.rows[first..].iter();
        rows.take_while(|row| row.key < range.end)
            .filter(|row| {
                TrackKey::read(&row.key).is_some_and(|key| self.local.get(&key.hidden()).is_none())
            })
            .map(|row| (row.key.to_vec(), row.value().to_vec()))
            .collect()
    }
}

impl Rows for ArchivedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.local.get(key).or_else(|| {
            let track = TrackKey::read(key).filter(|track| self.is_archived(track))?;
            self.archived(&track, key..&keys::behind(key)).remove(key)
        })
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let Some(track) = TrackKey::read(keys.start) else {
            return self.local.scan_range(keys, is_reverse, visit);
        };
        if !self.is_archived(&track) {
            let mut has_rows = false;
            self.local
                .scan_range(keys.clone(), is_reverse, &mut |key, value| {
                    has_rows = true;
                    visit(key, value)
                });
            // One entry moves all rows of a device. It may have come since the first look.
            if has_rows || !self.is_archived(&track) {
                return;
            }
        }
        let mut rows = self.archived(&track, keys.clone());
        self.local.scan_range(keys, false, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            true
        });
        match is_reverse {
            true => rows.iter().rev().all(|(key, value)| visit(key, value)),
            false => rows.iter().all(|(key, value)| visit(key, value)),
        };
    }

    fn scan_ranges(&self, ranges: &[Range<Vec<u8>>], visit: &mut RangesVisitor<'_>) {
        let tracks = ranges.iter().filter_map(|keys| TrackKey::read(&keys.start));
        let index = BTreeSet::from_iter(tracks.map(|track| track.of_device(keys::ARCHIVED)));
        let index = Vec::from_iter(index.into_iter().map(keys::only));
        let is_any_archived = || {
            let mut is_found = false;
            self.local.scan_ranges(&index, &mut |_, _, _| {
                is_found = true;
                false
            });
            is_found
        };
        let mut has_rows = vec![false; ranges.len()];
        if !is_any_archived() {
            self.local.scan_ranges(ranges, &mut |at, key, value| {
                has_rows[at] = true;
                visit(at, key, value)
            });
            // Rows may have moved since the first look.
            if !is_any_archived() {
                return;
            }
        }
        for (at, keys) in ranges.iter().enumerate().filter(|(at, _)| !has_rows[*at]) {
            let mut visit = |key: &[u8], value: &[u8]| visit(at, key, value);
            self.scan_range(&keys.start..&keys.end, false, &mut visit);
        }
    }

    fn take_failure(&self) -> Option<String> {
        self.failure.take()
    }
}

impl HistoryReader<'_> {
    /// Why rows of the archive were missing since the last call, if any were. Results that were
    /// read meanwhile are incomplete.
    #[must_use]
    pub fn take_failure(&self) -> Option<String> {
        let failures = self.0.iter().map(|shard| shard.rows.take_failure());
        failures.fold(None, Option::or)
    }
}
