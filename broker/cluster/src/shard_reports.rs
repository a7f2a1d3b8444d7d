//! The reports of leaders on their shards, for the nodes that may lack a replica.
//!
//! `leader ─► **shard reports** ─► remote of the shard, on light nodes`. A leader reports a change
//! at once, and repeats its reports each second, in one message for each node. A node that lacks a
//! report asks for it. In a cluster whose nodes have all replicas, nothing is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_core::peers::received_within;
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, notice};
use meridian_shard::{ShardState, log};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, watch};

use super::copies::{is_session_shard, light_nodes};
use super::groups::LocalGroups;

/// Interval between two checks whether a shard has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two reports on a shard that has not changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two requests for reports that this node lacks.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
/// A full node gets reports for this long after it has asked for them.
const REQUEST_LIFETIME: Duration = Duration::from_secs(5);
/// A leader without answers from a majority for this long reports nothing: it may be deposed.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// A source that was silent for this long is asked last.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a replica for its report.
pub(super) struct ReportQuestion;

impl Question for ReportQuestion {
    const NAME: &'static str = "report";
    const TIMEOUT: Duration = Duration::from_millis(500);

    type Query = v1::Status;
    type Answer = v1::ShardReport;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        _: v1::Status,
    ) -> Result<v1::ShardReport, String> {
        report_of(shard, with_counts).ok_or_else(|| "it has no replica of the shard".to_owned())
    }
}

/// Whether `node` uses its replica of `shard`, and has applied as much as this node.
pub(super) async fn is_current_on(shard: &Shard, node: NodeId) -> bool {
    let demands = (Respondent::Replica, shard.group.applied_index());
    let asked = shard.ask_within::<ReportQuestion>(
        node,
        &v1::Status {},
        demands,
        ReportQuestion::ATTEMPT_TIMEOUT,
    );
    asked.await.is_ok()
}

/// The report on the replica in use. `complete` adds more of the same state.
fn report_of(
    shard: &Shard,
    complete: fn(v1::ShardReport, &ShardState) -> v1::ShardReport,
) -> Option<v1::ShardReport> {
    // Read first, so that the outline is not older than the entry that the report names.
    let status = shard.group.status();
    let state = shard.replica()?;
    let report = v1::ShardReport {
        shard: shard.name.clone(),
        leader: status.leader.map_or(0, |leader| leader.0),
        term: status.term,
        voters: status.voters.keys().map(|id| id.0).collect(),
        learners: status.learners.keys().map(|id| id.0).collect(),
        joint: status.joint,
        applied_index: status.applied_index,
        last_index: status.last_index,
        purged_index: status.purged_index,
        outline: Some(state.outline()),
        ..Default::default()
    };
    Some(complete(report, &state))
}

fn with_counts(report: v1::ShardReport, state: &ShardState) -> v1::ShardReport {
    v1::ShardReport {
        devices: state.positions().len() as u64,
        retained: state.retained_count() as u64,
        totals: Some(meridian_core::sys::totals(state)),
        history_bytes: history_bytes(state),
        ..report
    }
}

/// The room that the history of a shard needs on each replica.
pub(super) fn history_bytes(state: &ShardState) -> u64 {
    state.history_days().sizes().map(|(_, bytes)| bytes).sum()
}

/// The part of a report whose changes are sent at once. The rest changes with most entries.
fn without_progress(report: v1::ShardReport, _: &ShardState) -> v1::ShardReport {
    let outline = report.outline.map(|outline| log::ShardMeta {
        now_ms: 0,
        first_offset: 0,
        next_offset: 0,
        choices_below: 0,
        next_epoch: 0,
        subscriptions_revision: 0,
        sink_cursors: BTreeMap::new(),
        history: (outline.history).map(|history| log::HistoryMeta {
            import_next: 0,
            ..history
        }),
        ..outline
    });
    v1::ShardReport {
        applied_index: 0,
        last_index: 0,
        purged_index: 0,
        outline,
        ..report
    }
}

/// Sends the reports of this node, and records those of the others.
pub struct ShardReporter {
    groups: Arc<LocalGroups>,
    requests: Mutex<BTreeMap<NodeId, ReportRequest>>,
    requested: Notify,
}

/// The last request of a node for reports.
struct ReportRequest {
    at: Instant,
    /// The node lacks a report that this node can give.
    is_urgent: bool,
}

