//! Sends the messages of the rules while this node leads the meta group.
//!
//! `pending alerts ─► **notifier** ─► transport`. The rules advance concurrently, so a slow server
//! delays only its rules. An attempt is stored before the message leaves, and its result
//! afterwards. A leader that dies in between causes a second message, and never a lost one.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use meridian_auth::{ClusterAccounts, Scope};
use meridian_base::runtime::{self, wall_ms};
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_cluster::table::{Records, delete_entry, put_entry};
use meridian_node::node::Node;
use meridian_shard::MetaState;

use super::backlog::{DueMessage, RuleBacklog};
use super::channels::{begin_at_zero, count};
use super::failures::FailureReports;
use super::pending::{PendingAlert, PendingBatch};
use super::rule::AlertRule;
use super::transport::RuleTransport;
use crate::acknowledgements::AcknowledgementIndex;
use crate::saved::{SavedKind as _, SavedSettings};

/// Runs the notifier until the node stops.
pub fn start(node: &Arc<Node>, transport: Arc<impl RuleTransport>) {
    begin_at_zero();
    node.start_duty(Notifier {
        node: Arc::clone(node),
        transport,
        problems: FailureReports::new("notification_failed", AlertRule::NOUN, node),
    });
}

struct Notifier<T> {
    node: Arc<Node>,
    transport: Arc<T>,
    problems: FailureReports,
}

/// A piece of work. Different pieces run concurrently, and equal ones never do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum NotifierWork {
    /// Advances the rule with this id.
    Rule(String),
    /// Deletes the backlog with this id, whose rule is off or gone.
    DeleteBacklog(String),
    /// Deletes the batches that all backlogs have.
    DeleteBatches,
}

#[derive(Debug, thiserror::Error)]
enum NotifierError {
    #[error(transparent)]
    Lead(#[from] LeadError),
    #[error("the work {0:?} has panicked: report this defect, with the log")]
    Panicked(NotifierWork),
}

impl<T> Notifier<T> {
    /// Returns the work that is due, and renews the problems of the node.
    fn survey(&mut self) -> Vec<NotifierWork> {
        let state = NotifierState::read(&self.node);
        self.problems.replace(state.failing_ids());
        state.work(wall_ms())
    }
}

impl<T: RuleTransport> Duty for Notifier<T> {
    const NAME: &'static str = "notifications";
    const INTERVAL: Duration = Duration::from_millis(500);
    type Error = NotifierError;

    fn has_work(&mut self) -> bool {
        !self.survey().is_empty()
    }

    /// Lasts while any work is under way, and begins new work meanwhile. The round owns all work,
    /// so no work outlasts the lead.
    async fn round(&mut self, lead: &Lead) -> Result<(), NotifierError> {
        let (node, transport) = (Arc::clone(&self.node), Arc::clone(&self.transport));
        // Polled in the order of the keys. `FuturesUnordered` follows the order of the wake-ups,
        // which is random, so a seed of the simulation would not repeat its run.
        let mut running = BTreeMap::new();
        let mut failure = None;
        loop {
            for work in self.survey() {
                let entry = running.entry(work.clone());
                entry.or_insert_with(|| perform(&node, &*transport, lead, work).boxed());
            }
            let finish = std::future::poll_fn(|context| {
                running.retain(|_, work| {
                    let Poll::Ready(done) = work.poll_unpin(context) else {
                        return true;
                    };
                    // The runner of the duty logs only the last failure.
                    if let Some(error) = done.err().and_then(|error| failure.replace(error)) {
                        tracing::info!(%error, "A rule for alerts continues later");
                    }
                    false
                });
                match running.is_empty() {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            });
            if runtime::timeout(Self::INTERVAL, finish).await.is_ok() {
                return failure.map_or(Ok(()), Err);
            }
        }
    }

    fn stand_by(&mut self) {
        self.problems.replace(Vec::new());
    }
}

/// The records that the notifier works on.
struct NotifierState {
    /// The rules that are switched on.
    rules: Vec<(Arc<SavedSettings<AlertRule>>, Arc<RuleBacklog>)>,
    batches: Vec<Arc<PendingBatch>>,
    /// All stored backlogs.
    backlogs: Vec<Arc<RuleBacklog>>,
}

impl NotifierState {
    fn read(node: &Node) -> Self {
        let accounts = node.broker.auth.cluster();
        node.records(Scope::cluster(), |records| Self::of(records, accounts))
    }

