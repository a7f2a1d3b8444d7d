//! The shard and the region in which a node without all replicas has last found each device.
//!
//! `crossing ─► **places** ─► the next fixes`, which then need no search. A place is only a
//! presumption: the leader of the shard checks it. So hashes suffice, and any place may be lost.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::router::ShardIndex;

/// Number of parts with a lock of their own.
const PARTS: usize = 16;
/// Number of devices in one generation of a part. The latest 800,000 devices are remembered, in at
/// most 36 MB.
const GENERATION_DEVICES_MAX: usize = 50_000;
/// Stands for the place of a device whose messages have not given it a state.
const STATELESS: u64 = 0;

/// A shard, and a region in it.
pub(super) type ShardRegion<'a> = (ShardIndex, &'a str);

/// See the module.
#[derive(Debug, Default)]
pub struct DevicePlaces {
    /// Each fix asks, so a node with all replicas needs no lock for its answer.
    is_used: AtomicBool,
    parts: [Mutex<Generations>; PARTS],
}

/// The hashes of the places, by the hashes of the devices' keys.
#[derive(Debug, Default)]
struct Generations {
    newer: HashMap<u64, u64>,
    older: HashMap<u64, u64>,
}

impl Generations {
    fn get(&mut self, device: u64) -> Option<u64> {
        if let Some(place) = self.newer.get(&device) {
            return Some(*place);
        }
        let place = self.older.remove(&device)?;
        self.set(device, place);
        Some(place)
    }

    fn set(&mut self, device: u64, place: u64) {
        self.older.remove(&device);
        if self.newer.len() >= GENERATION_DEVICES_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(device, place);
    }
}

impl DevicePlaces {
    /// Whether a device was last found in `place`; `None` if it is not remembered.
    pub(super) fn is_in(&self, device: &str, place: ShardRegion<'_>) -> Option<bool> {
        let known = self.with_used(device, Generations::get)??;
        Some(known == hash(place))
    }

    pub(super) fn has(&self, device: &str) -> bool {
        self.with_used(device, Generations::get).flatten().is_some()
    }

    /// Notes that the state of a device is in `place`.
    pub(super) fn found(&self, device: &str, place: ShardRegion<'_>) {
        self.is_used.store(true, Ordering::Release);
        self.with_used(device, |part, device| part.set(device, hash(place)));
    }

    /// Notes that the next message of a device is to create its state in `place`. If an earlier one
    /// has failed to, nothing is presumed: the leader would return each message.
    pub(super) fn expected(&self, device: &str, place: ShardRegion<'_>) {
        self.is_used.store(true, Ordering::Release);
        self.with_used(device, |part, device| {
            let presumed = part.get(device).map_or(hash(place), |_| STATELESS);
            part.set(device, presumed);
        });
    }

    pub(super) fn forget(&self, device: &str) {
        self.with_used(device, |part, device| {
            part.newer.remove(&device);
            part.older.remove(&device);
        });
    }

    /// Calls `work` with the part and the hash of a device, unless no place was ever noted.
    fn with_used<T>(
        &self,
        device: &str,
        work: impl FnOnce(&mut Generations, u64) -> T,
    ) -> Option<T> {
        self.is_used.load(Ordering::Acquire).then(|| {
            let device = hash(device);
            work(&mut self.parts[device as usize % PARTS].lock(), device)
        })
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_gets_no_state_is_presumed_only_once() {
        let (places, hel) = (DevicePlaces::default(), (ShardIndex(3), "hel"));
        assert_eq!(places.is_in("bus", hel), None);
        places.expected("bus", hel);
        assert_eq!(places.is_in("bus", hel), Some(true));
        assert_eq!(places.is_in("bus", (ShardIndex(3), "tku")), Some(false));
        places.expected("bus", hel);
        assert_eq!(places.is_in("bus", hel), Some(false));
        places.found("bus", hel);
        assert_eq!(places.is_in("bus", hel), Some(true));
        places.forget("bus");
        assert!(!places.has("bus"));
    }

    #[test]
    fn only_devices_that_have_not_published_for_long_are_forgotten() {
        let mut part = Generations::default();
        for device in 0..3 * GENERATION_DEVICES_MAX as u64 {
            part.set(device, 7);
            assert_eq!(part.get(0), Some(7));
        }
        assert_eq!(part.get(1), None);
        assert!(part.newer.len() + part.older.len() <= 2 * GENERATION_DEVICES_MAX);
    }
}
