//! Time that passes without a message: a silent device is where it was.
//!
//! `clock of the log, or the next fix ─► **silence** ─► visits, stop ─► alerts`. Dwell times, stops
//! and entries that need a confirmation are judged as if the device had repeated its last position.
//! The time of such an alert follows from the positions and the settings alone, so it is the same
//! whether the clock decides or the next fix, which may come late.

use std::collections::BTreeSet;

use rstar::Envelope as _;

use super::{GeoEngine, Tracked};
use crate::alert::AlertFacts;
use crate::bounds;
use crate::coordinate::Coordinate;
use crate::device::TrackedDevice;
use crate::fence::Fence;
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::receiver::is_standing;
use crate::visit::{self, DeviceSilence, FixArrival, VisitDevice};

/// A fix that comes within this time after a moment decides itself what happened, in milliseconds.
const FIX_DECIDES_MS: i64 = 10_000;
/// Smallest and largest time after which a device counts as silent, in milliseconds. Between them,
/// it is one and a half of its usual intervals.
const SILENT_AFTER_MS: (i64, i64) = (10_000, 60_000);
/// A device whose last position was on the way may be without network. It counts as stopped after
/// this silence, in milliseconds.
const LOST_AFTER_MS: i64 = 3_600_000;
/// A device that stays within the distance of a stop for this long is not on the way, in
/// milliseconds.
const ARRIVED_AFTER_MS: i64 = 60_000;
/// The clock follows the hours of a fence up to this time after the last position, in milliseconds.
/// A device that is out of use would otherwise give alerts every day.
const HOURS_COUNT_MS: i64 = 24 * 3_600_000;
/// The hours of a fence repeat after this time, in milliseconds.
const WEEK_MS: i64 = 7 * 24 * 3_600_000;
/// Time after a message in which the clock decides nothing, in milliseconds: the device may just
/// send several.
const NEXT_MESSAGE_MS: i64 = 10_000;
/// The same after a position that was stored for a while: more may come over a bad network.
const NEXT_STORED_MS: i64 = 60_000;
/// Age from which on a position counts as stored, in milliseconds.
const STORED_AFTER_MS: i64 = 600_000;
/// Limit of steps that are judged before one fix.
const STEPS_MAX: usize = 100;
/// With so many boxes around fences with new hours, the index finds those of a device sooner.
const NEW_HOURS_BOXES_MAX: usize = 64;

/// Devices by the time of their next step, by the clock of the log. A listed time may be earlier
/// than the real one.
#[derive(Debug, Default)]
pub(super) struct Steps(BTreeSet<(i64, Box<str>)>);

/// A change of a silent device.
#[derive(Debug, Clone, Copy, PartialEq)]
struct SilenceStep {
    kind: StepKind,
    /// When it happens, by the device's clock.
    ts_ms: i64,
    /// A fix up to this time would decide instead.
    final_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum StepKind {
    /// Its visits of fences change.
    Visits,
    /// It has stopped.
    Stop,
}

/// The alerts of one moment about a silent device.
#[derive(Debug, Clone, PartialEq)]
pub struct Elapsed {
    /// The device's key.
    pub device: String,
    /// Its region.
    pub region: String,
    /// Time of the alerts, by the device's clock.
    pub ts_ms: i64,
    /// The device's last position.
    pub last: Fix,
    /// Sorted by kind, then by fence.
    pub alerts: Vec<AlertFacts>,
}

impl GeoEngine {
    /// The next change of a device that sends nothing after its last fix.
    fn next_step(&self, name: &str, tracked: &Tracked) -> Option<SilenceStep> {
        self.settings.max_silence_ms?;
        let stops = self.stop_rules?;
        let TrackedDevice {
            last, pace, stop, ..
        } = &tracked.device;
        let silent_ms = pace.interval_ms + pace.interval_ms / 2;
        let silent_ms = silent_ms.clamp(SILENT_AFTER_MS.0, SILENT_AFTER_MS.1);
        let step = |kind, ts_ms: i64, silent_ms: i64| SilenceStep {
            kind,
            ts_ms,
            final_ms: (ts_ms + FIX_DECIDES_MS).max(last.ts_ms + silent_ms),
        };
        let visits_ms = self.next_visits_ms(name, &tracked.device);
        let visits = visits_ms.map(|ts_ms| step(StepKind::Visits, ts_ms, silent_ms));
        let has_arrived = tracked.device.has_arrived();
        // One position alone is no trip that could end.
        let can_stop = !stop.stopped && (has_arrived || pace.interval_ms > 0);
        let stop = can_stop.then(|| {
            let silent_ms = match has_arrived {
                true => silent_ms,
                false => LOST_AFTER_MS.max(3 * pace.interval_ms),
            };
            step(
                StepKind::Stop,
                stop.anchor.ts_ms + stops.after_ms,
                silent_ms,
            )
        });
        let steps = visits.into_iter().chain(stop);
        steps.min_by_key(|step| (step.final_ms, step.ts_ms))
    }

