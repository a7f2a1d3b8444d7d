//! Weekly hours in which a fence is active.
//!
//! `properties.schedule ─► **schedule** ─► is the fence active at this fix?`. Rules of time zones
//! change, and all replicas must agree. So the fence contains its offsets from UTC, which the node
//! that accepts the fence looks up once.

use serde_json::Value;

use crate::fence_error::{FenceError, FenceFault};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
const WEEK_MS: i64 = 7 * DAY_MS;
/// 1970-01-01 was a Thursday, and weeks begin on Monday.
const EPOCH_IN_WEEK_MS: i64 = 3 * DAY_MS;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/// Limit of entries in `hours`.
const HOURS_MAX: usize = 100;
const PLACE: &str = "/properties/schedule";

/// The hours, in the time zone of the fence.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FenceSchedule {
    /// Begin and end since Monday 00:00, milliseconds. The end may be in the next week.
    hours: Vec<(i64, i64)>,
    /// From a time on, epoch milliseconds, the offset from UTC in milliseconds; by time.
    offsets: Vec<(i64, i64)>,
}

impl FenceSchedule {
    /// Reads the value of the property `schedule`.
    pub(crate) fn read(schedule: &Value) -> Result<Self, FenceError> {
        let wrong = |key: &str, expected| {
            FenceError::new(format!("{PLACE}/{key}"), FenceFault::Expected(expected))
        };
        let texts = schedule["hours"].as_array().map(Vec::as_slice);
        let texts = texts.filter(|texts| (1..=HOURS_MAX).contains(&texts.len()));
        let texts =
            texts.ok_or_else(|| wrong("hours", "a list such as [\"Mon-Fri 07:00-18:00\"]"))?;
        let mut hours = Vec::new();
        for (at, text) in texts.iter().enumerate() {
            let read = text.as_str().and_then(read_hours);
            let expected = "days and hours such as \"Mon-Fri 07:00-18:00\" or \"22:00-06:00\"";
            hours.extend(read.ok_or_else(|| wrong(&format!("hours/{at}"), expected))?);
        }
        let offset = |pair: &Value| {
            let number = |at: usize| pair.get(at)?.as_i64()?.checked_mul(1_000);
            let offset_ms = number(1).filter(|offset| offset.abs() <= DAY_MS)?;
            Some((number(0)?, offset_ms))
        };
        let offsets: Option<Vec<(i64, i64)>> = match &schedule["utc_offsets"] {
            _ if schedule["time_zone"].is_null() => Some(vec![(0, 0)]),
            // The node that takes the fence found no such time zone.
            Value::Null => return Err(wrong("time_zone", "a time zone such as Europe/Helsinki")),
            Value::Array(pairs) if !pairs.is_empty() => pairs.iter().map(offset).collect(),
            _ => None,
        };
        let offsets = offsets.filter(|offsets| offsets.is_sorted());
        let expected = "[seconds since 1970, offset in seconds] of each change, by time";
        Ok(FenceSchedule {
            hours,
            offsets: offsets.ok_or_else(|| wrong("utc_offsets", expected))?,
        })
    }

    pub(crate) fn is_active(&self, ts_ms: i64) -> bool {
        let in_week_ms = self.in_week_ms(ts_ms);
        self.hours.iter().any(|(begin, end)| {
            let is_within = |time_ms: i64| (*begin..*end).contains(&time_ms);
            is_within(in_week_ms) || is_within(in_week_ms + WEEK_MS)
        })
    }

    /// The first time after `ts_ms` at which [`FenceSchedule::is_active`] can change.
    pub(crate) fn next_change_ms(&self, ts_ms: i64) -> i64 {
        let in_week_ms = self.in_week_ms(ts_ms);
        let ends = self.hours.iter().flat_map(|(begin, end)| [*begin, *end]);
        let waits = ends.map(|end| match (end - in_week_ms).rem_euclid(WEEK_MS) {
            0 => WEEK_MS,
            wait_ms => wait_ms,
        });
        let change_ms = ts_ms.saturating_add(waits.min().unwrap_or(WEEK_MS));
        let mut offsets = self.offsets.iter().map(|(since_ms, _)| *since_ms);
        let other_offset_ms = offsets.find(|since_ms| *since_ms > ts_ms);
        other_offset_ms.map_or(change_ms, |other_ms| change_ms.min(other_ms))
    }

    fn in_week_ms(&self, ts_ms: i64) -> i64 {
        let next = self
            .offsets
            .partition_point(|(since_ms, _)| *since_ms <= ts_ms);
        let offset_ms = self
            .offsets
            .get(next.saturating_sub(1))
            .map_or(0, |(_, offset)| *offset);
        (ts_ms + offset_ms + EPOCH_IN_WEEK_MS).rem_euclid(WEEK_MS)
    }
}

