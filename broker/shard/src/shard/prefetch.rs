//! Reads the states that the next fixes need: see [`meridian_geo_engine::GeoEngine::prefetch`].

use super::ShardState;
use crate::device_keys::DeviceKeys;
use crate::device_topics::position_topic;
use crate::log::{self, command::Body};

/// Commands whose states are read together. The processor waits for about so many reads at once,
/// and the states of more would leave its cache again before their turn.
pub const PREFETCHED_MAX: usize = 16;
/// With fewer fixes, the reads cost more than they save.
pub const PREFETCHED_MIN: usize = 4;

impl ShardState {
    /// Reads the states that the admission needs for fixes of the devices with these keys, of which
    /// there should be [`PREFETCHED_MIN`] to [`PREFETCHED_MAX`]. Changes nothing.
    pub fn prefetch_for_admission(&self, keys: &[&str]) {
        self.engine.prefetch_for_admission(keys);
    }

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
        let mut keys = Vec::with_capacity(PREFETCHED_MAX);
        keys.extend(fixes.clone().map(|(region, name)| scope.key(region, name)));
        let keys = Vec::from_iter(keys.iter().map(|key| &**key));
        self.engine.prefetch(&keys);
        self.work.open.prefetch(&keys);
        self.retained
            .prefetch(fixes.map(|(region, name)| position_topic(region, name)));
    }
}