    /// The next time at which the visits of a silent device change.
    fn next_visits_ms(&self, name: &str, device: &TrackedDevice) -> Option<i64> {
        let (fences, visits, last) = (&self.fences, &device.visits, &device.last);
        let judged_ms = device.pace.judged_ms.max(last.ts_ms);
        let hours_ms = visit::hours_end_ms(fences, visits, judged_ms);
        let hours_ms = hours_ms.min(self.hours_change_ms(name, device, judged_ms));
        let times = [
            visit::dwell_due_ms(fences, visits, judged_ms),
            visit::confirmed_ms(fences, visits, silence_of(device), judged_ms),
            Some(hours_ms).filter(|ts_ms| *ts_ms <= last.ts_ms + HOURS_COUNT_MS),
        ];
        times.into_iter().flatten().min()
    }

    /// The first time after `after_ms` at which the hours of a fence around a silent device begin
    /// or end; `i64::MAX` for never. A device that was on the way is probably elsewhere by then.
    fn hours_change_ms(&self, name: &str, device: &TrackedDevice, after_ms: i64) -> i64 {
        let stays = device.stop.stopped || device.has_arrived() || device.pace.interval_ms == 0;
        if !(self.infers_unseen && self.fences.has_schedules() && stays) {
            return i64::MAX;
        }
        let concerns =
            |fence: &Fence| fence.schedule.is_some() && fence.concerns(&device.region, name);
        self.fences
            .next_change_ms(&device.region, device.last.at, after_ms, concerns)
    }

    /// Applies the last change of hours before a fix at `until_ms`, if the clock has ceased to
    /// follow them. So a vehicle that is taken after a week of sleep still leaves its fence.
    fn catch_up_with_hours(&mut self, name: &str, until_ms: i64) -> Option<Elapsed> {
        self.settings
            .max_silence_ms
            .filter(|_| self.fences.has_schedules())?;
        let device = &self.devices.get(name)?.device;
        let ceased_ms = device
            .pace
            .judged_ms
            .max(device.last.ts_ms + HOURS_COUNT_MS);
        if until_ms <= ceased_ms {
            return None;
        }
        let next = |after_ms: &i64| {
            Some(self.hours_change_ms(name, device, *after_ms)).filter(|ts_ms| *ts_ms < until_ms)
        };
        let ts_ms = std::iter::successors(next(&ceased_ms.max(until_ms - WEEK_MS)), next).last()?;
        let step = SilenceStep {
            kind: StepKind::Visits,
            ts_ms,
            final_ms: ts_ms,
        };
        let elapsed = self.take_step(name, step);
        self.note_step(name);
        elapsed.filter(|elapsed| !elapsed.alerts.is_empty())
    }

