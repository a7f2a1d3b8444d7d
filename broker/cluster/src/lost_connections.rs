//! Closes the sessions of connections that have ended with their node, or were never answered.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::ControlFlow;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::router::ShardIndex;
use meridian_core::session::Registry;
use meridian_core::shards::{CommandRefusal, Question, Respondent, Shard, Shards};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{ConnectionEpoch, NodeRun, StoredSession, log};

use super::groups::LocalGroups;
use super::other_nodes::OtherNodes;

/// How long to wait for a shard that did not answer, before it is asked another time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for other CONNECTs of a refused client that connects again and again.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of devices in one part of a report: an entry for all devices would block the shard.
const DEVICES_MAX: usize = 1000;

/// The connections to earlier runs of a node through which devices of a shard have published.
pub(super) struct EndedRuns;

impl Question for EndedRuns {
    const NAME: &'static str = "ended_runs";
    /// The other shards wait meanwhile, and the question is repeated anyway.
    const TIMEOUT: Duration = Duration::ZERO;
    type Query = v1::EndedRunsQuery;
    type Answer = v1::EndedRunsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let present = NodeRun {
            node: NodeId(query.node),
            boot: query.boot,
        };
        let state = shard.answering_replica()?;
        let dead = |run: NodeRun| is_before(run, present);
        let runs = state.carrying_runs().filter(|run| dead(*run)).count() as u64;
        let (ended, last) = match runs {
            0 => (Vec::new(), None),
            _ => state.lost_connections((&query.after, DEVICES_MAX), dead),
        };
        Ok(v1::EndedRunsAnswer { runs, ended, last })
    }
}

/// Whether `run` is an earlier one of the node whose run is `present`.
fn is_before(run: NodeRun, present: NodeRun) -> bool {
    run.node == NodeId(0) || run.node == present.node && run.boot != present.boot
}

/// Closes the sessions of connections that ended with earlier runs of this node, and reports their
/// devices. `reported` has the shards whose leaders need not be asked for such devices again.
///
/// Each call looks at the sessions again: the log may get a command of an earlier run late, and a
/// node that has just started does not know yet which shards have sessions.
pub(super) async fn close_own(
    groups: &LocalGroups,
    boot: u64,
    reported: &mut BTreeSet<ShardIndex>,
) {
    let node = groups.id;
    let present = NodeRun { node, boot };
    let own = |run: NodeRun| is_before(run, present);
    for shard in groups.shards.iter() {
        let index = shard.index;
        let has_sessions = (shard.home_state()).is_some_and(|it| it.connected_runs().any(own));
        if shard.has_replica() {
            let has_devices = (shard.replica()).is_some_and(|it| it.carrying_runs().any(own));
            // Without a leader, the commands would only wait.
            if (has_sessions || has_devices)
                && shard.leading.has_caught_up()
                && shard.group.status().leader.is_some()
            {
                close(groups, index, own).await;
                leave(groups, index, own).await;
            }
        } else if shard.remote.current_report().is_some() {
            if !reported.contains(&index) && leave_remote(groups, shard, present).await {
                reported.insert(index);
            }
            if has_sessions && groups.shards.catch_up_sessions(shard, ANSWER_TIMEOUT).await {
                close(groups, index, own).await;
            }
        }
    }
}

/// Closes sessions that their home shard opened too late, after their clients were refused because
/// it did not answer. No client is connected, and no other node would report that.
pub(super) async fn close_unanswered(groups: &LocalGroups, boot: u64, registry: &Registry) {
    let mut answers = BTreeMap::new();
    for (home, client_id) in registry.take_unanswered() {
        let shard = groups.shards.get(home);
        if let btree_map::Entry::Vacant(unknown) = answers.entry(home) {
            // Commands that were on their way then are applied by now, or never will be.
            let drained = async {
                shard.drained().await.is_ok()
                    && (shard.has_replica() || shard.show_own_commands().await)
            };
            unknown.insert(runtime::timeout(ANSWER_TIMEOUT, drained).await == Ok(true));
        }
        if !answers[&home] {
            registry.unanswered(home, &client_id);
            continue;
        }
        // The client cannot connect meanwhile. One that tries to all the time does not delay the
        // others.
        let turn = runtime::timeout(TURN_TIMEOUT, registry.turn(&client_id)).await;
        let Ok(_turn) = turn else {
            registry.unanswered(home, &client_id);
            continue;
        };
        let record = shard.with_session(&client_id, |session| session.record.clone());
        let is_served = |epoch| {
            let session = registry.get(&client_id);
            session.is_some_and(|session| session.serves(epoch))
        };
        let is_own = |record: &log::Session| {
            record.connected && record.node == groups.id.0 && record.boot == boot
        };
        let Some(record) = record.filter(is_own) else {
            continue;
        };
        if !is_served(ConnectionEpoch(record.connection_epoch)) {
            let close = log::CloseSession {
                client_id: record.client_id,
                connection_epoch: record.connection_epoch,
                // The client was never connected [MQTT-3.1.2-8].
                publish_will: false,
                expiry_s: record.expiry_s,
                unsent_from: None,
            };
            shard.submit(log::command::Body::CloseSession(close)).await;
        }
    }
}

