//! The hours and days in which an event must have happened for a rule to select its alert.

use jiff::Timestamp;
use jiff::civil::{Time, Weekday};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::quiet::read_time;
use crate::saved::RuleMistake;

/// Only events of these times are selected, whenever their positions arrive.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EventHours {
    /// Beginning, such as `17:00`.
    pub from: String,
    /// End, such as `08:00`. Unless it is after `from`, it is on the next day.
    pub to: String,
    /// Days on which the hours begin: 1 is Monday, and 7 is Sunday. Default: all.
    #[serde(default)]
    pub days: Vec<i8>,
    /// Days that are selected as a whole, in addition to the hours.
    #[serde(default)]
    pub whole_days: Vec<i8>,
}

impl EventHours {
    pub(super) fn check(&self) -> Result<(), RuleMistake> {
        read_time("/hours/from", &self.from)?;
        read_time("/hours/to", &self.to)?;
        for (field, days) in [
            ("/hours/days", &self.days),
            ("/hours/whole_days", &self.whole_days),
        ] {
            if days.len() > 7 || days.iter().any(|day| !(1..=7).contains(day)) {
                let detail = "must be at most seven days, from 1 (Monday) to 7 (Sunday)";
                return Err(RuleMistake::new(field, detail));
            }
        }
        Ok(())
    }

    pub(super) fn has(&self, at_ms: i64, zone: &TimeZone) -> bool {
        let (Ok(from), Ok(to), Ok(at)) = (
            self.from.parse::<Time>(),
            self.to.parse::<Time>(),
            Timestamp::from_millisecond(at_ms),
        ) else {
            return false;
        };
        let local = zone.to_datetime(at);
        let (time, day) = (local.time(), local.weekday());
        let begin_on =
            |day: Weekday| self.days.is_empty() || self.days.contains(&day.to_monday_one_offset());
        let is_in_hours = match from < to {
            true => (from..to).contains(&time) && begin_on(day),
            false => time >= from && begin_on(day) || time < to && begin_on(day.previous()),
        };
        is_in_hours || self.whole_days.contains(&day.to_monday_one_offset())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_belong_to_the_local_day_on_which_they_begin() {
        let zone = TimeZone::get("Europe/Helsinki").unwrap();
        // The 28th is a Saturday, and summer time begins in the night after it.
        for (from, to, at, expected) in [
            ("17:00", "08:00", "28T05:00", false),
            ("17:00", "08:00", "28T14:59", false),
            ("17:00", "08:00", "28T15:00", true),
            ("17:00", "08:00", "29T04:59", true),
            ("17:00", "08:00", "29T05:00", false),
            ("17:00", "08:00", "30T09:00", true),
            ("08:00", "17:00", "28T14:59", true),
            ("08:00", "17:00", "27T14:59", false),
            ("00:00", "00:00", "27T22:00", true),
            ("00:00", "00:00", "28T22:00", false),
        ] {
            let hours = EventHours {
                from: from.to_owned(),
                to: to.to_owned(),
                days: vec![6],
                whole_days: vec![1],
            };
            let at: Timestamp = format!("2026-03-{at}:00Z").parse().unwrap();
            assert_eq!(
                hours.has(at.as_millisecond(), &zone),
                expected,
                "{from} {at}"
            );
        }
    }
}
