//! The alerts of a rule that its recipients have not got yet, and the decision when to send them.
//!
//! `pending alerts ─► **backlog** ─► queues ─► messages`. Pure code. A rule has a second backlog
//! for its critical alerts, so that they share no pause and no limit with the others.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_auth::RecordOwner;
use meridian_cluster::table::{Records, RoomLimit, TableRecord};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

use super::failures::DeliveryFailure;
use super::pending::{AlertPlace, PendingAlert, is_crowded};
use super::progress::MessagePace;
use super::queue::{DueMessage, RecipientQueue};
use super::recipient::RuleRecipient;
use super::retry::FailedAttempt;
use super::rule::AlertRule;
use super::summary::AlertSummary;
use crate::saved::SavedSettings;

/// Alerts that wait for an acknowledgement. With more, the oldest ones escalate early.
const WATCHED_MAX: usize = 500;
/// Withdrawn alerts that are remembered. An older one would be told again if it came back.
const WITHDRAWN_MAX: usize = 200;
/// A late alert is a withdrawn one again if their times differ by at most this much.
const SAME_EVENT_MS_MAX: u64 = 15 * 60_000;

pub(super) type BundledBacklog = RuleBacklog<false>;
/// It is a record of its own, which a leader of release 0.3 does not overwrite.
pub(super) type CriticalBacklog = RuleBacklog<true>;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RuleBacklog<const CRITICAL: bool> {
    pub(super) id: String,
    /// Tells the rule from an earlier one with the same id.
    created_ms: i64,
    /// By shard, the last alert that it has got. The sink repeats alerts after a failover.
    taken: BTreeMap<String, AlertPlace>,
    first: RecipientQueue,
    escalated: RecipientQueue,
    /// The alerts that may escalate, oldest first.
    watched: VecDeque<WatchedAlert>,
    /// Alerts that a correction has removed. A later one may add them again, with another id.
    #[serde(default)]
    withdrawn: VecDeque<AlertSummary>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct WatchedAlert {
    /// Time of the first attempt to send it, or at which all recipients were failing.
    since_ms: Option<i64>,
    summary: AlertSummary,
    /// A correction has removed it, and no later one has added it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_withdrawn: bool,
    /// The ids that it had before corrections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_ids: Vec<String>,
}

/// The facts from which a backlog decides.
pub(super) struct BacklogFacts<'a> {
    pub(super) rule: &'a AlertRule,
    /// Sorted by place.
    pub(super) pending: &'a [&'a PendingAlert],
    pub(super) is_acknowledged: &'a dyn Fn(&str) -> bool,
    /// Whether a message to the recipient is under way.
    pub(super) is_busy: &'a dyn Fn(&RuleRecipient) -> bool,
    pub(super) now_ms: i64,
}

impl<const CRITICAL: bool> TableRecord for RuleBacklog<CRITICAL> {
    const PREFIX: &'static str = match CRITICAL {
        true => facts::CRITICAL_BACKLOG,
        false => facts::RULE_BACKLOG,
    };
    const NOUN: &'static str = "backlog of a rule";
    // The notifier keeps one for each rule.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

/// The recipients of a rule whose last messages have failed.
pub(super) fn failures_of(
    records: Records<'_>,
    rule: &SavedSettings<AlertRule>,
) -> Vec<DeliveryFailure> {
    let mut all = CriticalBacklog::of(records, rule).failures();
    for failure in BundledBacklog::of(records, rule).failures() {
        if !all.iter().any(|known| known.recipient == failure.recipient) {
            all.push(failure);
        }
    }
    all
}

impl<const CRITICAL: bool> RuleBacklog<CRITICAL> {
    /// The stored backlog of a rule, or else an empty one.
    pub(super) fn of(records: Records<'_>, rule: &SavedSettings<AlertRule>) -> Arc<Self> {
        let empty = || Self {
            id: rule.id.clone(),
            created_ms: rule.created_ms,
            ..Self::default()
        };
        let stored = records.get::<Self>(&rule.id);
        let stored = stored.filter(|stored| stored.created_ms == rule.created_ms);
        stored.unwrap_or_else(|| Arc::new(empty()))
    }

    /// Whether the alert is one for this backlog that it has not got.
    pub(super) fn lacks(&self, alert: &PendingAlert) -> bool {
        alert.summary.critical.is_some() == CRITICAL
            && (alert.rules.contains(&self.id) || alert.withdrawn_from.contains(&self.id))
            && self.taken.get(&alert.shard) < Some(&alert.place)
    }

