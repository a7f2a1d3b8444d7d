//! The effect of one fix on a device's visits of fences.
//!
//! `fence index ─► **visits** ─► alerts`. A visit begins and ends after `min_samples` consecutive
//! fixes on the other side. It ends only beyond `hysteresis_m`. With the defaults 1 and 0, a visit
//! is simply the time inside.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::alert::{AlertFacts, AlertKind, FenceName};
use crate::coordinate::Coordinate;
use crate::fence::Fence;
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::overspeed::Overspeed;

/// A device's visit of a fence, or the beginning of one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Visit {
    pub(crate) fence: Arc<str>,
    /// Whether the device is inside. If not, it may be about to enter.
    pub(crate) inside: bool,
    /// Beginning of the visit: the time of the fix that completed the entry.
    pub(crate) entered_ms: i64,
    /// The dwell alert was sent.
    pub(crate) dwelt: bool,
    /// The device is faster than the fence allows, and the alert was sent.
    pub(crate) speeding: bool,
    /// Number of consecutive fixes that contradict `inside`.
    pub(crate) against: u32,
    /// Time of the first of them, if the fence requires a minimum duration of a crossing.
    pub(crate) against_since_ms: Option<i64>,
    /// The device is faster than a fence allows that also reports the end of it.
    pub(crate) overspeed: Option<Overspeed>,
}

/// A change of the fences, while not all devices are reviewed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PendingFenceChange {
    /// The names of deleted fences, by id. Alerts about other deleted fences use the id as the
    /// name.
    pub gone: BTreeMap<Arc<str>, FenceName>,
}

impl PendingFenceChange {
    /// The change from one set of fences to another.
    #[must_use]
    pub fn between(before: &FenceIndex, after: &FenceIndex) -> Self {
        let named = |fence: &Arc<Fence>| {
            let name = FenceName {
                id: Arc::clone(&fence.id),
                name: fence.name().into(),
                rev: fence.rev(),
            };
            (Arc::clone(&fence.id), name)
        };
        let gone = before.iter().filter(|fence| after.get(&fence.id).is_none());
        PendingFenceChange {
            gone: gone.map(named).collect(),
        }
    }

    /// The alert for a device that was inside a deleted fence.
    pub(crate) fn removed(&self, visit: &Visit, fix: &Fix, previous: Option<&Fix>) -> AlertFacts {
        let id = &visit.fence;
        let name = self.gone.get(id).cloned().unwrap_or_else(|| FenceName {
            id: Arc::clone(id),
            name: Arc::clone(id),
            rev: 0,
        });
        AlertFacts {
            fence: Some(name),
            dwell_ms: Some(fix.ts_ms - visit.entered_ms),
            reason: Some("fence_removed".to_owned()),
            ..AlertFacts::new(AlertKind::GeofenceExit, previous)
        }
    }
}

/// The device of a fix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VisitDevice<'a> {
    key: &'a str,
    pub(crate) region: &'a str,
    /// The time of the fix, which decides whether a fence is active.
    ts_ms: i64,
}

impl<'a> VisitDevice<'a> {
    /// `key` is the device's key.
    pub(crate) fn of(key: &'a str, region: &'a str, ts_ms: i64) -> Self {
        VisitDevice { key, region, ts_ms }
    }

    /// Whether the fence applies to the device, and is active now.
    pub(crate) fn is_concern_of(self, fence: &Fence) -> bool {
        self.is_named_by(fence) && fence.is_active(self.ts_ms)
    }

    /// Whether the fence applies to the device, at any time.
    pub(crate) fn is_named_by(self, fence: &Fence) -> bool {
        fence.concerns(self.region, self.key)
    }
}

/// A fix, with its speed and the previous fix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FixArrival<'a> {
    pub(crate) fix: &'a Fix,
    pub(crate) speed_mps: Option<f64>,
    /// The previous accepted fix.
    pub(crate) previous: Option<&'a Fix>,
    /// Set if `previous` is only assumed, because the device has jumped: its last real fix.
    pub(crate) before_jump: Option<&'a Fix>,
    /// Set while devices are reviewed after a change of the fences: see `engine/review.rs`.
    pub(crate) change: Option<&'a PendingFenceChange>,
    /// See [`GeoEngine::report_every_exit`](crate::GeoEngine::report_every_exit).
    pub(crate) reports_every_exit: bool,
    /// See [`GeoEngine::infer_unseen`](crate::GeoEngine::infer_unseen).
    pub(crate) infers_unseen: bool,
    /// Set if no fix has come, and the device is assumed to be where it was.
    pub(crate) silence: Option<DeviceSilence>,
}

