//! Maps topics, topic filters and clients to shards. The result depends only on the shard map.
//!
//! `publish ─► **shard map** ─► shard`.
//!
//! A shard covers a place: the second level of a topic below a geographic root is its region. All
//! other topics are spread over the default shards by hash. The meta group stores the map. Regions
//! are added to it while nodes run, so [`super::CurrentMap`] holds the version that is in force.

mod lookup;

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

pub use lookup::{Reach, fnv1a};
use meridian_shard::{log, region_of};

/// Maximum number of shards in a cluster.
pub const SHARDS_MAX: usize = 4096;

/// A shard's place in [`ShardMap::names`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardIndex(pub u16);

impl ShardIndex {
    /// Index into lists with one element for each shard.
    #[must_use]
    pub fn at(self) -> usize {
        usize::from(self.0)
    }
}

/// The shards of the cluster and the topics that belong to each.
#[derive(Debug, Clone)]
pub struct ShardMap {
    names: Vec<String>,
    roots: Vec<String>,
    /// Sorted by the length of the region's name, longest first, then by the size of the part,
    /// smallest first.
    regions: Vec<MappedRegion>,
    defaults: Range<usize>,
    client_region: Option<regex::Regex>,
    /// The value of `sharding.sessions_by_region` on this node.
    pub(crate) sessions_by_region: bool,
    /// Number of shards that the cluster started with.
    founding: usize,
    /// Shards of removed regions. They keep their places and have no topics.
    removed: BTreeSet<ShardIndex>,
}

/// A region with a shard of its own, or a part of one.
#[derive(Debug, Clone)]
struct MappedRegion {
    name: String,
    shard: ShardIndex,
    /// Hashes of its devices; `None` if it has all devices. Includes devices that later parts have
    /// taken over.
    hashes: Option<RangeInclusive<u32>>,
    /// The shards that its topics belonged to before; empty for an initial region.
    sources: Vec<ShardIndex>,
    stage: MoveStage,
}

/// Progress of a region's move to its own shard, on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStage {
    /// The shard is open, but the topics still belong to the former shards.
    Opened,
    /// The shard serves the region. This node holds back new publishes until earlier ones have
    /// arrived there.
    Held,
    /// The topics belong to the region's shard.
    Routed,
    /// The region's shard is being removed, and accepts nothing more. This node holds back new
    /// publishes until the topics belong to other shards.
    Closing,
}

impl ShardMap {
    /// Creates a map with a shard for each of `regions`, followed by `default-0` and so on.
    /// `default_shards` is at least 1.
    #[must_use]
    pub fn new(
        roots: Vec<String>,
        regions: &[String],
        default_shards: u16,
        client_region: Option<regex::Regex>,
    ) -> Self {
        assert!(
            default_shards > 0,
            "topics without a region need a default shard"
        );
        let mut names = regions.to_vec();
        names.extend((0..default_shards).map(|number| format!("default-{number}")));
        assert!(
            names.len() <= SHARDS_MAX,
            "the configuration limits the number of shards"
        );
        let mut map = ShardMap {
            defaults: regions.len()..names.len(),
            founding: names.len(),
            removed: BTreeSet::new(),
            names,
            roots,
            regions: Vec::new(),
            client_region,
            sessions_by_region: false,
        };
        for (at, name) in regions.iter().enumerate() {
            map.insert(MappedRegion {
                name: name.clone(),
                shard: index(at),
                hashes: None,
                sources: Vec::new(),
                stage: MoveStage::Routed,
            });
        }
        map
    }

    /// Returns the map with this value of `sharding.sessions_by_region`.
    #[must_use]
    pub fn with_sessions_by_region(self, sessions_by_region: bool) -> Self {
        ShardMap {
            sessions_by_region,
            ..self
        }
    }

    /// Returns the map with one more region, whose topics still belong to its former shards. Its
    /// shard is the last one.
    #[must_use]
    pub fn with_region(&self, region: &log::Region) -> Self {
        let mut map = self.clone();
        assert!(
            map.names.len() < SHARDS_MAX,
            "the number of shards is checked before a region is added"
        );
        map.names.push(region.name.clone());
        let hashes = |part: &log::Part| part.first_hash..=part.last_hash;
        map.insert(MappedRegion {
            name: region_of(region).to_owned(),
            shard: index(self.names.len()),
            hashes: region.part.as_ref().map(hashes),
            sources: region
                .sources
                .iter()
                .filter_map(|source| self.place_of(source))
                .collect(),
            stage: MoveStage::Opened,
        });
        map
    }

