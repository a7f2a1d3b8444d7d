//! Writes the changes of a group to RocksDB: all of them, or only its new events.
//!
//! `collected ─► **state batches** ─► RocksDB`. Events never repeat, so they do not wait with the
//! deferred rows. They are then *early*: the stored state does not know them. A mark has the offset
//! of the first one, and a start after a crash deletes them, because the log appends them again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use rocksdb::{IteratorMode, PrefixRange, ReadOptions, WriteBatch};

use super::changes::{BatchChanges, NetChanges, NetEvents};
use super::deferred_rows::DeferredRows;
use super::event_blocks::{BLOCKS_VERSION, EventRows};
use super::keys::{EARLY_EVENTS, numbered};
use super::reclaim::KeyRange;
use super::write_pace::WritePace;
use super::{Database, Family};

/// The first version of the data that may have early events.
pub(super) const EARLY_EVENTS_VERSION: u32 = 7;
/// The kind, the column family and the two lengths of a row in a batch of RocksDB, at most.
const ROW_HEAD_BYTES: usize = 12;

impl Database {
    /// Writes the new events of `batches`, and adds their rows to `deferred`. Returns false, and
    /// changes nothing, if they must be written whole.
    pub(super) fn defer_rows(
        &self,
        prefix: &[u8],
        deferred: &mut DeferredRows,
        batches: &[BatchChanges],
    ) -> io::Result<bool> {
        if self.version.load(Ordering::Acquire) < EARLY_EVENTS_VERSION
            || !batches.iter().all(BatchChanges::has_only_single_rows)
        {
            return Ok(false);
        }
        let (events, stored) = (NetEvents::of(batches), self.event_rows(prefix));
        match events.records.first() {
            // A group without events has no fixes, and its rows may be those of a large import.
            None if deferred.is_empty() => return Ok(false),
            None => {}
            // A start could not undo the change of an event that the stored state has.
            Some((first, _))
                if deferred.next_event != Some(*first) && stored.has_any_from(*first)? =>
            {
                return Ok(false);
            }
            Some((first, _)) => {
                let mut batch = WriteBatch::with_capacity_bytes(events.bytes());
                if deferred.is_empty() {
                    let mark = [EARLY_EVENTS, prefix].concat();
                    batch.put_cf(&self.column(Family::Events), mark, first.to_be_bytes());
                }
                stored.put(&mut batch, &events.records, true);
                self.write_state(batch, &[], false)?;
                deferred.next_event = events.records.last().map(|(last, _)| last + 1);
            }
        }
        deferred.purged_below = deferred.purged_below.max(events.purged_below);
        deferred.extend(batches.iter().flat_map(BatchChanges::rows), Instant::now());
        Ok(true)
    }

    /// Writes the deferred rows and then `batches`, as one batch of RocksDB. Returns the ranges
    /// that it deletes.
    pub(super) fn write_batches(
        &self,
        prefix: &[u8],
        deferred: &mut DeferredRows,
        batches: Vec<BatchChanges>,
        pace: &mut WritePace<'_>,
    ) -> io::Result<Vec<KeyRange>> {
        let mut net = NetChanges::of(deferred.iter(), &batches);
        net.events.purged_below = net.events.purged_below.max(deferred.purged_below);
        let (mut batch, deleted) = self.batch_of(prefix, &net, pace)?;
        if !deferred.is_empty() {
            let mark = [EARLY_EVENTS, prefix].concat();
            batch.delete_cf(&self.column(Family::Events), mark);
        }
        let held = net.held.iter();
        let held = Vec::from_iter(held.map(|(key, it)| ([prefix, key].concat(), Arc::clone(it))));
        let has_detached = net.has_detached;
        // The memory table makes one more copy of a large import, and can use this memory for it.
        drop(net);
        drop(batches);
        deferred.clear(pace);
        let written = self.write_state(batch, &held, has_detached);
        written.map(|()| deleted)
    }

    /// The batch with the rows and the events of `net`, and the ranges that it deletes.
    fn batch_of(
        &self,
        prefix: &[u8],
        net: &NetChanges<'_>,
        pace: &mut WritePace<'_>,
    ) -> io::Result<(WriteBatch, Vec<KeyRange>)> {
        let state = self.column(Family::State);
        let mut batch = WriteBatch::with_capacity_bytes(
            net.bytes() + net.rows.len() * (prefix.len() + ROW_HEAD_BYTES),
        );
        let whole = |key: &[u8]| [prefix, key].concat();
        let mut deleted = Vec::new();
        for keys in &net.ranges {
            let (from, to) = (whole(keys.start), whole(keys.end));
            batch.delete_range_cf(&state, &from, &to);
            deleted.push((Family::State, from, to));
        }
        let mut key = prefix.to_vec();
        for (rest, value) in &net.rows {
            key.truncate(prefix.len());
            key.extend_from_slice(rest);
            match value {
                Some(value) => batch.put_cf(&state, &key, value),
                None => batch.delete_cf(&state, &key),
            }
            pace.count_row();
        }
        self.extend_journals(prefix, net, &mut batch)?;
        let (purged_below, records) = (net.events.purged_below, &net.events.records);
        if purged_below > 0 || !records.is_empty() {
            let stored = self.event_rows(prefix);
            let makes_blocks = self.version.load(Ordering::Acquire) >= BLOCKS_VERSION;
            let purged = stored.write(&mut batch, (purged_below, records), makes_blocks)?;
            deleted.extend(purged.map(|(from, to)| (Family::Events, from, to)));
        }
        Ok((batch, deleted))
    }

    /// Deletes the early events that a crash has left. Call it before any group is read.
    pub(crate) fn delete_early_events(&self) -> io::Result<()> {
        let (column, mut batch) = (self.column(Family::Events), WriteBatch::default());
        let mut marks = ReadOptions::default();
        marks.set_iterate_range(PrefixRange(EARLY_EVENTS));
        for mark in self.db.iterator_cf_opt(&column, marks, IteratorMode::Start) {
            let (key, first) = mark.map_err(io::Error::other)?;
            let prefix = &key[EARLY_EVENTS.len()..];
            // The first early event begins a block, so the range cuts no row.
            let (from, to) = ([prefix, &first].concat(), numbered(prefix, u64::MAX));
            batch.delete_range_cf(&column, from, to);
            batch.delete_cf(&column, &key);
        }
        match batch.is_empty() {
            true => Ok(()),
            false => self.write_state(batch, &[], false),
        }
    }

    fn event_rows<'a>(&'a self, prefix: &'a [u8]) -> EventRows<'a> {
        EventRows {
            store: self,
            prefix,
        }
    }
}
