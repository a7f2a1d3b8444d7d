//! The settings of a report by mail, and the periods that are due. Pure code.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ReportError;
use crate::notifications::{
    MessageLanguage, NotificationOptions, RuleRecipient, check_name, check_recipients, read_time,
    read_zone,
};
use crate::push::Units;
use crate::saved::{RuleMistake, SavedKind};

/// After a failure, the reports of so many periods are still sent.
pub(super) const PERIODS_MAX: i32 = 7;

/// Sends a report by mail. An empty list sets no condition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ReportSchedule {
    /// The name in the subject. Required.
    pub(super) name: String,
    pub(super) report: ReportKind,
    pub(super) every: ReportRhythm,
    /// Time of day of the mail, such as `07:00`.
    pub(super) at: String,
    /// Time zone of the days and of all times, such as `Europe/Helsinki`.
    pub(super) time_zone: String,
    /// From 1 to 20 mail addresses.
    pub recipients: Vec<String>,
    /// Patterns of the ids or names of vehicles, regardless of case: `*` matches any characters.
    pub(super) devices: Vec<String>,
    /// Groups of vehicles.
    pub(super) groups: Vec<String>,
    /// Regions. Default: those that the user sees.
    pub(super) regions: Vec<String>,
    /// Id of a fence; empty for anywhere.
    pub(super) fence: String,
    pub(super) language: MessageLanguage,
    pub(super) units: Units,
}

/// The content of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReportKind {
    Trips,
    Stops,
    Distance,
    Visits,
    Speeding,
    Groups,
    Drivers,
}

/// `day`: each day, about the day before. `week`: each Monday, about the week before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ReportRhythm {
    Day,
    Week,
}

/// The days of one report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReportPeriod {
    pub(super) first: Date,
    pub(super) last: Date,
    /// The first and the last millisecond.
    pub(super) since_ms: i64,
    pub(super) until_ms: i64,
    /// Time of its mail.
    pub(super) due_ms: i64,
}

impl ReportPeriod {
    /// Such as `2026-12-14_2026-12-20`.
    pub(super) fn name(self) -> String {
        format!("{}_{}", self.first, self.last)
    }
}

impl Default for ReportSchedule {
    fn default() -> Self {
        ReportSchedule {
            name: String::new(),
            report: ReportKind::Trips,
            every: ReportRhythm::Day,
            at: "07:00".to_owned(),
            time_zone: "UTC".to_owned(),
            recipients: Vec::new(),
            devices: Vec::new(),
            groups: Vec::new(),
            regions: Vec::new(),
            fence: String::new(),
            language: MessageLanguage::default(),
            units: Units::default(),
        }
    }
}

impl SavedKind for ReportSchedule {
    const PREFIX: &'static str = facts::REPORT_SCHEDULE;
    const NOUN: &'static str = "report schedule";

    fn regions(&self) -> &[String] {
        &self.regions
    }

    fn set_regions(&mut self, regions: Vec<String>) {
        self.regions = regions;
    }
}

impl ReportKind {
    /// The kind with this name.
    pub fn read(name: &str) -> Result<Self, ReportError> {
        serde_json::from_value(name.into()).map_err(|_| ReportError::UnknownKind)
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            ReportKind::Trips => "trips",
            ReportKind::Stops => "stops",
            ReportKind::Distance => "distance",
            ReportKind::Visits => "visits",
            ReportKind::Speeding => "speeding",
            ReportKind::Groups => "groups",
            ReportKind::Drivers => "drivers",
        }
    }
}

impl ReportSchedule {
    pub(super) fn check(&self, options: &NotificationOptions) -> Result<(), RuleMistake> {
        check_name(&self.name)?;
        read_time("/at", &self.at)?;
        read_zone(&self.time_zone)?;
        let recipients = self.recipients.iter().map(|to| RuleRecipient::by_mail(to));
        check_recipients("/recipients", &recipients.collect::<Vec<_>>(), options)
    }