    fn of(records: Records<'_>, accounts: &ClusterAccounts) -> Self {
        let rules = records.list::<SavedSettings<AlertRule>>();
        let rules = rules.iter().filter(|rule| is_switched_on(rule, accounts));
        let rules = rules.map(|rule| (Arc::clone(rule), RuleBacklog::of(records, rule)));
        NotifierState {
            rules: rules.collect(),
            batches: records.list(),
            backlogs: records.list(),
        }
    }

    fn work(&self, now_ms: i64) -> Vec<NotifierWork> {
        let pending = in_order(&self.batches);
        let mut unused: BTreeSet<&String> = self.backlogs.iter().map(|one| &one.id).collect();
        let mut work = Vec::new();
        for (rule, backlog) in &self.rules {
            unused.remove(&rule.id);
            let mut advanced = RuleBacklog::clone(backlog);
            advanced.advance(&rule.settings, &pending, &|_| false, now_ms);
            if advanced != **backlog {
                work.push(NotifierWork::Rule(rule.id.clone()));
            }
        }
        work.extend(unused.into_iter().cloned().map(NotifierWork::DeleteBacklog));
        if self.taken_batches().next().is_some() {
            work.push(NotifierWork::DeleteBatches);
        }
        work
    }

    /// The ids of the batches that all backlogs have.
    fn taken_batches(&self) -> impl Iterator<Item = &str> {
        let is_lacked = |alert| self.rules.iter().any(|(_, backlog)| backlog.lacks(alert));
        let batches = self.batches.iter();
        let taken = batches.filter(move |batch| !batch.alerts.iter().any(is_lacked));
        taken.map(|batch| batch.id())
    }

    fn failing_ids(&self) -> Vec<String> {
        let failing = (self.rules.iter()).filter(|(_, backlog)| !backlog.failures().is_empty());
        failing.map(|(rule, _)| rule.id.clone()).collect()
    }
}

/// A tenant that this node does not know yet must not lose the alerts that wait.
fn is_switched_on(rule: &SavedSettings<AlertRule>, accounts: &ClusterAccounts) -> bool {
    let tenant = accounts.tenant_of_id(&rule.id);
    rule.settings.enabled && tenant.is_none_or(|tenant| tenant.is_active())
}

fn in_order(batches: &[Arc<PendingBatch>]) -> Vec<&PendingAlert> {
    let mut alerts: Vec<&PendingAlert> = batches.iter().flat_map(|of| &of.alerts).collect();
    alerts.sort_by_key(|alert| alert.place);
    alerts
}

async fn perform(
    node: &Node,
    transport: &impl RuleTransport,
    lead: &Lead,
    work: NotifierWork,
) -> Result<(), NotifierError> {
    let done = match &work {
        NotifierWork::Rule(id) => advance(node, transport, lead, id).boxed(),
        NotifierWork::DeleteBacklog(id) => delete_backlog(node, lead, id).boxed(),
        NotifierWork::DeleteBatches => {
            let state = NotifierState::read(node);
            let entries = state.taken_batches().map(delete_entry::<PendingBatch>);
            lead.change_all(entries.collect()).boxed()
        }
    };
    // A defect that one rule meets would otherwise end each leader in turn.
    let done = AssertUnwindSafe(done).catch_unwind().await;
    Ok(done.map_err(|_| NotifierError::Panicked(work))??)
}

async fn delete_backlog(node: &Node, lead: &Lead, id: &str) -> Result<(), LeadError> {
    let mut plan = |meta: &MetaState| {
        let rule = Records::new(meta, Scope::cluster()).get::<SavedSettings<AlertRule>>(id);
        let is_used = rule.is_some_and(|rule| is_switched_on(&rule, node.broker.auth.cluster()));
        (!is_used).then(|| delete_entry::<RuleBacklog>(id))
    };
    lead.change(&mut plan).await.map(drop)
}

/// Takes the pending alerts of a rule, and sends its messages that are due.
async fn advance(
    node: &Node,
    transport: &impl RuleTransport,
    lead: &Lead,
    id: &str,
) -> Result<(), LeadError> {
    let mut attempt = None;
    let mut begin = |meta: &MetaState| {
        let records = Records::new(meta, Scope::cluster());
        attempt = RuleAttempt::decide(records, node.broker.auth.cluster(), id);
        Some(put_entry(id, &attempt.as_ref()?.begun))
    };
    lead.change(&mut begin).await?;
    let Some(RuleAttempt { rule, begun, due }) = attempt.filter(|one| !one.due.is_empty()) else {
        return Ok(());
    };
    let sends = due.iter().map(|due| transport.send(node, &rule, due));
    let results = futures::future::join_all(sends).await;
    let mut backlog = begun.clone();
    for (message, result) in due.iter().zip(results) {
        if let Err(error) = &result {
            let error = error.to_string();
            tracing::warn!(rule = id, error, "A message about alerts was not delivered");
        }
        let result = backlog.record(message, result, wall_ms());
        count(message.recipient.channel.as_str(), result);
    }
    // If the rule was switched off meanwhile, its backlog is deleted and must not come back.
    let mut finish = |meta: &MetaState| {
        let stored = RuleBacklog::of(Records::new(meta, Scope::cluster()), &rule);
        (*stored == begun).then(|| put_entry(id, &backlog))
    };
    lead.change(&mut finish).await.map(drop)
}

/// The messages of a rule that are due.
struct RuleAttempt {
    rule: Arc<SavedSettings<AlertRule>>,
    /// The backlog in which they count as attempted.
    begun: RuleBacklog,
    due: Vec<DueMessage>,
}

impl RuleAttempt {
    /// `None` if the rule is off or gone.
    fn decide(records: Records<'_>, accounts: &ClusterAccounts, id: &str) -> Option<Self> {
        let rule = records.get::<SavedSettings<AlertRule>>(id);
        let rule = rule.filter(|rule| is_switched_on(rule, accounts))?;
        let acknowledged = LazyCell::new(|| AcknowledgementIndex::of(records.list()));
        let is_acknowledged = |event_id: &str| acknowledged.get(event_id).is_some();
        let mut begun = Arc::unwrap_or_clone(RuleBacklog::of(records, &rule));
        let batches = records.list();
        let pending = in_order(&batches);
        let due = begun.advance(&rule.settings, &pending, &is_acknowledged, wall_ms());
        Some(RuleAttempt { rule, begun, due })
    }
}

#[cfg(test)]
mod tests {
    use meridian_auth::Authenticator;
    use meridian_shard::{MemoryStore, log};