    /// Applies a step to the device. Returns its alerts.
    fn take_step(&mut self, name: &str, step: SilenceStep) -> Option<Elapsed> {
        let stops = self.stop_rules.unwrap_or_default();
        let tracked = self.devices.get_mut(name)?;
        tracked.horizon = None;
        let state = &mut tracked.device;
        let last = state.last.clone();
        let assumed = Fix {
            ts_ms: step.ts_ms,
            ..last.clone()
        };
        let mut alerts = Vec::new();
        match step.kind {
            StepKind::Visits => {
                let arrival = FixArrival {
                    fix: &assumed,
                    speed_mps: None,
                    previous: None,
                    before_jump: None,
                    change: self.fence_change.as_ref(),
                    // The flag of the last fix is not stored, so a restored replica would lack it.
                    reports_every_exit: true,
                    infers_unseen: self.infers_unseen,
                    silence: Some(silence_of(state)),
                };
                let subject = VisitDevice::of(name, &state.region, step.ts_ms);
                let visits = &mut state.visits;
                visit::advance(&self.fences, subject, visits, arrival, &mut alerts);
                state.pace.judged_ms = step.ts_ms;
            }
            StepKind::Stop => alerts.extend(state.move_or_stop(stops, &assumed, None)),
        }
        alerts.sort_by(|a, b| (a.kind, &a.fence).cmp(&(b.kind, &b.fence)));
        Some(Elapsed {
            device: name.to_owned(),
            region: state.region.to_string(),
            ts_ms: step.ts_ms,
            last,
            alerts,
        })
    }

    /// Judges the silence that `fix` ends. An outlier ends none, because the log has outliers that
    /// agree only if they come in separate messages.
    pub(super) fn end_silence_with(&mut self, name: &str, fix: &Fix) -> Vec<Elapsed> {
        let Some(tracked) = self.devices.get(name) else {
            return Vec::new();
        };
        let (last, step) = (&tracked.device.last, self.next_step(name, tracked));
        let is_due = step.is_some_and(|step| step.final_ms < fix.ts_ms)
            || last.ts_ms + HOURS_COUNT_MS < fix.ts_ms;
        let is_outlier =
            || self.is_outlier(last.ts_ms, last.at, fix) && self.travel_to(name, fix).is_none();
        if !is_due || self.infers_unseen && is_outlier() {
            return Vec::new();
        }
        let mut elapsed = self.end_silence(name, fix.ts_ms);
        elapsed.extend(self.catch_up_with_hours(name, fix.ts_ms));
        elapsed
    }

    /// Judges the silence of a device before a fix at `until_ms`.
    pub fn end_silence(&mut self, name: &str, until_ms: i64) -> Vec<Elapsed> {
        let mut elapsed = Vec::new();
        while elapsed.len() < STEPS_MAX
            && let Some(tracked) = self.devices.get(name)
            && let Some(step) = self.next_step(name, tracked)
            && step.final_ms < until_ms
        {
            elapsed.extend(self.take_step(name, step));
        }
        if !elapsed.is_empty() {
            self.note_step(name);
        }
        elapsed.retain(|elapsed| !elapsed.alerts.is_empty());
        elapsed
    }

    /// The time of the next result of [`GeoEngine::next_elapsed`], unless a fix is received before.
    /// `None` if it is after `until_ms`.
    pub fn next_elapsed_ms(&mut self, until_ms: i64) -> Option<i64> {
        self.first_step(until_ms).map(|(due_ms, ..)| due_ms)
    }

    /// The next silent device that changes up to `now_ms`, the log's clock. Its alerts may be none.
    pub fn next_elapsed(&mut self, now_ms: i64) -> Option<Elapsed> {
        let (_, name, step) = self.first_step(now_ms)?;
        let elapsed = self.take_step(&name, step);
        self.note_step(&name);
        elapsed
    }

    /// The first device whose next step is due by `until_ms`.
    fn first_step(&mut self, until_ms: i64) -> Option<(i64, Box<str>, SilenceStep)> {
        loop {
            let first = self.steps.0.first();
            let (noted_ms, name) = first.filter(|(noted_ms, _)| *noted_ms <= until_ms)?.clone();
            let due = self.step_due(&name);
            if let Some((due_ms, step)) = due.filter(|(due_ms, _)| *due_ms <= noted_ms) {
                return Some((due_ms, name, step));
            }
            self.steps.0.pop_first();
            if let Some(tracked) = self.devices.get_mut(&*name)
                && tracked.noted_step_ms == Some(noted_ms)
            {
                tracked.noted_step_ms = due.map(|(due_ms, _)| due_ms);
                self.steps.0.extend(due.map(|(due_ms, _)| (due_ms, name)));
            }
        }
    }

    /// The end of the wait after a message at `now_ms`, if the wait delays a step of the device.
    #[must_use]
    pub fn step_delayed_until_ms(&self, name: &str, now_ms: i64) -> Option<i64> {
        let step = self.next_step(name, self.devices.get(name)?)?;
        Some(now_ms + NEXT_MESSAGE_MS).filter(|until_ms| step.final_ms < *until_ms)
    }

