//! The settings of a shard, which are in its log.

use super::{ShardState, presence};
use crate::effect::Reply;
use crate::engine_rules::{driving_rules, engine_settings, stop_rules};
use crate::log;

impl ShardState {
    pub(super) fn set_settings(&mut self, settings: log::Settings) -> Reply {
        self.engine.set_settings(engine_settings(&settings));
        self.engine.set_presence_rules(presence::rules(&settings));
        self.engine.set_proximity(settings.proximity_m);
        self.engine.set_driving_rules(driving_rules(&settings));
        self.engine.count_every_message(stop_rules(&settings));
        self.engine.infer_unseen(settings.infers_unseen);
        self.engine.use_long_ids(settings.uses_long_ids);
        // Without periods, nothing could be divided by their length.
        let history = settings.history.filter(|rules| rules.period_ms > 0);
        self.settings = log::Settings {
            history,
            // A leader whose meta group lags behind must not join the devices again.
            devices_by_tenant: settings.devices_by_tenant || self.settings.devices_by_tenant,
            ..settings
        };
        if history.is_some() {
            self.begin_history();
        }
        Reply::Done
    }
}

/// The defaults of the configuration. The leader's first entry replaces them.
pub(super) fn default_settings() -> log::Settings {
    log::Settings {
        min_distance_m: 50.0,
        max_silence_ms: Some(300_000),
        max_speed_mps: Some(100.0),
        max_future_ms: 120_000,
        queue_messages_max: 1000,
        queue_bytes_max: 64 << 20,
        // No alerts about offline devices before the configuration is known.
        offline_after_leaving_ms: None,
        offline_after_silence_ms: None,
        inactive_after_ms: None,
        proximity_m: None,
        devices_by_region: false,
        devices_by_tenant: false,
        infers_unseen: false,
        staggers_blocks: false,
        uses_long_ids: false,
        limits_expiries: false,
        driving: None,
        stops: None,
        history: None,
    }
}
