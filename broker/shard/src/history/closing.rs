//! Closes the periods of some devices: finds the rows that their figures need, and loads them.
//!
//! `rows ─► **closing**, on the leader ─► figures`.

use std::ops::Range;

use super::figures::OpenDevice;
use super::keys::{self, DAY_MS, EventPlace, HOUR_MS, day_of, hour_of};
use super::loaded_rows::LoadedRows;
use super::reader::{ALL_POINTS, HistoryReader, ShardRows};
use super::track;
use crate::keys::HISTORY_DAY;
use crate::log;

/// One command closes at most this time of a device.
const CLOSED_MS_MAX: i64 = DAY_MS;

/// The end of the last period that may be closed at `now_ms`, the clock of the log.
#[must_use]
pub fn closable_ms(rules: &log::HistoryRules, now_ms: i64) -> i64 {
    let final_ms = now_ms - rules.final_after_ms;
    final_ms - final_ms.rem_euclid(rules.period_ms)
}

impl<'a> HistoryReader<'a> {
    /// Calls `visit` with the next periods of each of these different devices of the shard `own`,
    /// until it returns false. It gets `None` if no period is due, or if rows cannot be read now.
    pub fn close(
        &self,
        (own, devices): (ShardRows<'_>, &[&str]),
        rules: &log::HistoryRules,
        now_ms: i64,
        visit: &mut dyn FnMut(Option<log::ClosedDevice>) -> bool,
    ) {
        let (name, rows) = (own.name, &LoadedRows::new(own.rows));
        let own = ShardRows { name, rows };
        let shards = self.0.iter();
        let history = shards.map(|shard| if shard.name == name { own } else { *shard });
        let history = HistoryReader(history.collect());
        // Only a device with missing rows waits for them. The next search finds it again.
        let is_complete = || history.take_failure().is_none();
        // All states come first: a point that leaves an open block meanwhile is in a row by then.
        let open = Vec::from_iter(devices.iter().map(|device| {
            let open = history.open_device((own, device), closable_ms(rules, now_ms));
            is_complete().then_some(open).flatten()
        }));
        let mut ranges = vec![keys::below(HISTORY_DAY.to_vec())];
        for device in open.iter().flatten() {
            ranges.extend(device.point_ranges());
            ranges.extend(device.alert_ranges(now_ms));
            ranges.extend(device.period_ranges(rules));
        }
        rows.load(ranges);
        let earlier = open.iter().flatten().flat_map(|it| it.earlier_ranges(rows));
        rows.load(earlier.collect());
        open.iter().all(|device| {
            let closed = device.as_ref().and_then(|it| it.close(own, rules, now_ms));
            visit(is_complete().then_some(closed).flatten())
        });
    }

    /// Reads the state of a device. `None` if it has no open period before `until_ms`.
    fn open_device(
        &self,
        (own, device): (ShardRows<'a>, &'a str),
        until_ms: i64,
    ) -> Option<OpenDevice<'a>> {
        let (_, record) = own.device(device)?;
        let track = track::from_notes(&record.notes);
        let from_ms = track.open_from_ms.filter(|from_ms| *from_ms < until_ms)?;
        // From a full hour, in case its periods had another length before.
        let first_ms = from_ms.max(0) / HOUR_MS * HOUR_MS;
        let record_in = |shard: &ShardRows<'_>| match shard.name == own.name {
            true => Some(record.clone()),
            false => Some(shard.device(device)?.1),
        };
        let history = self.with_rows_of(&track, own.name);
        Some(OpenDevice {
            past: history.of_records(device, &record_in),
            reopenings: track.reopenings,
            times: first_ms..until_ms.min(first_ms + CLOSED_MS_MAX),
            record,
        })
    }
}

/// The keys that [`OpenDevice::close`] reads as a rule. It reads any others from the store.
impl OpenDevice<'_> {
    /// Those of the periods and of the hour before them.
    fn point_ranges(&self) -> Vec<Range<Vec<u8>>> {
        let last_ms = self.record.last.ts_ms.min(self.times.start + CLOSED_MS_MAX);
        if last_ms < self.times.start {
            return Vec::new();
        }
        let hours = hour_of(self.times.start - 1)..=hour_of(last_ms);
        let days = hours.start() / 24..=hours.end() / 24;
        let of_day = |day: i64| {
            let hours = keys::hours_in(day, &hours);
            (ALL_POINTS.iter()).map(move |kind| keys::of_hours(*kind, self.past.device, &hours))
        };
        days.flat_map(of_day).collect()
    }

    /// Those of the day before the periods, if their last hour has no rows.
    fn earlier_ranges(&self, rows: &LoadedRows<'_>) -> Vec<Range<Vec<u8>>> {
        let hour = hour_of(self.times.start - 1);
        let since = |first: i64| {
            let of_kind = move |kind: &u8| keys::of_hours(*kind, self.past.device, &(first..=hour));
            ALL_POINTS.iter().map(of_kind)
        };
        match since(hour).all(|keys| rows.are_empty(&keys)) {
            true => since(hour - hour % 24).collect(),
            false => Vec::new(),
        }
    }

    fn alert_ranges(&self, now_ms: i64) -> impl Iterator<Item = Range<Vec<u8>>> {
        let (device, since_ms) = (self.past.device, self.times.start);
        let days = day_of(since_ms)..=day_of(now_ms.min(since_ms + CLOSED_MS_MAX));
        days.map(move |day| {
            let of_day = keys::below(keys::of_name(day, keys::ALERT, device));
            let first = EventPlace::before(since_ms).key(keys::ALERT, device);
            first.max(of_day.start)..of_day.end
        })
    }

    fn period_ranges(&self, rules: &log::HistoryRules) -> impl Iterator<Item = Range<Vec<u8>>> {
        let starts = (self.times.clone()).step_by(rules.period_ms.unsigned_abs() as usize);
        starts.map(|starts_ms| keys::only(keys::of_device_period(self.past.device, starts_ms)))
    }
}