/// A device that sends nothing. It counts as if it repeated its last fix at its usual interval.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeviceSilence {
    /// Time of the last fix.
    pub(crate) since_ms: i64,
    /// Time between two fixes, in milliseconds; not 0.
    pub(crate) interval_ms: i64,
}

impl DeviceSilence {
    /// Number of the assumed fixes up to `ts_ms`.
    fn fixes_until(self, ts_ms: i64) -> u32 {
        u32::try_from((ts_ms - self.since_ms) / self.interval_ms).unwrap_or(u32::MAX)
    }
}

/// Updates the visits of a device after a fix. `visits` is and stays sorted by fence. The alerts
/// are not sorted.
pub(crate) fn advance(
    index: &FenceIndex,
    subject: VisitDevice<'_>,
    visits: &mut Vec<Visit>,
    arrival: FixArrival<'_>,
    alerts: &mut Vec<AlertFacts>,
) {
    let fix = arrival.fix;
    let containing =
        index.containing_where(subject.region, fix.at, |fence| subject.is_concern_of(fence));
    let mut before = std::mem::take(visits).into_iter().peekable();
    let mut inside = containing.fences.into_iter().peekable();
    loop {
        let order = match (before.peek(), inside.peek()) {
            (Some(visit), Some(fence)) => visit.fence.cmp(&fence.id),
            (Some(_), None) => std::cmp::Ordering::Less,
            (None, Some(_)) => std::cmp::Ordering::Greater,
            (None, None) => return,
        };
        let visit = if order.is_le() { before.next() } else { None };
        let fence = if order.is_ge() { inside.next() } else { None };
        match (visit, fence) {
            (Some(mut visit), Some(fence)) if visit.inside => {
                if fence.is_judged_by(fix) {
                    visit.reset_contradictions();
                    stay(fence, &mut visit, arrival, alerts);
                } else {
                    // The fix says nothing about the place and the speed, but time has passed.
                    dwell(fence, &mut visit, arrival, alerts);
                }
                visits.push(visit);
            }
            (visit, Some(fence)) if !fence.is_judged_by(fix) => visits.extend(visit),
            (visit, Some(fence)) => visits.push(enter(fence, visit, arrival, alerts)),
            (Some(visit), None) => visits.extend(leave(index, subject, visit, arrival, alerts)),
            (None, None) => unreachable!("one of two streams had an item"),
        }
    }
}

/// Applies a fix inside a fence that the device has not entered yet. Returns the visit, which may
/// need more fixes to begin.
fn enter(
    fence: &Fence,
    visit: Option<Visit>,
    arrival: FixArrival<'_>,
    alerts: &mut Vec<AlertFacts>,
) -> Visit {
    let FixArrival { fix, previous, .. } = arrival;
    // The device was already there when the fence was added or changed.
    let was_at = |previous: &Fix| {
        let was_active = fence.is_active(previous.ts_ms) || !arrival.infers_unseen;
        was_active && fence.is_judged_by(previous) && fence.contains(previous.at)
    };
    let last = arrival.before_jump.or(previous);
    let was_there = visit.is_none() && arrival.change.is_some() && last.is_some_and(was_at);
    let mut visit = visit.unwrap_or_else(|| Visit::of(fence));
    visit.count_contradiction(fence, arrival);
    if was_there || visit.is_decided(fence, arrival) {
        visit = Visit::begin(fence, fix.ts_ms);
        if !was_there || fence.announce {
            alerts.push(AlertFacts {
                reason: was_there.then(|| "fence_added".to_owned()),
                ..AlertFacts::of_fence(AlertKind::GeofenceEnter, fence, previous)
            });
        }
        stay(fence, &mut visit, arrival, alerts);
    }
    visit
}