    use super::super::pending::{AlertPlace, AlertSummary};
    use super::super::rule::RuleRecipient;
    use super::*;

    fn work_after(meta: &mut MetaState, entry: log::MetaEntry) -> Vec<NotifierWork> {
        meta.apply(&entry, &mut MemoryStore::default());
        let records = Records::new(meta, Scope::cluster());
        NotifierState::of(records, Authenticator::default().cluster()).work(wall_ms())
    }

    #[test]
    fn a_batch_stays_until_the_backlog_has_it_and_then_no_work_is_left() {
        let settings = AlertRule {
            recipients: vec![RuleRecipient::by_mail("desk@example.com")],
            ..AlertRule::default()
        };
        let rule = SavedSettings {
            id: "gate".to_owned(),
            created_ms: 1,
            saved_ms: 1,
            settings,
        };
        let alert = PendingAlert {
            shard: "hel".to_owned(),
            place: AlertPlace {
                at_ms: 2,
                offset: 7,
            },
            rules: vec![rule.id.clone()],
            summary: AlertSummary {
                event_id: "hel-7".to_owned(),
                ..AlertSummary::default()
            },
        };
        let batch = PendingBatch::new(vec![alert]).unwrap();
        assert_eq!(batch.id(), "hel-7 hel-7 1");
        let meta = &mut MetaState::default();
        let of_rule = [NotifierWork::Rule(rule.id.clone())];
        work_after(meta, put_entry("gate", &rule));
        assert_eq!(work_after(meta, put_entry(batch.id(), &batch)), of_rule);

        let records = Records::new(meta, Scope::cluster());
        let attempt = RuleAttempt::decide(records, Authenticator::default().cluster(), "gate");
        let RuleAttempt { mut begun, due, .. } = attempt.unwrap();
        assert_eq!(Vec::from_iter(due[0].event_ids()), ["hel-7"]);
        begun.record(&due[0], Ok::<(), &str>(()), wall_ms());
        assert_eq!(
            work_after(meta, put_entry("gate", &begun)),
            [NotifierWork::DeleteBatches]
        );
        assert_eq!(
            work_after(meta, delete_entry::<PendingBatch>(batch.id())),
            []
        );

        let removal = delete_entry::<SavedSettings<AlertRule>>("gate");
        assert_eq!(
            work_after(meta, removal),
            [NotifierWork::DeleteBacklog(rule.id)]
        );
        assert_eq!(work_after(meta, delete_entry::<RuleBacklog>("gate")), []);
    }
}
