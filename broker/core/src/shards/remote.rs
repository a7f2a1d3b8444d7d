//! The leader of a shard without a replica here, and the nodes to read the shard from.
//!
//! `the leader's report ─► **remote** ─► leader, questions, outline`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
use tokio::sync::watch;

/// A source that has not answered is asked last for this long.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
/// Without a report for this long, a shard counts as having no leader.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The reports on one shard.
#[derive(Default, ThreadSafe)]
pub struct Remote {
    report: watch::Sender<Option<Arc<v1::ShardReport>>>,
    leader: watch::Sender<Option<NodeId>>,
    sources: Mutex<Vec<NodeId>>,
    /// When the newest report has arrived.
    noted: Mutex<Option<Instant>>,
    /// When each source has last failed.
    failures: Mutex<BTreeMap<NodeId, Instant>>,
    outage: Mutex<Option<ShardOutage>>,
    outage_count: AtomicU64,
}

/// The replicas that other nodes have of a shard that is down.
pub(super) struct ShardOutage {
    pub(super) survivors: Vec<NodeId>,
    /// Those that are new enough for the questions of this node.
    pub(super) sources: Vec<NodeId>,
    /// Whether this node has no replica that it could read, here or there.
    pub(super) is_missing: bool,
}

impl Remote {
    /// Records the report of a leader, unless a newer one is known. `sources`: the other nodes with
    /// a replica, the preferred one first.
    pub fn note(&self, report: v1::ShardReport, sources: Vec<NodeId>) {
        let age = |report: &v1::ShardReport| (report.term, report.applied_index);
        self.report.send_if_modified(|known| {
            if (known.as_deref()).is_some_and(|known| age(known) > age(&report)) {
                return false;
            }
            let leader = Some(NodeId(report.leader));
            (self.leader).send_if_modified(|known| std::mem::replace(known, leader) != leader);
            *self.sources.lock() = sources;
            *self.noted.lock() = Some(runtime::now());
            *known = Some(Arc::new(report));
            true
        });
    }

    /// The newest report.
    pub fn report(&self) -> Option<Arc<v1::ShardReport>> {
        self.report.borrow().clone()
    }

    /// The newest report, if its leader is likely to lead still: it repeats the report each second
    /// while a majority answers.
    pub fn current_report(&self) -> Option<Arc<v1::ShardReport>> {
        let noted = (*self.noted.lock())?;
        self.report()
            .filter(|_| runtime::since(noted) < REPORT_LIFETIME)
    }

    /// Watches the value of [`Remote::report`].
    pub fn watch(&self) -> watch::Receiver<Option<Arc<v1::ShardReport>>> {
        self.report.subscribe()
    }

    /// The node of the newest report. It may have been lost since.
    pub(super) fn leader(&self) -> Option<NodeId> {
        *self.leader.borrow()
    }

    pub(super) fn watch_leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.subscribe()
    }

    /// The node to ask next: the preferred one of those that have not failed lately, or else the
    /// one whose failure is oldest.
    pub fn source(&self) -> Option<NodeId> {
        let mut failures = self.failures.lock();
        failures.retain(|_, failed| runtime::since(*failed) < FAILURE_LIFETIME);
        let (outage, reported) = (self.outage.lock(), self.sources.lock());
        let sources = outage.as_ref().map_or(&*reported, |outage| &outage.sources);
        let failed = |source: &NodeId| failures.get(source).copied();
        sources.iter().copied().min_by_key(failed)
    }

    pub(super) fn note_outage(&self, outage: ShardOutage) {
        let before = self.outage.lock().replace(outage);
        (self.outage_count).fetch_add(u64::from(before.is_none()), Ordering::AcqRel);
    }

    /// Records that the shard has a majority. Returns whether it was down.
    pub fn end_outage(&self) -> bool {
        self.outage.lock().take().is_some()
    }

    /// How often the shard has gone down since this node has started.
    pub fn outage_count(&self) -> u64 {
        self.outage_count.load(Ordering::Acquire)
    }

    pub(super) fn is_missing(&self) -> bool {
        (self.outage.lock().as_ref()).is_some_and(|outage| outage.is_missing)
    }

    /// The other nodes that may still have a replica; `None` unless the shard is down.
    pub(crate) fn survivors(&self) -> Option<Vec<NodeId>> {
        Some(self.outage.lock().as_ref()?.survivors.clone())
    }

    /// Records that `source` has not answered, or lags.
    pub fn avoid(&self, source: NodeId) {
        self.failures.lock().insert(source, runtime::now());
    }

    /// Like [`Remote::source`], among `nodes`.
    pub(crate) fn source_among(&self, nodes: &[NodeId]) -> Option<NodeId> {
        let mut failures = self.failures.lock();
        failures.retain(|_, failed| runtime::since(*failed) < FAILURE_LIFETIME);
        let failed = |source: &NodeId| failures.get(source).copied();
        nodes.iter().copied().min_by_key(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(leader: u64, term: u64) -> v1::ShardReport {
        v1::ShardReport {
            leader,
            term,
            ..Default::default()
        }
    }

    #[test]
    fn the_report_of_a_former_leader_changes_nothing() {
        let remote = Remote::default();
        remote.note(report(2, 5), vec![NodeId(3)]);
        remote.note(report(1, 4), vec![NodeId(1)]);
        assert_eq!(remote.leader(), Some(NodeId(2)));
        assert_eq!(remote.source(), Some(NodeId(3)));
    }

    #[test]
    fn a_source_that_has_failed_is_asked_after_the_others() {
        let remote = Remote::default();
        remote.note(report(2, 5), [3, 1].map(NodeId).to_vec());
        remote.avoid(NodeId(3));
        assert_eq!(remote.source(), Some(NodeId(1)));
    }
}
