//! A region that gets a shard of its own: the seal in its old shards, and the import into the new
//! one.
//!
//! `old shard: seal ─► **export** ─► own shard: **import** ─► open ─► old shard: drop`. After the
//! seal, the region's state in the old shard no longer changes, so every export gives the same
//! result, on any node. Sessions do not move: existing ones stay in the old shard until they end,
//! new ones begin in the new shard.

use std::collections::BTreeMap;

use crate::epoch::EPOCHS_APART;
use crate::log;
use crate::part::is_of;

/// The part of the shard's metadata that is about regions.
#[derive(Debug, Default)]
pub(crate) struct RegionMetadata {
    seals: Vec<log::Seal>,
    imported: BTreeMap<String, log::Imported>,
    open: bool,
    /// Removed shards whose topics belong to this shard again.
    taken_back: Vec<String>,
}

impl RegionMetadata {
    pub(crate) fn restore(meta: &log::ShardMeta) -> Self {
        RegionMetadata {
            seals: meta.seals.clone(),
            imported: meta.imported.clone(),
            open: meta.open,
            taken_back: meta.taken_back.clone(),
        }
    }

    pub(crate) fn save(&self, meta: &mut log::ShardMeta) {
        meta.seals.clone_from(&self.seals);
        meta.imported.clone_from(&self.imported);
        meta.open = self.open;
        meta.taken_back.clone_from(&self.taken_back);
    }

    /// Seals a region: the shard accepts nothing more for it. `offset` is that of the next event.
    /// Returns false if the region was sealed before.
    pub(crate) fn seal(&mut self, seal: log::SealRegion, offset: u64) -> bool {
        let is_new = self.seal_of(&seal.region).is_none();
        if is_new {
            self.seals.push(log::Seal {
                region: seal.region,
                roots: seal.roots,
                part: seal.part,
                offset,
            });
        }
        is_new
    }

    /// Panics if a region is sealed twice, or if the seals are not in the order of their offsets.
    /// `next` is the offset of the next event.
    pub(crate) fn check(&self, next: u64) {
        let mut regions: Vec<&str> = self.seals.iter().map(|seal| &*seal.region).collect();
        regions.sort_unstable();
        assert!(
            regions.is_sorted_by(|one, other| one < other),
            "{regions:?}"
        );
        let offsets = self.seals.iter().map(|seal| seal.offset);
        let offsets: Vec<u64> = offsets.chain([next]).collect();
        assert!(offsets.is_sorted(), "the offsets of seals: {offsets:?}");
    }

    pub(crate) fn has_sealed(&self) -> bool {
        !self.seals.is_empty()
    }

    /// The seal of exactly this region.
    pub(crate) fn seal_of(&self, region: &str) -> Option<&log::Seal> {
        self.seals.iter().find(|seal| seal.region == region)
    }

    /// The most recent seal.
    pub(crate) fn last_seal(&self) -> Option<&log::Seal> {
        self.seals.last()
    }

    /// The sealed region that `device` of `region` left with, if it has left. The first matching
    /// seal counts: devices that were still here when a shorter name was sealed belong to the shard
    /// of the longer name.
    pub(crate) fn left_with(&self, region: &str, device: &str) -> Option<&str> {
        let mut seals = self.seals.iter();
        let seal = seals.find(|seal| is_of(&seal.region, seal.part.as_ref(), region, device))?;
        Some(&seal.region)
    }

    /// The sealed region that `topic` left with, if it has left.
    pub(crate) fn topic_left_with(&self, topic: &str) -> Option<&str> {
        let seal = self.seals.iter().find(|seal| is_topic_of(seal, topic))?;
        Some(&seal.region)
    }

    /// Whether the shard accepts nothing more for `device` in `region`.
    pub(crate) fn is_sealed(&self, region: &str, device: &str) -> bool {
        self.left_with(region, device).is_some()
    }

    /// Whether `topic` belongs to a sealed region.
    pub(crate) fn is_topic_sealed(&self, topic: &str) -> bool {
        self.topic_left_with(topic).is_some()
    }

    /// Accepts the next part of an import, and raises `epochs` above those of the source. Returns
    /// false if the part does not continue where the import from this source stands.
    pub(crate) fn import(&mut self, import: &log::ImportRegion, epochs: &mut u64) -> bool {
        let stands = self.imported.entry(import.source.clone()).or_default();
        if stands.complete || stands.upto != import.after {
            return false;
        }
        if let Some(last) = import.records.last() {
            stands.upto = last.key.clone();
        }
        stands.complete = import.complete;
        *epochs = (*epochs).max(import.epochs_above.saturating_add(EPOCHS_APART));
        if import.returns {
            return true;
        }
        let is_complete = |source: &String| {
            let imported = self.imported.get(source);
            imported.is_some_and(|imported| imported.complete)
        };
        self.open |= import.sources.iter().all(is_complete);
        true
    }

