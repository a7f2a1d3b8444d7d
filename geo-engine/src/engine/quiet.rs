//! The circle and the time in which no position of a device can raise an alert.
//!
//! `state, fences ─► **quiet** ─► hold, answer to the device`. Unlike a horizon, it allows reports.
//! `apply` depends on the result, so another formula needs a new log format.

use std::fmt;

use super::GeoEngine;
use crate::device::TrackedDevice;
use crate::distance::distance_m;
use crate::fence::Fence;
use crate::fix::Fix;
use crate::movement::StopRules;
use crate::visit::{self, Visit, VisitDevice};

/// The largest radius, in metres.
pub const QUIET_M_MAX: f64 = 2_000.0;
/// The largest radius where too many fences are within [`QUIET_M_MAX`], in metres.
const CROWDED_M_MAX: f64 = 200.0;
/// The part of a radius that a device gets. Its formula for distances may differ from ours.
const RADIUS_SHARE: f64 = 0.99;

/// A circle around a position, and a time from its timestamp on. The default allows nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuietZone {
    /// The radius, in metres.
    pub radius_m: u32,
    /// The time, in seconds.
    pub time_s: u32,
}

impl fmt::Display for QuietZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.radius_m, self.time_s)
    }
}

impl GeoEngine {
    /// The quiet around `sent`, for at most `max_s`. `None` if any position may raise an alert, or
    /// if `sent` is not the last accepted fix of the device.
    pub(super) fn quiet(&self, device: &str, sent: &Fix, max_s: u32) -> Option<QuietZone> {
        let (state, stops) = (&self.devices.get(device)?.device, self.stop_rules?);
        let subject = VisitDevice::of(device, &state.region, state.last.ts_ms);
        if sent.ts_ms != state.last.ts_ms || self.needs_each_fix(state, subject) {
            return None;
        }
        // The state keeps the former place if the new one is within the error of the receiver.
        let radius_m = self.quiet_m(state, subject, stops) - distance_m(state.last.at, sent.at);
        let time_s = self.quiet_ms(state, subject, stops) / 1_000;
        let quiet = QuietZone {
            radius_m: (radius_m * RADIUS_SHARE) as u32,
            time_s: u32::try_from(time_s.min(max_s.into())).ok()?,
        };
        (quiet.radius_m > 0 && quiet.time_s > 0).then_some(quiet)
    }

    fn needs_each_fix(&self, state: &TrackedDevice, subject: VisitDevice<'_>) -> bool {
        let is_watched = |visit: &Visit| {
            let fence = self.fences.get(&visit.fence);
            visit.is_counting() || fence.is_some_and(|fence| fence.speed_limit_mps.is_some())
        };
        self.proximity.is_some()
            || state.driving.may_alert(&self.driving_rules, &state.last)
            || !state.outliers.is_empty()
            || state.visits.iter().any(is_watched)
            || !visit::are_settled_at(&self.fences, subject, &state.visits, state.last.at)
    }

    fn quiet_m(&self, state: &TrackedDevice, subject: VisitDevice<'_>, stops: StopRules) -> f64 {
        let (at, anchor) = (state.last.at, state.stop.anchor);
        let mut max_m = QUIET_M_MAX.min(state.motor.to_towing_m(at, anchor, stops));
        if state.stop.stopped {
            max_m = max_m.min(stops.radius_m - distance_m(anchor.at, at));
        }
        let concerns = |fence: &Fence| subject.is_named_by(fence);
        [max_m, max_m.min(CROWDED_M_MAX)]
            .into_iter()
            .filter(|max_m| *max_m > 0.0)
            .map(|max_m| (self.fences).safe_radius_where(Some(subject.region), at, max_m, concerns))
            .find(|radius_m| *radius_m > 0.0)
            .unwrap_or(0.0)
    }

    fn quiet_ms(&self, state: &TrackedDevice, subject: VisitDevice<'_>, stops: StopRules) -> i64 {
        let mut due_ms = visit::due_ms(&self.fences, subject, &state.visits, &state.last);
        if !state.stop.stopped {
            due_ms = due_ms.min(state.stop.anchor.ts_ms.saturating_add(stops.after_ms));
        }
        let rules = &self.presence_rules;
        // The other half of a silence is left for the way of the next message.
        let silences = [rules.offline_after_silence_ms, rules.inactive_after_ms];
        let halves = silences.into_iter().flatten().map(|after_ms| after_ms / 2);
        halves.fold(due_ms - state.last.ts_ms, i64::min)
    }
}
