//! Finds the home shards that are down and take no events of a shard.
//!
//! `outage ─► **stuck homes** ─► ref expiry`. A home that returns takes references before this node
//! notices the end of its outage, and the log must keep their events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::Offset;

use crate::router::ShardIndex;
use crate::shards::{Shard, Shards};

/// A home that is down is stuck after this time without new events. A node needs less to notice the
/// end of an outage.
const STUCK_DELAY: Duration = Duration::from_secs(3);

/// The cursor of each home that is down, and since when the home has had it.
#[derive(Debug, Default)]
pub(super) struct StuckHomes(BTreeMap<ShardIndex, (Offset, Instant)>);

impl StuckHomes {
    /// Notes the present cursors for the events of `source`.
    pub(super) fn update(&mut self, shards: &Shards, source: &Shard) {
        let earlier = std::mem::take(&mut self.0);
        for home in shards.iter().filter(|home| home.is_down()) {
            let cursor = home.state.lock().handed(&source.name);
            let unchanged = earlier.get(&home.index).filter(|(at, _)| *at == cursor);
            let since = unchanged.map_or_else(runtime::now, |(_, since)| *since);
            self.0.insert(home.index, (cursor, since));
        }
    }

    /// Whether `home`, which has the events below `cursor`, is stuck.
    pub(super) fn contains(&self, home: ShardIndex, cursor: Offset) -> bool {
        let noted = self.0.get(&home);
        noted.is_some_and(|(at, since)| *at == cursor && runtime::since(*since) >= STUCK_DELAY)
    }
}
