//! Writes and reads the state and the events of one group.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{Direction, IteratorMode, ReadOptions, WriteBatch};

use super::Storage;
use crate::attachment::Attachment;
use crate::database::attachments::Held;
use crate::database::keys::{APPLIED, ATTACHED, TERM_STARTS, USER, numbered, prefix};
use crate::database::reclaim::reclaim;
use crate::database::space::{Space, SpaceLevel};
use crate::database::{Database, Family};
use crate::storage::stand_in::{StateStandIn, WritesStandIn};

impl Storage {
    /// Reads the state and the events of `group`.
    #[must_use]
    pub fn reader(&self, group: &str) -> StateReader {
        StateReader(ReadsFrom::Engine(EngineReader {
            inner: Arc::clone(&self.inner),
            prefix: prefix(group),
        }))
    }
}

/// The changes that one batch of commands makes to a group's state and events.
pub struct StateWrites(WritesTo);

enum WritesTo {
    Engine(EngineWrites),
    StandIn(Box<dyn WritesStandIn>),
}

struct EngineWrites {
    inner: Arc<Database>,
    space: Space,
    prefix: Vec<u8>,
    batch: WriteBatch,
    /// The ranges of keys that are deleted.
    purged: Vec<(Family, Vec<u8>, Vec<u8>)>,
    held: Vec<Held>,
    has_detached: bool,
}

impl StateWrites {
    pub(crate) fn new(storage: &Storage, group: &str) -> Self {
        StateWrites::with_capacity(storage, group, 0)
    }

    /// Has room for `bytes` of records, which would otherwise be copied again and again.
    pub(crate) fn with_capacity(storage: &Storage, group: &str, bytes: usize) -> Self {
        StateWrites(WritesTo::Engine(EngineWrites {
            inner: Arc::clone(&storage.inner),
            space: storage.space.clone(),
            prefix: prefix(group),
            batch: WriteBatch::with_capacity_bytes(bytes),
            purged: Vec::new(),
            held: Vec::new(),
            has_detached: false,
        }))
    }

    /// Writes to a stand-in for the store.
    #[must_use]
    pub fn standing_in(writes: Box<dyn WritesStandIn>) -> Self {
        StateWrites(WritesTo::StandIn(writes))
    }

    /// Sets `key`.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let key = engine.user_key(key);
                engine
                    .batch
                    .put_cf(&engine.inner.column(Family::State), key, value);
            }
            WritesTo::StandIn(writes) => writes.put(key, value),
        }
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let key = engine.user_key(key);
                engine
                    .batch
                    .delete_cf(&engine.inner.column(Family::State), key);
            }
            WritesTo::StandIn(writes) => writes.delete(key),
        }
    }

    /// Removes the keys from `from` to before `to`.
    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let (from, to) = (engine.user_key(from), engine.user_key(to));
                let column = engine.inner.column(Family::State);
                engine.batch.delete_range_cf(&column, &from, &to);
                engine.purged.push((Family::State, from, to));
            }
            WritesTo::StandIn(writes) => writes.delete_range(from, to),
        }
    }

    /// Sets `key` to a value that the node stores once for all its groups. Values with one `id`
    /// must be equal; an id has no NUL. These keys are apart from the others, and from
    /// fingerprints. So an ordinary value of the state should name the id.
    pub fn attach(&mut self, key: &[u8], id: &str, bytes: Bytes) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let key = [&engine.prefix, &[ATTACHED][..], key].concat();
                let column = engine.inner.column(Family::State);
                engine.batch.put_cf(&column, &key, id);
                let id = id.to_owned();
                engine.held.push((key, Arc::new(Attachment { id, bytes })));
            }
            WritesTo::StandIn(writes) => writes.put(key, &bytes),
        }
    }

    /// Removes a key of [`StateWrites::attach`].
    pub fn detach(&mut self, key: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let key = [&engine.prefix, &[ATTACHED][..], key].concat();
                let column = engine.inner.column(Family::State);
                engine.batch.delete_cf(&column, key);
                engine.has_detached = true;
            }
            WritesTo::StandIn(writes) => writes.delete(key),
        }
    }

    /// Adds a record to the event log.
    pub fn append_event(&mut self, offset: u64, record: &[u8]) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let key = numbered(&engine.prefix, offset);
                engine
                    .batch
                    .put_cf(&engine.inner.column(Family::Events), key, record);
            }
            WritesTo::StandIn(writes) => writes.append_event(offset, record),
        }
    }

    /// Deletes the events below `offset`.
    pub fn purge_events_below(&mut self, offset: u64) {
        match &mut self.0 {
            WritesTo::Engine(engine) => {
                let from = numbered(&engine.prefix, 0);
                let to = numbered(&engine.prefix, offset);
                let column = engine.inner.column(Family::Events);
                engine.batch.delete_range_cf(&column, &from, &to);
                engine.purged.push((Family::Events, from, to));
            }
            WritesTo::StandIn(writes) => writes.purge_events_below(offset),
        }
    }

    /// Sets the list of leaders, which the state machine does not see.
    pub(crate) fn put_term_starts(&mut self, list: &[u8]) {
        if let WritesTo::Engine(engine) = &mut self.0 {
            let key = [&engine.prefix, &[TERM_STARTS][..]].concat();
            let column = engine.inner.column(Family::State);
            engine.batch.put_cf(&column, key, list);
        }
    }

    pub(crate) fn commit(self, applied: &[u8]) -> Result<(), rocksdb::Error> {
        match self.0 {
            WritesTo::Engine(engine) => engine.commit(applied),
            // The stand-in has applied the writes already.
            WritesTo::StandIn(_) => Ok(()),
        }
    }
}

