//! Completes the moves of regions in a restored shard that is empty, or older than the others.
//!
//! `shard map ─► **restored moves** ─► seals, open`. No node repeats a finished move, and a node is
//! ready only when its shards show each move.

use prost::Message as _;

use crate::regions::RegionMetadata;
use crate::store::{Reads, Writes};
use crate::{FenceCatalog, ShardState, keys, log, stored_outline};

/// Lets `shard` show the moves in `map`. `is_open` tells whether the shard with a name has imported
/// its region. Returns the regions that were sealed or are settled, for [`drop_moved`].
pub fn complete_moves(
    (shard, store): (&str, &dyn Reads),
    map: &log::ShardMap,
    is_open: &dyn Fn(&str) -> bool,
    writes: &mut dyn Writes,
) -> Vec<String> {
    let before = stored_outline(store);
    let mut regions = RegionMetadata::restore(&before);
    let (mut sealed, mut opens) = (Vec::new(), false);
    for region in map.regions.iter().filter(|of| !of.sources.is_empty()) {
        let name = &region.name;
        let is_source = region.sources.iter().any(|source| source == shard)
            && !regions.taken_back().contains(name);
        if region.removed {
            if is_source {
                regions.take_back(name);
            }
        } else if region.settled || is_open(name) {
            opens |= name == shard;
            let seal = log::SealRegion {
                region: name.clone(),
                roots: map.roots.clone(),
                part: region.part.clone(),
            };
            // An older shard may have the seal, but not the drop, which no node repeats.
            if is_source && (regions.seal(seal, before.next_offset) || region.settled) {
                sealed.push(name.clone());
            }
        }
    }
    let mut after = before.clone();
    regions.save(&mut after);
    after.open |= opens;
    if after != before {
        writes.put(keys::META, &after.encode_to_vec());
    }
    sealed
}

/// Deletes the devices and retained messages of `sealed` regions, which no erasure would reach.
pub fn drop_moved((shard, store): (&str, &dyn Reads), sealed: &[String], writes: &mut dyn Writes) {
    if sealed.is_empty() {
        return;
    }
    let mut state = ShardState::restore(shard, FenceCatalog::default(), store);
    for region in sealed {
        state.drop_region(region, writes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    #[test]
    fn an_empty_or_older_shard_gets_only_the_finished_moves() {
        let regions = ["settled", "open", "moving"].map(|name| log::Region {
            name: name.to_owned(),
            sources: vec!["default-0".to_owned()],
            settled: name == "settled",
            ..Default::default()
        });
        let mut map = log::ShardMap {
            roots: vec!["gps".to_owned()],
            default_shards: 1,
            regions: regions.into(),
        };
        let fitted = |shard: &str, map: &log::ShardMap, store: &mut MemoryStore| {
            let sealed = complete_moves((shard, &store.clone()), map, &|of| of == "open", store);
            drop_moved((shard, &store.clone()), &sealed, store);
            ShardState::restore(shard, FenceCatalog::default(), &*store)
        };
        assert!(fitted("settled", &map, &mut MemoryStore::default()).is_open());
        assert!(!fitted("moving", &map, &mut MemoryStore::default()).is_open());
        let mut source = MemoryStore::default();
        for is_removed in [false, true] {
            map.regions[0].removed = is_removed;
            let state = fitted("default-0", &map, &mut source);
            let topics = ["gps/settled/van", "gps/open/van", "gps/moving/van"];
            let sealed = topics.map(|topic| state.is_topic_sealed(topic));
            assert_eq!(sealed, [!is_removed, true, false]);
        }
        let mut to_drop = |map: &log::ShardMap| {
            complete_moves(
                ("default-0", &source.clone()),
                map,
                &|of| of == "open",
                &mut source,
            )
        };
        assert_eq!(to_drop(&map), [""; 0]);
        map.regions[1].settled = true;
        assert_eq!(to_drop(&map), ["open"]);
    }
}
