//! The parts of a shard's settings that the geo-engine needs.

use meridian_geo_engine::{DrivingRules, GeoEngine, Settings, StopRules};

use crate::log;

/// An engine that judges the positions of each device by itself, without fences.
pub(crate) fn judging_engine(settings: &log::Settings) -> GeoEngine {
    let mut engine = GeoEngine::new(engine_settings(settings));
    engine.set_driving_rules(driving_rules(settings));
    engine.count_every_message(stop_rules(settings));
    engine.infer_unseen(settings.infers_unseen);
    engine.use_long_ids(settings.uses_long_ids);
    engine
}

pub(crate) fn engine_settings(settings: &log::Settings) -> Settings {
    Settings {
        min_distance_m: settings.min_distance_m,
        max_silence_ms: settings.max_silence_ms,
        max_speed_mps: settings.max_speed_mps,
        max_future_ms: settings.max_future_ms,
    }
}

pub(crate) fn stop_rules(settings: &log::Settings) -> Option<StopRules> {
    settings.stops.map(|stops| StopRules {
        radius_m: stops.radius_m,
        after_ms: stops.after_ms,
    })
}

pub(crate) fn driving_rules(settings: &log::Settings) -> DrivingRules {
    let rules = settings.driving.unwrap_or_default();
    DrivingRules {
        speed_limit_mps: rules.speed_limit_mps,
        speeding_ms: rules.speeding_ms,
        low_battery_pct: rules.low_battery_pct,
        ignition: rules.ignition,
    }
}
