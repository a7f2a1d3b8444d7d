//! Sends the messages of the rules while this node leads the meta group.
//!
//! `pending alerts ─► **notifier** ─► channels`. Each rule advances in a task of its own, so a slow
//! server delays only its rules. An attempt is stored before the message leaves, and its result
//! afterwards. A leader that dies in between causes a second message, and never a lost one.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::ClusterAccounts;
use meridian_base::clock::wall_ms;
use meridian_base::problems::Problems;
use meridian_node::node::Node;
use meridian_shard::{MetaState, facts, log};
use serde::Deserialize;
use tokio::task::{AbortHandle, JoinSet};

use super::backlog::{DueMessage, RuleBacklog};
use super::channels::{Channels, begin_at_zero, count};
use super::pending::{PendingAlert, PendingBatch};
use super::rule::AlertRule;
use crate::saved::{SavedKind as _, SavedSettings};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the notifier until the node stops.
pub fn start(node: &Arc<Node>, channels: Arc<Channels>) {
    begin_at_zero();
    node.spawn(run(Arc::clone(node), channels));
}

async fn run(node: Arc<Node>, channels: Arc<Channels>) {
    let mut tasks = JoinSet::new();
    let mut running: HashMap<String, AbortHandle> = HashMap::new();
    let mut problems = FailureReports::new("notification_failed", AlertRule::NOUN, &node);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        while let Some(ended) = tasks.try_join_next() {
            match ended {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::info!(error, "A rule for alerts continues later"),
                Err(error) => tracing::error!(%error, "The task of a rule for alerts failed"),
            }
        }
        running.retain(|_, task| !task.is_finished());
        if !node.cluster.meta.group().is_leader() {
            problems.replace(Vec::new());
            continue;
        }
        let state = NotifierState::read(&node.cluster.meta.lock(), node.broker.auth.cluster());
        problems.replace(state.failing_ids());
        for id in state.ids_with_work(wall_ms()) {
            running.entry(id.clone()).or_insert_with(|| {
                tasks.spawn(advance(Arc::clone(&node), Arc::clone(&channels), id))
            });
        }
        if !state.superfluous().is_empty()
            && let Err(error) = clean_up(&node).await
        {
            tracing::info!(error, "Could not delete the alerts that were sent yet");
        }
    }
}

/// The facts that the notifier works on.
struct NotifierState {
    /// The enabled rules.
    rules: Vec<(SavedSettings<AlertRule>, RuleBacklog)>,
    batches: Vec<PendingBatch>,
    /// The ids of all stored backlogs.
    backlog_ids: Vec<String>,
}

impl NotifierState {
    fn read(meta: &MetaState, accounts: &ClusterAccounts) -> Self {
        #[derive(Deserialize)]
        struct BacklogId {
            id: String,
        }
        let mut rules = SavedSettings::<AlertRule>::all(meta);
        rules.retain(|rule| is_switched_on(rule, accounts));
        let with_backlog = |rule| {
            let backlog = RuleBacklog::of(meta, &rule);
            (rule, backlog)
        };
        let backlogs: Vec<BacklogId> = meta.facts().json_below(facts::RULE_BACKLOG);
        NotifierState {
            rules: rules.into_iter().map(with_backlog).collect(),
            batches: PendingBatch::all(meta),
            backlog_ids: backlogs.into_iter().map(|backlog| backlog.id).collect(),
        }
    }

    fn ids_with_work(&self, now_ms: i64) -> Vec<String> {
        let pending = in_order(&self.batches);
        let has_work = |(rule, backlog): &&(SavedSettings<AlertRule>, RuleBacklog)| {
            let mut advanced = backlog.clone();
            advanced.advance(&rule.settings, &pending, &|_| false, now_ms);
            advanced != *backlog
        };
        let rules = self.rules.iter().filter(has_work);
        rules.map(|(rule, _)| rule.id.clone()).collect()
    }

