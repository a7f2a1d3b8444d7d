//! The alerts of a rule that its recipients have not got yet, and the decision when to send them.
//!
//! `pending alerts ─► **backlog** ─► messages`. Pure code. A backlog counts its alerts and keeps
//! only the newest ones, so it stays small through a night or a failure of the mail server.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_auth::RecordOwner;
use meridian_cluster::table::{Records, RoomLimit, TableRecord};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

use super::failures::DeliveryFailure;
use super::pending::{AlertPlace, AlertSummary, PendingAlert};
use super::rule::{AlertRule, RuleRecipient};
use crate::saved::SavedSettings;

/// Alerts that a message lists. It has only the number of earlier ones.
const LISTED_MAX: usize = 50;
/// Alerts that wait for an acknowledgement. With more, the oldest ones escalate early.
const WATCHED_MAX: usize = 500;
const RETRY_MS_MIN: i64 = 5_000;
const RETRY_MS_MAX: i64 = 5 * 60_000;
/// A message is given up when its attempts have failed for so long.
const FAILING_MS_MAX: i64 = 24 * 3_600_000;

/// The pause after this number of failed attempts.
pub(crate) fn retry_delay_ms(failures: u32) -> i64 {
    (RETRY_MS_MIN << failures.saturating_sub(1).min(16)).min(RETRY_MS_MAX)
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RuleBacklog {
    pub(super) id: String,
    /// Tells the rule from an earlier one with the same id.
    created_ms: i64,
    /// By shard, the last alert that it has got. The sink repeats alerts after a failover.
    taken: BTreeMap<String, AlertPlace>,
    first: RecipientGroup,
    escalated: RecipientGroup,
    /// The alerts that may escalate, oldest first.
    watched: VecDeque<WatchedAlert>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct WatchedAlert {
    /// Time of the first attempt to send it.
    since_ms: Option<i64>,
    summary: AlertSummary,
}

/// Recipients that get the same alerts, each at its own pace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct RecipientGroup {
    /// Number of all alerts so far.
    total: u64,
    /// The last of them.
    newest: VecDeque<AlertSummary>,
    recipients: Vec<RecipientProgress>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecipientProgress {
    recipient: RuleRecipient,
    /// The value of `total` at its last message.
    told: u64,
    /// Time of that message.
    told_ms: Option<i64>,
    /// The attempts since then.
    attempts: Option<SendAttempts>,
    error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct SendAttempts {
    count: u32,
    /// The time of the first one, and `total` at that time.
    first_ms: i64,
    first_total: u64,
    last_ms: i64,
}

/// A message that is due.
#[derive(Debug, Clone, PartialEq)]
pub struct DueMessage {
    pub recipient: RuleRecipient,
    pub is_escalation: bool,
    /// Number of all alerts so far, with those of this message.
    pub total: u64,
    /// Number of its alerts.
    pub count: u64,
    /// The last of them, oldest first.
    pub(super) listed: Vec<AlertSummary>,
}

impl DueMessage {
    /// The ids of the alerts that it lists, oldest first. `count` also includes earlier ones.
    pub fn event_ids(&self) -> impl Iterator<Item = &str> {
        self.listed.iter().map(|alert| alert.event_id.as_str())
    }
}

impl TableRecord for RuleBacklog {
    const PREFIX: &'static str = facts::RULE_BACKLOG;
    const NOUN: &'static str = "backlog of a rule";
    // The notifier keeps one for each rule.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

impl RuleBacklog {
    /// The stored backlog of a rule, or else an empty one.
    pub(super) fn of(records: Records<'_>, rule: &SavedSettings<AlertRule>) -> Arc<Self> {
        let empty = || RuleBacklog {
            id: rule.id.clone(),
            created_ms: rule.created_ms,
            ..RuleBacklog::default()
        };
        let stored = records.get::<Self>(&rule.id);
        let stored = stored.filter(|stored| stored.created_ms == rule.created_ms);
        stored.unwrap_or_else(|| Arc::new(empty()))
    }

    /// Whether the alert is one for this rule that the backlog has not got.
    pub(super) fn lacks(&self, alert: &PendingAlert) -> bool {
        alert.rules.contains(&self.id) && self.taken.get(&alert.shard) < Some(&alert.place)
    }

    /// Takes new alerts, which are sorted by place, and returns the messages to send now. They
    /// count as attempted, and are due again after a pause unless [`Self::record`] ends them.
    pub(super) fn advance(
        &mut self,
        rule: &AlertRule,
        pending: &[&PendingAlert],
        is_acknowledged: &dyn Fn(&str) -> bool,
        now_ms: i64,
    ) -> Vec<DueMessage> {
        self.first.follow(&rule.recipients);
        self.escalated.follow(rule.further_recipients());
        for alert in pending {
            if self.lacks(alert) {
                self.taken.insert(alert.shard.clone(), alert.place);
                self.first.add(alert.summary.clone());
                self.watched.push_back(WatchedAlert {
                    since_ms: None,
                    summary: alert.summary.clone(),
                });
            }
        }
        let quiet = rule.quiet.as_ref();
        let is_quiet = quiet.is_some_and(|quiet| quiet.has(now_ms, &rule.zone()));
        let interval_ms = 1000 * i64::from(rule.interval_s);
        // An alert may still be acknowledged while the message about it has to wait.
        let mut further = self.escalated.recipients.iter();
        let may_escalate = !is_quiet && further.any(|one| one.may_send(interval_ms, now_ms));
        self.escalate(rule, is_acknowledged, may_escalate.then_some(now_ms));
        if is_quiet {
            // Quiet hours do not count as a time of failures.
            let all = self.first.recipients.iter_mut();
            for progress in all.chain(&mut self.escalated.recipients) {
                progress.attempts = None;
            }
            return Vec::new();
        }
        let mut due = self.first.begin(false, interval_ms, now_ms);
        if !due.is_empty() {
            for watched in &mut self.watched {
                watched.since_ms.get_or_insert(now_ms);
            }
        }
        due.extend(self.escalated.begin(true, interval_ms, now_ms));
        due
    }

    /// Passes on the alerts that are still open. `now_ms` is `None` while no message may leave.
    fn escalate(
        &mut self,
        rule: &AlertRule,
        is_acknowledged: &dyn Fn(&str) -> bool,
        now_ms: Option<i64>,
    ) {
        let Some(escalation) = &rule.escalation else {
            return self.watched.clear();
        };
        let is_overdue = |watched: &&WatchedAlert| {
            let times = now_ms.zip(watched.since_ms);
            times.is_some_and(|(now, since)| now - since >= 1000 * i64::from(escalation.after_s))
        };
        let overdue = self.watched.iter().take_while(is_overdue).count();
        let count = overdue.max(self.watched.len().saturating_sub(WATCHED_MAX));
        for watched in self.watched.drain(..count) {
            if !is_acknowledged(&watched.summary.event_id) {
                self.escalated.add(watched.summary);
            }
        }
    }

    /// Records the result of a message, and returns its name for the metric.
    pub(super) fn record(
        &mut self,
        message: &DueMessage,
        result: Result<(), impl ToString>,
        now_ms: i64,
    ) -> &'static str {
        let audience = match message.is_escalation {
            true => &mut self.escalated,
            false => &mut self.first,
        };
        let mut name = if result.is_ok() { "sent" } else { "failed" };
        let mut recipients = audience.recipients.iter_mut();
        if let Some(progress) = recipients.find(|one| one.recipient == message.recipient) {
            let expired = (progress.attempts).filter(|of| now_ms - of.first_ms >= FAILING_MS_MAX);
            let told = match (&result, expired) {
                (Ok(()), _) => Some(message.total),
                (Err(_), None) => None,
                // Later alerts get a day of their own.
                (Err(_), Some(attempts)) => {
                    name = "expired";
                    Some(attempts.first_total)
                }
            };
            if let Some(told) = told {
                (progress.told, progress.told_ms) = (told, Some(now_ms));
                progress.attempts = None;
            }
            progress.error = result.err().map(|error| error.to_string());
        }
        if (audience.recipients.iter()).all(|one| one.told == audience.total) {
            audience.newest.clear();
        }
        name
    }

    pub(super) fn failures(&self) -> Vec<DeliveryFailure> {
        let all = self.first.recipients.iter();
        let failure = |progress: &RecipientProgress| {
            Some(DeliveryFailure {
                error: progress.error.clone()?,
                recipient: progress.recipient.clone(),
            })
        };
        let all = all.chain(&self.escalated.recipients);
        all.filter_map(failure).collect()
    }
}

impl RecipientProgress {
    fn may_send(&self, interval_ms: i64, now_ms: i64) -> bool {
        // A time in the far future is that of a wrong clock, and stops no message.
        let is_over = |since_ms: i64, pause_ms: i64| (now_ms - since_ms).abs() >= pause_ms;
        match self.attempts {
            Some(of) => is_over(of.last_ms, retry_delay_ms(of.count)),
            None => self.told_ms.is_none_or(|ms| is_over(ms, interval_ms)),
        }
    }
}

impl RecipientGroup {
    /// Follows a change of the recipients. A new one gets earlier alerts only if it replaces one
    /// that lacks them, such as a wrong address.
    fn follow(&mut self, recipients: &[RuleRecipient]) {
        let removed = (self.recipients.iter()).filter(|one| !recipients.contains(&one.recipient));
        let told = removed.map(|one| one.told).min().unwrap_or(self.total);
        let progress = |recipient: &RuleRecipient| {
            let mut known = self.recipients.iter();
            let known = known.find(|known| known.recipient == *recipient).cloned();
            known.unwrap_or_else(|| RecipientProgress {
                recipient: recipient.clone(),
                told,
                told_ms: None,
                attempts: None,
                error: None,
            })
        };
        self.recipients = recipients.iter().map(progress).collect();
    }

    fn add(&mut self, summary: AlertSummary) {
        self.total += 1;
        self.newest.push_back(summary);
        if self.newest.len() > LISTED_MAX {
            self.newest.pop_front();
        }
    }

    /// Begins an attempt for each recipient that has alerts and need not wait.
    fn begin(&mut self, is_escalation: bool, interval_ms: i64, now_ms: i64) -> Vec<DueMessage> {
        let mut due = Vec::new();
        for progress in &mut self.recipients {
            let (count, attempts) = (self.total - progress.told, progress.attempts);
            if count == 0 || !progress.may_send(interval_ms, now_ms) {
                continue;
            }
            progress.attempts = Some(SendAttempts {
                count: attempts.map_or(1, |of| of.count + 1),
                first_ms: attempts.map_or(now_ms, |of| of.first_ms),
                first_total: attempts.map_or(self.total, |of| of.first_total),
                last_ms: now_ms,
            });
            let earlier = self.newest.len().saturating_sub(count as usize);
            due.push(DueMessage {
                recipient: progress.recipient.clone(),
                is_escalation,
                total: self.total,
                count,
                listed: self.newest.iter().skip(earlier).cloned().collect(),
            });
        }
        due
    }
}

#[cfg(test)]
mod tests;