    /// Takes new alerts, and returns the messages to send now. They count as attempted, and are due
    /// again after a pause unless [`Self::record`] ends them.
    pub(super) fn advance(&mut self, facts: &BacklogFacts<'_>) -> Vec<DueMessage> {
        let BacklogFacts {
            rule,
            is_busy,
            now_ms,
            ..
        } = *facts;
        let has_news = facts.pending.iter().any(|alert| self.lacks(alert));
        // A backlog needs no record before its first alert.
        if self.taken.is_empty() && !has_news {
            return Vec::new();
        }
        self.first.follow(&rule.recipients);
        self.escalated.follow(rule.further_recipients());
        let interval_ms = 1000 * i64::from(rule.interval_s);
        let (pace, quiet) = match CRITICAL {
            true => (MessagePace::AtOnce, None),
            false => (MessagePace::Bundled { interval_ms }, rule.quiet.as_ref()),
        };
        // It takes long to measure the pending alerts, and seldom makes a difference.
        let rooms = |is_crowded| {
            [&self.first, &self.escalated].map(|queue| queue.room(pace, is_crowded, now_ms))
        };
        let is_crowded = has_news && rooms(true) != rooms(false) && is_crowded(facts.pending);
        // Each new alert may make an earlier one escalate.
        let further_room = self.escalated.room(pace, is_crowded, now_ms);
        self.take(
            facts.pending,
            self.first.room(pace, is_crowded, now_ms).min(further_room),
        );
        let is_quiet = quiet.is_some_and(|quiet| quiet.has(now_ms, &rule.zone()));
        // An alert may still be acknowledged while the message about it has to wait.
        let may_escalate = CRITICAL || !is_quiet && self.escalated.may_send(pace, now_ms);
        self.escalate(facts, if may_escalate { further_room } else { 0 });
        if is_quiet {
            self.first.hold_attempts(is_busy);
            self.escalated.hold_attempts(is_busy);
            return Vec::new();
        }
        let mut due = self.first.begin(false, pace, is_busy, now_ms);
        // The escalation is needed most while no first recipient can be reached.
        if !due.is_empty() || self.first.is_failing() {
            for watched in &mut self.watched {
                watched.since_ms.get_or_insert(now_ms);
            }
        }
        due.extend(self.escalated.begin(true, pace, is_busy, now_ms));
        due
    }

    /// Takes at most `room` new alerts. The others stay pending.
    fn take(&mut self, pending: &[&PendingAlert], room: usize) {
        let mut new = Vec::new();
        for alert in pending {
            if new.len() == room || !self.lacks(alert) {
                continue;
            }
            self.taken.insert(alert.shard.clone(), alert.place);
            if alert.withdrawn_from.contains(&self.id) {
                self.withdrawn.push_front(alert.summary.clone());
                self.withdrawn.truncate(WITHDRAWN_MAX);
                if let Some(watched) = self.correctable(&alert.summary) {
                    watched.is_withdrawn = true;
                }
            } else if let Some(at) = self.place_in_withdrawn(&alert.summary) {
                let former = self.withdrawn.remove(at);
                if let Some(watched) = former.and_then(|former| self.correctable(&former)) {
                    let former = std::mem::replace(&mut watched.summary, alert.summary.clone());
                    watched.former_ids.push(former.event_id);
                    watched.is_withdrawn = false;
                }
            } else {
                new.push(alert.summary.clone());
                self.watched.push_back(WatchedAlert {
                    since_ms: None,
                    summary: alert.summary.clone(),
                    is_withdrawn: false,
                    former_ids: Vec::new(),
                });
            }
        }
        self.first.add(new);
    }

    /// The watched alert that a correction of `alert` changes. A critical one stays open.
    fn correctable(&mut self, alert: &AlertSummary) -> Option<&mut WatchedAlert> {
        let mut watched = self.watched.iter_mut();
        watched.find(|watched| !CRITICAL && watched.summary.event_id == alert.event_id)
    }

    fn place_in_withdrawn(&self, alert: &AlertSummary) -> Option<usize> {
        self.withdrawn.iter().position(|told| {
            alert.is_late
                && told.subject() == alert.subject()
                && told.ts_ms.abs_diff(alert.ts_ms) <= SAME_EVENT_MS_MAX
        })
    }

    /// Passes on the open ones of at most `overdue_max` overdue alerts, or of those over the limit.
    fn escalate(&mut self, facts: &BacklogFacts<'_>, overdue_max: usize) {
        let Some(escalation) = &facts.rule.escalation else {
            return self.watched.clear();
        };
        let latest_ms = facts.now_ms - 1000 * i64::from(escalation.after_s);
        let is_overdue = |one: &&WatchedAlert| one.since_ms.is_some_and(|ms| ms <= latest_ms);
        let overdue = self.watched.iter().take(overdue_max).take_while(is_overdue);
        let count = overdue
            .count()
            .max(self.watched.len().saturating_sub(WATCHED_MAX));
        let is_open = |watched: &WatchedAlert| {
            let mut ids = watched.former_ids.iter().chain([&watched.summary.event_id]);
            !watched.is_withdrawn && !ids.any(|id| (facts.is_acknowledged)(id))
        };
        let open = self.watched.drain(..count).filter(is_open);
        (self.escalated).add(open.map(|watched| watched.summary).collect());
    }

    /// Records the result of a message, and returns its name for the metric.
    pub(super) fn record(
        &mut self,
        message: &DueMessage,
        error: Option<&FailedAttempt>,
        now_ms: i64,
    ) -> &'static str {
        match message.is_escalation {
            true => self.escalated.record(message, error, now_ms),
            false => self.first.record(message, error, now_ms),
        }
    }

    pub(super) fn erase(&mut self, is_erased: &dyn Fn(&AlertSummary) -> bool) {
        self.first.erase(is_erased);
        self.escalated.erase(is_erased);
        self.watched.retain(|watched| !is_erased(&watched.summary));
        self.withdrawn.retain(|alert| !is_erased(alert));
    }

    pub(super) fn failures(&self) -> Vec<DeliveryFailure> {
        self.first
            .failures()
            .chain(self.escalated.failures())
            .collect()
    }
}

#[cfg(test)]
mod tests;