/// Applies a fix outside the fence of a visit, or one after the end of the fence itself. Returns
/// the visit, unless it is over.
fn leave(
    index: &FenceIndex,
    subject: VisitDevice<'_>,
    mut visit: Visit,
    arrival: FixArrival<'_>,
    alerts: &mut Vec<AlertFacts>,
) -> Option<Visit> {
    let FixArrival { fix, previous, .. } = arrival;
    let Some(fence) = index.get(&visit.fence) else {
        // A device that was on its way to this shard may have missed the review.
        let missed = arrival.reports_every_exit.then(PendingFenceChange::default);
        let change = arrival.change.or(missed.as_ref());
        let change = change.filter(|_| visit.inside);
        alerts.extend(change.map(|change| change.removed(&visit, fix, previous)));
        return None;
    };
    if !subject.is_concern_of(fence) {
        if visit.inside {
            exclude(fence, subject, &mut visit, arrival, alerts);
        }
        return None;
    }
    if !fence.is_judged_by(fix) {
        return Some(visit);
    }
    if !visit.inside {
        return None;
    }
    if fence.hysteresis_m > 0.0 && fence.holds(fix.at) {
        visit.reset_contradictions();
        stay(fence, &mut visit, arrival, alerts);
        return Some(visit);
    }
    visit.count_contradiction(fence, arrival);
    if !visit.is_decided(fence, arrival) {
        return Some(visit);
    }
    alerts.extend(visit.judge_speed(fence, fix.ts_ms, None, previous));
    alerts.push(AlertFacts {
        dwell_ms: Some(fix.ts_ms - visit.entered_ms),
        ..AlertFacts::of_fence(AlertKind::GeofenceExit, fence, previous)
    });
    None
}

/// Ends a visit because the fence does not apply to the device any more, or not at this time.
fn exclude(
    fence: &Fence,
    subject: VisitDevice<'_>,
    visit: &mut Visit,
    arrival: FixArrival<'_>,
    alerts: &mut Vec<AlertFacts>,
) {
    let FixArrival { fix, previous, .. } = arrival;
    let reason = if subject.is_named_by(fence) {
        Some("schedule_ended")
    } else if arrival.change.is_none() && !arrival.reports_every_exit {
        return;
    } else if arrival.change.is_some() || fence.applies_in(subject.region) {
        alerts.push(fence_changed(fence, visit, fix, previous));
        return;
    } else {
        // The device has changed its region. If it has left the area too, it needs no reason.
        fence.holds(fix.at).then_some("region_changed")
    };
    alerts.extend(visit.judge_speed(fence, fix.ts_ms, None, previous));
    alerts.push(AlertFacts {
        dwell_ms: Some(fix.ts_ms - visit.entered_ms),
        reason: reason.map(str::to_owned),
        ..AlertFacts::of_fence(AlertKind::GeofenceExit, fence, previous)
    });
}

/// The alert for a device that is no longer inside because its fence was changed.
pub(crate) fn fence_changed(
    fence: &Fence,
    visit: &Visit,
    fix: &Fix,
    previous: Option<&Fix>,
) -> AlertFacts {
    AlertFacts {
        dwell_ms: Some(fix.ts_ms - visit.entered_ms),
        reason: Some("fence_changed".to_owned()),
        ..AlertFacts::of_fence(AlertKind::GeofenceExit, fence, previous)
    }
}

/// Adds the alert of a device that has been inside for the dwell time of the fence.
fn dwell(fence: &Fence, visit: &mut Visit, arrival: FixArrival<'_>, alerts: &mut Vec<AlertFacts>) {
    let FixArrival { fix, previous, .. } = arrival;
    let stayed_ms = fix.ts_ms - visit.entered_ms;
    if !visit.dwelt && fence.dwell_ms.is_some_and(|dwell_ms| stayed_ms >= dwell_ms) {
        visit.dwelt = true;
        let facts = AlertFacts::of_fence(AlertKind::GeofenceDwell, fence, previous);
        alerts.push(AlertFacts {
            dwell_ms: Some(stayed_ms),
            ..facts
        });
    }
}

