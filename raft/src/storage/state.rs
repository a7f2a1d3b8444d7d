//! Writes and reads the state and the events of one group.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::raft::v1;
use meridian_thread_safe::ThreadSafe;
use rocksdb::{Direction, IteratorMode, ReadOptions};
use tokio::sync::watch;

use super::Storage;
use crate::attachment::Attachment;
use crate::database::changes::BatchChanges;
use crate::database::collected::{ChangeBacklog, GroupChanges};
use crate::database::event_blocks::EventRows;
use crate::database::keys::{
    APPLIED, ATTACHED, COMPARISONS, GAP, SECTION, TERM_STARTS, USER, starting_with,
};
use crate::database::sections::user_key;
use crate::database::space::SpaceLevel;
use crate::database::unsaved_rows::UnsavedRows;
use crate::database::{Database, Family};
use crate::storage::stand_in::{StateStandIn, WritesStandIn};

impl Storage {
    /// Reads the state and the events of `group`.
    #[must_use]
    pub fn reader(&self, group: &str) -> StateReader {
        StateReader(ReadsFrom::Engine(EngineReader {
            inner: Arc::clone(&self.inner),
            group: self.inner.collected.of(group),
        }))
    }
}

/// The changes that one batch of commands makes to a group's state and events.
pub struct StateWrites(WritesTo);

enum WritesTo {
    Engine(BatchChanges),
    StandIn(Box<dyn WritesStandIn>),
}

impl StateWrites {
    /// Has room for `bytes` of records.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        StateWrites(WritesTo::Engine(BatchChanges::with_capacity(bytes)))
    }

    /// Writes to a stand-in for the store.
    #[must_use]
    pub fn standing_in(writes: Box<dyn WritesStandIn>) -> Self {
        StateWrites(WritesTo::StandIn(writes))
    }

    /// Sets `key`.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.put((USER, key), value),
            WritesTo::StandIn(writes) => writes.put(key, value),
        }
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.delete((USER, key)),
            WritesTo::StandIn(writes) => writes.delete(key),
        }
    }

    /// Removes the keys from `from` to before `to`.
    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.delete_range((USER, from), (USER, to)),
            WritesTo::StandIn(writes) => writes.delete_range(from, to),
        }
    }

    /// Sets `key` to a value that the node stores once for all its groups. Values with one `id`
    /// must be equal; an id has no NUL. These keys are apart from the others, and from
    /// fingerprints. So an ordinary value of the state should name the id.
    pub fn attach(&mut self, key: &[u8], id: &str, bytes: Bytes) {
        match &mut self.0 {
            WritesTo::Engine(changes) => {
                let id = id.to_owned();
                changes.attach((ATTACHED, key), Attachment { id, bytes });
            }
            WritesTo::StandIn(writes) => writes.put(key, &bytes),
        }
    }

    /// Removes a key of [`StateWrites::attach`].
    pub fn detach(&mut self, key: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.detach((ATTACHED, key)),
            WritesTo::StandIn(writes) => writes.delete(key),
        }
    }

    /// Adds a record to the event log, or replaces one.
    pub fn append_event(&mut self, offset: u64, record: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.put_event(offset, record),
            WritesTo::StandIn(writes) => writes.append_event(offset, record),
        }
    }

    /// Deletes the events below `offset`.
    pub fn purge_events_below(&mut self, offset: u64) {
        match &mut self.0 {
            WritesTo::Engine(changes) => changes.purge_events_below(offset),
            WritesTo::StandIn(writes) => writes.purge_events_below(offset),
        }
    }

    /// Makes the keys that begin with `prefix` a [`crate::Section`] with this version. Each batch
    /// that changes its rows must call this with a version that other rows never have. Sections do
    /// not overlap, and no deleted range crosses their borders. All members must read version 7.
    pub fn put_section(&mut self, prefix: &[u8], version: u64, bytes: u64) {
        if let WritesTo::Engine(changes) = &mut self.0 {
            changes.put_record(SECTION, prefix, &v1::SectionRecord { version, bytes });
        }
    }

    /// Ends a section, all rows of which this batch has deleted.
    pub fn end_section(&mut self, prefix: &[u8]) {
        if let WritesTo::Engine(changes) = &mut self.0 {
            changes.end_section(prefix);
        }
    }

    pub(crate) fn put_comparisons(&mut self, count: u64) {
        if let WritesTo::Engine(changes) = &mut self.0 {
            changes.put_record(COMPARISONS, &[], &count);
        }
    }

    /// Sets the list of leaders, which the state machine does not see.
    pub(crate) fn put_term_starts(&mut self, list: &[u8]) {
        if let WritesTo::Engine(changes) = &mut self.0 {
            changes.put((TERM_STARTS, &[]), list);
        }
    }

    /// Makes these changes a part of the state of `group`, together with its applied index. A
    /// failure was reported to the store.
    pub(crate) fn commit(
        mut self,
        storage: &Storage,
        group: &str,
        applied: &[u8],
    ) -> io::Result<()> {
        let committed = self.try_commit((storage, group), applied, UnsavedRows::default())?;
        committed.expect("they lack no row").relieve(storage)
    }

    /// The same without any wait, for changes that lack the `unsaved` rows. Returns `None`, and
    /// keeps the changes, if the store needs these rows now.
    pub(crate) fn try_commit(
        &mut self,
        (storage, group): (&Storage, &str),
        applied: &[u8],
        unsaved: UnsavedRows,
    ) -> io::Result<Option<CommittedWrites>> {
        // A stand-in has applied the writes already.
        let WritesTo::Engine(changes) = &mut self.0 else {
            return Ok(Some(CommittedWrites(None)));
        };
        changes.put((APPLIED, &[]), applied);
        let collected = &storage.inner.collected;
        let backlog = collected.try_add(collected.of(group), changes, unsaved)?;
        Ok(backlog.map(|backlog| CommittedWrites(Some(backlog))))
    }

    /// Takes the changes so far. A stand-in has none.
    pub(crate) fn take_changes(&mut self) -> BatchChanges {
        match &mut self.0 {
            WritesTo::Engine(changes) => std::mem::take(changes),
            WritesTo::StandIn(_) => BatchChanges::default(),
        }
    }
}

