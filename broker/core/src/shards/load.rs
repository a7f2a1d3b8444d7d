//! Counts the work that this node does as the leader of a shard.
//!
//! `judge, leader ─► **load** ─► the status of the node ─► balance, advice`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Regions that are counted between two calls of [`LoadCounter::take`]. Clients choose the names. A
/// busy region is nearly always among the first ones.
const REGIONS_MAX: usize = 128;
/// A longer name of a region is not counted.
const REGION_BYTES_MAX: usize = 64;

/// The work of a leader in some period.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct LoadCounts {
    /// Fixes that it has judged.
    pub fixes: u64,
    /// Bytes that it has appended to the log.
    pub bytes: u64,
    /// The fixes by region. Empty unless the shard is a default shard.
    pub regions: BTreeMap<String, u64>,
}

/// The work of this node for one shard.
#[derive(Debug)]
pub struct LoadCounter {
    counts: Mutex<LoadCounts>,
    counts_regions: bool,
    /// The fixes of earlier periods. It changes only under the lock of `counts`.
    taken_fixes: AtomicU64,
}

impl LoadCounter {
    pub(super) fn new(shard: &str) -> Self {
        LoadCounter {
            counts: Mutex::default(),
            taken_fixes: AtomicU64::new(0),
            // No region may have such a name.
            counts_regions: shard.starts_with("default-"),
        }
    }

    pub(crate) fn add_fixes(&self, region: &str, fixes: usize) {
        let (mut counts, fixes) = (self.counts.lock(), fixes as u64);
        counts.fixes += fixes;
        if !self.counts_regions {
            return;
        }
        if let Some(known) = counts.regions.get_mut(region) {
            *known += fixes;
        } else if counts.regions.len() < REGIONS_MAX && region.len() <= REGION_BYTES_MAX {
            counts.regions.insert(region.to_owned(), fixes);
        }
    }

    pub(super) fn add_bytes(&self, bytes: usize) {
        self.counts.lock().bytes += bytes as u64;
    }

    /// Returns the work since the last call.
    pub fn take(&self) -> LoadCounts {
        let mut counts = self.counts.lock();
        self.taken_fixes.fetch_add(counts.fixes, Ordering::Relaxed);
        std::mem::take(&mut *counts)
    }

    /// The fixes since the start of the node.
    pub fn fixes_total(&self) -> u64 {
        let counts = self.counts.lock();
        counts.fixes + self.taken_fixes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_shard_counts_a_limited_number_of_regions() {
        let counter = LoadCounter::new("default-0");
        for region in 0..1000 {
            counter.add_fixes("oulu", 2);
            counter.add_fixes(&region.to_string(), 1);
        }
        let counts = counter.take();
        assert_eq!((counts.fixes, counts.regions["oulu"]), (3000, 2000));
        assert_eq!(counts.regions.len(), REGIONS_MAX);
        assert_eq!(counter.take(), LoadCounts::default());
    }
}
