//! Parts of regions: subsets of a region's devices, chosen by hash.
//!
//! Several shards share a region that is too large for one. `gps/oulu/truck-7/…` belongs to the
//! shard with the hash of `truck-7` in its part.

use meridian_geo_engine::device_name;

use crate::log::{Part, Region};

/// The hash by which the shards of a region share its devices. Clients are assigned by the hash of
/// their client id. Each bit depends on every byte, so that names that differ only in their last
/// digit are spread too.
#[must_use]
pub fn hash_of(device: &str) -> u32 {
    // FNV-1a, followed by the finalizer of MurmurHash3.
    let mut hash = device.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    u32::try_from((hash ^ (hash >> 33)) >> 32).expect("the upper half")
}

/// Name of the region, also if `region` is only a part of it.
#[must_use]
pub fn region_of(region: &Region) -> &str {
    match &region.part {
        Some(part) => &part.region,
        None => &region.name,
    }
}

/// Whether the shard of `region` began with the whole region. Later parts may have taken devices
/// from it.
#[must_use]
pub fn is_whole(region: &Region) -> bool {
    let part = region.part.as_ref();
    part.is_none_or(|part| part.first_hash == 0 && part.last_hash == u32::MAX)
}

/// Name of a region, or of a part of one, for operators.
#[must_use]
pub fn label_of(region: &Region) -> &str {
    match is_whole(region) {
        true => region_of(region),
        false => &region.name,
    }
}

/// The whole region `name`, for a shard that cannot have the name of the region.
pub(crate) fn whole(name: &str) -> Part {
    Part {
        region: name.to_owned(),
        first_hash: 0,
        last_hash: u32::MAX,
    }
}

/// Whether `device` of `region` belongs to the region `name`, or to `part` if that is given.
pub(crate) fn is_of(name: &str, part: Option<&Part>, region: &str, device: &str) -> bool {
    match part {
        None => covers(name, region),
        Some(part) => {
            let hashes = part.first_hash..=part.last_hash;
            covers(&part.region, region) && hashes.contains(&hash_of(device_name(device)))
        }
    }
}

/// The part of `region` that remains without the parts in `gone`. Each of them took the upper half
/// of the remaining hashes.
pub(crate) fn left_of<'a>(region: &Region, gone: impl Iterator<Item = &'a Region>) -> Part {
    let mut left = region.part.clone().unwrap_or_else(|| whole(&region.name));
    for gone in gone.filter_map(|gone| gone.part.as_ref()) {
        left.last_hash = left.last_hash.min(gone.first_hash - 1);
    }
    left
}

/// The upper half of the hashes in `part`; `None` if it has only one.
pub(crate) fn upper_half(part: &Part) -> Option<Part> {
    let middle = part.first_hash + part.last_hash.checked_sub(part.first_hash)? / 2;
    (middle < part.last_hash).then(|| Part {
        first_hash: middle + 1,
        ..part.clone()
    })
}

/// Whether the shard of region `prefix` also serves `region`, if no longer prefix has a shard. A
/// prefix ends where the region's name ends, or before a `-`.
#[must_use]
pub fn covers(prefix: &str, region: &str) -> bool {
    region
        .strip_prefix(prefix)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_spread_devices_whatever_their_names_have_in_common() {
        for numbers in [0..1000, 1_000_000..1_001_000] {
            let upper = numbers.filter(|number| hash_of(&format!("truck-{number}")) >= 1 << 31);
            let upper = upper.count();
            assert!((430..570).contains(&upper), "{upper} of 1000");
        }
    }

    #[test]
    fn a_part_is_halved_until_it_has_one_hash() {
        let part = |first_hash, last_hash| Part {
            region: "us".to_owned(),
            first_hash,
            last_hash,
        };
        assert_eq!(
            upper_half(&part(0, u32::MAX)),
            Some(part(1 << 31, u32::MAX))
        );
        assert_eq!(upper_half(&part(6, 7)), Some(part(7, 7)));
        assert_eq!(upper_half(&part(7, 7)), None);
    }
}
