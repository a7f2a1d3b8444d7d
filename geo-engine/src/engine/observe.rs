//! Applies a fix from the log to the state of its device. Returns the report and the alerts.

use super::admit::has_news;
use super::report::{Class, ForwardedPosition};
use super::travel::{FixStep, Travel};
use super::{Elapsed, GeoEngine, Remark, Tracked};
use crate::alert::{AlertFacts, AlertKind};
use crate::device::{SilenceTimers, TrackedDevice};
use crate::distance::distance_m;
use crate::driving::{self, DrivingRules};
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::movement::{RejectReason, StopChange, StopRules, TimedPoint};
use crate::passage;
use crate::receiver::{self, Shift};
use crate::remembered::{SentId, alarm_id, position_id};
use crate::status::Status;
use crate::suppressed::Suppressed;
use crate::visit::{self, VisitDevice};

/// Result of a fix.
#[derive(Debug, Clone, PartialEq)]
pub struct Observation {
    /// Classification of the fix.
    pub class: Class,
    /// Set if the position is forwarded.
    pub report: Option<ForwardedPosition>,
    /// Sorted by kind, then by fence.
    pub alerts: Vec<AlertFacts>,
    /// Changes in the silence before the fix.
    pub elapsed: Vec<Elapsed>,
    /// The effect of everything beside the place, if the place is not new.
    pub remark: Option<Remark>,
    /// The place by which the fix was judged: the last one, if the device has not moved.
    pub judged: Option<Fix>,
    /// The distance that the fix adds to the odometer, in metres.
    pub step_m: f64,
    /// How the device has covered that distance.
    pub travel: Travel,
    /// The device is at a new place, where a stop would begin with this fix.
    pub may_arrive: bool,
}

impl Observation {
    fn nothing(class: Class) -> Self {
        Observation {
            class,
            report: None,
            alerts: Vec::new(),
            elapsed: Vec::new(),
            remark: None,
            judged: None,
            step_m: 0.0,
            travel: Travel::Driven,
            may_arrive: false,
        }
    }
}

impl GeoEngine {
    /// Applies a fix from the log, after the suppressed fixes before it. `resend`: the publish had
    /// the DUP flag, so a fix that is remembered is a duplicate. `now_ms` is the log's clock.
    pub fn observe(
        &mut self,
        device: &str,
        region: &str,
        fix: &Fix,
        pending: Option<&Suppressed>,
        resend: bool,
        now_ms: i64,
    ) -> Observation {
        let (mut elapsed, mut before_jump) = (Vec::new(), None);
        if let Some(pending) = pending {
            // The leader puts a device at the first of several outliers that agree.
            let is_jump = self.infers_unseen
                && (pending.last.at, pending.last.ts_ms) == (fix.at, fix.ts_ms.saturating_sub(1));
            let travel = match is_jump {
                true => self.travel_to(device, fix),
                false => Some(Travel::Driven),
            };
            if travel.is_none() {
                elapsed = self.end_silence(device, fix.ts_ms);
            }
            // The end of a tunnel is no jump, but the leader may not have known the tunnel yet.
            if travel != Some(Travel::Hidden) {
                let known = is_jump.then(|| self.devices.get(device)).flatten();
                before_jump = known.map(|tracked| tracked.device.last.clone());
                self.touch(device, pending);
            }
        }
        elapsed.extend(self.end_silence_with(device, fix));
        let observation = self.place(device, region, (fix, before_jump.as_ref()), resend, now_ms);
        let remark = match observation.class {
            Class::Accepted => None,
            ref class => self.remark_on(device, region, fix, class, now_ms),
        };
        Observation {
            elapsed,
            remark,
            ..observation
        }
    }

