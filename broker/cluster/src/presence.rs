//! The task that keeps this node and the meta group in step: members, settings and other facts.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::cluster::v1;
use meridian_raft::ClusterId;
use meridian_shard::log;
use tokio::sync::watch;

use super::accepted::accept_nodes;
use super::admission::described;
use super::groups::LocalGroups;
use super::identity::keep_cluster_id;
use super::lost_connections::{EndedRuns, close_lost, close_own, close_unanswered};
use super::member::Member;
use super::meta_log::entry_of;
use super::other_nodes::NODE_LOST_TIMEOUT;
use super::readiness::Readiness;
use super::settings::{adopt_settings, agree_on_settings};
use super::sink_topics::{adopt_sink_topics, note_sink_topics};

/// How often lost nodes are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long another node may take to record this node's entry.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new leader of the meta group may take to apply its log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps the members and this node's own entry current. Closes the sessions of connections that
/// ended with their node.
pub async fn run_presence(node: Arc<Member>, mut stop: watch::Receiver<bool>) {
    let (groups, registry) = (&node.groups, &node.clients.registry);
    groups.shards.questions.register(EndedRuns);
    let mut changed = node.meta.changed();
    let begun = runtime::now();
    let mut reported = BTreeSet::new();
    let mut caught_up = None;
    let drawn = ClusterId::draw();
    while !*stop.borrow() {
        changed.mark_unchanged();
        node.meta.check_earlier_drain();
        let leads = leads_meta(groups, &mut caught_up).await;
        node.others.know_members();
        node.start_replica_tasks();
        agree(&node, leads, drawn).await;
        close_own(groups, node.boot, &mut reported).await;
        if runtime::since(begun) > NODE_LOST_TIMEOUT {
            close_lost(&node.others).await;
        }
        close_unanswered(groups, node.boot, registry).await;
        if node.references.redirects_clients() {
            // The clients are told where to go while their packets still reach the cluster.
            for session in registry.all() {
                session.end(ReasonCode::ServerShuttingDown);
            }
        }
        tokio::select! {
            biased;
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

/// Puts the facts of the cluster in force here, and adds those that it lacks. `drawn` is the
/// identity for a cluster that has none.
async fn agree(node: &Member, leads: bool, drawn: ClusterId) {
    let (meta, tracking) = (&node.meta, &node.tracking);
    meta.move_facts().await;
    adopt_settings(meta, tracking);
    adopt_sink_topics(meta, &tracking.sink_topics);
    let Some(member) = &node.member else { return };
    report_own_entry(&node.groups, member, leads).await;
    agree_on_settings(meta, &node.agreed, &node.vitals, leads).await;
    note_sink_topics(meta, &tracking.sink_topics).await;
    if leads {
        let replication = node.agreed.settings().replication;
        accept_nodes(meta, &node.others.seeds, replication).await;
    }
    keep_cluster_id(&node.groups, leads.then_some(drawn)).await;
}

/// Whether this node leads the meta group of a cluster, and has applied all entries that were
/// committed before.
///
/// Until then, a leader would take a fact for missing that its log holds, and would note another
/// one: the settings of its own file, for example. `caught_up` is the last term in which this node
/// had applied them.
async fn leads_meta(groups: &LocalGroups, caught_up: &mut Option<u64>) -> bool {
    let group = groups.meta.group();
    if groups.is_alone || !group.is_leader() {
        return false;
    }
    let term = Some(group.status().term);
    if *caught_up != term && group.linearize(CATCH_UP_TIMEOUT).await.is_ok() {
        *caught_up = term;
    }
    *caught_up == term
}

/// Makes sure that the cluster's entry for this node matches its configuration. `leads`: as
/// returned by [`leads_meta`].
async fn report_own_entry(groups: &LocalGroups, member: &log::ClusterNode, leads: bool) {
    let known = groups.meta.lock().nodes().get(&groups.id).cloned();
    let wanted = described(member, known.as_ref());
    // A node that was never admitted waits for that. The founder admits itself.
    let founds = known.is_none() && leads;
    if !founds && known.is_none_or(|known| known == wanted) {
        return;
    }
    let result = match groups.meta.group().status().leader {
        // The leader may know more than this node does after a start, such as that this node is
        // no longer draining.
        Some(leader) if leader != groups.id => {
            let join = v1::Join {
                node: Some(wanted),
                ..Default::default()
            };
            let joined = groups.peers.call(leader, join, JOIN_TIMEOUT).await;
            joined.map(drop).map_err(|error| error.to_string())
        }
        Some(_) if !leads => return,
        _ => {
            let put = groups.meta.update(|meta| {
                let own = described(member, meta.nodes().get(&groups.id));
                Ok::<_, Infallible>(entry_of(own))
            });
            put.await.map(drop).map_err(|error| error.to_string())
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "Could not report the address of this node to the cluster");
    }
}

/// Ends a drain that began before this start, when the node has caught up: until then, it may
/// not know the cluster's entry for it. A later drain stays, because it prepares the next stop.
pub async fn end_drain(readiness: &Readiness) {
    while !readiness.lacking_groups().is_empty() {
        runtime::sleep(POLL_INTERVAL).await;
    }
    let meta = &readiness.groups.meta;
    while meta.has_earlier_drain() && !readiness.regions.references.is_leaving() {
        let undrain = |member: &mut log::ClusterNode| member.draining = false;
        match meta.change_member(meta.id, undrain).await {
            Ok(_) => {
                tracing::info!("This node is no longer drained");
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "Could not end the drain of this node yet");
            }
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}
