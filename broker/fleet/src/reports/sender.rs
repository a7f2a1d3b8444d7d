//! Sends the reports that are due while this node leads the meta group.
//!
//! The meta group has the periods that each recipient has got, so the next leader sends only the
//! rest. A leader that dies between a mail and that record causes a second copy, which has the
//! `Message-ID` of the first one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::clock::wall_ms;
use meridian_node::node::Node;
use meridian_queries::history::stored;
use meridian_shard::history::HOUR_MS;
use meridian_shard::{MetaState, facts};
use serde::{Deserialize, Serialize};

use super::letter::ReportLetter;
use super::places::PlaceNames;
use super::read::{histories, regions_of};
use super::schedule::{PERIODS_MAX, ReportPeriod, ReportSchedule};
use super::tables::{ReportScope, ReportTable};
use crate::notifications::{
    Channels, DeliveryFailure, FailureReports, OutgoingMail, RuleRecipient, Wording, count,
    retry_delay_ms, store_as_leader,
};
use crate::saved::{SavedKind as _, SavedSettings};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After so many failed rounds, there is one an hour: each reads the history of the whole fleet.
const QUICK_ATTEMPTS_MAX: u32 = 10;

/// The progress of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SentReports {
    id: String,
    /// Tells the schedule from an earlier one with the same id.
    created_ms: i64,
    /// By recipient, the names of the last periods whose reports it has got.
    periods: BTreeMap<String, Vec<String>>,
    /// By recipient, the cause of the failure of its last mail.
    errors: BTreeMap<String, String>,
    /// Rounds since the last one without a failure, and the time of the last of them.
    attempts: u32,
    attempt_ms: i64,
}

impl SentReports {
    pub fn of(meta: &MetaState, schedule: &SavedSettings<ReportSchedule>) -> Self {
        let stored: Option<Self> = meta.facts().json(&Self::key(&schedule.id));
        let stored = stored.filter(|stored| stored.created_ms == schedule.created_ms);
        let mut sent = stored.unwrap_or_default();
        (sent.id, sent.created_ms) = (schedule.id.clone(), schedule.created_ms);
        let recipients = &schedule.settings.recipients;
        sent.periods.retain(|to, _| recipients.contains(to));
        sent.errors.retain(|to, _| recipients.contains(to));
        sent
    }

    fn key(id: &str) -> String {
        format!("{}{id}", facts::REPORTS_SENT)
    }

    pub fn failures(&self) -> Vec<DeliveryFailure> {
        let failure = |(to, error): (&String, &String)| DeliveryFailure {
            recipient: RuleRecipient::by_mail(to),
            error: error.clone(),
        };
        self.errors.iter().map(failure).collect()
    }

    /// The due periods, each with the recipients that lack it.
    fn due(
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

    fn add(&mut self, to: &str, period: ReportPeriod) {
        let got = self.periods.entry(to.to_owned()).or_default();
        got.push(period.name());
        // Older reports may follow a newer one, which must stay as long as it is due.
        got.drain(..got.len().saturating_sub(2 * PERIODS_MAX as usize));
    }

    /// Changes the record here and in the meta group.
    async fn change(
        &mut self,
        (node, saved): (&Node, &SavedSettings<ReportSchedule>),
        change: impl FnOnce(&mut Self),
    ) -> Result<(), String> {
        let before = self.clone();
        change(self);
        let is_unchanged = |meta: &MetaState| Self::of(meta, saved) == before;
        store_as_leader(
            node,
            facts::put_json(&Self::key(&self.id), self),
            is_unchanged,
        )
        .await
    }
}

/// Runs the sender until the node stops.
pub fn start(node: &Arc<Node>, channels: Arc<Channels>) {
    node.spawn(run(Arc::clone(node), channels));
}

async fn run(node: Arc<Node>, channels: Arc<Channels>) {
    let meta = &node.cluster.meta;
    let mut problems = FailureReports::new("report_failed", ReportSchedule::NOUN, &node);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut failing = Vec::new();
        if meta.group().is_leader() {
            let schedules = SavedSettings::<ReportSchedule>::all(&meta.lock());
            for saved in schedules {
                let Some(saved) = &saved.in_force(node.broker.auth.cluster()) else {
                    continue;
                };
                let id = &saved.id;
                let mut sent = SentReports::of(&meta.lock(), saved);
                if let Err(error) = send_due(&node, &channels, saved, &mut sent).await {
                    tracing::info!(schedule = id, error, "A report by mail continues later");
                }
                failing.extend((!sent.errors.is_empty()).then(|| id.clone()));
            }
            if let Err(error) = forget_removed(&node).await {
                tracing::info!(error, "Could not delete the record of a removed report yet");
            }
        }
        problems.replace(failing);
    }
}

