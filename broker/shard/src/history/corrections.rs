//! Compares the alerts that were sent with those of the right order.
//!
//! `stored alerts, replay ─► **corrections** ─► Repair`.

use meridian_geo_engine::AlertKind;
use meridian_proto::v1;

/// The kinds of alerts that follow from the positions of one device. The others tell about its
/// connection, about another device, or come from messages that need no position.
const CORRECTABLE: [AlertKind; 9] = [
    AlertKind::GeofenceEnter,
    AlertKind::GeofenceExit,
    AlertKind::GeofenceDwell,
    AlertKind::GeofenceCrossed,
    AlertKind::DeviceOverspeed,
    AlertKind::DeviceOverspeedEnd,
    AlertKind::DeviceMoving,
    AlertKind::DeviceStopped,
    AlertKind::DeviceTowed,
];

pub(super) fn is_correctable(alert: &v1::Alert) -> bool {
    CORRECTABLE.iter().any(|kind| alert.r#type == kind.as_str())
}

/// Whether a change of the fences has caused the alert. Its time is then that of the change.
pub(super) fn is_by_fence_change(alert: &v1::Alert) -> bool {
    let reason = alert.reason.as_deref();
    reason.is_some_and(|reason| reason.starts_with("fence_"))
}

/// The place of an alert in the track: the time of its position, and whether it was raised later.
pub(super) fn cause_of(alert: &v1::Alert) -> (i64, bool) {
    let position = alert.position.as_ref();
    let ts_ms = position.map_or(alert.ts_ms, |position| position.ts_ms);
    (ts_ms, alert.ts_ms != ts_ms || is_by_fence_change(alert))
}

/// The corrections that make `right` of `sent`, oldest first. A wrong alert becomes the nearest
/// missing one of its kind, and keeps its id.
pub(super) fn between(mut sent: Vec<v1::Alert>, right: Vec<v1::Alert>) -> Vec<v1::Correction> {
    let mut missing = Vec::new();
    for alert in right {
        match sent.iter().position(|sent| say_the_same(sent, &alert)) {
            Some(at) => _ = sent.remove(at),
            None => missing.push(alert),
        }
    }
    let correction = |before, alert| v1::Correction {
        before,
        alert,
        ..Default::default()
    };
    let mut corrections = Vec::new();
    for wrong in sent {
        let alike = (0..missing.len()).filter(|at| are_alike(&wrong, &missing[*at]));
        let nearest = alike.min_by_key(|at| missing[*at].ts_ms.abs_diff(wrong.ts_ms));
        corrections.push(correction(
            Some(wrong),
            nearest.map(|at| missing.remove(at)),
        ));
    }
    corrections.extend(
        missing
            .into_iter()
            .map(|alert| correction(None, Some(alert))),
    );
    corrections.sort_by_key(|one| {
        one.alert
            .as_ref()
            .or(one.before.as_ref())
            .map(|alert| alert.ts_ms)
    });
    corrections
}

fn are_alike(one: &v1::Alert, other: &v1::Alert) -> bool {
    let fences = [one, other].map(|alert| alert.fence.as_ref().map(|fence| &fence.id));
    one.r#type == other.r#type && fences[0] == fences[1]
}

/// A late position just before an alert is no reason to correct it, unless it is the end of a trip.
/// The cause must be the same, because later repairs find the alert by it.
fn say_the_same(one: &v1::Alert, other: &v1::Alert) -> bool {
    if !are_alike(one, other) || (cause_of(one), &one.reason) != (cause_of(other), &other.reason) {
        return false;
    }
    let content = |alert: &v1::Alert| {
        let end_of_trip = match alert.r#type.as_str() {
            kind if kind == AlertKind::DeviceMoving.as_str() => alert.previous.as_ref(),
            kind if kind == AlertKind::DeviceStopped.as_str() => alert.position.as_ref(),
            _ => None,
        };
        (
            (alert.ts_ms, alert.dwell_ms, alert.value_mps),
            (alert.trip_started_ts_ms, alert.trip_m),
            end_of_trip.map(|end| (end.ts_ms, end.lat_deg, end.lon_deg)),
        )
    };
    is_by_fence_change(one) || content(one) == content(other)
}
