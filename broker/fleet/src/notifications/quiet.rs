//! The hours in which a rule sends nothing, by the clocks of its time zone.

use jiff::Timestamp;
use jiff::civil::Time;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::saved::RuleMistake;

/// Alerts of these times wait, and are sent as one message afterwards.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuietHours {
    /// Beginning on each day, such as `22:00`.
    pub from: String,
    /// End, such as `06:00`. If it equals `from`, only `days` are quiet.
    pub to: String,
    /// Days that are quiet as a whole: 1 is Monday, and 7 is Sunday.
    #[serde(default)]
    pub days: Vec<i8>,
}

impl QuietHours {
    pub(super) fn check(&self) -> Result<(), RuleMistake> {
        read_time("/quiet/from", &self.from)?;
        read_time("/quiet/to", &self.to)?;
        if self.days.len() > 6 || self.days.iter().any(|day| !(1..=7).contains(day)) {
            let detail = "must be at most six days, from 1 (Monday) to 7 (Sunday)";
            return Err(RuleMistake::new("/quiet/days", detail));
        }
        Ok(())
    }

    /// Whether a moment is quiet.
    pub(super) fn has(&self, at_ms: i64, zone: &TimeZone) -> bool {
        let (Ok(from), Ok(to), Ok(at)) = (
            self.from.parse::<Time>(),
            self.to.parse::<Time>(),
            Timestamp::from_millisecond(at_ms),
        ) else {
            return false;
        };
        let local = zone.to_datetime(at);
        let is_in_hours = match from <= to {
            true => (from..to).contains(&local.time()),
            false => !(to..from).contains(&local.time()),
        };
        is_in_hours || self.days.contains(&local.weekday().to_monday_one_offset())
    }
}

/// Reads the time of day in a field.
pub(crate) fn read_time(field: &str, text: &str) -> Result<Time, RuleMistake> {
    let time = text.parse().ok().filter(|_| text.len() <= "07:30:00".len());
    time.ok_or_else(|| RuleMistake::new(field, "must be a time of day, such as 07:30"))
}

/// Reads the field `time_zone`.
pub(crate) fn read_zone(name: &str) -> Result<TimeZone, RuleMistake> {
    let detail = "must be the name of a time zone, such as Europe/Helsinki";
    TimeZone::get(name).map_err(|_| RuleMistake::new("/time_zone", detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quiet((from, to): (&str, &str), days: &[i8], at: &str) -> bool {
        let quiet = QuietHours {
            from: from.to_owned(),
            to: to.to_owned(),
            days: days.to_vec(),
        };
        let at_ms = at.parse::<Timestamp>().unwrap().as_millisecond();
        quiet.has(at_ms, &read_zone("Europe/Helsinki").unwrap())
    }

    #[test]
    fn a_night_ends_by_the_clocks_also_when_summer_time_begins_or_ends() {
        for (at, expected) in [
            ("2026-03-28T19:59:59Z", false),
            ("2026-03-28T20:00:00Z", true),
            ("2026-03-29T02:59:59Z", true),
            ("2026-03-29T03:00:00Z", false),
            ("2026-10-24T19:00:00Z", true),
            ("2026-10-25T03:59:59Z", true),
            ("2026-10-25T04:00:00Z", false),
        ] {
            assert_eq!(is_quiet(("22:00", "06:00"), &[], at), expected, "{at}");
        }
    }

    #[test]
    fn hours_whose_end_the_clocks_skip_end_with_the_change() {
        assert!(is_quiet(("01:00", "03:30"), &[], "2026-03-29T00:59:59Z"));
        assert!(!is_quiet(("01:00", "03:30"), &[], "2026-03-29T01:00:00Z"));
    }

    #[test]
    fn a_quiet_day_begins_at_local_midnight() {
        assert!(!is_quiet(("00:00", "00:00"), &[6], "2026-12-25T21:59:59Z"));
        assert!(is_quiet(("00:00", "00:00"), &[6], "2026-12-25T22:00:00Z"));
    }
}
