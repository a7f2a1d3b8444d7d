//! Reads the states that the next fixes need: see [`meridian_geo_engine::GeoEngine::prefetch`].

use super::ShardState;
use crate::device_keys::DeviceKeys;
use crate::device_topics::position_topic;
use crate::log::{self, command::Body};

/// Commands whose states are read together. Those of many more would not stay in the cache.
pub(super) const PREFETCHED_MAX: usize = 64;
/// With fewer fixes, the reads cost more than they save.
const PREFETCHED_MIN: usize = 4;

impl ShardState {
    /// Reads the states for the first of `commands`. Changes nothing.
    pub(super) fn prefetch(&self, commands: &[log::Command]) {
        let first = commands.iter().take(PREFETCHED_MAX);
        let fixes = first.filter_map(|command| match &command.body {
            Some(Body::Fixes(fixes)) => Some((&fixes.region, &fixes.device)),
            _ => None,
        });
        if fixes.clone().count() < PREFETCHED_MIN {
            return;
        }
        let scope = DeviceKeys::of(&self.settings);
        let keys = Vec::from_iter(fixes.clone().map(|(region, name)| scope.key(region, name)));
        let keys = Vec::from_iter(keys.iter().map(|key| &**key));
        self.engine.prefetch(&keys);
        self.work.open.prefetch(&keys);
        self.retained
            .prefetch(fixes.map(|(region, name)| position_topic(region, name)));
    }
}