async fn send_due(
    node: &Node,
    channels: &Channels,
    saved: &SavedSettings<ReportSchedule>,
    sent: &mut SentReports,
) -> Result<(), String> {
    let due = sent.due(saved, wall_ms());
    if due.is_empty() {
        return Ok(());
    }
    // First, so that no mail leaves while its result cannot be stored.
    let begin = |sent: &mut SentReports| {
        (sent.attempts, sent.attempt_ms) = (sent.attempts + 1, wall_ms());
    };
    sent.change((node, saved), begin).await?;
    let mut failed = BTreeSet::new();
    for (period, recipients) in due {
        let identity = Some(format!(
            "{} {} {}",
            saved.id,
            saved.created_ms,
            period.name()
        ));
        let mail = compose(node, &saved.settings, period).await;
        let mail = mail.map(|mail| OutgoingMail { identity, ..mail });
        for to in recipients {
            let result = send(channels, &mail, &to).await;
            count("report", if result.is_ok() { "sent" } else { "failed" });
            if let Err(error) = &result {
                tracing::warn!(schedule = saved.id, error, "A report was not delivered");
                failed.insert(to.clone());
            }
            let record = |sent: &mut SentReports| match result {
                Ok(()) => {
                    sent.add(&to, period);
                    (sent.errors).retain(|known, _| *known != to || failed.contains(&to));
                }
                Err(error) => drop(sent.errors.insert(to, error)),
            };
            sent.change((node, saved), record).await?;
        }
    }
    if failed.is_empty() {
        sent.change((node, saved), |sent| sent.attempts = 0).await?;
    }
    Ok(())
}

/// Sends a report, or returns the reason why it could not be made.
pub async fn send(
    channels: &Channels,
    mail: &Result<OutgoingMail, String>,
    to: &str,
) -> Result<(), String> {
    let mail = mail.as_ref().map_err(String::clone)?;
    channels.options.mail()?.send(to, mail).await
}

async fn forget_removed(node: &Node) -> Result<(), String> {
    let meta = &node.cluster.meta;
    let records: Vec<SentReports> = meta.lock().facts().json_below(facts::REPORTS_SENT);
    for SentReports { id, .. } in records {
        let is_removed =
            |meta: &MetaState| SavedSettings::<ReportSchedule>::get(meta, &id).is_none();
        if is_removed(&meta.lock()) {
            store_as_leader(node, facts::delete(&SentReports::key(&id)), is_removed).await?;
        }
    }
    Ok(())
}

/// Makes the mail of a period.
pub async fn compose(
    node: &Node,
    schedule: &ReportSchedule,
    period: ReportPeriod,
) -> Result<OutgoingMail, String> {
    let histories = histories(node, schedule, period).await?;
    let fences = node.cluster.meta.lock().fences().clone();
    let complete_ms = stored::complete_since_ms(node).filter(|ms| *ms > period.since_ms);
    let schedule = schedule.clone();
    let write = move || {
        let words = Wording::new(schedule.language, schedule.units, schedule.zone());
        let places = PlaceNames::new(&fences, &regions_of(&schedule));
        let scope = ReportScope {
            period,
            fence: &schedule.fence,
            places: &places,
            words: &words,
        };
        let table = ReportTable::new(schedule.report, &histories, &scope);
        let (kind, first, last) = (schedule.report.as_str(), period.first, period.last);
        let note = |key: &str, name: &str, value: &str| words.text(key, &[(name, value)]);
        let fence = places.fence_name(&schedule.fence);
        let notes = [
            complete_ms.map(|ms| note("history.since", "time", &words.time(ms))),
            Some(note(
                "message.vehicles",
                "count",
                &histories.len().to_string(),
            )),
            (!fence.is_empty()).then(|| note("report.inFence", "fence", fence)),
            Some(words.text(&format!("report.{kind}.rule"), &[])),
            Some(words.zone_note()),
            (table.rows.is_empty()).then(|| words.text("report.empty", &[])),
        ];
        let days = match first == last {
            true => first.to_string(),
            false => format!("{first} – {last}"),
        };
        let title = words.text(&format!("report.{kind}"), &[]);
        let letter = ReportLetter {
            title: format!("{} – {title}, {days}", schedule.name),
            notes: notes.into_iter().flatten().collect(),
            file_name: format!("{kind}_{}.csv", period.name()),
            table: &table,
            words: &words,
        };
        letter.into_mail()
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.unwrap_or_else(|error| Err(error.to_string()))
}