/// The result of [`StateWrites::try_commit`].
#[must_use]
pub(crate) struct CommittedWrites(Option<ChangeBacklog>);

impl CommittedWrites {
    /// Writes the changes if too many wait, or if the disk needs the space of deleted rows.
    pub(crate) fn relieve(self, storage: &Storage) -> io::Result<()> {
        let space = storage.space();
        let is_full = || space.level() > SpaceLevel::Ample && !space.is_lost();
        (self.0).map_or(Ok(()), |backlog| storage.inner.relieve(backlog, is_full))
    }
}

/// Reads the state and the events of one group, from any thread.
#[derive(Clone, ThreadSafe)]
pub struct StateReader(ReadsFrom);

#[derive(Clone)]
enum ReadsFrom {
    Engine(EngineReader),
    StandIn(Arc<dyn StateStandIn>),
}

#[derive(Clone)]
struct EngineReader {
    inner: Arc<Database>,
    group: Arc<GroupChanges>,
}

impl StateReader {
    /// Reads from a stand-in for the store.
    #[must_use]
    pub fn standing_in(state: Arc<dyn StateStandIn>) -> Self {
        StateReader(ReadsFrom::StandIn(state))
    }

    /// Calls `visit` with each key that starts with `prefix` and its value, in key order.
    ///
    /// # Panics
    /// If the store cannot be read: an incomplete state must not be used.
    pub fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        match &self.0 {
            ReadsFrom::Engine(engine) => engine.scan(prefix, visit),
            ReadsFrom::StandIn(state) => state.scan(prefix, visit),
        }
    }

    /// The value of `key`.
    ///
    /// # Panics
    /// If the store cannot be read.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        match &self.0 {
            ReadsFrom::Engine(engine) => {
                let value = engine.inner.current_row(&engine.group, &user_key(key));
                value.unwrap_or_else(|error| panic!("{error}"))
            }
            ReadsFrom::StandIn(state) => {
                let mut found = None;
                state.scan(key, &mut |known, value| {
                    if known == key {
                        found = Some(value.to_vec());
                    }
                });
                found
            }
        }
    }

    /// The same for a row that the state machine may have left unsaved. Waits while the machine
    /// applies a batch, so the caller must hold none of its locks.
    ///
    /// # Panics
    /// If the store cannot be read.
    #[must_use]
    pub fn get_with_unsaved(&self, key: &[u8]) -> Option<Vec<u8>> {
        let unsaved = match &self.0 {
            ReadsFrom::Engine(engine) => engine.group.unsaved_row(key),
            ReadsFrom::StandIn(_) => None,
        };
        unsaved.or_else(|| self.get(key))
    }

    /// Calls `visit` with each key of `keys` and its value, until it returns false.
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        match &self.0 {
            _ if keys.is_empty() => {}
            ReadsFrom::Engine(engine) => engine.scan_range(keys, is_reverse, visit),
            ReadsFrom::StandIn(state) => {
                let common = keys.start.iter().zip(keys.end).take_while(|(a, b)| a == b);
                let mut rows = Vec::new();
                state.scan(&keys.start[..common.count()], &mut |key, value| {
                    if keys.contains(&key) {
                        rows.push((key.to_vec(), value.to_vec()));
                    }
                });
                if is_reverse {
                    rows.reverse();
                }
                rows.iter().all(|(key, value)| visit(key, value));
            }
        }
    }

    /// Calls `visit` with the place of each range, and with each of its rows until it returns
    /// false. The ranges must be in order, and must not overlap. One without rows costs little.
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn scan_ranges(
        &self,
        ranges: &[Range<Vec<u8>>],
        mut visit: impl FnMut(usize, &[u8], &[u8]) -> bool,
    ) {
        let ReadsFrom::Engine(engine) = &self.0 else {
            for (at, keys) in ranges.iter().enumerate() {
                let mut visit = |key: &[u8], value: &[u8]| visit(at, key, value);
                self.scan_range(&keys.start..&keys.end, false, &mut visit);
            }
            return;
        };
        let of_user = |keys: &Range<Vec<u8>>| user_key(&keys.start)..user_key(&keys.end);
        let ranges = Vec::from_iter(ranges.iter().map(of_user));
        let visit = |at: usize, key: &[u8], value: &[u8]| visit(at, &key[1..], value);
        let scanned = (engine.inner).scan_current_ranges(&engine.group, &ranges, visit);
        scanned.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Like [`StateReader::scan`], for the keys of [`StateWrites::attach`].
    ///
    /// # Panics
    /// If the store cannot be read.
    pub fn scan_attached(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        match &self.0 {
            ReadsFrom::Engine(engine) => {
                let scanned = engine.scan_attached(prefix, visit);
                scanned.unwrap_or_else(|error| panic!("{error}"));
            }
            ReadsFrom::StandIn(state) => state.scan(prefix, visit),
        }
    }

    /// The prefixes of the sections that this replica has yet to copy, in order. Reads of their
    /// rows are incomplete. Only a snapshot adds to them: see [`StateReader::watch_replacement`].
    ///
    /// # Panics
    /// If the store cannot be read.
    #[must_use]
    pub fn lacking_sections(&self) -> Vec<Vec<u8>> {
        self.sections_with(GAP)
    }

    /// Whether the state has sections.
    ///
    /// # Panics
    /// If the store cannot be read.
    #[must_use]
    pub fn has_sections(&self) -> bool {
        !self.sections_with(SECTION).is_empty()
    }

    /// The prefixes of the sections that have a record of this kind.
    fn sections_with(&self, kind: &[u8]) -> Vec<Vec<u8>> {
        let mut prefixes = Vec::new();
        if let ReadsFrom::Engine(engine) = &self.0 {
            engine.scan_keys(starting_with(kind), false, &mut |key, _| {
                prefixes.push(key[kind.len()..].to_vec());
                true
            });
        }
        prefixes
    }

    /// Watches whether a snapshot is replacing the state. `None` for a stand-in, which does that
    /// in one step.
    #[must_use]
    pub fn watch_replacement(&self) -> Option<watch::Receiver<bool>> {
        match &self.0 {
            ReadsFrom::Engine(engine) => Some(engine.group.is_replacing.subscribe()),
            ReadsFrom::StandIn(_) => None,
        }
    }

    /// Up to `max` events from offset `from` on.
    ///
    /// # Errors
    /// The error of RocksDB, if the store cannot be read.
    pub fn events(&self, from: u64, max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        match &self.0 {
            ReadsFrom::Engine(engine) => engine.events(from, max),
            ReadsFrom::StandIn(state) => Ok(state.events(from, max)),
        }
    }
}

