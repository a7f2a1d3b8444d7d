//! The whole days that a report covers. Pure code.

use std::ops::RangeInclusive;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};

use super::error::ReportError;

const YEARS: RangeInclusive<i16> = 2000..=2999;

/// See the module.
pub struct ReportDays {
    /// The first and the last millisecond.
    pub(super) since_ms: i64,
    pub(super) until_ms: i64,
    pub(super) zone: TimeZone,
}

impl ReportDays {
    /// Reads the first day, the last day and their time zone. `to` defaults to today, `from` to
    /// `to`, and the zone to UTC.
    pub fn read(
        from: Option<&str>,
        to: Option<&str>,
        zone: Option<&str>,
        now_ms: i64,
    ) -> Result<Self, ReportError> {
        let zone = zone.map_or(Ok(TimeZone::UTC), TimeZone::get);
        let zone = zone.map_err(|_| ReportError::UnknownZone)?;
        let last = to.map_or(Ok(date_in(&zone, now_ms)), |text| read_date("to", text))?;
        let first = from.map_or(Ok(last), |text| read_date("from", text))?;
        if first > last {
            return Err(ReportError::ReversedDays { last });
        }
        // A midnight that the clocks skip counts as if they had not been changed yet.
        let start_ms = |day: Date| {
            let start = zone.to_timestamp(day.at(0, 0, 0, 0));
            start.expect("the year is in range").as_millisecond()
        };
        Ok(ReportDays {
            since_ms: start_ms(first),
            until_ms: start_ms(last.tomorrow().expect("the year is in range")) - 1,
            zone,
        })
    }

    /// The beginning of each day up to today, and the end of the period.
    pub(super) fn midnights_ms(&self, now_ms: i64) -> Vec<i64> {
        let dates = self.date_of(self.since_ms).series(1.day());
        let starts = dates.map_while(|day| self.zone.to_timestamp(day.at(0, 0, 0, 0)).ok());
        let starts_ms = starts.map(Timestamp::as_millisecond);
        let begun = starts_ms.take_while(|ms| *ms <= self.until_ms.min(now_ms));
        begun.chain([self.until_ms + 1]).collect()
    }

    /// The day of a time in the period.
    pub(super) fn date_of(&self, ms: i64) -> Date {
        date_in(&self.zone, ms)
    }
}

fn date_in(zone: &TimeZone, ms: i64) -> Date {
    let time = Timestamp::from_millisecond(ms).expect("the time is now, or in a period");
    zone.to_datetime(time).date()
}

fn read_date(parameter: &'static str, text: &str) -> Result<Date, ReportError> {
    // `parse` would accept a time of day, and ignore it.
    let date = Date::strptime("%Y-%m-%d", text).ok();
    let date = date.filter(|date| YEARS.contains(&date.year()));
    date.ok_or(ReportError::WrongDate { parameter })
}

#[cfg(test)]
mod tests {
    use meridian_shard::history::HOUR_MS;

    use super::*;

    #[test]
    fn the_default_is_the_whole_present_day_of_the_zone() {
        let now: Timestamp = "2026-10-24T22:00:00Z".parse().unwrap();
        let now_ms = now.as_millisecond();
        let days = ReportDays::read(None, None, Some("Europe/Helsinki"), now_ms).unwrap();
        assert_eq!(days.since_ms, now_ms - HOUR_MS);
        assert_eq!(days.until_ms + 1 - days.since_ms, 25 * HOUR_MS);
        assert_eq!(
            days.midnights_ms(now_ms),
            [days.since_ms, days.until_ms + 1]
        );
    }

    #[test]
    fn only_a_plain_date_is_a_day() {
        assert!(read_date("to", "2999-12-31").is_ok());
        for text in [
            "",
            "2026-02-30",
            "2026-02-03T10:00",
            "9999-12-31",
            "1700000000",
        ] {
            assert!(read_date("to", text).is_err(), "{text}");
        }
    }
}
