//! The shard map in the state of the meta group: regions get shards, are split, and lose them.

use std::collections::BTreeSet;

use super::{MetaReply, MetaState};
use crate::log;
use crate::part::{covers, is_whole, left_of, region_of, upper_half, whole};

/// Why the shard of a region cannot be removed, even if it is empty.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unremovable {
    /// There is no such shard.
    #[error("region {0} does not have its own shard: see `meridian region list`")]
    Unknown(String),
    /// It has only some devices of the region.
    #[error("{0} is a part of region {1}, and parts cannot be joined again")]
    Part(String, String),
    /// Others have some devices of the region.
    #[error("region {region} was split, and its parts cannot be joined again: {parts}")]
    Split {
        /// The region.
        region: String,
        /// The shards with the other devices.
        parts: String,
    },
    /// Some members do not use it yet.
    #[error(
        "not all nodes use the shard of region {0} yet: wait until `meridian region list` shows it as settled, which \
         needs all nodes of the cluster"
    )]
    Moving(String),
}

impl MetaState {
    /// The first shard map is final: shards are never renamed, and a changed file moves no topics.
    pub(super) fn found_map(&mut self, map: &log::ShardMap) -> MetaReply {
        self.map.get_or_insert_with(|| map.clone());
        MetaReply::Done
    }

    pub(super) fn settle_region(&mut self, name: &str) -> MetaReply {
        let regions = self.map.iter_mut().flat_map(|map| &mut map.regions);
        for region in regions.filter(|region| region.name == name) {
            region.settled = true;
        }
        MetaReply::Done
    }

    pub(super) fn add_region(&mut self, region: &log::Region) -> MetaReply {
        if self.region(&region.name).is_some() {
            return MetaReply::Done;
        }
        let name = self.next_shard_of(&region.name);
        let added = log::Region {
            part: (name != region.name).then(|| whole(&region.name)),
            name,
            sources: self.shards_without(&region.name),
            founders: region.founders.clone(),
            ..Default::default()
        };
        let Some(map) = &mut self.map else {
            return MetaReply::NoMap;
        };
        map.regions.push(added);
        MetaReply::Done
    }

    /// The shards that have the topics of `region` if it has no shard of its own: those of the
    /// region with the longest prefix of its name, or else the default shards.
    fn shards_without(&self, region: &str) -> Vec<String> {
        let staying = self.regions().filter(|known| !known.removing);
        let before = staying.clone().map(region_of);
        let before = before.filter(|known| covers(known, region));
        match before.max_by_key(|name| name.len()) {
            // The parts of that region are among them.
            Some(before) => {
                let parts = staying.filter(|known| region_of(known) == before);
                parts.map(|known| known.name.clone()).collect()
            }
            None => {
                let count = self.map.as_ref().map_or(0, |map| map.default_shards);
                (0..count)
                    .map(|number| format!("default-{number}"))
                    .collect()
            }
        }
    }

    /// Name of the next shard for the whole `region`. A shard never gets the name of a removed one,
    /// because the cursors of sinks and sessions and the identities of events contain the name.
    #[must_use]
    pub fn next_shard_of(&self, region: &str) -> String {
        let regions = self.map.iter().flat_map(|map| &map.regions);
        let removed = regions.filter(|known| known.removed && region_of(known) == region);
        match removed.count() {
            0 => region.to_owned(),
            // Names of parts end with hexadecimal digits.
            count => format!("{region}#r{}", count + 1),
        }
    }

    pub(super) fn remove_region(&mut self, step: &log::RemoveRegion) -> MetaReply {
        let is_removable = self.removable(&step.name).is_ok();
        let regions = self.map.iter_mut().flat_map(|map| &mut map.regions);
        let mut present = regions.filter(|region| !region.removed);
        let Some(region) = present.find(|region| region.name == step.name) else {
            return MetaReply::Done;
        };
        if step.done {
            region.removed = true;
            region.removing = false;
            region.founders.clear();
            self.placements.remove(&step.name);
        } else {
            region.removing = is_removable && !step.cancelled;
        }
        MetaReply::Done
    }