impl ShardReporter {
    pub(super) fn new(groups: &Arc<LocalGroups>) -> Self {
        groups.shards.questions.register(ReportQuestion);
        ShardReporter {
            groups: Arc::clone(groups),
            requests: Mutex::default(),
            requested: Notify::new(),
        }
    }

    /// The nodes that may lack replicas: the light ones, and those that have asked lately.
    pub(super) fn recipients(&self) -> BTreeSet<NodeId> {
        let mut nodes = light_nodes(&self.groups.meta.lock());
        let mut requests = self.requests.lock();
        requests.retain(|_, request| runtime::since(request.at) < REQUEST_LIFETIME);
        nodes.extend(requests.keys());
        nodes
    }

    /// Whether some node may lack a replica.
    pub(super) fn is_needed(&self) -> bool {
        !self.recipients().is_empty() || !self.groups.shards.iter().all(Shard::has_replica)
    }

    pub(super) fn take_request(&self, from: NodeId, wanted: &v1::WantReports) {
        let shards = &self.groups.shards;
        let mut missing = wanted.missing.iter().filter_map(|name| shards.named(name));
        let is_urgent = missing.any(|shard| shard.leading.leads());
        let mut requests = self.requests.lock();
        let request = ReportRequest {
            at: runtime::now(),
            is_urgent: is_urgent || requests.get(&from).is_some_and(|last| last.is_urgent),
        };
        requests.insert(from, request);
        self.requested.notify_one();
    }

    /// Records reports. A shard that is not open here yet asks for its report later.
    pub(super) fn take_reports(&self, reports: Vec<v1::ShardReport>) {
        let (own, peers) = (self.groups.id, self.groups.transport.peers());
        let heard = (peers.iter()).filter(|peer| received_within(peer, SILENCE_TIMEOUT));
        let heard: BTreeSet<NodeId> = heard.map(|peer| peer.node).collect();
        for report in reports {
            if let Some(shard) = self.groups.shards.named(&report.shard) {
                let sources = sources(&report, own, self.groups.meta.lock().nodes(), &heard);
                shard.remote.note(report, sources);
            }
        }
    }

    /// Fetches a report that shows all entries before the call. Returns whether a leader has
    /// answered.
    pub async fn refresh(&self, shard: &Shard) -> bool {
        if shard.remote.current_report().is_none() {
            return false;
        }
        let shards = &self.groups.shards;
        let asked = shards.ask(shard, &ReportQuestion, v1::Status {}, Respondent::Leader);
        // A node that has just lost the leadership names another leader, or none.
        let report = asked.await.ok().filter(|report| report.leader != 0);
        let is_answered = report.is_some();
        self.take_reports(Vec::from_iter(report));
        is_answered
    }

    /// The shards on which this node reports.
    fn led_shards(&self) -> impl Iterator<Item = &Shard> {
        let has_majority = |ago: Duration| ago < QUORUM_TIMEOUT;
        self.groups.shards.iter().filter(move |shard| {
            let leads = shard.leading.leads() && !is_session_shard(&shard.name);
            leads && shard.group.quorum_acked().is_some_and(has_majority)
        })
    }

    /// Sends the reports that are due. `sent` has the last ones, [`without_progress`].
    fn report(&self, sent: &mut BTreeMap<String, v1::ShardReport>, repeats: bool) {
        let before = std::mem::take(sent);
        let mut due = Vec::new();
        for shard in self.led_shards() {
            if let Some(report) = report_of(shard, without_progress) {
                if repeats || before.get(&shard.name) != Some(&report) {
                    due.push(shard);
                }
                sent.insert(shard.name.clone(), report);
            }
        }
        if !due.is_empty() {
            let mut recipients = self.recipients();
            recipients.insert(self.groups.id);
            self.send(due, &recipients);
        }
        let urgent: BTreeSet<NodeId> = (self.requests.lock().iter_mut())
            .filter_map(|(node, request)| std::mem::take(&mut request.is_urgent).then_some(*node))
            .collect();
        if !urgent.is_empty() {
            self.send(self.led_shards().collect(), &urgent);
        }
    }

    fn send(&self, shards: Vec<&Shard>, recipients: &BTreeSet<NodeId>) {
        let own = self.groups.id;
        let reports = shards.into_iter();
        let reports = reports.filter_map(|shard| report_of(shard, with_counts));
        let reports: Vec<_> = reports.filter(|report| report.leader == own.0).collect();
        if recipients.contains(&own) {
            self.take_reports(reports.clone());
        }
        let others = recipients.iter().copied().filter(|node| *node != own);
        let reports = v1::ShardReports { reports };
        self.notify(others, notice::Body::ShardReports(reports));
    }

