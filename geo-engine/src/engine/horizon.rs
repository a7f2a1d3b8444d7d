//! The time and the area in which no fix of a device changes anything.

use crate::device::TrackedDevice;
use crate::distance::distance_m;
use crate::fence_index::FenceIndex;
use crate::movement::{Settings, StopRules, TimedPoint};
use crate::visit::{self, VisitDevice};

/// Margin that is subtracted from a safe radius for the rounding errors of three distances, in
/// metres.
const MARGIN_M: f64 = 0.05;

/// A time and an area around `center` in which no fix changes anything. Computed from a device's
/// state when a fix changes nothing, never stored with it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Horizon {
    /// Generation of fences and settings that it was computed for.
    pub(super) generation: u64,
    pub(super) center: TimedPoint,
    pub(super) radius_m: f64,
    pub(super) due_ms: i64,
}

impl Horizon {
    /// `device` is the device's key.
    pub(super) fn of(
        device: &str,
        state: &TrackedDevice,
        (settings, stops): (&Settings, StopRules),
        fences: &FenceIndex,
        generation: u64,
    ) -> Self {
        let subject = VisitDevice::of(device, &state.region, state.last.ts_ms);
        let at = state.last.at;
        let to_report_m = settings.min_distance_m - distance_m(state.reported.at, at);
        let to_leave_m = stops.radius_m - distance_m(state.stop.anchor.at, at);
        // No need to look at the fences if the next report or the end of a stop is due anyway.
        let movement_m = to_report_m.min(to_leave_m) - MARGIN_M;
        // The last fix may have been too inaccurate to begin or end a visit, or the fences have
        // changed since.
        let is_settled = || visit::are_settled_at(fences, subject, &state.visits, at);
        let radius_m = if movement_m > 0.0 && is_settled() {
            fences.safe_radius_where(Some(subject.region), at, movement_m, |fence| {
                subject.is_named_by(fence)
            })
        } else {
            -1.0
        };
        Horizon {
            generation,
            center: TimedPoint::of(&state.last),
            // A radius of zero would still include the same place. On a boundary, that place must
            // be evaluated.
            radius_m: if radius_m > 0.0 { radius_m } else { -1.0 },
            due_ms: visit::due_ms(fences, subject, &state.visits, &state.last),
        }
    }
}
