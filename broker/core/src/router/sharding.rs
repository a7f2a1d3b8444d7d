//! The shard map that the configuration describes.

use regex::Regex;

use super::shard_map::ShardMap;

/// `[sharding]`: maps topics to shards.
#[derive(Debug, Clone)]
pub struct Sharding {
    /// `roots`: first levels of topics whose second level is a region. Default `gps`, `geo`, `cmd`.
    pub roots: Vec<String>,
    /// `regions`: one shard each. Default none.
    ///
    /// A new cluster takes its map from the regions of its first node. From then on the map is in
    /// force, and a region that is added here is added to the map.
    pub regions: Vec<String>,
    /// `default_shards`: the number of shards for all other topics, by hash, 1…64. Default 4.
    pub default_shards: u16,
    /// `client_region`: a pattern with a group `region`, which extracts the region from a client
    /// id. Default none.
    pub client_region: Option<Regex>,
}

impl Sharding {
    /// The shard map that this describes.
    #[must_use]
    pub fn map(&self) -> ShardMap {
        ShardMap::new(
            self.roots.clone(),
            &self.regions,
            self.default_shards,
            self.client_region.clone(),
        )
    }
}