/// Adds the other alerts of a fix inside a fence: the dwell time is reached, or the speed limit is
/// exceeded.
fn stay(fence: &Fence, visit: &mut Visit, arrival: FixArrival<'_>, alerts: &mut Vec<AlertFacts>) {
    dwell(fence, visit, arrival, alerts);
    let FixArrival {
        fix,
        speed_mps,
        previous,
        ..
    } = arrival;
    // Nothing is known about the speed of a silent device.
    if arrival.silence.is_none() {
        alerts.extend(visit.judge_speed(fence, fix.ts_ms, speed_mps, previous));
    }
}

/// Whether the speed violates a limit whose end is not reported.
fn is_speeding(fence: &Fence, speed_mps: Option<f64>) -> bool {
    let limit_mps = fence.speed_limit_mps;
    limit_mps
        .filter(|_| fence.speed_limit_after_ms.is_none())
        .zip(speed_mps)
        .is_some_and(|(limit, speed)| speed > limit)
}

impl Visit {
    fn of(fence: &Fence) -> Self {
        let fence = Arc::clone(&fence.id);
        Visit {
            fence,
            inside: false,
            entered_ms: 0,
            dwelt: false,
            speeding: false,
            against: 0,
            against_since_ms: None,
            overspeed: None,
        }
    }

    /// A visit that begins at `entered_ms`.
    pub(crate) fn begin(fence: &Fence, entered_ms: i64) -> Self {
        Visit {
            inside: true,
            entered_ms,
            ..Visit::of(fence)
        }
    }

    /// Applies a speed inside the fence, or `None` when the device has left it. Returns the alert
    /// if an overspeed is reported or has ended.
    fn judge_speed(
        &mut self,
        fence: &Fence,
        ts_ms: i64,
        speed_mps: Option<f64>,
        previous: Option<&Fix>,
    ) -> Option<AlertFacts> {
        let alert = |kind| AlertFacts::of_fence(kind, fence, previous);
        let rule = fence.speed_rule();
        let has_begun = is_speeding(fence, speed_mps) && !self.speeding;
        self.speeding = is_speeding(fence, speed_mps);
        if has_begun {
            return Some(AlertFacts {
                limit_mps: fence.speed_limit_mps,
                value_mps: speed_mps,
                ..alert(AlertKind::DeviceOverspeed)
            });
        }
        Overspeed::advance(&mut self.overspeed, rule, ts_ms, speed_mps, alert)
    }

    /// Whether [`Visit::judge_speed`] would change the visit.
    fn is_changed_by_speed(&self, fence: &Fence, ts_ms: i64, speed_mps: Option<f64>) -> bool {
        let mut overspeed = self.overspeed;
        let alert = |kind| AlertFacts::new(kind, None);
        Overspeed::advance(&mut overspeed, fence.speed_rule(), ts_ms, speed_mps, alert);
        overspeed != self.overspeed || is_speeding(fence, speed_mps) != self.speeding
    }

    fn reset_contradictions(&mut self) {
        self.against = 0;
        self.against_since_ms = None;
    }

    fn count_contradiction(&mut self, fence: &Fence, arrival: FixArrival<'_>) {
        if arrival.silence.is_none() || self.against == 0 {
            self.against += 1;
        }
        if fence.confirm_ms.is_some() {
            self.against_since_ms.get_or_insert(arrival.fix.ts_ms);
        }
    }

    /// Whether enough consecutive fixes contradict `inside`, for long enough.
    fn is_decided(&self, fence: &Fence, arrival: FixArrival<'_>) -> bool {
        let ts_ms = arrival.fix.ts_ms;
        let lasted_ms = self.against_since_ms.map_or(0, |since_ms| ts_ms - since_ms);
        let assumed = arrival
            .silence
            .map_or(0, |silence| silence.fixes_until(ts_ms));
        self.against.saturating_add(assumed) >= fence.min_samples
            && fence
                .confirm_ms
                .is_none_or(|needed_ms| lasted_ms >= needed_ms)
    }

    /// Whether every further fix changes the visit, at any place.
    pub(crate) fn is_counting(&self) -> bool {
        self.against > 0
    }
}

/// The first time after `last` at which a device that stays there would have other visits, epoch
/// milliseconds; `i64::MAX` for never.
pub(crate) fn due_ms(
    index: &FenceIndex,
    subject: VisitDevice<'_>,
    visits: &[Visit],
    last: &Fix,
) -> i64 {
    let dwell_ms = dwell_due_ms(index, visits, i64::MIN).unwrap_or(i64::MAX);
    dwell_ms.min(hours_due_ms(index, subject, visits, last))
}

