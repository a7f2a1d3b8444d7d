//! The distances of a device between its reports, and of its trip.
//!
//! `accepted fix ─► **way** ─► track, deviceStopped`.

use meridian_geo_engine::{AlertKind, Coordinate, Observation, STOP_AFTER_MS, Travel, distance_m};
use meridian_proto::v1;

use crate::log;

/// The speed that is assumed along the straight line of an unseen way, in metres per second.
const UNSEEN_MPS: f64 = 10.0;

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
    pub(crate) travel: Travel,
}

impl WayStep {
    pub(crate) fn of(seen: &Observation) -> Self {
        WayStep {
            step_m: seen.step_m,
            is_reported: seen.report.is_some(),
            may_arrive: seen.may_arrive,
            travel: seen.travel,
        }
    }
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
    way.has_changed_region = false;
    let is_carried = step.travel == Travel::Carried;
    // The way of a report is either driven or carried.
    if std::mem::replace(&mut way.is_carried, is_carried) != is_carried {
        way.unreported_mm = 0;
    }
    way.unreported_mm = way.unreported_mm.saturating_add(millimetres(step.step_m));
    way.reported_mm = match step.is_reported {
        true => std::mem::take(&mut way.unreported_mm),
        false => 0,
    };
    if way.trip_started_ms.is_some() {
        way.trip_mm = way.trip_mm.saturating_add(driven_mm(way));
        if step.may_arrive {
            way.arrived_mm = way.trip_mm;
        }
    }
    step.is_reported.then_some(way.reported_mm)
}

/// Notes the region of the fix that was added last. A suppressed fix never has a new region.
pub(crate) fn note_region(way: &mut log::Way, region: &str) {
    let checksum = crc32fast::hash(region.as_bytes());
    let before = std::mem::replace(&mut way.region_checksum, checksum);
    way.has_changed_region = before != 0 && before != checksum;
}

/// The driven part of the way between the last two reports.
fn driven_mm(way: &log::Way) -> i64 {
    if way.is_carried { 0 } else { way.reported_mm }
}

/// The time that a vehicle is assumed to have needed from its stop to its first fix.
pub(super) fn unseen_ms(way_m: f64) -> i64 {
    STOP_AFTER_MS.max((way_m / UNSEEN_MPS) as i64 * 1_000)
}

/// When the trip has begun that an alert `deviceMoving` reports. A vehicle that was switched off
/// has left in time to reach the place where it was heard again.
#[must_use]
pub fn departure_ms(alert: &v1::Alert) -> i64 {
    let place = |at: &v1::Position| Coordinate::from_degrees(at.lat_deg, at.lon_deg);
    let [from, to] = [&alert.previous, &alert.position].map(|at| at.as_ref().and_then(place));
    let way_m = from.zip(to).map_or(0.0, |(from, to)| distance_m(from, to));
    departure_within(alert, unseen_ms(way_m))
}

fn departure_within(alert: &v1::Alert, way_ms: i64) -> i64 {
    let previous_ms = alert.previous.as_ref().map(|previous| previous.ts_ms);
    let earliest_ms = alert.ts_ms.saturating_sub(way_ms);
    previous_ms.unwrap_or(alert.ts_ms).max(earliest_ms)
}

/// Begins or ends the trip with an alert. The one that ends it gets its beginning and its length.
/// `infers_unseen` is that of the shard's settings.
pub(crate) fn follow(way: &mut log::Way, alert: &mut v1::Alert, infers_unseen: bool) {
    let is_known = way.region_checksum != 0 && alert.previous.is_some();
    alert.previous_in_other_region = is_known.then_some(way.has_changed_region);
    if alert.r#type == AlertKind::DeviceMoving.as_str() {
        way.trip_started_ms = Some(match infers_unseen {
            true => departure_ms(alert),
            false => departure_within(alert, STOP_AFTER_MS),
        });
        (way.trip_mm, way.arrived_mm) = (driven_mm(way), driven_mm(way));
    } else if alert.r#type == AlertKind::DeviceStopped.as_str() {
        alert.trip_started_ts_ms = way.trip_started_ms.take();
        alert.trip_m = (alert.trip_started_ts_ms).map(|_| way.arrived_mm as f64 / 1_000.0);
        (way.trip_mm, way.arrived_mm) = (0, 0);
    }
}
