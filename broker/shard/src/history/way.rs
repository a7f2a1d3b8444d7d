//! The distances of a device between its reports, and of its trip.
//!
//! `accepted fix ─► **way** ─► track, deviceStopped`.

use meridian_geo_engine::{AlertKind, STOP_AFTER_MS};
use meridian_proto::v1;

use crate::log;

pub(super) fn millimetres(metres: f64) -> i64 {
    (metres * 1_000.0).round() as i64
}

/// The effect of an accepted fix on the way.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WayStep {
    pub(crate) step_m: f64,
    pub(crate) is_reported: bool,
    /// See [`meridian_geo_engine::Observation::may_arrive`].
    pub(crate) may_arrive: bool,
}

/// The way of a device whose first fix has this time.
pub(crate) fn first(ts_ms: i64) -> log::Way {
    log::Way {
        trip_started_ms: Some(ts_ms),
        ..Default::default()
    }
}

/// Adds a fix. If it is reported, returns the way since the last report, in millimetres.
pub(crate) fn advance(way: &mut log::Way, step: WayStep) -> Option<i64> {
    way.unreported_mm = way.unreported_mm.saturating_add(millimetres(step.step_m));
    way.reported_mm = match step.is_reported {
        true => std::mem::take(&mut way.unreported_mm),
        false => 0,
    };
    if way.trip_started_ms.is_some() {
        way.trip_mm = way.trip_mm.saturating_add(way.reported_mm);
        if step.may_arrive {
            way.arrived_mm = way.trip_mm;
        }
    }
    step.is_reported.then_some(way.reported_mm)
}

/// When the trip has begun that an alert `deviceMoving` reports. A vehicle that was switched off
/// has left shortly before it was heard again.
#[must_use]
pub fn departure_ms(alert: &v1::Alert) -> i64 {
    let previous_ms = alert.previous.as_ref().map(|previous| previous.ts_ms);
    let earliest_ms = alert.ts_ms.saturating_sub(STOP_AFTER_MS);
    previous_ms.unwrap_or(alert.ts_ms).max(earliest_ms)
}

/// Begins or ends the trip with an alert. The one that ends it gets its beginning and its length.
pub(crate) fn follow(way: &mut log::Way, alert: &mut v1::Alert) {
    if alert.r#type == AlertKind::DeviceMoving.as_str() {
        way.trip_started_ms = Some(departure_ms(alert));
        (way.trip_mm, way.arrived_mm) = (way.reported_mm, way.reported_mm);
    } else if alert.r#type == AlertKind::DeviceStopped.as_str() {
        alert.trip_started_ts_ms = way.trip_started_ms.take();
        alert.trip_m = (alert.trip_started_ts_ms).map(|_| way.arrived_mm as f64 / 1_000.0);
        (way.trip_mm, way.arrived_mm) = (0, 0);
    }
}
