//! The properties that must hold in every run, one file each.

mod acknowledged_messages_are_delivered;
mod alerts_are_raised_once;
mod exactly_once_is_once;
mod order_is_kept;
mod refused_messages_never_arrive;
mod replicas_agree;
mod replicas_are_in_place;
mod retained_is_the_last_acknowledged;
mod sessions_have_one_owner;
mod shared_messages_have_one_member;
mod there_is_one_cluster;
mod watchers_miss_nothing;
mod wills_come_once;

use meridian_core::router::MoveStage;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_node::node::Node;

use crate::cluster::Cluster;
use crate::history::{History, Published, Subscriber};
use crate::raft::ReplicaStatus;

/// The data that an invariant checks.
pub struct View<'a> {
    /// The observations of the clients.
    pub history: &'a History,
    /// The state of the nodes.
    pub cluster: &'a Cluster,
}

/// Checks all invariants and returns the violations.
#[must_use]
pub fn check(view: &View<'_>, settled: bool) -> Vec<String> {
    let mut faults: Vec<String> = view.history.faults.clone();
    if !settled {
        faults.push(format!("it heals: {}", unsettled(view).join("; ")));
    }
    type Check = fn(&View<'_>, &mut Vec<String>);
    let all: [(&str, Check); 12] = [
        (
            "acknowledged messages are delivered",
            acknowledged_messages_are_delivered::check,
        ),
        ("exactly once is once", exactly_once_is_once::check),
        ("order is kept", order_is_kept::check),
        (
            "refused messages never arrive",
            refused_messages_never_arrive::check,
        ),
        ("replicas agree", replicas_agree::check),
        (
            "retained is the last acknowledged",
            retained_is_the_last_acknowledged::check,
        ),
        ("sessions have one owner", sessions_have_one_owner::check),
        (
            "shared messages have one member",
            shared_messages_have_one_member::check,
        ),
        ("wills come once", wills_come_once::check),
        ("alerts are raised once", alerts_are_raised_once::check),
        ("there is one cluster", there_is_one_cluster::check),
        ("watchers miss nothing", watchers_miss_nothing::check),
    ];
    for (name, check) in all {
        let mut found = Vec::new();
        check(view, &mut found);
        faults.extend(found.into_iter().map(|fault| format!("{name}: {fault}")));
    }
    faults
}

/// The violations that no later event can undo. The other invariants hold only at the end of a run.
#[must_use]
pub fn check_so_far(view: &View<'_>) -> Vec<String> {
    let mut faults: Vec<String> = view.history.faults.clone();
    let groups = view.cluster.groups().values();
    let of_groups = groups.flat_map(|group| group.faults());
    faults.extend(of_groups.map(|fault| format!("replicas agree: {fault}")));
    let mut repeated = Vec::new();
    exactly_once_is_once::check(view, &mut repeated);
    faults.extend((repeated.iter()).map(|fault| format!("exactly once is once: {fault}")));
    let mut missed = Vec::new();
    watchers_miss_nothing::check(view, &mut missed);
    faults.extend((missed.iter()).map(|fault| format!("watchers miss nothing: {fault}")));
    faults
}

/// Whether no work is pending any more.
#[must_use]
pub fn is_settled(view: &View<'_>) -> bool {
    unsettled(view).is_empty()
}

/// The pending work.
fn unsettled(view: &View<'_>) -> Vec<String> {
    let mut left = Vec::new();
    clients_left(view.history, &mut left);
    let mut missing = Vec::new();
    acknowledged_messages_are_delivered::check(view, &mut missing);
    shared_messages_have_one_member::check_none_is_lost(view, &mut missing);
    watchers_miss_nothing::check_open(view, &mut missing);
    left.extend(missing.into_iter().take(3));
    there_is_one_cluster::check(view, &mut left);
    groups_left(view.cluster, &mut left);
    for &id in view.cluster.ids {
        match view.cluster.node(id) {
            Some(node) => node_left(view.cluster, id, &node, &mut left),
            None => left.push(format!("node {id} does not serve")),
        }
    }
    left
}

fn clients_left(history: &History, left: &mut Vec<String>) {
    left.extend(
        history
            .unfinished
            .iter()
            .map(|name| format!("{name} has not sent everything")),
    );
    for (name, seen) in &history.subscribers {
        if !seen.connected || seen.subscribed.is_none() {
            left.push(format!("{name} is not connected"));
        }
    }
    if history.claims.iter().all(|claim| claim.until.is_some()) {
        left.push("no claimant is connected".to_owned());
    }
}

fn groups_left(cluster: &Cluster, left: &mut Vec<String>) {
    let removed = cluster.removed_region();
    for (name, group) in cluster.groups() {
        if removed == Some(name.as_str()) {
            continue;
        }
        let statuses = group.statuses();
        let leaders = statuses.iter().filter(|one| one.leads).count();
        if leaders != 1 {
            left.push(format!("{name} has {leaders} leaders: {statuses:?}"));
        }
        let wanted = replicas_are_in_place::wanted_nodes(cluster, name, left);
        let nodes: Vec<u64> = statuses.iter().map(|one| one.node).collect();
        if nodes != wanted {
            left.push(format!("{name} is on the nodes {nodes:?}, not {wanted:?}"));
        }
        let last = statuses.iter().map(|one| one.last).max();
        let is_behind = |one: &ReplicaStatus| Some(one.applied) != last;
        if statuses.iter().any(is_behind) {
            left.push(format!("{name} is not applied everywhere: {statuses:?}"));
        }
    }
}

fn node_left(cluster: &Cluster, id: u64, node: &Node, left: &mut Vec<String>) {
    for region in cluster.new_regions() {
        let map = node.shards.map();
        if cluster.removed_region() == Some(*region) {
            if !map.has_removed(region) {
                left.push(format!("node {id} has the shard of {region}"));
            }
            continue;
        }
        let stage = map.stage(region);
        if stage != Some(MoveStage::Routed) {
            left.push(format!("{region} is {stage:?} on node {id}"));
        }
    }
    let mut homes = Vec::new();
    for shard in node.shards.iter() {
        let Some(state) = shard.home_state() else {
            continue;
        };
        for run in state.connected_runs() {
            if run.boot != cluster.boot(run.node.0) {
                left.push(format!(
                    "{} has sessions of {run:?}, which is over",
                    shard.name
                ));
            }
        }
        if !state.orphans().is_empty() {
            left.push(format!("{} has messages without a member", shard.name));
        }
        for will in state.leaving_wills() {
            left.push(format!("a will is on its way: {will:?}"));
        }
        for session in state.sessions() {
            homes.push((session.record.client_id.clone(), shard.index));
            if session.queue_len() > 0 {
                let id = &session.record.client_id;
                left.push(format!("{id} is owed {} messages", session.queue_len()));
            }
            if session.record.will_due_ms.is_some() {
                left.push(format!("{} has a will due", session.record.client_id));
            }
        }
    }
    homes.retain(|(client_id, home)| node.shards.home_of(client_id) != *home);
    left.extend(
        (homes.iter()).map(|stray| format!("node {id} does not find the session {stray:?}")),
    );
}

/// Whether the subscriber `seen` must get `published`.
fn is_owed(seen: &Subscriber, published: &Published) -> bool {
    let in_time = seen.subscribed.is_some_and(|at| published.sent > at);
    in_time && published.acked.is_some() && matches(seen, &published.topic)
}

fn matches(seen: &Subscriber, topic: &str) -> bool {
    let Ok(topic) = topic.parse::<TopicName>() else {
        return false;
    };
    let matches = |filter: &String| {
        let filter = filter.parse::<TopicFilter>();
        filter.is_ok_and(|filter| filter.matches(&topic))
    };
    seen.filters.iter().any(matches)
}

/// Whether the subscriber is a member of a shared subscription.
fn shares(seen: &Subscriber) -> bool {
    seen.filters
        .iter()
        .any(|filter| filter.starts_with("$share/"))
}

fn is_exact(seen: &Subscriber, published: &Published) -> bool {
    seen.qos == QoS::ExactlyOnce && published.qos == QoS::ExactlyOnce
}