    /// Applies the position of a fix.
    fn place(
        &mut self,
        device: &str,
        region: &str,
        (fix, before_jump): (&Fix, Option<&Fix>),
        resend: bool,
        now_ms: i64,
    ) -> Observation {
        if let Some(reason) = self.unusable(fix, now_ms.saturating_add(self.clock_lag_ms)) {
            return Observation::nothing(Class::Rejected(reason));
        }
        let counts_messages = self.stop_rules.is_some();
        let doubts_places = self.doubts_places();
        let id = position_id(fix).storable(self.uses_long_ids);
        let Some(tracked) = self.devices.get_mut(device) else {
            let first = TrackedDevice::first(region, fix);
            let first = match self.unplaced.remove(device) {
                Some(unplaced) => first.after(unplaced),
                None => first,
            };
            self.devices.insert(device.into(), Tracked::new(first));
            return self.accept(device, region, (fix, fix, id), (None, None), now_ms);
        };
        let state = &mut tracked.device;
        let is_remembered = match counts_messages {
            true => (resend || doubts_places) && state.recent.has(id),
            false => resend && fix.ts_ms <= state.last.ts_ms && state.remembers(fix),
        };
        if is_remembered || fix.repeats(&state.last) {
            return Observation::nothing(Class::Duplicate);
        }
        if fix.ts_ms <= state.last.ts_ms {
            match counts_messages {
                true => state.recent.add(id),
                false => state.remember(fix),
            }
            let alerts = state.mark_online(now_ms);
            let report = ForwardedPosition::late(state);
            self.schedule(device);
            return Observation {
                report: Some(report),
                alerts: alerts.into_iter().collect(),
                ..Observation::nothing(Class::Late)
            };
        }
        let judged = match doubts_places {
            true => state.judged(fix, self.settings.min_distance_m),
            false => None,
        };
        let (sent, fix) = (fix, judged.as_ref().unwrap_or(fix));
        let state = &self.devices[device].device;
        let Some(step) = self.step_to(state, &state.last, fix) else {
            return Observation::nothing(Class::Rejected(RejectReason::Outlier));
        };
        let way = (Some(step), before_jump);
        let observation = self.accept(device, region, (fix, sent, id), way, now_ms);
        Observation {
            judged,
            ..observation
        }
    }

    /// `sent` is the fix as the device has sent it, and `id` identifies it. `step` is `None` for
    /// the first fix of a device.
    fn accept(
        &mut self,
        device: &str,
        region: &str,
        (fix, sent, id): (&Fix, &Fix, SentId),
        (step, before_jump): (Option<FixStep>, Option<&Fix>),
        now_ms: i64,
    ) -> Observation {
        let tracked = self.devices.get_mut(device).expect("the fix has a device");
        tracked.set_region(device, region, self.proximity.as_mut());
        let state = &mut tracked.device;
        let subject = VisitDevice::of(device, region, fix.ts_ms);
        let previous = step.map(|_| state.last.clone());
        let (step_m, elapsed_ms) = step.map_or((0.0, 0), |step| (step.length_m, step.elapsed_ms));
        if self.infers_unseen {
            state.end_earlier_call(fix.alarm.as_deref(), fix.ts_ms);
        }
        let has_news = has_news(state, fix);
        let arrival = visit::FixArrival {
            fix,
            speed_mps: step.map_or(fix.speed_mps, |step| step.driven_mps(fix)),
            previous: previous.as_ref(),
            before_jump,
            change: self.fence_change.as_ref(),
            reports_every_exit: self.reports_every_exit,
            infers_unseen: self.infers_unseen,
            silence: None,
        };
        let rules = (&self.driving_rules, self.stop_rules, self.uses_long_ids);
        let stop = (state.stop.anchor, self.stop_rules.unwrap_or_default());
        let mut alerts = advance(state, &self.fences, rules, subject, arrival);
        if self.infers_unseen {
            alerts.extend(state.follow_travel(sent, step, stop));
        }
        alerts.extend(state.mark_online(now_ms));

        state.odometer_m += step_m;
        let from_reported_m = state.distance_from_report_m(fix, step_m);
        let reported = step.is_none()
            || from_reported_m > self.settings.min_distance_m
            || self.settings.is_silent(state.reported.ts_ms, fix)
            || has_news;
        let since_report_m = step.map(|_| from_reported_m);
        let report = reported.then(|| ForwardedPosition::of(state, since_report_m, step));
        if reported {
            let from = step.map(|_| state.reported.at);
            state.reported = TimedPoint::of(fix);
            if let Some(proximity) = &mut self.proximity {
                let to = state.reported;
                alerts.extend(proximity.report(device, region, from, to, previous.as_ref()));
            }
            state.suppressed = 0;
        } else {
            state.suppressed += 1;
        }
        state.set_last(fix, self.stop_rules.map(|_| (id, elapsed_ms)));
        let may_arrive = state.stop.anchor.ts_ms == fix.ts_ms;
        tracked.horizon = None;
        self.positions.update(device, region, fix);
        alerts.sort_by(|a, b| (a.kind, &a.fence).cmp(&(b.kind, &b.fence)));
        self.schedule(device);
        Observation {
            report,
            alerts,
            step_m,
            travel: step.map_or(Travel::Driven, |step| step.travel),
            may_arrive,
            ..Observation::nothing(Class::Accepted)
        }
    }

    /// Merges suppressed fixes without a new fix. A periodic entry does this, so that `last seen`
    /// survives a failover.
    pub fn touch(&mut self, device: &str, pending: &Suppressed) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked.device.merge(pending, self.stop_rules.is_some());
            self.positions
                .update(device, &tracked.device.region, &tracked.device.last);
            self.note_step(device);
        }
    }
}

