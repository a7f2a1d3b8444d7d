//! How a device has come to a place: driven, carried, or while it repeated an old place.
//!
//! `fix ─► **travel** ─► speed, alerts, history`. `halt.rs` and `motor.rs` have the states.

use super::GeoEngine;
use crate::alert::{AlertFacts, AlertKind};
use crate::device::TrackedDevice;
use crate::fix::Fix;
use crate::halt::Halt;
use crate::movement::{StopRules, TimedPoint};

/// A vehicle may drive this far between its start and its first fix, in metres.
const FIRST_FIX_M_MAX: f64 = 10_000.0;
/// Without the ignition as evidence, only a longer way in a longer silence counts as carried.
const UNSEEN_M_MIN: f64 = 50_000.0;
const UNSEEN_MS_MIN: i64 = 3_600_000;
/// A tracker that is silent for this long may have been out of its vehicle, in milliseconds.
const UNUSED_MS_MIN: i64 = 24 * 3_600_000;

/// How a device has come from its last fix to the next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Travel {
    /// By itself, as far as is known.
    #[default]
    Driven,
    /// On a ferry, on a tow truck or in a parcel.
    Carried,
    /// By itself, while its fixes repeated an old place. A stop at that place was wrong.
    Hidden,
}

/// The step from the last fix of a device to the next one.
#[derive(Debug, Clone, Copy)]
pub(super) struct FixStep {
    pub(super) length_m: f64,
    pub(super) elapsed_ms: i64,
    pub(super) speed_mps: f64,
    pub(super) travel: Travel,
}

impl FixStep {
    /// The speed for speed limits: that from the device, or else the average one.
    pub(super) fn driven_mps(self, fix: &Fix) -> Option<f64> {
        (self.travel != Travel::Carried).then(|| fix.speed_mps.unwrap_or(self.speed_mps))
    }
}

impl GeoEngine {
    /// Whether the engine concludes what no fix shows: each kind of [`Travel`], the entry of a
    /// silent device when the hours of a fence begin, and the end of a call for help. Release 0.3
    /// does not.
    pub fn infer_unseen(&mut self, infers: bool) {
        if std::mem::replace(&mut self.infers_unseen, infers) != infers {
            self.note_steps(|_| true);
        }
    }

    /// The travel of a device to a fix that was suppressed.
    #[must_use]
    pub fn suppressed_travel(&self, device: &str, fix: &Fix) -> Travel {
        match self.devices.get(device) {
            Some(tracked) if tracked.device.motor.is_off_until(fix) => Travel::Carried,
            _ => Travel::Driven,
        }
    }

    /// The time after which the fixes of a device may still turn out as [`Travel::Hidden`].
    #[must_use]
    pub fn halted_ms(&self, device: &str) -> Option<i64> {
        let state = &self.devices.get(device)?.device;
        state.halt.map(|_| state.stop.anchor.ts_ms)
    }

    /// Whether the next fix of a device may be [`Travel::Hidden`].
    #[must_use]
    pub fn is_repeating(&self, device: &str) -> bool {
        let halt = self.devices.get(device).and_then(|known| known.device.halt);
        halt.is_some_and(Halt::is_repeating)
    }

    /// The step from `last` to the later `fix`; `None` if the fix is an outlier.
    pub(super) fn step_to(&self, state: &TrackedDevice, last: &Fix, fix: &Fix) -> Option<FixStep> {
        let step @ (length_m, elapsed_ms) = TrackedDevice::step(last, fix);
        let (anchor, radius_m) = (
            state.stop.anchor,
            self.stop_rules.unwrap_or_default().radius_m,
        );
        // After such a step, the device has certainly left the anchor.
        let halt = state.halt.filter(|_| length_m > 2.0 * radius_m);
        let is_hidden = (halt.zip(self.settings.max_speed_mps))
            .is_some_and(|(halt, max_mps)| halt.is_refuted_by(fix, step, anchor, max_mps));
        let (travel, moved_ms) = if is_hidden {
            (Travel::Hidden, fix.ts_ms - anchor.ts_ms)
        } else if self.settings.is_outlier(length_m, elapsed_ms) {
            return None;
        } else if state.motor.is_off_until(fix) || self.turns_up(state, step) {
            (Travel::Carried, elapsed_ms)
        } else {
            (Travel::Driven, elapsed_ms)
        };
        Some(FixStep {
            length_m,
            elapsed_ms,
            speed_mps: length_m * 1_000.0 / moved_ms as f64,
            travel,
        })
    }

    /// Whether a device that stood is far away, and has reported nothing of a drive.
    fn turns_up(&self, state: &TrackedDevice, (length_m, elapsed_ms): (f64, i64)) -> bool {
        let interval_ms = state.pace.interval_ms;
        let is_unseen = length_m > FIRST_FIX_M_MAX && elapsed_ms / 3 > interval_ms;
        if !is_unseen || !self.infers_unseen || !self.doubts_places() {
            return false;
        }
        // A ship beyond the range of receivers keeps its speed for days.
        let kept_m = state.last.speed_mps.unwrap_or(0.0) * elapsed_ms as f64 / 1_000.0;
        let was_unused =
            elapsed_ms > UNUSED_MS_MIN && (interval_ms == 0 || length_m < kept_m / 4.0);
        let has_rested =
            was_unused || interval_ms > 0 && elapsed_ms >= UNSEEN_MS_MIN && state.has_arrived();
        state.motor.is_off() || has_rested && length_m > UNSEEN_M_MIN
    }

    /// The travel from the last fix of a device to a later one; `None` for an outlier, and for an
    /// unknown device.
    pub(super) fn travel_to(&self, device: &str, fix: &Fix) -> Option<Travel> {
        let state = &self.devices.get(device)?.device;
        Some(self.step_to(state, &state.last, fix)?.travel)
    }
}

impl TrackedDevice {
    /// Whether a fix near the anchor would change the halt or the motor, and so must be logged.
    pub(super) fn changes_travel(&self, sent: &Fix, step: FixStep, stops: StopRules) -> bool {
        self.motor.after(sent) != self.motor || self.halt_after(sent, step, stops) != self.halt
    }

    fn halt_after(&self, sent: &Fix, step: FixStep, stops: StopRules) -> Option<Halt> {
        self.halt?
            .after(sent, step.length_m, (self.stop.anchor, stops.radius_m))
    }

    /// Applies a fix that the stop has already, and that is not the last one yet. `anchor` is that
    /// of the stop before the fix. Returns the alert if towing begins.
    pub(super) fn follow_travel(
        &mut self,
        sent: &Fix,
        step: Option<FixStep>,
        (anchor, stops): (TimedPoint, StopRules),
    ) -> Option<AlertFacts> {
        self.motor = self.motor.after(sent);
        let step = step?;
        if self.stop.anchor == anchor {
            self.halt = self.halt_after(sent, step, stops);
            return None;
        }
        self.halt = Halt::begin(sent, step.speed_mps);
        let is_towed = self.motor.leave((anchor, self.last.ts_ms), sent, stops);
        is_towed.then(|| AlertFacts::new(AlertKind::DeviceTowed, Some(&self.last)))
    }
}
