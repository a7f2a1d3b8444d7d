//! Separates what a message says from where and when it says it, on the leader.
//!
//! `publish ─► decode ─► **messages** ─► fixes and statuses`. A fix with an impossible place or
//! time, or one that was sent before, is no position. Its alarm, ignition and battery still count.

use meridian_geo_engine::{RejectReason, Status, alarm_id, position_id};

use super::{DAY_MS, FixVerdict, Judged, NewFixes, corrected_ms};
use crate::convert::status_to_log;
use crate::doubts::Front;
use crate::log;
use crate::shard::ShardState;

/// 2001-01-01. Clocks that were never set begin in 1970, 1980 or 2000.
const CLOCK_MS_MIN: i64 = 978_307_200_000;
/// A device stores no position for longer than this. An older time comes from a clock that has
/// begun anew.
pub(super) const STORED_MS_MAX: i64 = 365 * DAY_MS;

/// A status, and the id of its alarm.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Heard {
    pub(super) status: Status,
    pub(super) id: Option<u32>,
}

impl Heard {
    /// `status.ts_ms` is the time that the device gave.
    fn new(status: Status) -> Self {
        let id = status.ts_ms.zip(status.alarm.as_deref());
        Heard {
            id: id.map(|(ts_ms, alarm)| alarm_id(ts_ms, alarm)),
            status,
        }
    }

    pub(super) fn to_log(&self) -> log::Status {
        log::Status {
            id: self.id,
            ..status_to_log(&self.status)
        }
    }
}

impl NewFixes<'_> {
    /// Corrects the times of the fixes, and removes those that are no positions. Returns their
    /// results. `before` is the last trusted fix of the device.
    pub(super) fn check(
        &mut self,
        state: &ShardState,
        before: Option<Front>,
        later_ms: &[i64],
    ) -> Vec<Judged> {
        let mut judged = Vec::new();
        let counts_messages = state.counts_messages();
        if counts_messages {
            self.set_clock(before, later_ms, &mut judged);
        }
        let (now_ms, max_future_ms) = (self.now_ms, self.max_future_ms);
        let statuses = &mut self.statuses;
        self.fixes.retain_mut(|fix| {
            if let Some(ts_ms) = corrected_ms(fix.ts_ms, before, now_ms) {
                fix.ts_ms = ts_ms;
                judged.push(Judged::new(fix, FixVerdict::Corrected));
            }
            let reason = if fix.ts_ms > now_ms.saturating_add(max_future_ms) {
                RejectReason::Future
            } else if state.is_no_place(fix) {
                RejectReason::NoFix
            } else {
                return true;
            };
            judged.push(Judged::new(fix, FixVerdict::Rejected(reason)));
            statuses.push(Status::of(fix));
            false
        });
        if !counts_messages {
            self.statuses.clear();
        }
        judged
    }

    /// Gives fixes with an impossible time that of their arrival. Their distances in time stay.
    fn set_clock(&mut self, before: Option<Front>, later_ms: &[i64], judged: &mut Vec<Judged>) {
        let now_ms = self.now_ms;
        let is_live = |before: &Front| before.ts_ms > now_ms.saturating_sub(STORED_MS_MAX);
        let live = before.filter(is_live);
        let is_impossible = |ts_ms: i64| {
            let is_before = |live: Front| ts_ms < live.ts_ms.saturating_sub(STORED_MS_MAX);
            corrected_ms(ts_ms, before, now_ms).is_none()
                && (ts_ms < CLOCK_MS_MIN || live.is_some_and(is_before))
        };
        let times = self.fixes.iter().map(|fix| fix.ts_ms);
        let times = times.chain(later_ms.iter().copied());
        let Some(newest_ms) = times.filter(|ts_ms| is_impossible(*ts_ms)).max() else {
            return;
        };
        for fix in self.fixes.iter_mut().filter(|fix| is_impossible(fix.ts_ms)) {
            fix.ts_ms = now_ms - (newest_ms - fix.ts_ms);
            judged.push(Judged::new(fix, FixVerdict::Clocked));
        }
        self.fixes.sort_by_key(|fix| fix.ts_ms);
    }

    /// Removes the fixes that the device has sent before. Returns their results, and whether some
    /// are not applied yet: the answer must wait for them. `under_way` has the ids of those.
    pub(super) fn drop_repeated(
        &mut self,
        state: &ShardState,
        under_way: &[u32],
    ) -> (Vec<Judged>, bool) {
        let mut judged = Vec::new();
        let mut has_to_wait = false;
        if self.known.is_empty() && under_way.is_empty() || !self.recognises_repeated(state) {
            return (judged, has_to_wait);
        }
        let (known, statuses) = (&self.known, &mut self.statuses);
        self.fixes.retain(|fix| {
            let id = position_id(fix);
            let is_under_way = under_way.contains(&id);
            if !is_under_way && !known.contains(&id) {
                return true;
            }
            has_to_wait |= is_under_way;
            judged.push(Judged::new(fix, FixVerdict::Duplicate));
            statuses.push(Status::of(fix));
            false
        });
        (judged, has_to_wait)
    }

    /// Whether a position that was sent before is no late one: see `GeoEngine::observe`.
    pub(super) fn recognises_repeated(&self, state: &ShardState) -> bool {
        state.counts_messages() && (self.resend || state.doubts_places())
    }

    /// Takes the statuses that change anything. `under_way` has the ids of alarms that are not
    /// applied yet.
    pub(super) fn take_news(
        &mut self,
        state: &ShardState,
        under_way: &[u32],
    ) -> (Vec<Heard>, bool) {
        let mut has_to_wait = false;
        let latest_ms = self.now_ms.saturating_add(self.max_future_ms);
        let statuses = std::mem::take(&mut self.statuses).into_iter();
        let heard = statuses.map(Heard::new).filter_map(|mut heard| {
            if let Some(id) = heard.id {
                has_to_wait |= under_way.contains(&id);
                if under_way.contains(&id) || self.known.contains(&id) {
                    return None;
                }
            }
            let ts_ms = &mut heard.status.ts_ms;
            *ts_ms = ts_ms.filter(|ts_ms| (CLOCK_MS_MIN..=latest_ms).contains(ts_ms));
            let is_news = state.is_news(self.device, &heard.status, self.now_ms);
            is_news.then_some(heard)
        });
        let heard = heard.collect();
        (heard, has_to_wait)
    }
}