/// Closes the sessions of lost nodes, in the shards that this node leads.
pub(super) async fn close_lost(others: &OtherNodes) {
    let groups = &others.groups;
    let led: Vec<ShardIndex> = (groups.shards.iter())
        .filter(|shard| shard.leading.has_lease(&shard.group))
        .map(|shard| shard.index)
        .collect();
    // Runs, not nodes: the steps below may take long, and a lost node may start again meanwhile.
    let mut silent: Vec<NodeRun> = Vec::new();
    for index in &led {
        let Some(state) = groups.shards.get(*index).replica() else {
            continue;
        };
        for run in state.connected_runs().chain(state.carrying_runs()) {
            silent.extend((!silent.contains(&run)).then_some(run));
        }
    }
    let live_peers = others.live_peers();
    let members = groups.meta.lock().nodes().clone();
    let is_there = |run: &NodeRun, live: &[NodeId]| {
        live.contains(&run.node) && members.contains_key(&run.node)
    };
    silent.retain(|run| ![NodeId(0), groups.id].contains(&run.node) && !is_there(run, &live_peers));
    // Perhaps only the path from that node to this one is cut, so the other nodes are asked.
    if silent.iter().any(|run| members.contains_key(&run.node)) {
        let asked = live_peers.iter().map(|other| others.report_of(*other));
        for report in join_all(asked).await.into_iter().flatten() {
            silent.retain(|run| !is_there(run, &report.hears));
        }
    }
    for index in led {
        if silent.is_empty() {
            return;
        }
        close(groups, index, |run| silent.contains(&run)).await;
        leave(groups, index, |run| silent.contains(&run)).await;
        // A node that was only cut off returns with the same run.
        let live_peers = others.live_peers();
        silent.retain(|run| !is_there(run, &live_peers));
    }
}

/// Reports to the devices of a shard that the connections to a `dead` run of a node have ended.
async fn leave(groups: &LocalGroups, index: ShardIndex, dead: impl Fn(NodeRun) -> bool) {
    let shard = groups.shards.get(index);
    let has_devices = (shard.replica()).is_some_and(|state| state.carrying_runs().any(&dead));
    let mut after = has_devices.then(String::new);
    while let Some(behind) = after {
        let part = (shard.replica())
            .map(|state| state.lost_connections((behind.as_str(), DEVICES_MAX), &dead));
        let Some((ended, last)) = part else { break };
        after = last;
        if !report_ended(shard, ended).await {
            break;
        }
    }
}

/// Does the same for the earlier runs of this node, in a shard of which it has no replica. Returns
/// whether the shard knows no such run.
async fn leave_remote(groups: &LocalGroups, shard: &Shard, present: NodeRun) -> bool {
    let mut after = Some(String::new());
    while let Some(behind) = after {
        let query = v1::EndedRunsQuery {
            node: present.node.0,
            boot: present.boot,
            after: behind,
        };
        let asked = (groups.shards).ask(shard, &EndedRuns, query, Respondent::CurrentReplica);
        let Ok(part) = asked.await else { break };
        if part.runs == 0 {
            return true;
        }
        after = part.last;
        if !report_ended(shard, part.ended).await {
            break;
        }
    }
    false
}

/// Reports connections that have ended. Returns whether the shard has applied that.
async fn report_ended(shard: &Shard, mut ended: Vec<log::DevicesLeft>) -> bool {
    let Some(awaited) = ended.pop() else {
        tokio::task::yield_now().await;
        return true;
    };
    for left in ended {
        shard.submit(log::command::Body::DevicesLeft(left)).await;
    }
    let reported = shard
        .propose(log::command::Body::DevicesLeft(awaited))
        .await;
    if let Err(error) = &reported {
        tracing::debug!(shard = shard.name, %error, "Could not report devices of lost connections yet");
    }
    reported.is_ok()
}

/// The run of the node that serves the session, or served it last.
fn run_of(record: &log::Session) -> NodeRun {
    NodeRun {
        node: NodeId(record.node),
        boot: record.boot,
    }
}

/// Closes the sessions that count as connected to a `dead` run of a node.
async fn close(groups: &LocalGroups, index: ShardIndex, dead: impl Fn(NodeRun) -> bool + Sync) {
    let shard = groups.shards.get(index);
    let latest_epoch = {
        let Some(state) = shard.home_state() else {
            return;
        };
        if !state.connected_runs().any(&dead) {
            return;
        }
        state.latest_epoch().0
    };
    let mut closes = Vec::new();
    let mut note = |session: &StoredSession| -> ControlFlow<()> {
        let record = &session.record;
        // A node that was only cut off may return during the search, and accept clients again.
        if record.connected && record.connection_epoch <= latest_epoch && dead(run_of(record)) {
            closes.push(log::CloseSession {
                client_id: record.client_id.clone(),
                connection_epoch: record.connection_epoch,
                publish_will: true,
                expiry_s: record.expiry_s,
                unsent_from: None,
            });
        }
        ControlFlow::Continue(())
    };
    if !shard.visit_sessions("", &mut note).await {
        return;
    }
    let count = closes.len();
    let mut last: Result<_, CommandRefusal> = Ok(meridian_shard::Reply::Done);
    for (at, close) in closes.into_iter().enumerate() {
        let command = log::command::Body::CloseSession(close);
        if at + 1 == count {
            last = shard.propose(command).await;
        } else {
            shard.submit(command).await;
        }
    }
    if let Err(error) = last {
        tracing::debug!(shard = shard.name, %error, "Could not close lost connections yet");
    }
}