    /// Returns the map with the region of `shard` at another stage.
    #[must_use]
    pub fn with_stage(&self, shard: ShardIndex, stage: MoveStage) -> Self {
        let mut map = self.clone();
        let regions = map.regions.iter_mut();
        for region in regions.filter(|region| region.shard == shard) {
            region.stage = stage;
        }
        map
    }

    /// Returns the map without the region of `shard`. The topics belong to the shards that have the
    /// region without that one.
    #[must_use]
    pub fn without_region(&self, shard: ShardIndex) -> Self {
        let mut map = self.clone();
        map.regions.retain(|region| region.shard != shard);
        map.removed.insert(shard);
        map
    }

    fn insert(&mut self, region: MappedRegion) {
        self.regions.push(region);
        self.regions.sort_by_key(|region| {
            let hashes = region.hashes.as_ref();
            let size = hashes.map_or(u32::MAX, |hashes| hashes.end() - hashes.start());
            (std::cmp::Reverse(region.name.len()), size)
        });
    }

    /// All shards by name, including the removed ones.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// All shards that topics belong to.
    pub fn all(&self) -> impl Iterator<Item = ShardIndex> {
        let unrouted = |shard: &ShardIndex| {
            let mut regions = self.regions.iter();
            regions.any(|region| region.shard == *shard && region.stage != MoveStage::Routed)
        };
        (0..self.names.len())
            .map(index)
            .filter(move |shard| !unrouted(shard) && !self.removed.contains(shard))
    }

    /// Number of shards that the cluster started with.
    #[must_use]
    pub fn founding(&self) -> usize {
        self.founding
    }

    /// The shard `name`.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<ShardIndex> {
        let place = self.place_of(name);
        place.filter(|shard| !self.removed.contains(shard))
    }

    /// Whether the shard `name` was removed.
    #[must_use]
    pub fn has_removed(&self, name: &str) -> bool {
        let place = self.place_of(name);
        place.is_some_and(|shard| self.removed.contains(&shard))
    }

    /// The place of the shard `name`, also if it was removed.
    #[must_use]
    pub fn place_of(&self, name: &str) -> Option<ShardIndex> {
        self.names.iter().position(|known| known == name).map(index)
    }

    /// Returns the stage of the shard of a region or of a part of one; `None` if there is no such
    /// shard.
    #[must_use]
    pub fn stage(&self, name: &str) -> Option<MoveStage> {
        let shard = self.named(name)?;
        let mut regions = self.regions.iter();
        let region = regions.find(|known| known.shard == shard)?;
        Some(region.stage)
    }

    /// The new shards whose topics still belong to their former shards on this node.
    pub fn unrouted(&self) -> impl Iterator<Item = ShardIndex> {
        let is_unrouted = |stage| matches!(stage, MoveStage::Opened | MoveStage::Held);
        let regions = self.regions.iter();
        regions.filter_map(move |region| is_unrouted(region.stage).then_some(region.shard))
    }

    /// The former shards of the topics that belong to `shard`, without removed ones.
    #[must_use]
    pub fn sources(&self, shard: ShardIndex) -> Vec<ShardIndex> {
        let mut regions = self.regions.iter();
        let region = regions.find(|region| region.shard == shard);
        let sources = region.into_iter().flat_map(|region| &region.sources);
        let present = sources.filter(|source| !self.removed.contains(source));
        present.copied().collect()
    }

    /// The shards that have taken over topics from `shard`, directly or in several moves.
    #[must_use]
    pub fn successor_shards(&self, shard: ShardIndex) -> Vec<ShardIndex> {
        let mut regions = Vec::from_iter(self.regions.iter().filter(|it| it.shard > shard));
        // A shard is younger than its sources.
        regions.sort_by_key(|region| region.shard);
        let mut successors = Vec::new();
        for region in regions {
            let had_topics = |source: &ShardIndex| *source == shard || successors.contains(source);
            if region.sources.iter().any(had_topics) {
                successors.push(region.shard);
            }
        }
        successors
    }

    /// Whether any region has got a shard of its own.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        let mut regions = self.regions.iter();
        regions.any(|region| region.stage == MoveStage::Routed && !region.sources.is_empty())
    }
}

fn index(at: usize) -> ShardIndex {
    ShardIndex(u16::try_from(at).expect("the configuration limits the number of shards"))
}

#[cfg(test)]
mod tests;
