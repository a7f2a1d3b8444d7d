//! The alerts that wait for a group of recipients, each of which gets them at its own pace.
//!
//! `backlog ─► **queue** ─► messages`. Pure code. The progress of a recipient is a number of
//! alerts, and always lies between two lines. A long queue has one line for the alerts with the
//! same subject, so that a flood displaces no other alert.

use serde::{Deserialize, Serialize};

use super::failures::DeliveryFailure;
use super::recipient::{Channel, RuleRecipient};
use super::summary::{AlertSummary, count_of, merged};

/// Up to this number, each alert has a line of its own.
const SINGLE_LINES_MAX: usize = 50;
/// Lines of a queue. A message has only the number of earlier alerts.
pub(super) const LINES_MAX: usize = 500;
const RETRY_MS_MIN: i64 = 5_000;
const RETRY_MS_MAX: i64 = 5 * 60_000;
/// A message that is not critical is given up when its attempts have failed for so long.
const FAILING_MS_MAX: i64 = 24 * 3_600_000;
/// A recipient that has failed for so long no longer makes critical alerts wait for room. It would
/// keep them from all other recipients.
const BLOCKING_MS_MAX: i64 = 60_000;

/// The pause after this number of failed attempts.
pub(crate) fn retry_delay_ms(failures: u32) -> i64 {
    (RETRY_MS_MIN << failures.saturating_sub(1).min(16)).min(RETRY_MS_MAX)
}

/// When the messages of a queue may leave.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum MessagePace {
    AtOnce,
    Bundled { interval_ms: i64 },
}

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RecipientQueue {
    /// Number of all alerts so far.
    total: u64,
    /// The lines of the last of them.
    newest: Vec<AlertSummary>,
    recipients: Vec<RecipientProgress>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecipientProgress {
    recipient: RuleRecipient,
    /// The number of alerts up to the end of its last message.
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
    /// The time of the first one, and the value of `told` after its success.
    first_ms: i64,
    first_total: u64,
    /// The same for the last one.
    last_ms: i64,
    #[serde(default)]
    last_total: u64,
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

impl RecipientProgress {
    fn may_send(&self, pace: MessagePace, now_ms: i64) -> bool {
        // A time in the far future is that of a wrong clock, and stops no message.
        let is_over = |since_ms: i64, pause_ms: i64| (now_ms - since_ms).abs() >= pause_ms;
        match (self.attempts, pace) {
            (Some(of), _) => is_over(of.last_ms, retry_delay_ms(of.count)),
            (None, MessagePace::AtOnce) => true,
            (None, MessagePace::Bundled { interval_ms }) => {
                self.told_ms.is_none_or(|ms| is_over(ms, interval_ms))
            }
        }
    }

    /// The values that `told` has or may get.
    fn marks(&mut self) -> impl Iterator<Item = &mut u64> {
        let attempts = self.attempts.iter_mut();
        let ends = attempts.flat_map(|of| [&mut of.first_total, &mut of.last_total]);
        ends.chain([&mut self.told])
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

    /// The number of alerts that may be added now. Only critical ones wait for room.
    pub(super) fn room(&self, pace: MessagePace, now_ms: i64) -> usize {
        if pace != MessagePace::AtOnce {
            return usize::MAX;
        }
        let is_awaited = |one: &&RecipientProgress| {
            one.error.is_none()
                || one
                    .attempts
                    .is_none_or(|of| now_ms - of.first_ms < BLOCKING_MS_MAX)
        };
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
    }

    pub(super) fn may_send(&self, pace: MessagePace, now_ms: i64) -> bool {
        self.recipients.iter().any(|one| one.may_send(pace, now_ms))
    }

    /// Quiet hours do not count as a time of failures.
    pub(super) fn forget_attempts(&mut self, is_busy: &dyn Fn(&RuleRecipient) -> bool) {
        for progress in &mut self.recipients {
            progress.attempts.take_if(|_| !is_busy(&progress.recipient));
        }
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
            let (lacked, attempts) = (self.total - progress.told, progress.attempts);
            if lacked == 0 || !progress.may_send(pace, now_ms) || is_busy(&progress.recipient) {
                continue;
            }
            let lines = &self.newest[start_of_last(&self.newest, lacked)..];
            let lines_max = match (pace, progress.recipient.channel) {
                // These may show only the subject, which has the details of one alert.
                (MessagePace::AtOnce, Channel::Service | Channel::Browser) => 1,
                _ => LINES_MAX,
            };
            let (listed, later) = lines.split_at(lines.len().min(lines_max));
            let end = self.total - count_of(later);
            progress.attempts = Some(SendAttempts {
                count: attempts.map_or(1, |of| of.count + 1),
                first_ms: attempts.map_or(now_ms, |of| of.first_ms),
                first_total: attempts.map_or(end, |of| of.first_total),
                last_ms: now_ms,
                last_total: end,
            });
            due.push(DueMessage {
                recipient: progress.recipient.clone(),
                is_escalation,
                count: end - progress.told,
                listed: listed.to_vec(),
            });
        }
        due
    }

    /// Records the result of a message, and returns its name for the metric.
    pub(super) fn record(
        &mut self,
        message: &DueMessage,
        error: Option<&str>,
        now_ms: i64,
    ) -> &'static str {
        let mut name = if error.is_none() { "sent" } else { "failed" };
        let mut recipients = self.recipients.iter_mut();
        if let Some(progress) = recipients.find(|one| one.recipient == message.recipient)
            && let Some(attempts) = progress.attempts
        {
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
            }
            progress.error = error.map(str::to_owned);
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
