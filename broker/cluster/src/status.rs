//! The status of this node and of the others, for operators and for other nodes.

use std::time::Duration;

use meridian_base::problems::Remedy;
use meridian_base::runtime;
use meridian_core::call::{CallError, call_address};
use meridian_proto::NodeId;
use meridian_shard::{META_GROUP, label_of};
use serde_json::{Value, json};

use super::accepted::accepted;
use super::copies::Copies;
use super::links::Links;
use super::member::Member;
use super::node_report::{DiskReport, GroupReport, NodeReport, ReplicaReport};
use super::node_status::NodeStatus;
use super::requests::WholeStatusCall;
use super::room;
use super::unreachable::{ONE_WAY_STEP, UnreachableCause, without_data};

/// Returns the status of this node and its groups, as it sees them.
#[must_use]
pub fn own_report(node: &Member) -> NodeReport {
    let counters = &node.tracking.dispatch.counters;
    let space = node.vitals.space();
    let (missing, unknown) = node.regions.region_differences();
    let unrouted: Vec<String> = node
        .regions
        .unrouted()
        .into_iter()
        .map(|region| label_of(&region).to_owned())
        .collect();
    let now_s = runtime::wall_ms().div_euclid(1000);
    let standby_lag = node.standby.lag().filter(|_| node.meta.is_standby());
    // The lock must be free again for the calls below.
    let accepted = accepted(&node.meta.lock()).contains(&node.id);
    let flush = node.vitals.flush_time();
    NodeReport {
        id: node.id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_s: node.uptime().as_secs(),
        boot: node.boot,
        connections: counters.connections(),
        messages_received: counters.received_by_qos().iter().sum(),
        messages_sent: counters.sent_by_qos().iter().sum(),
        waiting_for: node
            .readiness
            .waiting_for()
            .into_iter()
            .map(String::from)
            .collect(),
        not_ready: node.readiness.not_ready().map(|reason| reason.remedy()),
        problems: node.problems.remedies(),
        one_way: node.links.one_way_links(),
        certificates: node.certificates.get().map(|known| known.report(now_s)),
        connected_to: node.others.connected_peers(),
        hears: node.others.live_peers(),
        regions_unrouted: unrouted,
        regions_not_configured: missing,
        regions_only_configured: unknown,
        settings_differ: differing_keys(node),
        settings_unusable: node.agreed.mistakes(),
        configured_id: node.configured_id.get().copied(),
        accepted,
        cluster_id: node.groups.cluster_id(),
        disk: DiskReport {
            level: space.level().into(),
            free_bytes: space.free(),
            min_free_bytes: space.min_free(),
            slow: node.vitals.is_slow(),
            flush_ms: flush.map(|flush| flush.as_secs_f64() * 1000.0),
        },
        history_free_bytes: Some(room::free_bytes(&node.regions)),
        groups: groups(node),
        replicas: replica_report(node),
        load: node.load.report(),
        standby_lag_s: standby_lag.map(|lag| lag.as_secs_f64()),
    }
}

fn groups(node: &Member) -> Vec<GroupReport> {
    let meta = GroupReport {
        group: META_GROUP.to_owned(),
        has_replica: true,
        raft: node.meta.group().status().into(),
    };
    let shards = node.groups.shards.iter().map(|shard| GroupReport {
        group: shard.name.clone(),
        has_replica: shard.has_replica(),
        raft: node.groups.shard_status(shard).into(),
    });
    std::iter::once(meta).chain(shards).collect()
}

/// Returns the replicas of this node, and those that come or go.
#[must_use]
pub fn replica_report(node: &Member) -> ReplicaReport {
    let known = node.meta.lock().nodes().get(&node.id).map(Copies::of);
    let mut report = ReplicaReport {
        known_copies: known.unwrap_or(node.regions.configured_copies),
        ..Default::default()
    };
    for shard in node.groups.shards.iter() {
        report.replicas += usize::from(shard.has_replica());
        let names = match node.placer.is_to_store(shard) {
            Some(true) if !shard.has_replica() => &mut report.replicas_gaining,
            Some(false) if !shard.group.is_vacant() => &mut report.replicas_dropping,
            _ => continue,
        };
        names.push(shard.name.clone());
    }
    report
}

/// The keys of the configuration for which the cluster has other values, which apply.
fn differing_keys(node: &Member) -> Vec<String> {
    let copies = node.meta.lock().nodes().get(&node.id).map(Copies::of);
    let differs = copies.is_some_and(|copies| copies != node.regions.configured_copies);
    let mut keys = node.agreed.differences();
    keys.extend(differs.then_some("node.copies"));
    keys.into_iter().map(String::from).collect()
}

/// Asks another member for its status. The status is JSON without the member `id`, because a node
/// of a newer release may report more than a [`NodeReport`] holds.
///
/// # Errors
/// The reason why the member does not answer, and the next step.
pub async fn ask_status(node: &Member, id: NodeId, timeout: Duration) -> Result<Value, Remedy> {
    match node.groups.peers.call(id, WholeStatusCall, timeout).await {
        Ok(status) if status.id == Some(id) => Ok(status.members),
        _ => probe(&node.links, id, timeout).await,
    }
}

/// Asks over a new connection, whose failure shows why the member does not answer.
async fn probe(links: &Links, id: NodeId, timeout: Duration) -> Result<Value, Remedy> {
    let address = (links.groups.meta.lock().nodes().get(&id)).map(|member| member.address.clone());
    let Some(address) = address else {
        // The node has left the cluster meanwhile.
        return Ok(json!({}));
    };
    let asked = call_address(&links.groups.transport, &address, WholeStatusCall, timeout);
    let reason = match asked.await {
        Ok(status) => match status.id {
            Some(found) if found == id => return Ok(status.members),
            Some(found) => format!("{address}: the address belongs to node {found}"),
            None => match serde_json::from_value(status.members) {
                Ok(NodeStatus::New { waits, .. }) => return Err(without_data(waits.as_ref())),
                Ok(_) => return Err(without_data(None)),
                Err(_) => CallError::Unexpected.reason_at(&address),
            },
        },
        Err(CallError::Refused(refusal)) => refusal.reason,
        Err(error) => error.reason_at(&address),
    };
    let cause = UnreachableCause::of(&reason);
    let peers = links.groups.transport.peers();
    let peer = peers.iter().find(|peer| peer.node == id);
    Err(match peer.and_then(|peer| links.one_way_link(peer)) {
        Some(link) => Remedy {
            code: "one_way".to_owned(),
            reason: link.reason(),
            next_step: ONE_WAY_STEP.to_owned(),
        },
        None => Remedy {
            code: cause.code().to_owned(),
            reason: cause.explain(links.groups.id, id, &reason),
            next_step: cause.next_step().to_owned(),
        },
    })
}
