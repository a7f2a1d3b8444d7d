//! Sends the messages of the rules while this node leads the meta group.
//!
//! `pending alerts ─► **notifier** ─► transport`. The rules advance concurrently, and so do the
//! two backlogs of each.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, poll_immediate};
use meridian_auth::Scope;
use meridian_base::runtime::{self, wall_ms};
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_cluster::table::{Records, TableRecord, delete_entry};
use meridian_node::node::Node;
use meridian_raft::long_work;
use meridian_shard::MetaState;

use super::backlog::{BundledBacklog, CriticalBacklog};
use super::channels::begin_at_zero;
use super::failures::FailureReports;
use super::page::PageMessages;
use super::pending::PendingBatch;
use super::rule::AlertRule;
use super::sending::{POLL_INTERVAL, advance, is_switched_on};
use super::survey::{NotifierState, NotifierWork};
use super::transport::RuleTransport;
use crate::saved::{SavedKind as _, SavedSettings};

/// After it has worked for so long, the notifier pauses for as long as it has worked. Its steps
/// hold a thread that serves connections, and lock the state of the meta group.
const PAUSE_INTERVAL: Duration = Duration::from_millis(2);

type RunningWork<'a> = BTreeMap<NotifierWork, BoxFuture<'a, Result<(), NotifierError>>>;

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
        long_work(state.work_bytes(), || state.work(wall_ms()))
    }
}

impl<T: RuleTransport> Duty for Notifier<T> {
    const NAME: &'static str = "notifications";
    const INTERVAL: Duration = POLL_INTERVAL;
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
            let mut next_survey = std::pin::pin!(runtime::sleep(Self::INTERVAL));
            loop {
                let has_paused = poll_each(&mut running, &mut failure).await;
                if running.is_empty() {
                    return failure.map_or(Ok(()), Err);
                } else if poll_immediate(&mut next_survey).await.is_some() {
                    break;
                } else if !has_paused {
                    // Each piece of work and the timer wake this task.
                    futures::pending!();
                }
            }
        }
    }

    fn stand_by(&mut self) {
        self.problems.replace(Vec::new());
    }
}

/// Polls each piece of work once. Returns whether it has paused, and so may have missed a wake-up.
async fn poll_each(running: &mut RunningWork<'_>, failure: &mut Option<NotifierError>) -> bool {
    let (mut begun, mut has_paused) = (runtime::now(), false);
    for (name, mut work) in std::mem::take(running) {
        match poll_immediate(&mut work).await {
            None => _ = running.insert(name, work),
            // The runner of the duty logs only the last failure.
            Some(done) => {
                if let Some(error) = done.err().and_then(|error| failure.replace(error)) {
                    tracing::info!(%error, "A rule for alerts continues later");
                }
            }
        }
        let worked = runtime::since(begun);
        if worked >= PAUSE_INTERVAL {
            runtime::sleep(worked).await;
            (begun, has_paused) = (runtime::now(), true);
        }
    }
    has_paused
}

async fn perform(
    node: &Node,
    transport: &impl RuleTransport,
    lead: &Lead,
    work: NotifierWork,
) -> Result<(), NotifierError> {
    let done = match &work {
        NotifierWork::Critical(id) => advance::<true>(node, transport, lead, id).boxed(),
        NotifierWork::Bundled(id) => advance::<false>(node, transport, lead, id).boxed(),
        NotifierWork::DeleteBacklogs(id) => delete_backlogs(node, lead, id).boxed(),
        NotifierWork::DeleteMessages(id) => delete(lead, id, PageMessages::is_of).boxed(),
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

/// Deletes the record `R` of a rule, unless `is_used` holds for the two by now.
async fn delete<R: TableRecord>(
    lead: &Lead,
    id: &str,
    is_used: impl Fn(&R, &SavedSettings<AlertRule>) -> bool + Sync,
) -> Result<(), LeadError> {
    let mut plan = |meta: &MetaState| {
        let records = Records::new(meta, Scope::cluster());
        let (record, rule) = (
            records.get::<R>(id)?,
            records.get::<SavedSettings<AlertRule>>(id),
        );
        let is_used = rule.is_some_and(|rule| is_used(&record, &rule));
        (!is_used).then(|| delete_entry::<R>(id))
    };
    lead.change(&mut plan).await.map(drop)
}

async fn delete_backlogs(node: &Node, lead: &Lead, id: &str) -> Result<(), LeadError> {
    let accounts = node.broker.auth.cluster();
    delete::<BundledBacklog>(lead, id, |_, rule| is_switched_on(rule, accounts)).await?;
    delete::<CriticalBacklog>(lead, id, |_, rule| is_switched_on(rule, accounts)).await
}
