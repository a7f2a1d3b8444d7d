//! A map whose entries expire.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// With this many entries that have not expired, a new one is not kept.
const ENTRIES_MAX: usize = 20_000;

/// See the module.
pub(super) struct RecentMap<K, V> {
    lifetime: Duration,
    entries: HashMap<K, (V, Instant)>,
}

impl<K: Hash + Eq, V> RecentMap<K, V> {
    pub(super) fn new(lifetime: Duration) -> Self {
        RecentMap {
            lifetime,
            entries: HashMap::new(),
        }
    }

    /// The value, and the time that it has left.
    pub(super) fn get<Q>(&self, key: &Q, now: Instant) -> Option<(&V, Duration)>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let (value, end) = self.entries.get(key)?;
        (now < *end).then(|| (value, *end - now))
    }

    pub(super) fn insert(&mut self, key: K, value: V, now: Instant) {
        if self.entries.len() >= ENTRIES_MAX {
            self.entries.retain(|_, (_, end)| now < *end);
        }
        if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(&key) {
            self.entries.insert(key, (value, now + self.lifetime));
        }
    }

    pub(super) fn remove<Q>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.entries.remove(key);
    }
}