/// Applies an accepted fix to the visits, the driving, the stop, the alarm and the ignition of its
/// device. Returns the alerts.
fn advance(
    state: &mut TrackedDevice,
    fences: &FenceIndex,
    (rules, stops, uses_long_ids): (&DrivingRules, Option<StopRules>, bool),
    subject: VisitDevice<'_>,
    arrival: visit::FixArrival<'_>,
) -> Vec<AlertFacts> {
    let visit::FixArrival {
        fix,
        speed_mps,
        previous,
        ..
    } = arrival;
    let mut alerts = Vec::new();
    if let Some(previous) = previous {
        for fence in passage::passed(fences, subject, previous, fix) {
            let mut visits = state.visits.iter();
            // A device whose exit needs more fixes is still inside, and will get an exit.
            if !visits.any(|visit| visit.inside && visit.fence == fence.id) {
                let kind = AlertKind::GeofenceCrossed;
                alerts.push(AlertFacts::of_fence(kind, fence, Some(previous)));
            }
        }
    }
    visit::advance(fences, subject, &mut state.visits, arrival, &mut alerts);
    let driving = &mut state.driving;
    alerts.extend(driving.judge_speed(rules, fix.ts_ms, speed_mps, previous));
    alerts.extend(state.move_or_stop(stops.unwrap_or_default(), fix, previous));
    if stops.is_some() {
        let id = fix.alarm.as_deref().map(|alarm| alarm_id(fix.ts_ms, alarm));
        let id = id.map(|id| id.storable(uses_long_ids));
        let heard = state.hear_once(rules, &Status::of(fix), (id, fix.ts_ms), previous);
        alerts.extend(heard);
        return alerts;
    }
    alerts.extend(state.driving.charge(rules, fix.battery_pct, previous));
    if fix.alarm.as_deref() != state.alarm.as_deref() {
        state.alarm = fix.alarm.as_deref().map(Into::into);
        alerts.extend(fix.alarm.clone().map(|alarm| AlertFacts {
            reason: Some(alarm),
            ..AlertFacts::new(AlertKind::Alarm, previous)
        }));
    }
    let turned = driving::ignition_alert(rules, state.ignition, fix.ignition, previous);
    alerts.extend(turned);
    state.ignition = fix.ignition.or(state.ignition);
    alerts
}

impl TrackedDevice {
    /// Applies a fix to the stop of the device. Returns the alert, if the device has stopped or
    /// moves again.
    pub(super) fn move_or_stop(
        &mut self,
        rules: StopRules,
        fix: &Fix,
        previous: Option<&Fix>,
    ) -> Option<AlertFacts> {
        let change = self.stop.change(rules, fix);
        let stood_ms = Some(fix.ts_ms - self.stop.anchor.ts_ms);
        self.stop.apply(change, fix);
        let kind = match change {
            StopChange::Stopped => AlertKind::DeviceStopped,
            StopChange::Moving => AlertKind::DeviceMoving,
            StopChange::None | StopChange::Elsewhere => return None,
        };
        Some(AlertFacts {
            dwell_ms: stood_ms,
            ..AlertFacts::new(kind, previous)
        })
    }

    /// The distance from the last reported position to `fix`, which is `step_m` from the last fix.
    fn distance_from_report_m(&self, fix: &Fix, step_m: f64) -> f64 {
        // A moving device has reported its last position.
        match self.reported.at == self.last.at {
            true => step_m,
            false => distance_m(self.reported.at, fix.at),
        }
    }

    /// Makes `fix` the last one. `step` has its id, and the time since the fix before; `None` while
    /// only new positions count.
    fn set_last(&mut self, fix: &Fix, step: Option<(SentId, i64)>) {
        self.last = fix.clone();
        self.outliers = Vec::new();
        match step {
            Some((id, elapsed_ms)) => {
                self.recent.add(id);
                self.pace = SilenceTimers::new(elapsed_ms);
            }
            None => self.remember(fix),
        }
    }

    /// The fix at the place where the device is: its last one, unless it has moved. `None` if that
    /// is the place of the fix.
    fn judged(&mut self, fix: &Fix, min_distance_m: f64) -> Option<Fix> {
        match receiver::shift(&self.last, fix, min_distance_m) {
            Shift::Moved => None,
            Shift::Within => Some(receiver::at_last_place(&self.last, fix)),
            Shift::Refined => {
                // The device was there all the time.
                self.last.at = fix.at;
                self.stop.anchor.at = fix.at;
                None
            }
        }
    }

    /// This device, which has sent its first position, with what it has said before.
    fn after(self, unplaced: TrackedDevice) -> Self {
        TrackedDevice {
            alarm: unplaced.alarm,
            ignition: unplaced.ignition,
            driving: unplaced.driving,
            recent: unplaced.recent,
            told: unplaced.told,
            ..self
        }
    }
}
