//! Begins and ends the holds of devices, and makes up for the reviews that they have missed.
//!
//! `fixes, tick ─► **holds** ─► alerts`. Kept positions and changes of the fences are applied in
//! the order of their times, as if each position had been sent at once.

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_geo_engine::{
    Coordinate, FenceIndex, Fix, Hold, PendingFenceChange, QUIET_M_MAX, distance_m,
};

use super::ShardState;
use crate::convert::fix_from_log;
use crate::effect::{Effect, Reply};
use crate::log;
use crate::recent_fences::FencePeriod;
use crate::store::Writes;

/// Limit of holds that end in one `Tick`.
const ENDED_MAX: usize = 100;

/// The changes of the fences that a device has missed. While it exists, the engine has former
/// fences, and only those near the device.
pub(super) struct MissedChanges {
    periods: VecDeque<FencePeriod>,
    /// The periods have the fences within `reach_m` of this place.
    center: Coordinate,
    reach_m: f64,
    present: (Arc<FenceIndex>, Option<PendingFenceChange>),
}

impl ShardState {
    /// The time until which a device may have positions that it has not sent, by the log's clock.
    #[must_use]
    pub fn holds_until_ms(&self, device: &str) -> Option<i64> {
        self.engine.hold(device).map(|hold| hold.until_ms)
    }

    /// The revision of the fences by which the next fix of a device is judged.
    pub(super) fn judging_revision(&self, device: &str) -> u64 {
        let hold = self.engine.hold(device);
        hold.map_or(self.fences.revision, |hold| hold.fences_revision)
    }

    /// Begins the hold that a message asks for. `newest` is its last fix.
    pub(super) fn begin_hold(&mut self, key: &str, newest: Option<&log::Fix>, max_s: u32) -> Reply {
        // A repair compares the last position with the present fences.
        let newest = newest.filter(|_| max_s > 0 && !self.awaits_repair(key));
        let quiet = newest.and_then(fix_from_log).and_then(|sent| {
            (self.engine).begin_hold(key, (&sent, max_s), self.fences.revision, self.now_ms)
        });
        quiet.map_or(Reply::Done, Reply::Quiet)
    }

    /// Ends the hold of a device, if it has one, after its message. The caller saves the device.
    pub(super) fn end_hold(
        &mut self,
        key: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if self.engine.hold(key).is_none() {
            return;
        }
        self.catch_up_fully(key, writes, effects);
        // The newest kept position may be old. A change of the fences must not overtake the alerts
        // for the silence since then.
        let rest = self.engine.step_delayed_until_ms(key, self.now_ms);
        let rest = rest
            .filter(|_| !self.awaits_repair(key))
            .map(|until_ms| Hold {
                until_ms,
                fences_revision: self.fences.revision,
            });
        self.engine.set_hold(key, rest);
    }

    fn catch_up_fully(&mut self, key: &str, writes: &mut dyn Writes, effects: &mut Vec<Effect>) {
        let mut missed = self.missed_changes(key, &[], writes, effects);
        self.catch_up(key, &mut missed, None, writes, effects);
    }

    /// Ends the holds whose devices have sent nothing.
    pub(super) fn expire_holds(&mut self, writes: &mut dyn Writes, effects: &mut Vec<Effect>) {
        for _ in 0..ENDED_MAX {
            let first = self.engine.first_hold();
            let Some((_, key)) = first.filter(|(until_ms, _)| *until_ms <= self.now_ms) else {
                return self.recent_fences.expire(self.now_ms, writes);
            };
            self.catch_up_fully(&key, writes, effects);
            self.engine.set_hold(&key, None);
            self.save_device(&key, writes);
        }
    }

    /// Gives the engine the fences that a device with a hold was last compared with, unless those
    /// are the present ones. The caller ends with [`ShardState::return_to_present`].
    pub(super) fn missed_changes(
        &mut self,
        key: &str,
        fixes: &[log::Fix],
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Option<MissedChanges> {
        let revision = self.judging_revision(key);
        if revision == self.fences.revision {
            return None;
        }
        let device = self.engine.view(key)?;
        let center = device.last.at;
        // Two positions in one circle are no farther apart.
        let reach_m = (fixes.iter().filter_map(fix_from_log))
            .map(|fix| distance_m(center, fix.at))
            .filter(|away_m| *away_m <= 2.0 * QUIET_M_MAX)
            .fold(0.0, f64::max);
        let select = |index: &FenceIndex| {
            let mut near = index.near(&device.region, center, reach_m);
            near.extend(device.fences.iter().filter_map(|id| index.get(id)).cloned());
            near
        };
        let since = (revision, device.last.ts_ms + 1);
        let mut periods = self.recent_fences.periods(&self.fences, since, select);
        let first = periods.pop_front()?;
        let present = self.engine.swap_fences((Arc::clone(&first.fences), None));
        if first.revision != revision {
            self.enter_period(key, first, writes, effects);
        }
        Some(MissedChanges {
            periods,
            center,
            reach_m,
            present,
        })
    }

    /// Applies the missed changes before the `next` fix; all of them without a fix.
    pub(super) fn catch_up(
        &mut self,
        key: &str,
        missed: &mut Option<MissedChanges>,
        next: Option<&Fix>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(changes) = missed else { return };
        let kept = next.filter(|fix| distance_m(changes.center, fix.at) <= changes.reach_m);
        let until_ms = kept.map_or(i64::MAX, |fix| fix.ts_ms);
        while let Some(period) = changes
            .periods
            .pop_front_if(|next| next.from_ms <= until_ms)
        {
            match Arc::ptr_eq(&period.fences, self.engine.fences()) {
                true => self.note_revision(key, period.revision),
                false => self.enter_period(key, period, writes, effects),
            }
        }
        if changes.periods.is_empty() {
            self.note_revision(key, self.fences.revision);
            self.return_to_present(missed.take());
        }
    }

    pub(super) fn return_to_present(&mut self, missed: Option<MissedChanges>) {
        if let Some(missed) = missed {
            self.engine.swap_fences(missed.present);
        }
    }

    /// Judges the silence of a device up to a change, and then reviews the device.
    fn enter_period(
        &mut self,
        key: &str,
        period: FencePeriod,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for elapsed in self.engine.end_silence(key, period.from_ms) {
            self.append_assumed(elapsed, period.from_ms, writes, effects);
        }
        let change = PendingFenceChange::between(self.engine.fences(), &period.fences);
        self.engine.swap_fences((period.fences, Some(change)));
        self.review_device(key, period.from_ms, writes, effects);
        self.engine.set_fence_change(None);
        self.note_revision(key, period.revision);
    }

    fn note_revision(&mut self, key: &str, fences_revision: u64) {
        let hold = self.engine.hold(key).map(|hold| Hold {
            fences_revision,
            ..hold
        });
        self.engine.set_hold(key, hold);
    }
}
