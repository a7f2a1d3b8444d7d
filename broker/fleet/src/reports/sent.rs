//! The reports that each recipient has got, and the decision which ones to send. Pure code.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_auth::RecordOwner;
use meridian_cluster::table::{Records, RoomLimit, TableRecord};
use meridian_shard::facts;
use meridian_shard::history::HOUR_MS;
use serde::{Deserialize, Serialize};

use super::schedule::{PERIODS_MAX, ReportPeriod, ReportSchedule};
use crate::notifications::{DeliveryFailure, REFUSED_PAUSE_MS, RuleRecipient, retry_delay_ms};
use crate::saved::SavedSettings;

/// After so many failed rounds, there is one an hour: each reads the history of the whole fleet.
const QUICK_ATTEMPTS_MAX: u32 = 10;

/// The progress of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SentReports {
    id: String,
    /// Tells the schedule from an earlier one with the same id.
    created_ms: i64,
    /// By recipient, the names of the last periods whose reports it has got.
    periods: BTreeMap<String, Vec<String>>,
    /// By recipient, the cause of the failure of its last mail.
    pub(super) errors: BTreeMap<String, String>,
    /// By recipient, the time of the last permanent refusal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) refused_ms: BTreeMap<String, i64>,
    /// Rounds since the last one without a failure, and the time of the last of them.
    pub(super) attempts: u32,
    pub(super) attempt_ms: i64,
}

impl TableRecord for SentReports {
    const PREFIX: &'static str = facts::REPORTS_SENT;
    const NOUN: &'static str = "list of sent reports";
    // The sender keeps one for each schedule.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

impl SentReports {
    pub(super) fn of(records: Records<'_>, schedule: &SavedSettings<ReportSchedule>) -> Self {
        let stored = records.get::<Self>(&schedule.id);
        let stored = stored.filter(|stored| stored.created_ms == schedule.created_ms);
        let mut sent = stored.map(Arc::unwrap_or_clone).unwrap_or_default();
        (sent.id, sent.created_ms) = (schedule.id.clone(), schedule.created_ms);
        let recipients = &schedule.settings.recipients;
        sent.periods.retain(|to, _| recipients.contains(to));
        sent.errors.retain(|to, _| recipients.contains(to));
        sent.refused_ms.retain(|to, _| sent.errors.contains_key(to));
        sent
    }

    pub(super) fn failures(&self) -> Vec<DeliveryFailure> {
        let failure = |(to, error): (&String, &String)| DeliveryFailure {
            recipient: RuleRecipient::by_mail(to),
            error: error.clone(),
        };
        self.errors.iter().map(failure).collect()
    }

    /// The due periods, each with the recipients that lack it.
    pub(super) fn due(
        &self,
        saved: &SavedSettings<ReportSchedule>,
        now_ms: i64,
    ) -> Vec<(ReportPeriod, Vec<String>)> {
        let pause_ms = match self.attempts {
            0 => 0,
            count @ ..=QUICK_ATTEMPTS_MAX => retry_delay_ms(count),
            _ => HOUR_MS,
        };
        let is_pausing = (now_ms - self.attempt_ms).abs() < pause_ms;
        let mut due = Vec::new();
        for period in saved.settings.due_periods(saved.saved_ms, now_ms) {
            let mut lacking = saved.settings.recipients.clone();
            lacking.retain(|to| {
                !(self.periods.get(to)).is_some_and(|got| got.contains(&period.name()))
            });
            let holds_back =
                |ms: &i64| period.due_ms <= *ms && (now_ms - ms).abs() < REFUSED_PAUSE_MS;
            lacking.retain(|to| !self.refused_ms.get(to).is_some_and(holds_back));
            due.extend((!lacking.is_empty()).then_some((period, lacking)));
        }
        // A new report does not wait because of an earlier failure.
        if is_pausing
            && due
                .iter()
                .all(|(period, _)| period.due_ms <= self.attempt_ms)
        {
            due.clear();
        }
        due
    }

    pub(super) fn add(&mut self, to: &str, period: ReportPeriod) {
        let got = self.periods.entry(to.to_owned()).or_default();
        got.push(period.name());
        // Older reports may follow a newer one, which must stay as long as it is due.
        got.drain(..got.len().saturating_sub(2 * PERIODS_MAX as usize));
    }
}