impl EngineWrites {
    fn user_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, &[USER][..], key].concat()
    }

    fn commit(mut self, applied: &[u8]) -> Result<(), rocksdb::Error> {
        let key = [&self.prefix, &[APPLIED][..]].concat();
        self.batch
            .put_cf(&self.inner.column(Family::State), key, applied);
        self.inner
            .write_state(self.batch, &self.held, self.has_detached)?;
        if !self.purged.is_empty()
            && self.space.level() > SpaceLevel::Ample
            && !self.space.is_lost()
        {
            reclaim(&self.inner, self.purged);
        }
        Ok(())
    }
}

/// Reads the state and the events of one group, from any thread.
#[derive(Clone)]
pub struct StateReader(ReadsFrom);

#[derive(Clone)]
enum ReadsFrom {
    Engine(EngineReader),
    StandIn(Arc<dyn StateStandIn>),
}

#[derive(Clone)]
struct EngineReader {
    inner: Arc<Database>,
    prefix: Vec<u8>,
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
            ReadsFrom::Engine(EngineReader { inner, prefix }) => {
                let key = [prefix, &[USER][..], key].concat();
                let value = inner.db.get_cf(&inner.column(Family::State), key);
                let value = value.map_err(|error| inner.unreadable(error));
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

    /// Up to `max` events from offset `from` on.
    ///
    /// # Errors
    /// The error of RocksDB, if the store cannot be read.
    pub fn events(&self, from: u64, max: usize) -> std::io::Result<Vec<(u64, Bytes)>> {
        match &self.0 {
            ReadsFrom::Engine(engine) => engine.events(from, max),
            ReadsFrom::StandIn(state) => Ok(state.events(from, max)),
        }
    }
}

impl EngineReader {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        let own = self.prefix.len() + 1;
        let from = [&self.prefix, &[USER][..], prefix].concat();
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        let rows = self.inner.db.iterator_cf_opt(
            &self.inner.column(Family::State),
            options,
            IteratorMode::From(&from, Direction::Forward),
        );
        for row in rows {
            let row = row.map_err(|error| self.inner.unreadable(error));
            let (key, value) = row.unwrap_or_else(|error| panic!("{error}"));
            if !key.starts_with(&from) {
                break;
            }
            visit(&key[own..], &value);
        }
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let whole = |key: &[u8]| [&self.prefix, &[USER][..], key].concat();
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(whole(keys.start));
        options.set_iterate_upper_bound(whole(keys.end));
        let column = self.inner.column(Family::State);
        let mut rows = self.inner.db.raw_iterator_cf_opt(&column, options);
        match is_reverse {
            true => rows.seek_to_last(),
            false => rows.seek_to_first(),
        }
        while let Some((key, value)) = rows.item()
            && visit(&key[self.prefix.len() + 1..], value)
        {
            match is_reverse {
                true => rows.prev(),
                false => rows.next(),
            }
        }
        if let Err(error) = rows.status() {
            panic!("{}", self.inner.unreadable(error));
        }
    }

    fn scan_attached(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> std::io::Result<()> {
        let from = [&self.prefix, &[ATTACHED][..], prefix].concat();
        let (moment, column) = (self.inner.db.snapshot(), self.inner.column(Family::State));
        for row in moment.iterator_cf(&column, IteratorMode::From(&from, Direction::Forward)) {
            let (key, id) = row.map_err(|error| self.inner.unreadable(error))?;
            if !key.starts_with(&from) {
                break;
            }
            let value = self.inner.attached(&moment, Family::State, &id)?;
            visit(&key[self.prefix.len() + 1..], &value);
        }
        Ok(())
    }

    fn events(&self, from: u64, max: usize) -> std::io::Result<Vec<(u64, Bytes)>> {
        let start = numbered(&self.prefix, from);
        let rows = self.inner.db.iterator_cf(
            &self.inner.column(Family::Events),
            IteratorMode::From(&start, Direction::Forward),
        );
        let mut events = Vec::new();
        for row in rows.take(max) {
            let (key, value) = row.map_err(|error| self.inner.unreadable(error))?;
            let Some(offset) = key
                .strip_prefix(&self.prefix[..])
                .and_then(|rest| rest.try_into().ok())
            else {
                break;
            };
            events.push((u64::from_be_bytes(offset), Bytes::from(value.into_vec())));
        }
        Ok(events)
    }
}
