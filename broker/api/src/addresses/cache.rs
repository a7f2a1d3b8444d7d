//! The addresses that this node has looked up.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use meridian_geo_engine::Coordinate;

/// Cells in a degree. A cell is about 11 m long, which is the error of a good receiver.
const CELLS_PER_DEGREE: f64 = 10_000.0;
/// Addresses in the cache.
const ADDRESSES_MAX: usize = 20_000;
const ADDRESS_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The positions that share one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct AddressCell {
    indexes: [i32; 2],
    /// Hash of the caller's tenant. In a shared cell, a quick answer would tell a tenant where the
    /// vehicles of another one have been.
    tenant: u64,
}

impl AddressCell {
    pub(super) fn around(at: Coordinate, tenant: Option<&str>) -> Self {
        let index = |degrees: f64| (degrees * CELLS_PER_DEGREE).round() as i32;
        let mut hasher = DefaultHasher::new();
        tenant.hash(&mut hasher);
        AddressCell {
            indexes: [at.lon_deg(), at.lat_deg()].map(index),
            tenant: hasher.finish(),
        }
    }

    /// Longitude and latitude.
    pub(super) fn centre(self) -> [f64; 2] {
        self.indexes
            .map(|index| f64::from(index) / CELLS_PER_DEGREE)
    }
}

/// The answer for each cell, with its time. The answer `None` says that the cell has no address.
#[derive(Default)]
pub(super) struct AddressCache(HashMap<AddressCell, (Instant, Option<String>)>);

impl AddressCache {
    pub(super) fn get(&self, cell: AddressCell, now: Instant) -> Option<Option<String>> {
        let (found_at, address) = self.0.get(&cell)?;
        (now < *found_at + ADDRESS_LIFETIME).then(|| address.clone())
    }

    /// A full cache drops its older half.
    pub(super) fn insert(&mut self, cell: AddressCell, address: Option<String>, now: Instant) {
        if self.0.len() >= ADDRESSES_MAX {
            let mut times: Vec<Instant> = self.0.values().map(|(time, _)| *time).collect();
            let median = *times.select_nth_unstable(ADDRESSES_MAX / 2).1;
            self.0.retain(|_, (time, _)| *time > median);
        }
        self.0.insert(cell, (now, address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leaves_the_cache_after_a_day_or_as_one_of_the_older_ones() {
        let (mut cache, start) = (AddressCache::default(), Instant::now());
        let cell = |number: usize| AddressCell {
            indexes: [number as i32, 0],
            tenant: 0,
        };
        for number in 0..=ADDRESSES_MAX {
            let now = start + Duration::from_millis(number as u64);
            cache.insert(cell(number), None, now);
        }
        assert_eq!(cache.0.len(), ADDRESSES_MAX / 2);
        assert_eq!(cache.get(cell(0), start), None);
        assert_eq!(cache.get(cell(ADDRESSES_MAX), start), Some(None));
        let later = start + 2 * ADDRESS_LIFETIME;
        assert_eq!(cache.get(cell(ADDRESSES_MAX), later), None);
    }
}