    /// The keys of the batches that all backlogs have, and of the backlogs without a rule.
    fn superfluous(&self) -> Vec<String> {
        let is_lacked = |alert| self.rules.iter().any(|(_, backlog)| backlog.lacks(alert));
        let batches = self.batches.iter();
        let batches = batches.filter(|batch| !batch.alerts.iter().any(is_lacked));
        let has_rule = |id: &String| self.rules.iter().any(|(rule, _)| rule.id == *id);
        let ids = self.backlog_ids.iter().filter(|id| !has_rule(id));
        let keys = batches.map(|batch| batch.key.clone());
        keys.chain(ids.map(|id| RuleBacklog::key(id))).collect()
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

fn in_order(batches: &[PendingBatch]) -> Vec<&PendingAlert> {
    let mut alerts: Vec<&PendingAlert> = batches.iter().flat_map(|of| &of.alerts).collect();
    alerts.sort_by_key(|alert| alert.place);
    alerts
}

async fn clean_up(node: &Node) -> Result<(), String> {
    confirm_lead(node).await?;
    let keys =
        NotifierState::read(&node.cluster.meta.lock(), node.broker.auth.cluster()).superfluous();
    let deletions = keys.iter().map(|key| change(node, facts::delete(key)));
    futures::future::try_join_all(deletions).await.map(drop)
}

/// Takes the pending alerts of a rule, and sends its messages that are due.
async fn advance(node: Arc<Node>, channels: Arc<Channels>, id: String) -> Result<(), String> {
    confirm_lead(&node).await?;
    let Some((rule, mut backlog, due)) = decide(&node.cluster.meta.lock(), &id) else {
        return Ok(());
    };
    let key = RuleBacklog::key(&id);
    change(&node, facts::put_json(&key, &backlog)).await?;
    if due.is_empty() {
        return Ok(());
    }
    let begun = backlog.clone();
    let sends = due.iter().map(|due| channels.send(&node, &rule, due));
    let results = futures::future::join_all(sends).await;
    for (message, result) in due.iter().zip(results) {
        if let Err(error) = &result {
            tracing::warn!(rule = id, error, "A message about alerts was not delivered");
        }
        let result = backlog.record(message, result, wall_ms());
        count(message.recipient.channel.as_str(), result);
    }
    let is_unchanged = |meta: &MetaState| RuleBacklog::of(meta, &rule) == begun;
    store_as_leader(&node, facts::put_json(&key, &backlog), is_unchanged).await
}

/// The rule, its advanced backlog, and the messages that are due.
fn decide(
    meta: &MetaState,
    id: &str,
) -> Option<(SavedSettings<AlertRule>, RuleBacklog, Vec<DueMessage>)> {
    #[derive(Deserialize)]
    struct AcknowledgedId {
        event_id: String,
    }
    let rule = SavedSettings::<AlertRule>::get(meta, id).filter(|rule| rule.settings.enabled)?;
    let acknowledged = LazyCell::new(|| {
        let all: Vec<AcknowledgedId> = meta.facts().json_below(facts::ACKNOWLEDGED);
        let ids = all.into_iter().map(|one| one.event_id);
        ids.collect::<HashSet<String>>()
    });
    let is_acknowledged = |event_id: &str| acknowledged.contains(event_id);
    let (mut backlog, batches) = (RuleBacklog::of(meta, &rule), PendingBatch::all(meta));
    let pending = in_order(&batches);
    let due = backlog.advance(&rule.settings, &pending, &is_acknowledged, wall_ms());
    Some((rule, backlog, due))
}

/// Waits until this node certainly leads the meta group, and knows the work of earlier leaders.
async fn confirm_lead(node: &Node) -> Result<(), String> {
    let confirmed = node.cluster.meta.group().linearize(QUORUM_TIMEOUT).await;
    confirmed.map(drop).map_err(|error| error.to_string())
}

async fn change(node: &Node, entry: log::MetaEntry) -> Result<(), String> {
    let changed = node.cluster.meta.change_here(entry).await;
    changed.map(drop).map_err(|error| error.to_string())
}

/// Stores a fact if this node leads the meta group, and no other leader has continued its work.
///
/// # Errors
/// The reason why the fact may not be stored.
pub(crate) async fn store_as_leader(
    node: &Node,
    entry: log::MetaEntry,
    is_unchanged: impl Fn(&MetaState) -> bool,
) -> Result<(), String> {
    confirm_lead(node).await?;
    if !is_unchanged(&node.cluster.meta.lock()) {
        return Err("another leader has continued meanwhile".to_owned());
    }
    change(node, entry).await
}

/// Shows failed messages as problems of this node. All users read those, so they have no cause,
/// which may name a recipient.
pub(crate) struct FailureReports {
    code: &'static str,
    noun: &'static str,
    problems: Problems,
    reported: Vec<String>,
}

impl FailureReports {
    pub(crate) fn new(code: &'static str, noun: &'static str, node: &Node) -> Self {
        FailureReports {
            code,
            noun,
            problems: node.cluster.problems.clone(),
            reported: Vec::new(),
        }
    }

    /// Reports the rules or schedules with these ids, and resolves all others.
    pub(crate) fn replace(&mut self, ids: Vec<String>) {
        for id in self.reported.iter().filter(|id| !ids.contains(id)) {
            self.problems.resolve(self.code, id);
        }
        for id in &ids {
            let reason = format!("a message of the {} {id} was not delivered", self.noun);
            let next_step = "read the cause in the dashboard or in the log, and correct the \
                recipient or the section `notifications`; the node tries again by itself";
            (self.problems).report(self.code, id, reason, next_step.to_owned());
        }
        self.reported = ids;
    }
}
