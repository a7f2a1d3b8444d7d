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
        /// of the user or the tenant, or the one in `geo.regions`.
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

    /// Whether sessions begin in the shards of regions without pointers, as in release 0.3. Such a
    /// cluster cannot have light nodes.
    #[must_use]
    pub fn needs_full_nodes(&self) -> bool {
        self.client_region.is_some() && !self.sessions_by_region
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
