//! Finds the work of the notifier in this node's copy of the meta group.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_auth::{ClusterAccounts, Scope};
use meridian_cluster::table::Records;
use meridian_node::node::Node;

use super::backlog::{BacklogFacts, BundledBacklog, CriticalBacklog, RuleBacklog};
use super::page::PageMessages;
use super::pending::{ALERT_BYTES, PendingBatch, in_order};
use super::rule::AlertRule;
use super::sending::is_switched_on;
use crate::saved::SavedSettings;

/// A piece of work. Different pieces run concurrently, and equal ones never do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NotifierWork {
    /// Advances the critical alerts of the rule with this id.
    Critical(String),
    /// Advances its other alerts.
    Bundled(String),
    /// Deletes the backlogs with this id, whose rule is off or gone.
    DeleteBacklogs(String),
    /// Deletes the messages with this id, whose rule is gone.
    DeleteMessages(String),
    /// Deletes the batches that all backlogs have.
    DeleteBatches,
}

/// The records that the notifier works on.
pub(super) struct NotifierState {
    rules: Vec<ActiveRule>,
    batches: Vec<Arc<PendingBatch>>,
    deletions: BTreeSet<NotifierWork>,
}

/// A rule that is switched on.
struct ActiveRule {
    saved: Arc<SavedSettings<AlertRule>>,
    critical: Arc<CriticalBacklog>,
    bundled: Arc<BundledBacklog>,
}

impl NotifierState {
    pub(super) fn read(node: &Node) -> Self {
        let accounts = node.broker.auth.cluster();
        node.records(Scope::cluster(), |records| Self::of(records, accounts))
    }

    fn of(records: Records<'_>, accounts: &ClusterAccounts) -> Self {
        let rule = |id: &str| records.get::<SavedSettings<AlertRule>>(id);
        let mut deletions = BTreeSet::new();
        let critical = records.below::<CriticalBacklog>("").map(|(id, _)| id);
        for id in critical.chain(records.below::<BundledBacklog>("").map(|(id, _)| id)) {
            if !rule(id).is_some_and(|rule| is_switched_on(&rule, accounts)) {
                deletions.insert(NotifierWork::DeleteBacklogs(id.to_owned()));
            }
        }
        for messages in records.list::<PageMessages>() {
            if !rule(&messages.id).is_some_and(|rule| messages.is_of(&rule)) {
                deletions.insert(NotifierWork::DeleteMessages(messages.id.clone()));
            }
        }
        let rules = records.list::<SavedSettings<AlertRule>>().into_iter();
        let rules = rules.filter(|rule| is_switched_on(rule, accounts));
        let rules = rules.map(|saved| ActiveRule {
            critical: RuleBacklog::of(records, &saved),
            bundled: RuleBacklog::of(records, &saved),
            saved,
        });
        NotifierState {
            rules: rules.collect(),
            batches: records.list(),
            deletions,
        }
    }

    /// Estimates the bytes that [`NotifierState::work`] reads.
    pub(super) fn work_bytes(&self) -> usize {
        let alerts: usize = self.batches.iter().map(|batch| batch.alerts.len()).sum();
        alerts * self.rules.len() * ALERT_BYTES
    }

    pub(super) fn work(&self, now_ms: i64) -> Vec<NotifierWork> {
        let pending = in_order(&self.batches);
        let mut work = Vec::from_iter(self.deletions.iter().cloned());
        for rule in &self.rules {
            let facts = BacklogFacts {
                rule: &rule.saved.settings,
                pending: &pending,
                is_acknowledged: &|_| false,
                is_busy: &|_| false,
                now_ms,
            };
            if would_change(&rule.critical, &facts) {
                work.push(NotifierWork::Critical(rule.saved.id.clone()));
            }
            if would_change(&rule.bundled, &facts) {
                work.push(NotifierWork::Bundled(rule.saved.id.clone()));
            }
        }
        if self.taken_batches().next().is_some() {
            work.push(NotifierWork::DeleteBatches);
        }
        work
    }

    /// The ids of the batches that all backlogs have.
    pub(super) fn taken_batches(&self) -> impl Iterator<Item = &str> {
        let is_lacked = |alert| {
            let mut rules = self.rules.iter();
            rules.any(|rule| rule.critical.lacks(alert) || rule.bundled.lacks(alert))
        };
        let batches = self.batches.iter();
        let taken = batches.filter(move |batch| !batch.alerts.iter().any(is_lacked));
        taken.map(|batch| batch.id())
    }

    pub(super) fn failing_ids(&self) -> Vec<String> {
        let fails = |rule: &&ActiveRule| {
            !rule.critical.failures().is_empty() || !rule.bundled.failures().is_empty()
        };
        let failing = self.rules.iter().filter(fails);
        failing.map(|rule| rule.saved.id.clone()).collect()
    }
}