    /// The next step of a device, and its time by the clock of the log.
    fn step_due(&self, name: &str) -> Option<(i64, SilenceStep)> {
        let tracked = self.devices.get(name).filter(|known| !known.is_aside)?;
        if tracked.device.hold.is_some() {
            return None;
        }
        let step = self.next_step(name, tracked)?;
        let heard_ms = tracked.device.presence.last_received_ms().unwrap_or(0);
        let is_stored = heard_ms - tracked.device.last.ts_ms > STORED_AFTER_MS;
        let wait_ms = if is_stored {
            NEXT_STORED_MS
        } else {
            NEXT_MESSAGE_MS
        };
        Some((step.final_ms.max(heard_ms + wait_ms), step))
    }

    /// Lists the devices for which `has_changed` holds. Needed after a change of the rules, since a
    /// next step may now be earlier.
    pub(super) fn note_steps(&mut self, has_changed: impl Fn(&TrackedDevice) -> bool) {
        let changed = self
            .devices
            .iter()
            .filter(|(_, tracked)| has_changed(&tracked.device));
        let names: Vec<Box<str>> = changed.map(|(name, _)| name.as_str().into()).collect();
        names.iter().for_each(|name| self.note_step(name));
    }

    /// Lists the devices whose next step may be earlier than with the fences `before`.
    pub(super) fn note_steps_after_change_of(&mut self, before: &FenceIndex) {
        // A fence that has gone may have hidden another one beyond the limit for one place.
        let gone = before.new_schedules(&self.fences);
        let with_new_hours = self.fences.new_schedules(before).chain(gone);
        let boxes = with_new_hours.flat_map(|fence| fence.bounds());
        let boxes_max = if self.infers_unseen {
            NEW_HOURS_BOXES_MAX
        } else {
            0
        };
        let boxes = Vec::from_iter(boxes.take(boxes_max));
        let is_near = |at: Coordinate| {
            let names = [Some(at), at.across_antimeridian()].into_iter().flatten();
            let mut points = names.map(bounds::of_point);
            points.any(|point| boxes.iter().any(|one| one.contains_envelope(&point)))
        };
        let are_many = boxes.len() == NEW_HOURS_BOXES_MAX;
        self.note_steps(|device| are_many || !device.visits.is_empty() || is_near(device.last.at));
    }

    /// Panics if the next step of a device would be found late.
    pub(super) fn check_step(&self, name: &str, noted_ms: Option<i64>) {
        if let Some(noted_ms) = noted_ms {
            assert!(
                self.steps.0.contains(&(noted_ms, name.into())),
                "the next step of {name} is not listed"
            );
        }
        if let Some((due_ms, step)) = self.step_due(name) {
            assert!(
                noted_ms.is_some_and(|noted_ms| noted_ms <= due_ms),
                "the next step of {name} would be noticed late: {step:?}"
            );
        }
    }

    /// Lists the device so that its next step is found in time. Needed after each change of its
    /// state.
    pub(super) fn note_step(&mut self, name: &str) {
        let Some((due_ms, _)) = self.step_due(name) else {
            return;
        };
        let Some(tracked) = self.devices.get_mut(name) else {
            return;
        };
        let noted_ms = tracked.noted_step_ms;
        if noted_ms.is_some_and(|noted_ms| noted_ms <= due_ms) {
            return;
        }
        let name: Box<str> = name.into();
        if let Some(noted_ms) = noted_ms {
            self.steps.0.remove(&(noted_ms, name.clone()));
        }
        self.steps.0.insert((due_ms, name));
        tracked.noted_step_ms = Some(due_ms);
    }
}

impl TrackedDevice {
    /// Whether the last fix shows the device at rest.
    pub(super) fn has_arrived(&self) -> bool {
        self.last.ts_ms - self.stop.anchor.ts_ms >= ARRIVED_AFTER_MS || is_standing(&self.last)
    }
}

fn silence_of(device: &TrackedDevice) -> DeviceSilence {
    DeviceSilence {
        since_ms: device.last.ts_ms,
        interval_ms: device.pace.interval_ms.max(SILENT_AFTER_MS.0),
    }
}
