//! Tells on the leader whether a fix would change anything, before it enters the log.

use std::borrow::Cow;

use super::horizon::Horizon;
use super::{GeoEngine, Tracked};
use crate::coordinate::Coordinate;
use crate::device::TrackedDevice;
use crate::distance::distance_m;
use crate::fix::Fix;
use crate::movement::{RejectReason, StopChange};
use crate::passage;
use crate::receiver::{self, Shift};
use crate::remembered::position_id;
use crate::status::Status;
use crate::suppressed::Suppressed;
use crate::visit::{self, VisitDevice};

/// Decision about a fix before the log.
#[allow(clippy::large_enum_variant, reason = "exists only for a moment")]
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// The fix may change something, and must go through the log.
    Log,
    /// The fix changes nothing. The value replaces the earlier one of the device, and includes this
    /// fix.
    Suppress(Suppressed),
    /// The device has sent the position before.
    Duplicate,
    /// The fix is impossible.
    Reject(RejectReason),
}

impl GeoEngine {
    /// Tells on the leader whether this fix would change anything. `pending` has the fixes that
    /// were suppressed since the device's last entry. Costs two or three distances while the device
    /// is inside its safe radius.
    #[must_use]
    pub fn admit(
        &mut self,
        device: &str,
        region: &str,
        fix: &Fix,
        pending: Option<&Suppressed>,
        now_ms: i64,
    ) -> Verdict {
        let verdict = self.judge(device, region, fix, pending, now_ms);
        if matches!(verdict, Verdict::Suppress(_)) {
            self.prepare_horizon(device);
        }
        verdict
    }

    /// Computes the horizon of a device that has begun to send fixes without effect. One that moves
    /// needs none, and neither does a replica that judges nothing.
    fn prepare_horizon(&mut self, device: &str) {
        let Some(tracked) = self.devices.get_mut(device) else {
            return;
        };
        let known = tracked.horizon;
        if known.is_none_or(|horizon| horizon.generation != self.generation) {
            let rules = (&self.settings, self.stop_rules.unwrap_or_default());
            let state = &tracked.device;
            let horizon = Horizon::of(device, state, rules, &self.fences, self.generation);
            tracked.horizon = Some(horizon);
        }
    }

    fn judge(
        &self,
        device: &str,
        region: &str,
        fix: &Fix,
        pending: Option<&Suppressed>,
        now_ms: i64,
    ) -> Verdict {
        // An alarm or the like needs the log, even if the place beside it does not count.
        let or_log = |verdict| match self.stop_rules {
            Some(_) if self.is_news(device, &Status::of(fix), now_ms) => Verdict::Log,
            _ => verdict,
        };
        if let Some(reason) = self.unusable(fix, now_ms) {
            return or_log(Verdict::Reject(reason));
        }
        let Some(tracked) = self.devices.get(device) else {
            return Verdict::Log;
        };
        let state = &tracked.device;
        let pending = pending.filter(|pending| pending.last.ts_ms > state.last.ts_ms);
        let last = pending.map_or(&state.last, |pending| &pending.last);
        let id = position_id(fix).storable(self.uses_long_ids);
        let doubts_places = self.doubts_places();
        let is_suppressed = || pending.is_some_and(|pending| id.is_among(&pending.ids));
        if fix.repeats(last) || doubts_places && (state.recent.has(id) || is_suppressed()) {
            return or_log(Verdict::Duplicate);
        }
        if fix.ts_ms <= last.ts_ms {
            return Verdict::Log;
        }
        let judged = match doubts_places {
            true => receiver::shift(last, fix, self.settings.min_distance_m),
            false => Shift::Moved,
        };
        let judged = match judged {
            Shift::Moved => Cow::Borrowed(fix),
            Shift::Within => Cow::Owned(receiver::at_last_place(last, fix)),
            Shift::Refined => return Verdict::Log,
        };
        let (sent, fix) = (fix, &*judged);
        let Some(step) = self.step_to(state, last, fix) else {
            return or_log(Verdict::Reject(RejectReason::Outlier));
        };
        let subject = VisitDevice::of(device, region, fix.ts_ms);
        let (step_m, stops) = (step.length_m, self.stop_rules.unwrap_or_default());
        let from_m = |at: Coordinate| match at == last.at {
            true => step_m,
            false => distance_m(at, fix.at),
        };
        if self.changes(tracked, subject, (fix, step.driven_mps(fix)), from_m)
            || self.infers_unseen && state.changes_travel(sent, step, stops)
            || !passage::passed(&self.fences, subject, last, fix).is_empty()
        {
            return Verdict::Log;
        }
        Verdict::Suppress(Suppressed::with(pending, judged.into_owned(), step_m, {
            self.stop_rules.map(|_| id)
        }))
    }

    pub(super) fn unusable(&self, fix: &Fix, now_ms: i64) -> Option<RejectReason> {
        if fix.ts_ms < 0 {
            Some(RejectReason::OutOfRange)
        } else if self.doubts_places() && fix.is_nowhere() {
            Some(RejectReason::NoFix)
        } else if self.settings.is_future(fix, now_ms) {
            Some(RejectReason::Future)
        } else {
            None
        }
    }

    /// `from_m` returns the distance of the fix from another place.
    fn changes(
        &self,
        tracked: &Tracked,
        subject: VisitDevice<'_>,
        (fix, speed_mps): (&Fix, Option<f64>),
        from_m: impl Fn(Coordinate) -> f64,
    ) -> bool {
        let state = &tracked.device;
        let stops = self.stop_rules.unwrap_or_default();
        let horizon = tracked
            .horizon
            .filter(|horizon| horizon.generation == self.generation);
        let due_ms = horizon.map_or_else(
            || visit::due_ms(&self.fences, subject, &state.visits, &state.last),
            |horizon| horizon.due_ms,
        );
        let anything_but_the_place = *state.region != *subject.region
            || state.presence.is_in_doubt()
            || !state.outliers.is_empty()
            || fix.ts_ms >= due_ms
            || state.stop.is_due(stops, fix)
            || self.settings.is_silent(state.reported.ts_ms, fix)
            || has_news(state, fix)
            || self.infers_unseen && state.is_later_call(fix.alarm.as_deref(), fix.ts_ms)
            || state.visits.iter().any(visit::Visit::is_counting)
            || visit::speed_changes(&self.fences, &state.visits, fix, speed_mps)
            || state.driving.changes(&self.driving_rules, fix, speed_mps);
        if anything_but_the_place {
            return true;
        }
        if horizon.is_some_and(|horizon| from_m(horizon.center.at) <= horizon.radius_m) {
            return false;
        }
        from_m(state.reported.at) > self.settings.min_distance_m
            || state.stop.change(stops, fix) != StopChange::None
            || !visit::are_settled_at(&self.fences, subject, &state.visits, fix.at)
    }
}

/// Whether the fix must be reported from any place: a new alarm, or the ignition was switched.
pub(super) fn has_news(state: &TrackedDevice, fix: &Fix) -> bool {
    fix.alarm.as_deref() != state.alarm.as_deref()
        || (fix.ignition.is_some() && fix.ignition != state.ignition)
}