fn would_change<const CRITICAL: bool>(
    backlog: &RuleBacklog<CRITICAL>,
    facts: &BacklogFacts<'_>,
) -> bool {
    let mut advanced = backlog.clone();
    advanced.advance(facts);
    advanced != *backlog
}

#[cfg(test)]
mod tests {
    use meridian_auth::Authenticator;
    use meridian_base::runtime::wall_ms;
    use meridian_cluster::table::{delete_entry, put_entry};
    use meridian_shard::{MemoryStore, MetaState, log};

    use super::super::pending::{AlertPlace, PendingAlert};
    use super::super::recipient::RuleRecipient;
    use super::super::sending::BacklogStep;
    use super::super::summary::{AlertSummary, CriticalDetails};
    use super::*;

    fn work_after(meta: &mut MetaState, entry: log::MetaEntry) -> Vec<NotifierWork> {
        meta.apply(&entry, &mut MemoryStore::default());
        let records = Records::new(meta, Scope::cluster());
        NotifierState::of(records, Authenticator::default().cluster()).work(wall_ms())
    }

    fn rule_and_alert() -> (SavedSettings<AlertRule>, PendingAlert) {
        let settings = AlertRule {
            recipients: vec![RuleRecipient::by_mail("desk@example.com")],
            ..AlertRule::default()
        };
        let rule = SavedSettings {
            id: "gate".to_owned(),
            created_ms: 1,
            saved_ms: 1,
            by: None,
            settings,
        };
        let alert = PendingAlert {
            shard: "hel".to_owned(),
            place: AlertPlace {
                at_ms: 2,
                offset: 7,
            },
            rules: vec![rule.id.clone()],
            withdrawn_from: Vec::new(),
            summary: AlertSummary {
                event_id: "hel-7".to_owned(),
                ..AlertSummary::default()
            },
        };
        (rule, alert)
    }

    #[test]
    fn beside_release_0_3_no_alert_passes_a_critical_one_that_is_not_queued() {
        let (rule, alert) = rule_and_alert();
        let mut sos = alert.clone();
        sos.place.offset -= 1;
        sos.summary.critical = Some(CriticalDetails::default());
        let batch = PendingBatch::new(vec![sos, alert]).unwrap();
        let (meta, rule) = (&mut MetaState::default(), Arc::new(rule));
        work_after(meta, put_entry(batch.id(), &batch));
        let passes = |meta: &MetaState, is_mixed| {
            let records = Records::new(meta, Scope::cluster());
            let step = BacklogStep::decide::<false>(records, Arc::clone(&rule), &[], &[], is_mixed);
            step.change.is_some()
        };
        assert!(passes(meta, false) && !passes(meta, true));
        let records = Records::new(meta, Scope::cluster());
        let step = BacklogStep::decide::<true>(records, Arc::clone(&rule), &[], &[], true);
        work_after(meta, step.change.unwrap());
        assert!(passes(meta, true));
    }

    #[test]
    fn a_batch_stays_until_the_backlog_has_it_and_then_no_work_is_left() {
        let (rule, alert) = rule_and_alert();
        let batch = PendingBatch::new(vec![alert]).unwrap();
        assert_eq!(batch.id(), "hel-7 hel-7 1");
        let meta = &mut MetaState::default();
        let of_rule = [NotifierWork::Bundled(rule.id.clone())];
        work_after(meta, put_entry("gate", &rule));
        assert_eq!(work_after(meta, put_entry(batch.id(), &batch)), of_rule);

        let records = Records::new(meta, Scope::cluster());
        let step = BacklogStep::decide::<false>(records, Arc::new(rule.clone()), &[], &[], false);
        assert_eq!(Vec::from_iter(step.due[0].event_ids()), ["hel-7"]);
        work_after(meta, step.change.unwrap());
        let records = Records::new(meta, Scope::cluster());
        let sent = [(step.due[0].clone(), None)];
        let step = BacklogStep::decide::<false>(records, Arc::new(rule.clone()), &sent, &[], false);
        assert_eq!(
            work_after(meta, step.change.unwrap()),
            [NotifierWork::DeleteBatches]
        );
        assert_eq!(
            work_after(meta, delete_entry::<PendingBatch>(batch.id())),
            []
        );

        let removal = delete_entry::<SavedSettings<AlertRule>>("gate");
        assert_eq!(
            work_after(meta, removal),
            [NotifierWork::DeleteBacklogs(rule.id)]
        );
        assert_eq!(work_after(meta, delete_entry::<BundledBacklog>("gate")), []);
    }
}