    /// Returns the region whose shard can be removed if it holds nothing. `name` is that of the
    /// region or of its shard.
    ///
    /// # Errors
    /// [`Unremovable`].
    pub fn removable(&self, name: &str) -> Result<&log::Region, Unremovable> {
        let mut regions = self.regions();
        let found = self
            .region(name)
            .or_else(|| regions.find(|region| region.name == name));
        let region = found.ok_or_else(|| Unremovable::Unknown(name.to_owned()))?;
        let of = region_of(region).to_owned();
        if !is_whole(region) {
            return Err(Unremovable::Part(region.name.clone(), of));
        }
        let parts = self
            .regions()
            .filter(|part| region_of(part) == of && part.name != region.name);
        let parts: Vec<&str> = parts.map(|part| part.name.as_str()).collect();
        if !parts.is_empty() {
            let parts = parts.join(", ");
            return Err(Unremovable::Split { region: of, parts });
        }
        match region.settled {
            true => Ok(region),
            false => Err(Unremovable::Moving(of)),
        }
    }

    /// The shards that take back what is left of a removed one: those that have its topics from
    /// then on, and those that had them before it.
    #[must_use]
    pub fn shards_after(&self, removed: &log::Region) -> Vec<String> {
        let mut shards = self.shards_without(region_of(removed));
        let regions = self.map.iter().flat_map(|map| &map.regions);
        let gone: BTreeSet<&str> = regions
            .filter(|region| region.removed)
            .map(|region| region.name.as_str())
            .collect();
        let sources = removed.sources.iter();
        shards.extend(
            sources
                .filter(|source| !gone.contains(source.as_str()))
                .cloned(),
        );
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    pub(super) fn split_shard(&mut self, split: &log::SplitShard) -> MetaReply {
        let part = self.next_part(&split.name);
        let (Some(part), Some(map)) = (part, &mut self.map) else {
            return MetaReply::NoMap;
        };
        // The split may already be under way.
        if map.regions.iter().all(|region| region.name != part.name) {
            map.regions.push(log::Region {
                founders: split.founders.clone(),
                ..part
            });
        }
        MetaReply::Done
    }

    /// The part that the region's shard `name` gives to a new shard in a split: half of the devices
    /// that it still has. Returns the same part until that split is complete. `None` if there is no
    /// such shard, or too little left to halve.
    #[must_use]
    pub fn next_part(&self, name: &str) -> Option<log::Region> {
        let mut regions = self.regions();
        let of = regions.find(|region| region.name == name && !region.removing)?;
        let is_given = |part: &&log::Region| !is_whole(part) && part.sources == [name];
        let given = self.regions().filter(is_given);
        if let Some(part) = given.clone().find(|part| !part.settled) {
            return Some(part.clone());
        }
        let part = upper_half(&left_of(of, given))?;
        // The name ends with the first hash of the part, which no other part of the region shares.
        // A topic name contains no `#` [MQTT-3.3.2-2], so no region has such a name.
        let begins = format!("{:08x}", part.first_hash);
        let name = format!("{}#{}", part.region, begins.trim_end_matches('0'));
        Some(log::Region {
            name,
            sources: vec![of.name.clone()],
            part: Some(part),
            ..Default::default()
        })
    }

    /// The shard map; `None` until the cluster's first node has set it.
    #[must_use]
    pub fn map(&self) -> Option<&log::ShardMap> {
        self.map.as_ref()
    }

    /// The regions and parts of regions with a shard, in the order in which they were added.
    pub fn regions(&self) -> impl Iterator<Item = &log::Region> + Clone {
        let regions = self.map.iter().flat_map(|map| &map.regions);
        regions.filter(|region| !region.removed)
    }

    /// The region `name`, if it has a shard.
    #[must_use]
    pub fn region(&self, name: &str) -> Option<&log::Region> {
        let mut regions = self.regions();
        regions.find(|region| is_whole(region) && region_of(region) == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fences::FenceCatalog;
    use crate::store::MemoryStore;

    fn found(regions: &[&str]) -> log::MetaEntry {
        let region = |name: &&str| log::Region {
            name: (*name).to_owned(),
            settled: true,
            ..Default::default()
        };
        log::MetaEntry {
            found_map: Some(log::ShardMap {
                roots: vec!["gps".to_owned()],
                default_shards: 2,
                regions: regions.iter().map(region).collect(),
            }),
            ..Default::default()
        }
    }

    fn add(name: &str) -> log::MetaEntry {
        log::MetaEntry {
            add_region: Some(log::Region {
                name: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn a_region_comes_from_its_longest_prefix_or_from_the_default_shards_and_is_added_once() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        assert_eq!(meta.apply(&add("hel"), &mut store), MetaReply::NoMap);
        meta.apply(&found(&["us"]), &mut store);
        meta.apply(&found(&["another"]), &mut store);
        for name in ["us-east", "us-east-nyc", "hel", "usa", "hel"] {
            assert_eq!(meta.apply(&add(name), &mut store), MetaReply::Done);
        }
        let settle = log::MetaEntry {
            settle_region: "hel".to_owned(),
            ..Default::default()
        };
        meta.apply(&settle, &mut store);
        let read_back = MetaState::restore(&store, FenceCatalog::default());
        assert_eq!(read_back.map(), meta.map());
        let defaults = ["default-0", "default-1"].as_slice();
        let expected: [(&str, &[&str], bool); 5] = [
            ("us", &[], true),
            ("us-east", &["us"], false),
            ("us-east-nyc", &["us-east"], false),
            ("hel", defaults, true),
            ("usa", defaults, false),
        ];
        let map = meta.map().unwrap();
        for (region, (name, sources, settled)) in map.regions.iter().zip(expected) {
            assert_eq!(
                (&*region.name, region.settled),
                (name, settled),
                "the order is that of the adding"
            );
            assert_eq!(region.sources, sources);
        }
        assert_eq!(map.regions.len(), 5);
    }

    #[test]
    fn a_shard_is_split_in_half_once_however_often_the_command_repeats() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us"]), &mut store);
        let mut split = |name: &str, settles: bool| {
            let split = log::MetaEntry {
                split_shard: Some(log::SplitShard {
                    name: name.to_owned(),
                    founders: Vec::new(),
                }),
                ..Default::default()
            };
            let reply = meta.apply(&split, &mut store);
            let last = meta.map().unwrap().regions.last().unwrap().clone();
            if settles {
                let settle = log::MetaEntry {
                    settle_region: last.name.clone(),
                    ..Default::default()
                };
                meta.apply(&settle, &mut store);
            }
            (reply, last)
        };
        for nothing in ["default-0", "eu"] {
            assert_eq!(split(nothing, false).0, MetaReply::NoMap);
        }
        let given = |region: &log::Region| {
            let part = region.part.as_ref().unwrap();
            let source = region.sources.join(", ");
            let hashes = (part.first_hash, part.last_hash);
            (region.name.clone(), source, hashes)
        };
        let expected = |name: &str, source: &str, first, last| {
            (name.to_owned(), source.to_owned(), (first, last))
        };
        let (_, first) = split("us", false);
        assert_eq!(given(&first), expected("us#8", "us", 1 << 31, u32::MAX));
        assert_eq!(split("us", true).1, first, "it is under way");
        let (_, second) = split("us", true);
        let lower = expected("us#4", "us", 1 << 30, (1 << 31) - 1);
        assert_eq!(given(&second), lower);
        let (_, third) = split("us#8", true);
        assert_eq!(given(&third), expected("us#c", "us#8", 3 << 30, u32::MAX));
        // A region that is added later comes from all parts.
        meta.apply(&add("us-east"), &mut store);
        let east = meta.map().unwrap().regions.last().unwrap();
        assert_eq!(east.sources, ["us", "us#8", "us#4", "us#c"]);
    }

    fn settle(name: &str) -> log::MetaEntry {
        log::MetaEntry {
            settle_region: name.to_owned(),
            ..Default::default()
        }
    }

    fn remove(name: &str, cancelled: bool, done: bool) -> log::MetaEntry {
        log::MetaEntry {
            remove_region: Some(log::RemoveRegion {
                name: name.to_owned(),
                cancelled,
                done,
            }),
            ..Default::default()
        }
    }

    #[test]
    fn a_removed_region_keeps_its_place_and_gets_a_shard_with_another_name() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us"]), &mut store);
        for name in ["us-east", "oulu"] {
            meta.apply(&add(name), &mut store);
            meta.apply(&settle(name), &mut store);
        }
        meta.apply(&remove("us-east", false, false), &mut store);
        let leaving = meta.region("us-east").unwrap().clone();
        assert!(leaving.removing);
        assert_eq!(meta.shards_after(&leaving), ["us"]);
        meta.apply(&remove("us-east", true, false), &mut store);
        assert!(
            !meta.region("us-east").unwrap().removing,
            "it was not empty"
        );
        meta.apply(&remove("us-east", false, false), &mut store);
        meta.apply(&remove("us-east", false, true), &mut store);
        assert_eq!(meta.region("us-east"), None);
        for _ in 0..2 {
            meta.apply(&add("us-east"), &mut store);
        }
        let again = meta.region("us-east").unwrap().clone();
        assert_eq!((&*again.name, region_of(&again)), ("us-east#r2", "us-east"));
        assert_eq!(again.sources, ["us"]);
        let all = &meta.map().unwrap().regions;
        let names: Vec<&str> = all.iter().map(|region| region.name.as_str()).collect();
        assert_eq!(names, ["us", "us-east", "oulu", "us-east#r2"]);
        assert_eq!(
            MetaState::restore(&store, FenceCatalog::default()).map(),
            meta.map()
        );
        // The region that has the same single source is no part of it.
        let part = meta.next_part("us").unwrap();
        assert_eq!(part.name, "us#8");
    }

    #[test]
    fn a_region_whose_topics_moved_to_a_shorter_name_returns_there_and_to_its_old_shards() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["hel"]), &mut store);
        for name in ["us-east", "us"] {
            meta.apply(&add(name), &mut store);
            meta.apply(&settle(name), &mut store);
        }
        let mut after = |name: &str| {
            meta.apply(&remove(name, false, false), &mut store);
            let after = meta.shards_after(meta.region(name).unwrap());
            meta.apply(&remove(name, true, false), &mut store);
            after.join(" ")
        };
        assert_eq!(after("hel"), "default-0 default-1", "it had no other shard");
        assert_eq!(after("us"), "default-0 default-1");
        assert_eq!(after("us-east"), "default-0 default-1 us");
    }

    #[test]
    fn a_shard_that_other_shards_depend_on_is_not_removed() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us", "hel"]), &mut store);
        meta.apply(&add("oulu"), &mut store);
        let split = log::MetaEntry {
            split_shard: Some(log::SplitShard {
                name: "us".to_owned(),
                founders: Vec::new(),
            }),
            ..Default::default()
        };
        meta.apply(&split, &mut store);
        let refused = |name: &str| meta.removable(name).unwrap_err();
        assert_eq!(refused("tku"), Unremovable::Unknown("tku".to_owned()));
        assert_eq!(refused("oulu"), Unremovable::Moving("oulu".to_owned()));
        assert!(matches!(refused("us#8"), Unremovable::Part(..)));
        assert!(matches!(refused("us"), Unremovable::Split { .. }));
        assert_eq!(meta.removable("hel").unwrap().name, "hel");
        for name in ["us", "oulu", "tku"] {
            meta.apply(&remove(name, false, false), &mut store);
        }
        assert!(meta.regions().all(|region| !region.removing));
    }
}
