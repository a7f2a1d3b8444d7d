//! The shard map that the configuration describes.

use meridian_settings::{Key, keys};
use regex::Regex;

use super::shard_map::ShardMap;

keys! {
    /// `[sharding]`: maps topics to shards.
    #[derive(Debug, Clone)]
    pub struct Sharding {
        /// First levels of topics whose second level is a region.
        roots: Vec<String> = Key::levels(&["gps", "geo", "cmd"]),
        /// One shard each. A new cluster takes its map from the regions of its first node. From
        /// then on the map is in force, and a region that is added here is added to the map.
        regions: Vec<String> = Key::levels(&[]),
        /// The number of shards for all other topics, by hash.
        default_shards: u16 = Key::count(1..=64).or(4).narrow(),
        /// A pattern with a group `region`, which extracts the region from a client id.
        client_region: Option<Regex> = Key::parsed("regular expression", region_pattern),
        /// New sessions begin in the shard of their region: the one in the client id, the only one
        /// of the user or the tenant, or the one in `geo.regions`. Excludes light nodes.
        sessions_by_region: bool = Key::boolean().or(false),
    }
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
        .with_sessions_by_region(self.sessions_by_region)
    }

    /// The key that puts sessions into the shards of regions, if one does.
    #[must_use]
    pub fn session_key(&self) -> Option<&'static str> {
        let by_pattern = self
            .client_region
            .as_ref()
            .map(|_| "sharding.client_region");
        by_pattern.or(self
            .sessions_by_region
            .then_some("sharding.sessions_by_region"))
    }
}

fn region_pattern(text: &str) -> Result<Regex, String> {
    let pattern = Regex::new(text).map_err(|error| error.to_string())?;
    let named = pattern
        .capture_names()
        .flatten()
        .any(|name| name == "region");
    if named {
        Ok(pattern)
    } else {
        Err("the pattern needs a group (?<region>…)".to_owned())
    }
}