/// `[DAY[-DAY] ]HH:MM-HH:MM`. An end that is not later than the beginning is on the next day.
fn read_hours(text: &str) -> Option<Vec<(i64, i64)>> {
    let text = text.trim().to_lowercase();
    let (days, hours) = match text.split_once(char::is_whitespace) {
        Some((days, hours)) => (days, hours.trim()),
        None => ("mon-sun", text.as_str()),
    };
    let day = |name: &str| DAYS.iter().position(|day| *day == name.trim());
    let (first, last) = days.split_once('-').unwrap_or((days, days));
    let (first, last) = (day(first)?, day(last)?);
    let (begin, end) = hours.split_once('-')?;
    let (begin, end) = (read_time_ms(begin)?, read_time_ms(end)?);
    let length_ms = match (end - begin).rem_euclid(DAY_MS) {
        0 => DAY_MS,
        length_ms => length_ms,
    };
    let count = (last + DAYS.len() - first) % DAYS.len() + 1;
    let begins = (0..count).map(|at| ((first + at) % DAYS.len()) as i64 * DAY_MS + begin);
    Some(begins.map(|begin| (begin, begin + length_ms)).collect())
}

fn read_time_ms(text: &str) -> Option<i64> {
    let (hour, minute) = text.trim().split_once(':')?;
    let (hour, minute): (i64, i64) = (hour.parse().ok()?, minute.parse().ok()?);
    let is_time = (0..24).contains(&hour) && (0..60).contains(&minute) || (hour, minute) == (24, 0);
    is_time.then(|| (hour * 60 + minute) * MINUTE_MS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// 2026-12-21, a Monday, 00:00 UTC.
    const MONDAY_MS: i64 = 1_797_811_200_000;
    const HOUR_MS: i64 = 60 * MINUTE_MS;

    fn schedule(value: Value) -> Result<FenceSchedule, String> {
        FenceSchedule::read(&value).map_err(|error| error.to_string())
    }

    #[test]
    fn hours_hold_in_the_time_zone_and_over_midnight() {
        let offsets = json!([[0, 7200], [(MONDAY_MS + 24 * HOUR_MS) / 1000, 10800]]);
        let work = schedule(json!({
            "time_zone": "Europe/Helsinki", "utc_offsets": offsets, "hours": ["Mon-Fri 07:00-18:00"]
        }))
        .unwrap();
        let is_active =
            |schedule: &FenceSchedule, hour| schedule.is_active(MONDAY_MS + hour * HOUR_MS);
        let active: Vec<i64> = (0..48).filter(|hour| is_active(&work, *hour)).collect();
        let expected: Vec<i64> = (5..16).chain(28..39).collect();
        assert_eq!(active, expected, "an hour earlier on the second day");
        let night = schedule(json!({ "hours": ["Sun 22:00-06:00"] })).unwrap();
        assert!(is_active(&night, 5) && !is_active(&night, 6));
        assert!(is_active(&night, -2) && !is_active(&night, -3));
    }

    #[test]
    fn nothing_changes_before_the_next_change() {
        let schedule = schedule(json!({
            "time_zone": "X", "utc_offsets": [[0, 0], [MONDAY_MS / 1000 + 90_000, 3600]],
            "hours": ["Mon 07:30-09:00", "Wed-Thu 22:00-02:00"]
        }))
        .unwrap();
        let mut ts_ms = MONDAY_MS;
        while ts_ms < MONDAY_MS + 2 * WEEK_MS {
            let next_ms = schedule.next_change_ms(ts_ms);
            assert!(next_ms > ts_ms);
            for between_ms in [ts_ms, ts_ms + (next_ms - ts_ms) / 2, next_ms - 1] {
                assert_eq!(schedule.is_active(between_ms), schedule.is_active(ts_ms));
            }
            ts_ms = next_ms;
        }
    }

    #[test]
    fn unreadable_hours_are_refused_with_their_place() {
        for (hours, place) in [
            (json!(["Mon 7-18"]), "hours/0"),
            (json!(["07:00-18:00", "Mo 07:00-18:00"]), "hours/1"),
            (json!([]), "hours"),
        ] {
            let error = schedule(json!({ "hours": hours })).unwrap_err();
            assert!(error.starts_with(&format!("{PLACE}/{place}:")), "{error}");
        }
        let without_offsets = json!({ "time_zone": "Helsinki", "hours": ["07:00-18:00"] });
        let error = schedule(without_offsets).unwrap_err();
        assert!(error.contains("schedule/time_zone: expected"), "{error}");
    }
}