impl EngineReader {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        let keys = starting_with(&user_key(prefix));
        self.scan_keys(keys, false, &mut |key, value| {
            visit(&key[1..], value);
            true
        });
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let keys = user_key(keys.start)..user_key(keys.end);
        self.scan_keys(keys, is_reverse, &mut |key, value| visit(&key[1..], value));
    }

    /// These keys begin with the letter of their kind.
    fn scan_keys(
        &self,
        keys: Range<Vec<u8>>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let scanned = (self.inner).scan_current(&self.group, keys, is_reverse, visit);
        scanned.unwrap_or_else(|error| panic!("{error}"));
    }

    fn scan_attached(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()> {
        let from = [&self.group.prefix, &[ATTACHED][..], prefix].concat();
        let (moment, column) = (
            self.inner.moment_of(&self.group)?,
            self.inner.column(Family::State),
        );
        for row in moment.iterator_cf(&column, IteratorMode::From(&from, Direction::Forward)) {
            let (key, id) = row.map_err(|error| self.inner.unreadable(error))?;
            if !key.starts_with(&from) {
                break;
            }
            let value = self.inner.attached(&moment, Family::State, &id)?;
            visit(&key[self.group.prefix.len() + 1..], &value);
        }
        Ok(())
    }

    fn events(&self, from: u64, max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let end = from.saturating_add(max as u64);
        self.inner.write_events_below(&self.group, end)?;
        let events = self.stored_events(from, max)?;
        if events.first().is_some_and(|(first, _)| *first == from) {
            return Ok(events);
        }
        // The log may begin after `from`, so any change may concern the result.
        self.inner.write_events_below(&self.group, u64::MAX)?;
        self.stored_events(from, max)
    }

    fn stored_events(&self, from: u64, max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let stored = EventRows {
            store: &self.inner,
            prefix: &self.group.prefix,
        };
        let (from, mut events) = (from.max(self.group.purged_below()), Vec::new());
        stored.scan(from, ReadOptions::default(), &mut |offset, record| {
            events.push((offset, Bytes::copy_from_slice(record)));
            events.len() < max
        })?;
        events.truncate(max);
        Ok(events)
    }
}
