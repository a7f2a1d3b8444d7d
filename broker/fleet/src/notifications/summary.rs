//! The parts of an alert that a line of a message needs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use meridian_proto::v1::Alert;
use serde::{Deserialize, Serialize};

use super::words::one_line;

/// A message gives the time of a place that is more than this much older than its alert.
const PLACE_AGE_MS_MAX: i64 = 60_000;

/// See the module. A node of release 0.3 leaves out the members that have a default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AlertSummary {
    pub(super) event_id: String,
    pub(super) kind: String,
    pub(super) ts_ms: i64,
    pub(super) region: String,
    #[serde(default)]
    pub(super) device: String,
    /// The name of the vehicle, or else its id.
    pub(super) vehicle: String,
    /// The name of the fence; empty without one.
    pub(super) fence: String,
    pub(super) reason: String,
    pub(super) dwell_ms: i64,
    // Whole numbers, which JSON keeps exactly.
    pub(super) limit_mm_per_s: i64,
    pub(super) value_mm_per_s: i64,
    pub(super) battery_pct: i64,
    /// Whether the alert came as a correction.
    #[serde(default)]
    pub(super) is_late: bool,
    /// The number of earlier alerts with the same subject for which the line stands, too.
    #[serde(default)]
    pub(super) repeats: u64,
    /// Present if the alert is critical.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) critical: Option<CriticalDetails>,
}

/// The facts that a person needs to send help. An unknown one is empty.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CriticalDetails {
    pub(super) plate: String,
    pub(super) driver: String,
    pub(super) place: String,
    /// The time of the place, if it is only the last known one.
    pub(super) place_ms: Option<i64>,
}

impl AlertSummary {
    /// `alert` has its vehicle. Exactly the critical alerts have a `place`.
    pub(super) fn new(alert: &Alert, place: Option<String>, is_late: bool) -> Self {
        let vehicle = alert.vehicle.clone().unwrap_or_default();
        let fence = alert.fence.as_ref();
        let fence = fence.map(|of| if of.name.is_empty() { &of.id } else { &of.name });
        let battery_pct = alert.position.as_ref().and_then(|fix| fix.battery_pct);
        let fix = alert.position.as_ref().or(alert.previous.as_ref());
        let place_ms = fix.map(|fix| fix.ts_ms);
        AlertSummary {
            event_id: alert.event_id.clone(),
            kind: alert.r#type.clone(),
            ts_ms: alert.ts_ms,
            region: alert.region.clone(),
            device: alert.device.clone(),
            vehicle: one_line(vehicle.name.as_ref().unwrap_or(&alert.device)),
            fence: fence.map(|name| one_line(name)).unwrap_or_default(),
            reason: one_line(alert.reason()),
            dwell_ms: alert.dwell_ms(),
            limit_mm_per_s: (1000.0 * alert.limit_mps()).round() as i64,
            value_mm_per_s: (1000.0 * alert.value_mps()).round() as i64,
            battery_pct: battery_pct.unwrap_or_default().round() as i64,
            is_late,
            repeats: 0,
            critical: place.map(|place| CriticalDetails {
                plate: one_line(vehicle.plate()),
                driver: one_line(vehicle.driver()),
                place: one_line(&place),
                place_ms: place_ms.filter(|ms| alert.ts_ms - ms > PLACE_AGE_MS_MAX),
            }),
        }
    }

    /// The number of alerts for which the line stands.
    pub(super) fn count(&self) -> u64 {
        1 + self.repeats
    }

    /// Equal for alerts that tell the same about the same vehicle.
    pub(super) fn subject(&self) -> [&str; 6] {
        [
            &self.region,
            &self.device,
            &self.vehicle,
            &self.kind,
            &self.fence,
            &self.reason,
        ]
    }
}

/// The number of alerts for which the lines stand.
pub(super) fn count_of(lines: &[AlertSummary]) -> u64 {
    lines.iter().map(AlertSummary::count).sum()
}

/// One line for each subject, in the order of their first alerts. It describes the newest alert.
pub(super) fn merged(lines: &[AlertSummary]) -> Vec<AlertSummary> {
    let (mut places, mut merged) = (HashMap::new(), Vec::<AlertSummary>::new());
    for line in lines {
        match places.entry(line.subject()) {
            Entry::Vacant(place) => {
                place.insert(merged.len());
                merged.push(line.clone());
            }
            Entry::Occupied(place) => {
                let known = &mut merged[*place.get()];
                let repeats = known.repeats + line.count();
                if line.ts_ms >= known.ts_ms {
                    known.clone_from(line);
                }
                known.repeats = repeats;
            }
        }
    }
    merged
}
