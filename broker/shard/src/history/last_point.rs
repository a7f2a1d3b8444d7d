//! Finds the place of a device at a time, with as few rows as possible.
//!
//! `reader ─► **last point** ─► API, figures`. A search by place does this for hundreds of devices.

use std::cmp::Reverse;

use super::block;
use super::keys::{self, DAY_MS, HOUR_MS, day_of, hour_of};
use super::point::TrackPoint;
use super::reader::{ALL_POINTS, StoredBlock, TrackReader};

impl TrackReader<'_> {
    /// The last accepted point up to a time.
    #[must_use]
    pub fn last_accepted(&self, until_ms: i64) -> Option<TrackPoint> {
        let until_ms = until_ms.min(self.last_ms().unwrap_or(i64::MAX));
        let (day, all) = (day_of(until_ms), Vec::from_iter(0..self.history.0.len()));
        self.last_since((day * 24, &all), until_ms).or_else(|| {
            let until_ms = until_ms.min(self.heard_before(day * DAY_MS));
            let mut days = self.days(ALL_POINTS, &(0..=until_ms), true).into_iter();
            days.find_map(|(day, shards)| self.last_since((day * 24, &shards), until_ms))
        })
    }

    /// The same, if that point is in the hour of `until_ms`.
    pub(super) fn last_accepted_in_hour(&self, until_ms: i64) -> Option<TrackPoint> {
        let all = Vec::from_iter(0..self.history.0.len());
        self.last_since((hour_of(until_ms), &all), until_ms)
    }

    /// The latest time before a full hour at which the device may have an accepted point. The
    /// figures know it, so the days of a silence are not read.
    fn heard_before(&self, starts_ms: i64) -> i64 {
        let closed = self.is_closed_until(starts_ms + HOUR_MS);
        let row = closed.then(|| self.history.period_of(self.device, starts_ms));
        let heard_ms = row.flatten().and_then(|row| row.figures?.heard_until_ms);
        heard_ms.unwrap_or(starts_ms).min(starts_ms - 1)
    }

    /// The last accepted point from the hour `first` on, and in its day.
    fn last_since(&self, (first, shards): (i64, &[usize]), until_ms: i64) -> Option<TrackPoint> {
        let mut last = hour_of(until_ms).min(first - first % 24 + 23);
        while first <= last {
            let (hour, blocks) = self.last_hour(shards, (first, last))?;
            if let Some(point) = self.last_of_hour(hour, &blocks, until_ms) {
                return Some(point);
            }
            last = hour - 1;
        }
        None
    }

    /// The last hour with points among some hours of one day, and its blocks.
    fn last_hour(
        &self,
        shards: &[usize],
        (first, last): (i64, i64),
    ) -> Option<(i64, Vec<StoredBlock>)> {
        let open = self.open_hours(ALL_POINTS);
        let mut found = open.filter(|hour| (first..=last).contains(hour)).max();
        let mut blocks = Vec::new();
        for kind in ALL_POINTS.iter().rev() {
            for at in shards {
                let keys = keys::of_hours(*kind, self.device, &(found.unwrap_or(first)..=last));
                let rows = self.history.0[*at].rows;
                rows.scan_range(&keys.start..&keys.end, true, &mut |key, value| {
                    let hour = Some(first - first % 24 + i64::from(key[keys.start.len() - 1]));
                    if hour > found {
                        found = hour;
                        blocks.clear();
                    }
                    if hour == found {
                        blocks.push((*at, value.to_vec()));
                    }
                    hour == found
                });
            }
        }
        // The order of a scan forwards decides between equal points.
        blocks.reverse();
        Some((found?, blocks))
    }

    fn last_of_hour(&self, hour: i64, blocks: &[StoredBlock], until_ms: i64) -> Option<TrackPoint> {
        let last_in = |points: Vec<TrackPoint>| {
            let is_wanted =
                |point: &TrackPoint| point.role.is_accepted() && point.fix.ts_ms <= until_ms;
            // If one time has two places, the first one counts.
            let wanted = points.into_iter().filter(is_wanted);
            wanted.min_by_key(|point| Reverse(point.fix.ts_ms))
        };
        let last_time = |(_, bytes): &StoredBlock| {
            let times = block::times(bytes).into_iter();
            times.filter(|ts_ms| *ts_ms <= until_ms).max()
        };
        let times: Vec<Option<i64>> = blocks.iter().map(last_time).collect();
        let latest = times.iter().copied().max().flatten();
        // The latest point is nearly always accepted. Then only the blocks with its time count.
        let with_latest = (blocks.iter().zip(&times))
            .filter(|(_, time)| time.is_some() && **time == latest)
            .map(|(block, _)| block);
        let found = last_in(self.points(ALL_POINTS, hour, with_latest));
        match found.as_ref().map(|point| point.fix.ts_ms) >= latest {
            true => found,
            false => last_in(self.points(ALL_POINTS, hour, blocks.iter())),
        }
    }
}
