//! A group's state on one node, with a fingerprint that is updated by each write.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use meridian_raft::stand_in::{StateStandIn, WritesStandIn};
use meridian_shard::{MemoryStore, Writes as _};
use parking_lot::Mutex;

/// The state of a group on one node.
#[derive(Debug, Clone, Default)]
pub(super) struct Store {
    rows: MemoryStore,
    fingerprint: u64,
    /// The events that were read from it. Each would cost a real node a read of RocksDB.
    pub(super) events_read: usize,
}

impl Store {
    /// The fingerprint, which is equal for equal contents.
    pub(super) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The rows of the store.
    pub(super) fn rows(&self) -> &MemoryStore {
        &self.rows
    }

    /// Deletes the rows with the key prefix `prefix`.
    pub(super) fn lose(&mut self, prefix: &[u8]) {
        self.rows.state.retain(|key, value| {
            let stays = !key.starts_with(prefix);
            if !stays {
                let gone = hash(1, key, value);
                self.fingerprint = self.fingerprint.wrapping_sub(gone);
            }
            stays
        });
    }
}

fn hash(kind: u8, key: &[u8], value: &[u8]) -> u64 {
    // This hasher has fixed keys, so equal rows have equal hashes on all nodes and in all runs.
    BuildHasherDefault::<DefaultHasher>::new().hash_one((kind, key, value))
}

/// A store with several readers and writers.
#[derive(Clone, Default)]
pub(super) struct Shared(pub(super) Arc<Mutex<Store>>);

impl WritesStandIn for Shared {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        let mut store = self.0.lock();
        if let Some(old) = store.rows.state.get(key) {
            let old = hash(1, key, old);
            store.fingerprint = store.fingerprint.wrapping_sub(old);
        }
        store.fingerprint = store.fingerprint.wrapping_add(hash(1, key, value));
        store.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        let mut store = self.0.lock();
        if let Some(old) = store.rows.state.get(key) {
            let old = hash(1, key, old);
            store.fingerprint = store.fingerprint.wrapping_sub(old);
        }
        store.rows.delete(key);
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        let keys: Vec<Vec<u8>> = {
            let store = self.0.lock();
            let rows = store.rows.state.range(from.to_vec()..to.to_vec());
            rows.map(|(key, _)| key.clone()).collect()
        };
        keys.iter().for_each(|key| self.delete(key));
    }

    fn append_event(&mut self, offset: u64, record: &[u8]) {
        let mut store = self.0.lock();
        let new = hash(2, &offset.to_be_bytes(), record);
        store.fingerprint = store.fingerprint.wrapping_add(new);
        store.rows.append_event(offset, record);
    }

    fn purge_events_below(&mut self, offset: u64) {
        let mut store = self.0.lock();
        let gone = store.rows.events.range(..offset);
        let gone = gone.fold(0_u64, |sum, (offset, record)| {
            sum.wrapping_add(hash(2, &offset.to_be_bytes(), record))
        });
        store.fingerprint = store.fingerprint.wrapping_sub(gone);
        store.rows.purge_events_below(offset);
    }
}

impl StateStandIn for Shared {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        let rows: Vec<(Vec<u8>, Vec<u8>)> = {
            let store = self.0.lock();
            let rows = store.rows.state.range(prefix.to_vec()..);
            rows.take_while(|(key, _)| key.starts_with(prefix))
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        };
        // No lock is held, because `visit` may use this store.
        for (key, value) in rows {
            visit(&key, &value);
        }
    }

    fn events(&self, from: u64, max: usize) -> Vec<(u64, Bytes)> {
        let mut store = self.0.lock();
        let events = store.rows.events.range(from..).take(max);
        let events = events.map(|(offset, record)| (*offset, Bytes::copy_from_slice(record)));
        let events = Vec::from_iter(events);
        store.events_read += events.len();
        events
    }
}