/// The first time after `last` at which the hours of a fence begin or end that matters to the
/// device, epoch milliseconds; `i64::MAX` for never.
fn hours_due_ms(index: &FenceIndex, subject: VisitDevice<'_>, visits: &[Visit], last: &Fix) -> i64 {
    if !index.has_schedules() {
        return i64::MAX;
    }
    let change_ms = index.next_change_ms(subject.region, last.at, last.ts_ms, |fence| {
        subject.is_named_by(fence)
    });
    change_ms.min(hours_end_ms(index, visits, last.ts_ms))
}

/// The first time after `after_ms` at which the hours of a visited fence end, epoch milliseconds;
/// `i64::MAX` for never.
pub(crate) fn hours_end_ms(index: &FenceIndex, visits: &[Visit], after_ms: i64) -> i64 {
    if !index.has_schedules() {
        return i64::MAX;
    }
    let visited = visits.iter().filter_map(|visit| index.get(&visit.fence));
    let schedules = visited.filter_map(|fence| fence.schedule.as_ref());
    let ends = schedules.map(|schedule| schedule.next_change_ms(after_ms));
    ends.min().unwrap_or(i64::MAX)
}

/// The first time after `after_ms` at which the beginning or the end of a visit is confirmed if the
/// device stays where it is.
pub(crate) fn confirmed_ms(
    index: &FenceIndex,
    visits: &[Visit],
    silence: DeviceSilence,
    after_ms: i64,
) -> Option<i64> {
    let counting = visits.iter().filter(|visit| visit.is_counting());
    let times = counting.filter_map(|visit| {
        let fence = index.get(&visit.fence)?;
        let missing = i64::from(fence.min_samples.saturating_sub(visit.against));
        let counted_ms = silence.interval_ms.saturating_mul(missing);
        let lasted_ms = visit.against_since_ms.zip(fence.confirm_ms);
        let lasted_ms = lasted_ms.map_or(0, |(since_ms, needed_ms)| since_ms + needed_ms);
        Some(silence.since_ms.saturating_add(counted_ms).max(lasted_ms))
    });
    times.filter(|ts_ms| *ts_ms > after_ms).min()
}

/// Time of the next dwell alert after `after_ms`.
pub(crate) fn dwell_due_ms(index: &FenceIndex, visits: &[Visit], after_ms: i64) -> Option<i64> {
    if !index.has_dwell_times() {
        return None;
    }
    let waiting = visits.iter().filter(|visit| visit.inside && !visit.dwelt);
    let due = waiting.filter_map(|visit| {
        Some(
            visit
                .entered_ms
                .saturating_add(index.get(&visit.fence)?.dwell_ms?),
        )
    });
    due.filter(|ts_ms| *ts_ms > after_ms).min()
}

/// Whether the speed of a fix would begin or end a violation of a speed limit.
pub(crate) fn speed_changes(
    index: &FenceIndex,
    visits: &[Visit],
    fix: &Fix,
    speed_mps: Option<f64>,
) -> bool {
    index.has_speed_limits()
        && visits.iter().filter(|visit| visit.inside).any(|visit| {
            index.get(&visit.fence).is_some_and(|fence| {
                fence.is_judged_by(fix) && visit.is_changed_by_speed(fence, fix.ts_ms, speed_mps)
            })
        })
}

/// Whether a fix at `at` would leave all visits unchanged.
pub(crate) fn are_settled_at(
    index: &FenceIndex,
    subject: VisitDevice<'_>,
    visits: &[Visit],
    at: Coordinate,
) -> bool {
    let containing =
        index.containing_where(subject.region, at, |fence| subject.is_concern_of(fence));
    let mut inside = containing.fences.iter().peekable();
    let held = visits.iter().all(|visit| {
        if inside.next_if(|fence| fence.id == visit.fence).is_some() {
            return visit.inside;
        }
        let fence = index.get(&visit.fence);
        fence.is_some_and(|fence| {
            fence.hysteresis_m > 0.0 && subject.is_concern_of(fence) && fence.holds(at)
        })
    });
    held && inside.next().is_none()
}
