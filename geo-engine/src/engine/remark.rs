//! The statements of a message that is no new position. They count, also beside a wrong place.
//!
//! `status, or a fix that is no new position ─► **remark** ─► alerts, report`.

use super::report::{Class, ForwardedPosition};
use super::{GeoEngine, Tracked};
use crate::alert::AlertFacts;
use crate::device::TrackedDevice;
use crate::fix::Fix;
use crate::remembered::{SentId, alarm_id};
use crate::status::Status;

/// The consequences of a message beside those of a new position.
#[derive(Debug, Clone, PartialEq)]
pub struct Remark {
    /// Time of the alerts: by the device's clock, if it is usable.
    pub ts_ms: i64,
    /// The last known position, with the new statements; `None` for a device that never had one.
    pub last: Option<Fix>,
    /// Sorted by kind.
    pub alerts: Vec<AlertFacts>,
    /// Set if the last position is reported again, because the alarm or the ignition has changed.
    pub report: Option<ForwardedPosition>,
}

impl GeoEngine {
    /// Whether [`GeoEngine::hear`] would change anything.
    #[must_use]
    pub fn is_news(&self, device: &str, status: &Status, now_ms: i64) -> bool {
        let tracked = self.devices.get(device).map(|tracked| &tracked.device);
        let ts_ms = status.ts_ms.unwrap_or(now_ms);
        match tracked.or_else(|| self.unplaced.get(device)) {
            Some(state) => {
                state.is_news(&self.driving_rules, status, ts_ms)
                    || self.infers_unseen && state.is_later_call(status.alarm.as_deref(), ts_ms)
            }
            None => !status.is_empty(),
        }
    }

    /// Applies a status from the log. `id` is that of its alarm ([`alarm_id`]); `None` if the
    /// device gave no time. `now_ms` is the log's clock.
    pub fn hear(
        &mut self,
        device: &str,
        region: &str,
        status: &Status,
        id: Option<SentId>,
        now_ms: i64,
    ) -> Option<Remark> {
        let id = id.map(|id| id.storable(self.uses_long_ids));
        let tracked = self.devices.get_mut(device).filter(|known| !known.is_aside);
        let Some(Tracked { device: state, .. }) = tracked.map(Box::as_mut) else {
            return self.hear_unplaced(device, region, status, id, now_ms);
        };
        let ts_ms = status.ts_ms.unwrap_or(now_ms);
        let before = (state.alarm.clone(), state.ignition);
        if self.infers_unseen && !id.is_some_and(|id| state.recent.has(id)) {
            state.end_earlier_call(status.alarm.as_deref(), ts_ms);
        }
        let alerts = state.hear_once(&self.driving_rules, status, (id, ts_ms), None);
        let has_changed = before != (state.alarm.clone(), state.ignition);
        if has_changed {
            state.last.alarm = state.alarm.as_deref().map(str::to_owned);
            state.last.ignition = state.ignition;
            state.last.battery_pct = status.battery_pct.or(state.last.battery_pct);
            self.positions.put(device, &state.region, &state.last);
        }
        let remark = (has_changed || !alerts.is_empty()).then(|| Remark {
            ts_ms,
            last: Some(state.last.clone()),
            alerts,
            report: has_changed.then(|| ForwardedPosition::of(state, Some(0.0), None)),
        });
        self.note_step(device);
        remark
    }

    fn hear_unplaced(
        &mut self,
        device: &str,
        region: &str,
        status: &Status,
        id: Option<SentId>,
        now_ms: i64,
    ) -> Option<Remark> {
        if status.is_empty() || self.devices.contains_key(device) {
            return None;
        }
        let ts_ms = status.ts_ms.unwrap_or(now_ms);
        let unplaced = self.unplaced.entry(device.into());
        let state = unplaced.or_insert_with(|| TrackedDevice::unplaced(region));
        state.region = region.into();
        if self.infers_unseen && !id.is_some_and(|id| state.recent.has(id)) {
            state.end_earlier_call(status.alarm.as_deref(), ts_ms);
        }
        let alerts = state.hear_once(&self.driving_rules, status, (id, ts_ms), None);
        (!alerts.is_empty()).then_some(Remark {
            ts_ms,
            last: None,
            alerts,
            report: None,
        })
    }

    /// Applies what a fix says beside its place, which is not new.
    pub(super) fn remark_on(
        &mut self,
        device: &str,
        region: &str,
        fix: &Fix,
        class: &Class,
        now_ms: i64,
    ) -> Option<Remark> {
        self.stop_rules?;
        let id = fix.alarm.as_deref().map(|alarm| alarm_id(fix.ts_ms, alarm));
        let remark = self.hear(device, region, &Status::of(fix), id, now_ms)?;
        // A late position is still the one where the alarm was raised.
        let last = match class {
            Class::Late => Some(fix.clone()),
            _ => remark.last,
        };
        let report = remark.report.filter(|_| *class != Class::Late);
        Some(Remark {
            last,
            report,
            ..remark
        })
    }
}

impl TrackedDevice {
    /// A device without a position.
    fn unplaced(region: &str) -> Self {
        let anywhere = crate::coordinate::Coordinate::FIRST;
        TrackedDevice::first(region, &Fix::new(0, anywhere))
    }

    /// Like [`TrackedDevice::hear`], but an alarm that the device sends again is none.
    pub(super) fn hear_once(
        &mut self,
        rules: &crate::driving::DrivingRules,
        status: &Status,
        (id, ts_ms): (Option<SentId>, i64),
        previous: Option<&Fix>,
    ) -> Vec<AlertFacts> {
        let id = id.filter(|_| status.alarm.is_some());
        if id.is_some_and(|id| self.recent.has(id)) {
            return Vec::new();
        }
        id.into_iter().for_each(|id| self.recent.add(id));
        self.hear(rules, status, ts_ms, previous)
    }
}
