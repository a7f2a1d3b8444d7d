//! The channel `page`: keeps the last messages of a rule, which users read in the dashboard.
//!
//! A message is stored as its alerts and not as text, so that those of one device can be erased.

use meridian_auth::{RecordOwner, Scope};
use meridian_base::runtime::wall_ms;
use meridian_cluster::table::{RoomLimit, TableError, TableRecord};
use meridian_node::node::Node;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::message::AlertMessage;
use super::queue::{DueMessage, LINES_MAX};
use super::recipient::Channel;
use super::rule::AlertRule;
use super::summary::AlertSummary;
use super::words::Wording;
use crate::saved::{self, SavedSettings};

/// Critical messages of a rule, and other ones. Each kind also has at most [`LINES_MAX`] lines.
const KEPT_MAX: usize = 50;

/// The messages of one rule, newest first. The notifier deletes them after the rule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PageMessages {
    pub(super) id: String,
    /// Tells the rule from an earlier one with the same id.
    created_ms: i64,
    messages: Vec<KeptMessage>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct KeptMessage {
    sent_ms: i64,
    due: DueMessage,
}

/// A message of a rule to the channel `page`, in the language of the rule.
#[derive(Serialize, ToSchema)]
pub struct RuleMessage {
    /// Id of the rule.
    rule: String,
    rule_name: String,
    /// Time of the message, epoch milliseconds.
    ts: i64,
    /// The subject and the text that a mail would have.
    subject: String,
    text: String,
    /// Whether its alerts are critical.
    critical: bool,
}

impl TableRecord for PageMessages {
    const PREFIX: &'static str = facts::RULE_MESSAGES;
    const NOUN: &'static str = "list of messages";
    // There is at most one for each rule.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

impl PageMessages {
    pub(super) fn is_of(&self, rule: &SavedSettings<AlertRule>) -> bool {
        self.created_ms == rule.created_ms
    }

    fn add(&mut self, due: &DueMessage, sent_ms: i64) {
        // The next leader may repeat a message, and a test replaces the one before.
        self.messages.retain(|kept| kept.due != *due);
        self.messages.insert(
            0,
            KeptMessage {
                sent_ms,
                due: due.clone(),
            },
        );
        let (mut count, mut lines) = (0, 0);
        self.messages.retain(|kept| {
            if kept.due.is_critical() != due.is_critical() {
                return true;
            }
            (count, lines) = (count + 1, lines + kept.due.listed.len());
            count <= KEPT_MAX && lines <= LINES_MAX
        });
    }

    pub(super) fn erase(&mut self, is_erased: &dyn Fn(&AlertSummary) -> bool) {
        let rest = |kept: &KeptMessage| kept.without(is_erased);
        self.messages = self.messages.iter().filter_map(rest).collect();
    }
}

impl KeptMessage {
    fn without(&self, is_left_out: &dyn Fn(&AlertSummary) -> bool) -> Option<Self> {
        let due = match self.due.listed.iter().any(is_left_out) {
            true => self.due.with_only(|alert| !is_left_out(alert))?,
            false => self.due.clone(),
        };
        Some(KeptMessage { due, ..*self })
    }

    fn in_words(&self, rule: &SavedSettings<AlertRule>) -> RuleMessage {
        let settings = &rule.settings;
        let message = AlertMessage {
            rule: &settings.name,
            due: &self.due,
            words: Wording::new(settings.language, settings.units, settings.zone()),
            dashboard_url: None,
        };
        RuleMessage {
            rule: rule.id.clone(),
            rule_name: settings.name.clone(),
            ts: self.sent_ms,
            subject: message.subject(),
            text: message.text(usize::MAX),
            critical: self.due.is_critical(),
        }
    }
}

pub(super) async fn keep(
    node: &Node,
    rule: &SavedSettings<AlertRule>,
    due: &DueMessage,
) -> Result<(), TableError> {
    let with_message = |earlier: Option<&PageMessages>| {
        let earlier = earlier.filter(|earlier| earlier.is_of(rule));
        let mut all = PageMessages {
            id: rule.id.clone(),
            created_ms: rule.created_ms,
            messages: earlier.map(|of| of.messages.clone()).unwrap_or_default(),
        };
        all.add(due, wall_ms());
        all
    };
    node.table(Scope::cluster())
        .put(&rule.id, with_message)
        .await
        .map(drop)
}

/// The newest messages of the rules that `scope` covers, or of the one among them with this id.
pub fn rule_messages(node: &Node, scope: &Scope, id: Option<&str>) -> Vec<RuleMessage> {
    let id = id.map(|id| scope.whole_id(id));
    let table = node.table::<PageMessages>(Scope::cluster());
    let mut rules = saved::list::<AlertRule>(node, scope);
    rules.retain(|rule| id.as_ref().is_none_or(|id| rule.id == *id));
    let lists = rules
        .iter()
        .filter_map(|rule| Some((rule, table.get(&rule.id)?)));
    let lists = Vec::from_iter(lists.filter(|(rule, list)| list.is_of(rule)));
    let mut all = Vec::new();
    for (rule, list) in &lists {
        all.extend(list.messages.iter().map(|kept| (*rule, kept)));
    }
    all.sort_by_key(|(_, kept)| std::cmp::Reverse(kept.sent_ms));
    // The rule may have had other regions at the time of a message.
    let is_hidden = |alert: &AlertSummary| !scope.has_region(&alert.region);
    let seen = all
        .iter()
        .filter_map(|(rule, kept)| Some(kept.without(&is_hidden)?.in_words(rule)));
    seen.take(2 * KEPT_MAX).collect()
}

/// The time at which the oldest rule was created, if any rule has the channel `page`.
pub fn page_rules_since_ms(node: &Node) -> Option<i64> {
    let rules = saved::list::<AlertRule>(node, Scope::cluster());
    let mut channels = rules.iter().flat_map(|rule| rule.settings.channels());
    let oldest_ms = rules.iter().map(|rule| rule.created_ms).min();
    oldest_ms.filter(|_| channels.any(|channel| channel == Channel::Page))
}

#[cfg(test)]
mod tests {
    use super::super::recipient::RuleRecipient;
    use super::super::summary::CriticalDetails;
    use super::*;

    #[test]
    fn other_messages_displace_no_critical_one_and_a_repeated_one_is_kept_once() {
        let mut all = PageMessages::default();
        for ts_ms in [0].into_iter().chain(0..200) {
            let alert = AlertSummary {
                ts_ms,
                critical: (ts_ms == 0).then(CriticalDetails::default),
                ..AlertSummary::default()
            };
            let due = DueMessage {
                recipient: RuleRecipient::by_mail("desk"),
                is_escalation: false,
                count: 1,
                listed: vec![alert],
            };
            all.add(&due, ts_ms);
        }
        let times = all.messages.iter().map(|kept| kept.sent_ms);
        assert!(times.eq((150..200).rev().chain([0])));
    }
}