    pub(crate) fn imported(&self, source: &str) -> log::Imported {
        self.imported.get(source).cloned().unwrap_or_default()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open
    }

    /// Accepts the region of the removed shard `removed` again.
    pub(crate) fn take_back(&mut self, removed: &str) {
        self.seals.retain(|seal| seal.region != removed);
        self.taken_back.push(removed.to_owned());
    }

    pub(crate) fn taken_back(&self) -> &[String] {
        &self.taken_back
    }
}

/// Whether `topic` belongs to the sealed region.
fn is_topic_of(seal: &log::Seal, topic: &str) -> bool {
    let mut levels = topic.splitn(4, '/');
    let root = levels.next().unwrap_or_default();
    let Some(region) = levels.next() else {
        return false;
    };
    let device = levels.next().unwrap_or_default();
    seal.roots.iter().any(|known| known == root)
        && is_of(&seal.region, seal.part.as_ref(), region, device)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::part::hash_of;

    fn import(source: &str, after: &str, keys: &[&str], complete: bool) -> log::ImportRegion {
        let record = |key: &&str| log::StateRecord {
            key: (*key).to_owned().into(),
            value: Default::default(),
        };
        log::ImportRegion {
            source: source.to_owned(),
            after: after.to_owned().into(),
            records: keys.iter().map(record).collect(),
            complete,
            sources: vec!["default-0".to_owned(), "default-1".to_owned()],
            epochs_above: 7,
            returns: false,
        }
    }

    #[test]
    fn a_seal_applies_to_the_region_and_to_regions_with_its_name_as_prefix() {
        let mut regions = RegionMetadata::default();
        regions.seal(
            log::SealRegion {
                region: "us".to_owned(),
                roots: vec!["gps".to_owned()],
                part: None,
            },
            3,
        );
        for sealed in ["gps/us", "gps/us/d/position", "gps/us-east/d"] {
            assert!(regions.is_topic_sealed(sealed), "{sealed}");
        }
        for other in ["gps", "gps/usa/d", "other/us/d", "gps/eu/d"] {
            assert!(!regions.is_topic_sealed(other), "{other}");
        }
        assert!(regions.is_sealed("us-east", "d") && !regions.is_sealed("usa", "d"));
    }

    #[test]
    fn a_seal_of_a_part_is_for_its_devices_only() {
        let upper = log::Part {
            region: "us".to_owned(),
            first_hash: 1 << 31,
            last_hash: u32::MAX,
        };
        let seal = log::SealRegion {
            region: "us#2".to_owned(),
            roots: vec!["gps".to_owned()],
            part: Some(upper),
        };
        let mut regions = RegionMetadata::default();
        regions.seal(seal, 0);
        let mut sealed = 0;
        for number in 0..100 {
            let device = format!("d{number}");
            let is_sealed = regions.is_sealed("us-east", &device);
            assert_eq!(is_sealed, hash_of(&device) >= 1 << 31);
            let topic = format!("gps/us-east/{device}/position");
            assert_eq!(regions.is_topic_sealed(&topic), is_sealed);
            sealed += usize::from(is_sealed);
        }
        assert!((30..70).contains(&sealed), "{sealed}");
    }

    #[test]
    fn an_import_that_comes_again_or_too_early_changes_nothing() {
        let (mut regions, mut epochs) = (RegionMetadata::default(), 0);
        assert!(!regions.import(&import("default-0", "b", &["c"], true), &mut epochs));
        assert!(regions.import(&import("default-0", "", &["a", "b"], false), &mut epochs));
        assert!(!regions.import(&import("default-0", "", &["a", "b"], false), &mut epochs));
        assert!(regions.import(&import("default-0", "b", &["c"], true), &mut epochs));
        assert!(!regions.import(&import("default-0", "c", &["d"], true), &mut epochs));
        assert!(!regions.is_open(), "another source has not come");
        assert!(regions.import(&import("default-1", "", &[], true), &mut epochs));
        assert!(regions.is_open());
        assert!(epochs > 1 << 40);
    }

    #[test]
    fn a_region_that_returns_is_accepted_again() {
        let seal = |region: &str| log::SealRegion {
            region: region.to_owned(),
            roots: vec!["gps".to_owned()],
            part: None,
        };
        let (mut regions, mut epochs) = (RegionMetadata::default(), 0);
        regions.seal(seal("oulu"), 3);
        regions.seal(seal("hel"), 4);
        let returns = log::ImportRegion {
            returns: true,
            sources: vec!["oulu".to_owned()],
            ..import("oulu", "", &["a"], true)
        };
        assert!(regions.import(&returns, &mut epochs));
        assert!(!regions.is_open(), "that is for a region's own shard");
        regions.take_back("oulu");
        assert!(!regions.is_topic_sealed("gps/oulu/d") && regions.is_topic_sealed("gps/hel/d"));
        let mut meta = log::ShardMeta::default();
        regions.save(&mut meta);
        assert_eq!(RegionMetadata::restore(&meta).taken_back(), ["oulu"]);
    }
}
