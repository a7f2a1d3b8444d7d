//! Separates what a message says from where and when it says it, on the leader.
//!
//! `publish ─► decode ─► **messages** ─► fixes and statuses`. A fix with an impossible place or
//! time, or one that was sent before, is no position. Its alarm, ignition and battery still count.

use meridian_geo_engine::{RejectReason, SentId, Status, alarm_id, position_id};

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
/// A clock that was never set may give the same time to each alarm. So alarms with such a time
/// count as one only if they arrive in the same period of this length.
const UNSET_CLOCK_PERIOD_MS: i64 = 300_000;

/// A status, and the id of its alarm.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Heard {
    pub(super) status: Status,
    pub(super) id: Option<SentId>,
}

impl Heard {
    pub(super) fn to_log(&self) -> log::Status {
        log::Status {
            id: self.id.filter(|id| !id.is_long()).map(SentId::lower_half),
            long_id: self.id.filter(|id| id.is_long()).map(|id| id.0),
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
        let is_impossible = |ts_ms: i64| {
            corrected_ms(ts_ms, before, now_ms).is_none() && has_begun_anew(ts_ms, before, now_ms)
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
        under_way: &[SentId],
    ) -> (Vec<Judged>, bool) {
        let mut judged = Vec::new();
        let mut has_to_wait = false;
        if self.known.is_empty() && under_way.is_empty() || !self.recognises_repeated(state) {
            return (judged, has_to_wait);
        }
        let (known, statuses) = (&self.known, &mut self.statuses);
        let is_news = |status: &Status| state.is_news(self.device, status, self.now_ms);
        self.fixes.retain(|fix| {
            let id = position_id(fix);
            let is_under_way = id.is_among(under_way);
            if !is_under_way && !id.is_among(known) {
                return true;
            }
            has_to_wait |= is_under_way;
            judged.push(Judged::new(fix, FixVerdict::Duplicate));
            statuses.extend(Some(Status::of(fix)).filter(is_news));
            false
        });
        (judged, has_to_wait)
    }

    /// Whether a position that was sent before is no late one: see `GeoEngine::observe`.
    pub(super) fn recognises_repeated(&self, state: &ShardState) -> bool {
        state.counts_messages() && (self.resend || state.doubts_places())
    }

    /// Takes the statuses that the device has not sent before, oldest first. Also returns whether
    /// some alarms are among those `under_way`. `before` is the last trusted fix of the device.
    pub(super) fn take_statuses(
        &mut self,
        state: &ShardState,
        before: Option<Front>,
        under_way: &[SentId],
    ) -> (Vec<Heard>, bool) {
        let mut has_to_wait = false;
        let statuses = std::mem::take(&mut self.statuses).into_iter();
        let heard = statuses.map(|status| self.heard(status, before, state.settings()));
        let mut heard = Vec::from_iter(heard);
        heard.retain(|heard| {
            let is_among = |ids| heard.id.is_some_and(|id| id.is_among(ids));
            has_to_wait |= is_among(under_way);
            !is_among(under_way) && !is_among(&self.known)
        });
        heard.sort_by_key(|heard| heard.status.ts_ms.unwrap_or(i64::MAX));
        (heard, has_to_wait)
    }

    /// Gives the alarm of a status its id, and removes a time that is impossible.
    fn heard(&self, mut status: Status, before: Option<Front>, settings: &log::Settings) -> Heard {
        let now_ms = self.now_ms;
        let is_unset = |ts_ms: i64| {
            has_begun_anew(ts_ms, before, now_ms) || ts_ms > now_ms.saturating_add(STORED_MS_MAX)
        };
        // The number of the period takes the highest bits, which no time has.
        let told_apart = |ts_ms: i64| match is_unset(ts_ms) {
            true => ts_ms ^ (now_ms / UNSET_CLOCK_PERIOD_MS).reverse_bits(),
            false => ts_ms,
        };
        let id = status.ts_ms.map(told_apart).zip(status.alarm.as_deref());
        let id = id.map(|(ts_ms, alarm)| alarm_id(ts_ms, alarm).storable(settings.uses_long_ids));
        let latest_ms = now_ms.saturating_add(self.max_future_ms);
        status.ts_ms = (status.ts_ms).filter(|ts_ms| !is_unset(*ts_ms) && *ts_ms <= latest_ms);
        Heard { status, id }
    }
}

/// Whether a time comes from a clock that was never set, or has lost years since `before`, the last
/// trusted fix of its device.
fn has_begun_anew(ts_ms: i64, before: Option<Front>, now_ms: i64) -> bool {
    let live = before.filter(|before| before.ts_ms > now_ms.saturating_sub(STORED_MS_MAX));
    let is_before = |live: Front| ts_ms < live.ts_ms.saturating_sub(STORED_MS_MAX);
    ts_ms < CLOCK_MS_MIN || live.is_some_and(is_before)
}
