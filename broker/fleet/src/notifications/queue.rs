//! The alerts that wait for a group of recipients, each of which gets them at its own pace.
//!
//! `backlog ─► **queue** ─► messages`. Pure code. The progress of a recipient is a number of
//! alerts, and always lies between two lines. A long queue has one line for the alerts with the
//! same subject, so that a flood displaces no other alert.

use serde::{Deserialize, Serialize};

use super::failures::DeliveryFailure;
use super::progress::{MessagePace, RecipientProgress};
use super::recipient::RuleRecipient;
use super::retry::{FailedAttempt, RetryPause};
use super::summary::{AlertSummary, count_of, merged};

/// Up to this number, each alert has a line of its own.
const SINGLE_LINES_MAX: usize = 50;
/// Lines of a queue. A message has only the number of earlier alerts.
pub(super) const LINES_MAX: usize = 500;
/// A message that is not critical is given up when its attempts have failed for so long.
const FAILING_MS_MAX: i64 = 24 * 3_600_000;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RecipientQueue {
    /// Number of all alerts so far.
    total: u64,
    /// The lines of the last of them.
    newest: Vec<AlertSummary>,
    recipients: Vec<RecipientProgress>,
}

/// A message that is due. One without alerts is a test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DueMessage {
    pub recipient: RuleRecipient,
    pub is_escalation: bool,
    /// Number of its alerts.
    pub count: u64,
    /// The lines of the last of them.
    pub(super) listed: Vec<AlertSummary>,
}

impl DueMessage {
    /// For each line, the id of its newest alert.
    pub fn event_ids(&self) -> impl Iterator<Item = &str> {
        self.listed.iter().map(|alert| alert.event_id.as_str())
    }

    /// Either all alerts of a message are critical, or none is.
    pub(super) fn is_critical(&self) -> bool {
        self.listed
            .first()
            .is_some_and(|alert| alert.critical.is_some())
    }

    /// The message with only these lines. `None` if that leaves none of its alerts.
    pub(super) fn with_only(&self, is_kept: impl Fn(&AlertSummary) -> bool) -> Option<Self> {
        let mut part = self.clone();
        part.listed.retain(is_kept);
        part.count = count_of(&part.listed);
        (part.count > 0 || self.count == 0).then_some(part)
    }
}

/// The index of the first of the lines that stand for the last `count` alerts.
fn start_of_last(lines: &[AlertSummary], count: u64) -> usize {
    let (mut start, mut found) = (lines.len(), 0);
    while start > 0 && found < count {
        start -= 1;
        found += lines[start].count();
    }
    start
}

