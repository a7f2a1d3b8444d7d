//! `[sharding]`: which shard has a topic.

use meridian_settings::Reader;
use regex::Regex;

use meridian_core::router::Sharding;

pub(super) fn read(reader: &mut Reader) -> Sharding {
    Sharding {
        roots: reader.level_list("sharding.roots", &["gps", "geo", "cmd"]),
        regions: reader.level_list("sharding.regions", &[]),
        default_shards: u16::try_from(reader.number("sharding.default_shards", 4, 1, 64))
            .unwrap_or(4),
        client_region: reader.parsed("sharding.client_region", region_pattern),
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
