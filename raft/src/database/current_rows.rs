//! Reads the rows of a group's state with all collected changes, and leaves deferred rows deferred.
//!
//! `deferred rows, RocksDB ─► **current rows** ─► readers of the history`. Keys are without the
//! prefix of the group.

use std::io;
use std::ops::Range;

use rocksdb::{DBRawIterator, ReadOptions};

use super::collected::{GroupChanges, RowWrite};
use super::deferred_rows::CopiedRow;
use super::{Database, Family};

impl Database {
    /// The value of `key`.
    pub(crate) fn current_row(
        &self,
        group: &GroupChanges,
        key: &[u8],
    ) -> io::Result<Option<Vec<u8>>> {
        if let Some(deferred) = self.take_turn(group, RowWrite::Later)?.get(key) {
            return Ok(deferred.map(<[u8]>::to_vec));
        }
        let key = [&group.prefix, key].concat();
        let stored = self.db.get_cf(&self.column(Family::State), key);
        stored.map_err(|error| self.unreadable(error))
    }

    /// Calls `visit` with the rows of `keys` as they are at one moment, until it returns false. The
    /// range must not be empty.
    pub(crate) fn scan_current(
        &self,
        group: &GroupChanges,
        keys: Range<Vec<u8>>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        let (deferred, mut stored) = {
            let mut turn = self.take_turn(group, RowWrite::Later)?;
            let stored = self.stored_rows(group, &keys.start..&keys.end);
            (turn.copy(&keys.start[..]..&keys.end[..]), stored)
        };
        match is_reverse {
            true => stored.iterator.seek_to_last(),
            false => stored.iterator.seek_to_first(),
        }
        let visited = stored.visit_with(deferred, (&keys.end, is_reverse), visit);
        visited.map_err(|error| self.unreadable(error))
    }

    /// The same for several ranges, forwards and each with its place. They must be in order, and
    /// must not overlap.
    pub(crate) fn scan_current_ranges(
        &self,
        group: &GroupChanges,
        ranges: &[Range<Vec<u8>>],
        mut visit: impl FnMut(usize, &[u8], &[u8]) -> bool,
    ) -> io::Result<()> {
        let Some((first, last)) = ranges.first().zip(ranges.last()) else {
            return Ok(());
        };
        let (deferred, mut stored) = {
            let mut turn = self.take_turn(group, RowWrite::Later)?;
            let stored = self.stored_rows(group, &first.start..&last.end);
            let copies = ranges.iter().map(|keys| turn.copy(&keys.start..&keys.end));
            (Vec::from_iter(copies), stored)
        };
        stored.iterator.seek_to_first();
        for (at, (keys, deferred)) in ranges.iter().zip(deferred).enumerate() {
            // A search visits each table of RocksDB. The last one may have passed this range.
            if stored.row().is_some_and(|(key, _)| *key < *keys.start) {
                (stored.iterator).seek([&group.prefix[..], &keys.start].concat());
            }
            let mut visit = |key: &[u8], value: &[u8]| visit(at, key, value);
            let visited = stored.visit_with(deferred, (&keys.end, false), &mut visit);
            visited.map_err(|error| self.unreadable(error))?;
        }
        Ok(())
    }

    fn stored_rows(&self, group: &GroupChanges, keys: Range<&[u8]>) -> StoredRows<'_> {
        let (column, mut options) = (self.column(Family::State), ReadOptions::default());
        options.set_iterate_lower_bound([&group.prefix[..], keys.start].concat());
        options.set_iterate_upper_bound([&group.prefix[..], keys.end].concat());
        StoredRows {
            iterator: self.db.raw_iterator_cf_opt(&column, options),
            prefix_bytes: group.prefix.len(),
        }
    }
}

/// The rows of a group in RocksDB, as they were at one moment.
struct StoredRows<'a> {
    iterator: DBRawIterator<'a>,
    prefix_bytes: usize,
}

impl StoredRows<'_> {
    fn row(&self) -> Option<(&[u8], &[u8])> {
        let (key, value) = self.iterator.item()?;
        Some((&key[self.prefix_bytes..], value))
    }

    /// Calls `visit` with the next rows that lie before `end`, until it returns false. The
    /// `deferred` rows of that range are in order, and take the places of stored ones.
    fn visit_with(
        &mut self,
        mut deferred: Vec<CopiedRow>,
        (end, is_reverse): (&[u8], bool),
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), rocksdb::Error> {
        // The next deferred row is the last one of the list.
        if !is_reverse {
            deferred.reverse();
        }
        while let Some((key, value)) = self.row().filter(|(key, _)| *key < end) {
            let is_next = |(other, _): &mut CopiedRow| match is_reverse {
                true => **other >= *key,
                false => **other <= *key,
            };
            let (goes_on, is_passed) = match deferred.pop_if(is_next) {
                Some((other, new)) => (new.is_none_or(|new| visit(&other, &new)), *other == *key),
                None => (visit(key, value), true),
            };
            match (goes_on, is_passed) {
                (false, _) => return Ok(()),
                (true, true) if is_reverse => self.iterator.prev(),
                (true, true) => self.iterator.next(),
                (true, false) => {}
            }
        }
        self.iterator.status()?;
        let mut rest = deferred.into_iter().rev();
        rest.all(|(key, value)| value.is_none_or(|value| visit(&key, &value)));
        Ok(())
    }
}