impl RecipientQueue {
    /// Follows a change of the recipients. A new one gets earlier alerts only if it replaces one
    /// that lacks them, such as a wrong address.
    pub(super) fn follow(&mut self, recipients: &[RuleRecipient]) {
        let removed = (self.recipients.iter()).filter(|one| !recipients.contains(&one.recipient));
        let mut postponed = Vec::from_iter(removed.clone().flat_map(|one| one.postponed.clone()));
        postponed.sort_by_key(|line| line.event_id.clone());
        postponed.dedup();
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
                postponed: postponed.clone(),
            })
        };
        self.recipients = recipients.iter().map(progress).collect();
    }

    /// The number of alerts that may be added now. Only critical ones wait for room.
    pub(super) fn room(&self, pace: MessagePace, is_crowded: bool, now_ms: i64) -> usize {
        if pace != MessagePace::AtOnce {
            return usize::MAX;
        }
        let is_awaited = |one: &&RecipientProgress| one.is_awaited(is_crowded, now_ms);
        let awaited = self.recipients.iter().filter(is_awaited);
        let lacked = awaited.map(|one| self.total - one.told).max().unwrap_or(0);
        LINES_MAX.saturating_sub(self.newest.len() - start_of_last(&self.newest, lacked))
    }

    pub(super) fn add(&mut self, alerts: Vec<AlertSummary>) {
        let Some(first) = alerts.first() else { return };
        if first.critical.is_some() {
            // The server may work again, so the alert does not wait for the end of a long pause.
            for attempts in self.recipients.iter_mut().flat_map(|one| &mut one.attempts) {
                attempts.count = 1;
            }
        }
        self.total += count_of(&alerts);
        self.newest.extend(alerts);
        if count_of(&self.newest) > SINGLE_LINES_MAX as u64 {
            self.merge_lines();
        }
        self.newest
            .drain(..self.newest.len().saturating_sub(LINES_MAX));
    }

    /// Merges only lines that each recipient gets together.
    fn merge_lines(&mut self) {
        let marks = self
            .recipients
            .iter_mut()
            .flat_map(RecipientProgress::marks);
        let cuts = marks.map(|mark| start_of_last(&self.newest, self.total - *mark));
        let mut cuts = Vec::from_iter(cuts.chain([0, self.newest.len()]));
        cuts.sort_unstable();
        let parts = cuts.windows(2).map(|cut| &self.newest[cut[0]..cut[1]]);
        self.newest = parts.flat_map(merged).collect();
    }

    /// Removes lines, whose alerts then count as told.
    pub(super) fn erase(&mut self, is_erased: &dyn Fn(&AlertSummary) -> bool) {
        for mark in self
            .recipients
            .iter_mut()
            .flat_map(RecipientProgress::marks)
        {
            let lacked = &self.newest[start_of_last(&self.newest, self.total - *mark)..];
            let erased = lacked.iter().filter(|line| is_erased(line));
            *mark += erased.map(AlertSummary::count).sum::<u64>();
        }
        self.newest.retain(|line| !is_erased(line));
        for progress in &mut self.recipients {
            progress.postponed.retain(|line| !is_erased(line));
        }
    }

    pub(super) fn may_send(&self, pace: MessagePace, now_ms: i64) -> bool {
        self.recipients.iter().any(|one| one.may_send(pace, now_ms))
    }

    /// Quiet hours do not count as a time of failures.
    pub(super) fn hold_attempts(&mut self, is_busy: &dyn Fn(&RuleRecipient) -> bool) {
        for progress in &mut self.recipients {
            if let Some(attempts) = &mut progress.attempts {
                attempts.is_held |= !is_busy(&progress.recipient);
            }
        }
    }

    /// Whether the last message to each recipient has failed.
    pub(super) fn is_failing(&self) -> bool {
        let is_failing = |one: &RecipientProgress| one.attempts.is_some() && one.error.is_some();
        self.recipients.iter().all(is_failing)
    }

    /// Begins an attempt for each recipient that has alerts and need not wait.
    pub(super) fn begin(
        &mut self,
        is_escalation: bool,
        pace: MessagePace,
        is_busy: &dyn Fn(&RuleRecipient) -> bool,
        now_ms: i64,
    ) -> Vec<DueMessage> {
        let mut due = Vec::new();
        for progress in &mut self.recipients {
            let lacked = self.total - progress.told;
            let has_all = lacked == 0 && progress.postponed.is_empty();
            if has_all || !progress.may_send(pace, now_ms) || is_busy(&progress.recipient) {
                continue;
            }
            let lines = &self.newest[start_of_last(&self.newest, lacked)..];
            let (count, listed) = progress.begin(lines, self.total, pace, now_ms);
            due.push(DueMessage {
                recipient: progress.recipient.clone(),
                is_escalation,
                count,
                listed,
            });
        }
        due
    }

    /// Records the result of a message, and returns its name for the metric.
    pub(super) fn record(
        &mut self,
        message: &DueMessage,
        error: Option<&FailedAttempt>,
        now_ms: i64,
    ) -> &'static str {
        let mut name = if error.is_none() { "sent" } else { "failed" };
        let mut recipients = self.recipients.iter_mut();
        if let Some(progress) = recipients.find(|one| one.recipient == message.recipient)
            && let Some(attempts) = &mut progress.attempts
        {
            if let Some(failed) = error.filter(|failed| failed.pause != RetryPause::Growing) {
                // The server counts from its answer.
                (attempts.pause, attempts.last_ms) = (failed.pause, now_ms);
            }
            let has_expired = now_ms - attempts.first_ms >= FAILING_MS_MAX;
            let told = match error {
                None => Some(attempts.last_total),
                // Later alerts get a day of their own.
                Some(_) if has_expired && !message.is_critical() => {
                    name = "expired";
                    Some(attempts.first_total)
                }
                Some(_) => None,
            };
            if let Some(told) = told {
                (progress.told, progress.told_ms) = (told, Some(now_ms));
                progress.attempts = None;
                progress
                    .postponed
                    .retain(|line| !message.listed.contains(line));
            }
            progress.error = error.map(|failed| failed.cause.clone());
        }
        let lacked = self
            .recipients
            .iter()
            .map(|one| self.total - one.told)
            .max();
        self.newest
            .drain(..start_of_last(&self.newest, lacked.unwrap_or(0)));
        name
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = DeliveryFailure> {
        self.recipients.iter().filter_map(|progress| {
            Some(DeliveryFailure {
                error: progress.error.clone()?,
                recipient: progress.recipient.clone(),
            })
        })
    }
}
