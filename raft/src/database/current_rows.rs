//! Reads the rows of a group's state with all collected changes, and leaves deferred rows deferred.
//!
//! `deferred rows, RocksDB ─► **current rows** ─► readers of the history`. Keys are without the
//! prefix of the group.

use std::io;
use std::ops::Range;

use rocksdb::ReadOptions;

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
        let (column, mut options) = (self.column(Family::State), ReadOptions::default());
        options.set_iterate_lower_bound([&group.prefix[..], &keys.start].concat());
        options.set_iterate_upper_bound([&group.prefix[..], &keys.end].concat());
        let (mut deferred, mut stored) = {
            let mut turn = self.take_turn(group, RowWrite::Later)?;
            let stored = self.db.raw_iterator_cf_opt(&column, options);
            (turn.copy(&keys.start[..]..&keys.end[..]), stored)
        };
        // The next deferred row is the last one of the list.
        if is_reverse {
            stored.seek_to_last();
        } else {
            stored.seek_to_first();
            deferred.reverse();
        }
        while let Some((key, value)) = stored.item() {
            let key = &key[group.prefix.len()..];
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
                (true, true) if is_reverse => stored.prev(),
                (true, true) => stored.next(),
                (true, false) => {}
            }
        }
        stored.status().map_err(|error| self.unreadable(error))?;
        let mut rest = deferred.into_iter().rev();
        rest.all(|(key, value)| value.is_none_or(|value| visit(&key, &value)));
        Ok(())
    }
}
