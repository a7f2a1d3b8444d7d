//! Advances one backlog, and sends its messages.
//!
//! `notifier ─► **sending** ─► transport`. An attempt is stored before the message leaves, and its
//! result afterwards. A leader that dies in between causes a second message, and never a lost one.
//! The backlog advances while messages are under way, so a slow server delays only its recipients.

use std::cell::LazyCell;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_auth::{ClusterAccounts, Scope};
use meridian_base::runtime::{self, wall_ms};
use meridian_cluster::duty::{Lead, LeadError};
use meridian_cluster::table::{Records, put_entry};
use meridian_core::agreed::LogVersion;
use meridian_node::node::Node;
use meridian_shard::{MetaState, log};

use super::backlog::{BacklogFacts, CriticalBacklog, RuleBacklog};
use super::channels::count;
use super::pending::in_order;
use super::queue::DueMessage;
use super::recipient::RuleRecipient;
use super::retry::FailedAttempt;
use super::rule::AlertRule;
use super::transport::RuleTransport;
use crate::acknowledgements::AcknowledgementIndex;
use crate::saved::SavedSettings;

/// Interval of the looks for new alerts.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A message, with the cause if it has failed.
type MessageResult = (DueMessage, Option<FailedAttempt>);

/// A tenant that this node does not know yet must not lose the alerts that wait.
pub(super) fn is_switched_on(rule: &SavedSettings<AlertRule>, accounts: &ClusterAccounts) -> bool {
    let tenant = accounts.tenant_of_id(&rule.id);
    rule.settings.enabled && tenant.is_none_or(|tenant| tenant.is_active())
}

/// Advances a backlog of the rule `id` until no message is due or under way.
pub(super) async fn advance<const CRITICAL: bool>(
    node: &Node,
    transport: &impl RuleTransport,
    lead: &Lead,
    id: &str,
) -> Result<(), LeadError> {
    let mut under_way: Vec<(RuleRecipient, BoxFuture<'_, MessageResult>)> = Vec::new();
    let mut results = Vec::new();
    loop {
        let busy = Vec::from_iter(under_way.iter().map(|(recipient, _)| recipient.clone()));
        let is_mixed = !node.broker.tracking.log_format.is_ready(LogVersion::V7);
        let mut step = None;
        let mut plan = |meta: &MetaState| {
            let records = Records::new(meta, Scope::cluster());
            let rule = records.get::<SavedSettings<AlertRule>>(id);
            let rule = rule.filter(|rule| is_switched_on(rule, node.broker.auth.cluster()));
            step = rule.map(|rule| {
                BacklogStep::decide::<CRITICAL>(records, rule, &results, &busy, is_mixed)
            });
            step.as_mut()?.change.take()
        };
        lead.change(&mut plan).await?;
        let Some(step) = step else { return Ok(()) };
        for ((message, _), name) in results.drain(..).zip(step.result_names) {
            count(message.recipient.channel.as_str(), name);
        }
        for due in step.due {
            let recipient = due.recipient.clone();
            under_way.push((
                recipient,
                send(node, transport, Arc::clone(&step.rule), due).boxed(),
            ));
        }
        if under_way.is_empty() {
            return Ok(());
        }
        // Polled in a fixed order, so that a seed of the simulation repeats its run.
        let any_result = std::future::poll_fn(|context| {
            under_way.retain_mut(|(_, sent)| {
                let polled = sent.poll_unpin(context);
                polled.map(|result| results.push(result)).is_pending()
            });
            match results.is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        });
        let _result_or_time = runtime::timeout(POLL_INTERVAL, any_result).await;
    }
}

async fn send(
    node: &Node,
    transport: &impl RuleTransport,
    rule: Arc<SavedSettings<AlertRule>>,
    due: DueMessage,
) -> MessageResult {
    let sent = transport.send(node, &rule, &due).await;
    let error = sent.err().map(|error| FailedAttempt {
        cause: error.to_string(),
        pause: transport.pause_after(&error),
    });
    if let Some(failed) = &error {
        tracing::warn!(
            rule = rule.id,
            error = failed.cause,
            "A message about alerts was not delivered"
        );
    }
    (due, error)
}

/// The next change of a backlog, and the messages that count as attempted in it.
pub(super) struct BacklogStep {
    rule: Arc<SavedSettings<AlertRule>>,
    pub(super) change: Option<log::MetaEntry>,
    pub(super) due: Vec<DueMessage>,
    /// For the metric, in the order of the results.
    result_names: Vec<&'static str>,
}

impl BacklogStep {
    /// `is_mixed` says that a node of release 0.3 may take the lead.
    pub(super) fn decide<const CRITICAL: bool>(
        records: Records<'_>,
        rule: Arc<SavedSettings<AlertRule>>,
        results: &[MessageResult],
        busy: &[RuleRecipient],
        is_mixed: bool,
    ) -> Self {
        let stored = RuleBacklog::<CRITICAL>::of(records, &rule);
        let (mut backlog, now_ms) = (RuleBacklog::clone(&stored), wall_ms());
        let record = |(due, error): &MessageResult| backlog.record(due, error.as_ref(), now_ms);
        let result_names = results.iter().map(record).collect();
        let acknowledged = LazyCell::new(|| AcknowledgementIndex::of(records.list()));
        let batches = records.list();
        let mut pending = in_order(&batches);
        if is_mixed && !CRITICAL {
            // Release 0.3 knows only this backlog, and deletes the alerts before its progress.
            let critical = CriticalBacklog::of(records, &rule);
            let first = pending.iter().position(|alert| critical.lacks(alert));
            pending.truncate(first.unwrap_or(usize::MAX));
        }
        let due = backlog.advance(&BacklogFacts {
            rule: &rule.settings,
            pending: &pending,
            is_acknowledged: &|event_id| acknowledged.get(event_id).is_some(),
            is_busy: &|recipient| busy.contains(recipient),
            now_ms,
        });
        BacklogStep {
            change: (backlog != *stored).then(|| put_entry(&rule.id, &backlog)),
            rule,
            due,
            result_names,
        }
    }
}
