//! The suppressed fixes of the devices of a shard, in buckets that the leader notes in turns.

use std::collections::BTreeMap;
use std::ops::Range;

use meridian_geo_engine::Suppressed;

use crate::part::hash_of;

/// Number of the buckets. A device is always in the same one, by a hash of its key.
pub const SEEN_BUCKETS: usize = 120;

/// By device: the fixes that were acknowledged without an entry since its last entry.
#[derive(Debug)]
pub(super) struct PendingFixes(Vec<BTreeMap<String, Suppressed>>);

impl Default for PendingFixes {
    fn default() -> Self {
        PendingFixes(vec![BTreeMap::new(); SEEN_BUCKETS])
    }
}

impl PendingFixes {
    pub(super) fn get(&self, device: &str) -> Option<&Suppressed> {
        self.0[bucket_of(device)].get(device)
    }

    pub(super) fn insert(&mut self, device: &str, fixes: Suppressed) {
        self.0[bucket_of(device)].insert(device.to_owned(), fixes);
    }

    pub(super) fn remove(&mut self, device: &str) -> Option<Suppressed> {
        self.0[bucket_of(device)].remove(device)
    }

    /// Removes one device of `buckets`. Behind the last bucket, the numbers begin again.
    pub(super) fn pop(&mut self, mut buckets: Range<usize>) -> Option<(String, Suppressed)> {
        buckets.find_map(|bucket| self.0[bucket % SEEN_BUCKETS].pop_first())
    }

    pub(super) fn device_count(&self) -> usize {
        self.0.iter().map(BTreeMap::len).sum()
    }
}

fn bucket_of(device: &str) -> usize {
    // The lowest bits decide when a track writes its blocks, and should differ in each bucket.
    (hash_of(device) >> 9) as usize % SEEN_BUCKETS
}
