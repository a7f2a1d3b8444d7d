//! The progress of one recipient in a queue, and the choice of its next message. Pure code.

use serde::{Deserialize, Serialize};

use super::recipient::{Channel, RuleRecipient};
use super::retry::RetryPause;
use super::summary::{AlertSummary, count_of, merged};

/// A recipient that has failed for so long no longer makes critical alerts wait for room. It would
/// keep them from all other recipients.
const BLOCKING_MS_MAX: i64 = 60_000;
/// The time that a message may take while the alerts of other rules wait for it, too.
const CROWDED_BLOCKING_MS_MAX: i64 = 5_000;
/// After failures for so long, later critical lines go first: a server may refuse just one text.
const POSTPONE_AFTER_MS: i64 = 10_000;
/// Postponed lines of a recipient. Further lines keep their order.
const POSTPONED_MAX: usize = 20;

/// When the messages of a queue may leave.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum MessagePace {
    AtOnce,
    Bundled { interval_ms: i64 },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RecipientProgress {
    pub(super) recipient: RuleRecipient,
    /// The number of alerts up to the end of its last message.
    pub(super) told: u64,
    /// Time of that message.
    pub(super) told_ms: Option<i64>,
    /// The attempts since then.
    pub(super) attempts: Option<SendAttempts>,
    pub(super) error: Option<String>,
    /// Critical lines before `told` whose messages have failed. They are tried in turn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) postponed: Vec<AlertSummary>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct SendAttempts {
    pub(super) count: u32,
    /// The time of the first one, and the value of `told` after its success.
    pub(super) first_ms: i64,
    pub(super) first_total: u64,
    /// The same for the last one.
    pub(super) last_ms: i64,
    #[serde(default)]
    pub(super) last_total: u64,
    /// The pause from `last_ms` on.
    #[serde(default)]
    pub(super) pause: RetryPause,
    /// Quiet hours have begun since the last one. The next one follows at their end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_held: bool,
}

impl SendAttempts {
    /// The value of `first_ms` for the next attempt, which leaves out quiet hours.
    fn failing_since_ms(self, now_ms: i64) -> i64 {
        match self.is_held {
            true => self.first_ms + (now_ms - self.last_ms),
            false => self.first_ms,
        }
    }
}

impl RecipientProgress {
    pub(super) fn may_send(&self, pace: MessagePace, now_ms: i64) -> bool {
        // A time in the far future is that of a wrong clock, and stops no message.
        let is_over = |since_ms: i64, pause_ms: i64| (now_ms - since_ms).abs() >= pause_ms;
        match (self.attempts, pace) {
            (Some(of), _) => {
                let is_critical = pace == MessagePace::AtOnce;
                of.is_held || is_over(of.last_ms, of.pause.length_ms(of.count, is_critical))
            }
            (None, MessagePace::AtOnce) => true,
            (None, MessagePace::Bundled { interval_ms }) => {
                self.told_ms.is_none_or(|ms| is_over(ms, interval_ms))
            }
        }
    }

    /// The values that `told` has or may get.
    pub(super) fn marks(&mut self) -> impl Iterator<Item = &mut u64> {
        let attempts = self.attempts.iter_mut();
        let ends = attempts.flat_map(|of| [&mut of.first_total, &mut of.last_total]);
        ends.chain([&mut self.told])
    }

    /// These channels may show only the subject, which has the details of one critical alert.
    fn takes_single_lines(&self) -> bool {
        matches!(self.recipient.channel, Channel::Service | Channel::Browser)
    }

    /// Whether new critical alerts wait until this recipient has made room for them.
    pub(super) fn is_awaited(&self, is_crowded: bool, now_ms: i64) -> bool {
        let tried_ms = self.attempts.map_or(0, |of| now_ms - of.first_ms);
        match is_crowded {
            true => !self.takes_single_lines() && tried_ms < CROWDED_BLOCKING_MS_MAX,
            false => self.error.is_none() || tried_ms < BLOCKING_MS_MAX,
        }
    }

    /// Begins an attempt, and returns the number of its alerts and its lines. `lines` are those
    /// after `told`, in a queue of `total` alerts.
    pub(super) fn begin(
        &mut self,
        mut lines: &[AlertSummary],
        total: u64,
        pace: MessagePace,
        now_ms: i64,
    ) -> (u64, Vec<AlertSummary>) {
        let (earlier, is_critical) = (self.attempts, pace == MessagePace::AtOnce);
        let mut count = earlier.map_or(1, |of| of.count + 1);
        let mut is_stuck = is_critical
            && self.error.is_some()
            && earlier.is_some_and(|of| {
                of.last_total > self.told && now_ms - of.first_ms >= POSTPONE_AFTER_MS
            });
        // The first line stays if its message also counts alerts that have lost their lines.
        if is_stuck
            && self.postponed.len() < POSTPONED_MAX
            && count_of(lines) == total - self.told
            && let [first, later @ ..] = lines
        {
            self.told += first.count();
            self.postponed.push(first.clone());
            self.postponed = merged(&self.postponed);
            (lines, count, is_stuck) = (later, 1, false);
        }
        let mut end = self.told;
        let message = if (is_stuck || self.told == total) && !self.postponed.is_empty() {
            let line = self.postponed[0].clone();
            self.postponed.rotate_left(1);
            (line.count(), vec![line])
        } else {
            let (listed, later) = match is_critical && self.takes_single_lines() {
                true => lines.split_at(lines.len().min(1)),
                false => lines.split_at(lines.len()),
            };
            end = total - count_of(later);
            (end - self.told, listed.to_vec())
        };
        self.attempts = Some(SendAttempts {
            count,
            first_ms: earlier.map_or(now_ms, |of| of.failing_since_ms(now_ms)),
            first_total: earlier.map_or(end, |of| of.first_total),
            last_ms: now_ms,
            last_total: end,
            pause: RetryPause::Growing,
            is_held: false,
        });
        message
    }
}