    /// A zone that this release does not know counts as UTC.
    pub(super) fn zone(&self) -> TimeZone {
        read_zone(&self.time_zone).unwrap_or(TimeZone::UTC)
    }

    /// The period that has ended last for `back` 0, the one before it for 1, and so on.
    pub(super) fn period(&self, now_ms: i64, back: i32) -> Option<ReportPeriod> {
        let zone = self.zone();
        let now = Timestamp::from_millisecond(now_ms).ok()?;
        let today = zone.to_datetime(now).date();
        let (length, elapsed) = match self.every {
            ReportRhythm::Day => (1, 0),
            ReportRhythm::Week => (7, i32::from(today.weekday().to_monday_zero_offset())),
        };
        let after = today.checked_sub((elapsed + back * length).days()).ok()?;
        let first = after.checked_sub(length.days()).ok()?;
        // A time that the clocks skip counts as if they had not been changed yet.
        let ms = |time| zone.to_timestamp(time).ok().map(Timestamp::as_millisecond);
        Some(ReportPeriod {
            first,
            last: after.yesterday().ok()?,
            since_ms: ms(first.at(0, 0, 0, 0))?,
            until_ms: ms(after.at(0, 0, 0, 0))? - 1,
            due_ms: ms(after.to_datetime(self.at.parse().ok()?))?,
        })
    }

    /// The periods whose mail has become due after `saved_ms`, oldest first.
    pub(super) fn due_periods(&self, saved_ms: i64, now_ms: i64) -> Vec<ReportPeriod> {
        let periods = (0..PERIODS_MAX).rev();
        let periods = periods.filter_map(|back| self.period(now_ms, back));
        let is_due = |period: &ReportPeriod| saved_ms < period.due_ms && period.due_ms <= now_ms;
        periods.filter(is_due).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::ReportRhythm::{Day, Week};
    use super::*;

    /// Each due period in Helsinki as its first day and its hours. The times are in 2026, in UTC.
    fn due(every: ReportRhythm, at: &str, [saved, now]: [&str; 2]) -> Vec<String> {
        let schedule = ReportSchedule {
            every,
            at: at.to_owned(),
            time_zone: "Europe/Helsinki".to_owned(),
            ..ReportSchedule::default()
        };
        let ms = |time: &str| {
            let time: Timestamp = format!("2026-{time}:00Z").parse().unwrap();
            time.as_millisecond()
        };
        let periods = schedule.due_periods(ms(saved), ms(now)).into_iter();
        let hours = |of: ReportPeriod| (of.until_ms + 1 - of.since_ms) / 3_600_000;
        periods
            .map(|of| format!("{} {}", of.first, hours(of)))
            .collect()
    }

    #[test]
    fn a_daily_report_follows_the_clocks_and_has_the_whole_day() {
        assert!(due(Day, "07:00", ["10-25T12:00", "10-26T04:59"]).is_empty());
        let long = due(Day, "07:00", ["10-25T12:00", "10-26T05:00"]);
        assert_eq!(long, ["2026-10-25 25"]);
    }

    #[test]
    fn a_time_that_the_clocks_skip_or_repeat_gives_one_report() {
        let skipped = due(Day, "03:30", ["03-28T12:00", "03-29T01:30"]);
        assert_eq!(skipped, ["2026-03-28 24"]);
        let repeated = due(Day, "03:30", ["10-24T12:00", "10-25T12:00"]);
        assert_eq!(repeated, ["2026-10-24 24"]);
    }

    #[test]
    fn a_weekly_report_is_due_on_monday() {
        assert!(due(Week, "07:00", ["03-24T12:00", "03-30T03:59"]).is_empty());
        let week = due(Week, "07:00", ["03-24T12:00", "04-01T00:00"]);
        assert_eq!(week, ["2026-03-23 167"]);
    }

    #[test]
    fn after_a_long_failure_the_last_seven_reports_are_due() {
        let missed = due(Day, "07:00", ["06-01T12:00", "06-20T12:00"]);
        assert_eq!((missed.len(), &*missed[0]), (7, "2026-06-13 24"));
    }
}