    /// Asks for the reports that this node lacks. If it `repeats`, a full node without all
    /// replicas also asks for further reports, which a light node gets anyway.
    fn ask(&self, repeats: bool) {
        let shards = || (self.groups.shards.iter()).filter(|shard| !shard.has_replica());
        let missing = shards().filter(|shard| shard.remote.report().is_none());
        let missing: Vec<String> = missing.map(|shard| shard.name.clone()).collect();
        let is_full = || !light_nodes(&self.groups.meta.lock()).contains(&self.groups.id);
        if !missing.is_empty() || repeats && shards().next().is_some() && is_full() {
            let (others, wanted) = (self.groups.peers.others(), v1::WantReports { missing });
            self.notify(others.iter().copied(), notice::Body::WantReports(wanted));
        }
    }

    fn notify(&self, nodes: impl Iterator<Item = NodeId>, body: notice::Body) {
        let notice = Bytes::from(v1::Notice { body: Some(body) }.encode_to_vec());
        for node in nodes {
            // A node that is away gets the next message when it is back.
            let _unsent = self.groups.transport.notify(node, notice.clone());
        }
    }
}

/// The other voters in the order in which node `own` reads from them. The leader has the most work,
/// so it follows the others that were `heard` lately. Nodes of one zone prefer different voters.
fn sources(
    report: &v1::ShardReport,
    own: NodeId,
    nodes: &BTreeMap<NodeId, log::ClusterNode>,
    heard: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let zone = |id: &NodeId| nodes.get(id).map(|node| &node.zone);
    let voters = report.voters.iter().copied().map(NodeId);
    let others = voters.filter(|id| *id != own && id.0 != report.leader);
    let mut sources: Vec<NodeId> = others.collect();
    let turn = own.0.checked_rem(sources.len() as u64).unwrap_or(0);
    sources.rotate_left(usize::try_from(turn).unwrap_or(0));
    sources.sort_by_key(|id| zone(id) != zone(&own));
    sources.extend(Some(NodeId(report.leader)).filter(|leader| *leader != own));
    sources.sort_by_key(|id| !heard.contains(id));
    sources
}

/// Sends and requests reports until `stop` is set.
pub(super) async fn run(reporter: Arc<ShardReporter>, mut stop: watch::Receiver<bool>) {
    let (mut sent, mut reported, mut asked) = (BTreeMap::new(), None, None);
    let is_due = |last: &mut Option<Instant>, interval: Duration| {
        let is_due = last.is_none_or(|last| runtime::since(last) >= interval);
        if is_due {
            *last = Some(runtime::now());
        }
        is_due
    };
    while !*stop.borrow() {
        let is_needed = reporter.is_needed();
        if is_needed {
            let repeats = is_due(&mut reported, REPORT_INTERVAL);
            reporter.report(&mut sent, repeats);
            if is_due(&mut asked, ASK_INTERVAL) || repeats {
                reporter.ask(repeats);
            }
        }
        let pause = match is_needed {
            true => POLL_INTERVAL,
            false => REPORT_INTERVAL,
        };
        tokio::select! {
            biased;
            () = runtime::sleep(pause) => {}
            () = reporter.requested.notified(), if !is_needed => {}
            _ = stop.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_reads_from_its_own_zone_first_and_from_the_leader_last() {
        let node = |(id, zone): (u64, &str)| {
            let node = log::ClusterNode {
                zone: zone.to_owned(),
                ..Default::default()
            };
            (NodeId(id), node)
        };
        let nodes = (1..)
            .zip(["a", "b", "c", "c", "a", "a"])
            .map(node)
            .collect();
        let report = v1::ShardReport {
            leader: 1,
            voters: vec![1, 2, 3],
            learners: vec![6],
            ..Default::default()
        };
        let order = |own, heard: &[u64]| {
            let heard = heard.iter().copied().map(NodeId).collect();
            let sources = sources(&report, NodeId(own), &nodes, &heard).into_iter();
            sources.map(|id| id.0).collect::<Vec<u64>>()
        };
        assert_eq!(order(4, &[1, 2, 3]), [3, 2, 1]);
        assert_eq!(order(4, &[1, 2]), [2, 1, 3]);
        assert_eq!(order(5, &[1, 2, 3]), [3, 2, 1]);
        assert_eq!(order(6, &[1, 2, 3]), [2, 3, 1]);
        assert_eq!(order(1, &[2, 3]), [3, 2]);
    }
}
