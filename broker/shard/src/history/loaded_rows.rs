//! Reads the rows of many devices in one pass, and then answers their readers from memory.
//!
//! `store ─► **loaded rows** ─► figures`. Most ranges of a device are empty, and a search for each
//! one in the store costs more than the calculation of its figures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use crate::store::Rows;

/// A range with more bytes stays in the store. Its search is a small part of its cost.
const RANGE_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
struct LoadedRange {
    end: Vec<u8>,
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

/// The rows of `source`, of which some ranges are as they were when they were loaded.
pub(super) struct LoadedRows<'a> {
    source: &'a dyn Rows,
    /// By the beginning of the range.
    ranges: RefCell<BTreeMap<Vec<u8>, LoadedRange>>,
}

impl<'a> LoadedRows<'a> {
    pub(super) fn new(source: &'a dyn Rows) -> Self {
        let ranges = RefCell::default();
        LoadedRows { source, ranges }
    }

    /// Loads `ranges`, which must not overlap each other.
    pub(super) fn load(&self, mut ranges: Vec<Range<Vec<u8>>>) {
        ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        debug_assert!(ranges.is_sorted_by(|one, next| one.end <= next.start));
        let mut found = Vec::from_iter(ranges.iter().map(|_| LoadedRange::default()));
        self.source.scan_ranges(&ranges, &mut |at, key, value| {
            let range = &mut found[at];
            range.bytes += key.len() + value.len();
            range.rows.push((key.to_vec(), value.to_vec()));
            range.bytes <= RANGE_BYTES_MAX
        });
        // Each reader must meet the failure by itself, or its result would count as complete.
        if self.source.take_failure().is_some() {
            return;
        }
        let mut loaded = self.ranges.borrow_mut();
        for (Range { start, end }, range) in ranges.into_iter().zip(found) {
            if range.bytes <= RANGE_BYTES_MAX {
                loaded.entry(start).or_insert(LoadedRange { end, ..range });
            }
        }
    }

    /// Whether `keys` are loaded, and have no row.
    pub(super) fn are_empty(&self, keys: &Range<Vec<u8>>) -> bool {
        self.read(&keys.start[..]..&keys.end[..], <[_]>::is_empty) == Some(true)
    }

    /// Calls `read` with the rows of `keys`. `None` if they are not loaded.
    fn read<T>(
        &self,
        keys: Range<&[u8]>,
        read: impl FnOnce(&[(Vec<u8>, Vec<u8>)]) -> T,
    ) -> Option<T> {
        let ranges = self.ranges.borrow();
        let earlier = (Bound::Unbounded, Bound::Included(keys.start));
        let (_, range) = ranges.range::<[u8], _>(earlier).next_back()?;
        (keys.end <= &range.end[..]).then(|| {
            let rows = &range.rows[range.rows.partition_point(|(key, _)| **key < *keys.start)..];
            read(&rows[..rows.partition_point(|(key, _)| **key < *keys.end)])
        })
    }
}

impl Rows for LoadedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let next = [key, &[0]].concat();
        let loaded = self.read(key..&next, |rows| rows.first().map(|row| row.1.clone()));
        loaded.unwrap_or_else(|| self.source.get(key))
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let loaded = self.read(keys.clone(), |rows| match is_reverse {
            true => rows.iter().rev().all(|(key, value)| visit(key, value)),
            false => rows.iter().all(|(key, value)| visit(key, value)),
        });
        if loaded.is_none() {
            self.source.scan_range(keys, is_reverse, visit);
        }
    }

    fn take_failure(&self) -> Option<String> {
        self.source.take_failure()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, Writes as _};

    fn scanned(rows: &dyn Rows, keys: Range<u8>, is_reverse: bool) -> Vec<(Vec<u8>, usize)> {
        let mut found = Vec::new();
        rows.scan_range(&[keys.start]..&[keys.end], is_reverse, &mut |key, value| {
            found.push((key.to_vec(), value.len()));
            true
        });
        found
    }

    #[test]
    fn each_range_has_the_rows_of_the_source_however_much_of_it_is_loaded() {
        let mut store = MemoryStore::default();
        for (key, bytes) in [(1, 1), (2, 2), (4, 3), (8, RANGE_BYTES_MAX), (9, 4)] {
            store.put(&[key], &vec![0; bytes]);
        }
        let loaded = LoadedRows::new(&store);
        loaded.load(vec![vec![8]..vec![11], vec![2]..vec![5], vec![5]..vec![7]]);
        loaded.load(vec![vec![0]..vec![3], vec![5]..vec![6]]);
        for from in 0..12 {
            assert_eq!(loaded.get(&[from]), store.get(&[from]));
            for (to, is_reverse) in (0..12).flat_map(|to| [(to, false), (to, true)]) {
                let expected = scanned(&store, from..to, is_reverse);
                assert_eq!(scanned(&loaded, from..to, is_reverse), expected);
            }
        }
        let are_empty = |(from, to)| loaded.are_empty(&(vec![from]..vec![to]));
        let found = [(5, 7), (3, 4), (3, 5), (10, 11)].map(are_empty);
        assert_eq!(found, [true, true, false, false]);
    }
}
