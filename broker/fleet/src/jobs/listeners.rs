//! Tells the runner which devices are connected, and have subscribed to their due commands.
//!
//! `subscriptions of each node ─► a fact for each node ─► runner`. Only the node of a client knows
//! the subscriptions of a session that ends with its connection.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_cluster::NodeClients;
use meridian_core::session::{Audience, MessageSource, Recipient};
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_shard::{Offset, facts};

use super::due;
use super::job::JobRecord;
use super::roster::ID_BYTES_MAX;
use crate::commands::message;
use crate::commands::record::{CommandRecord, job_key};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Commands in the report of one node: enough for the rounds of the runner until the next report.
const REPORTED_MAX: usize = 150;

/// The client id of each device, by the key of its due command.
type JobListeners = BTreeMap<String, String>;

/// Keeps the report of this node current, until the node stops.
pub(super) async fn report(node: Arc<Node>) {
    let (meta, key) = (
        &node.cluster.meta,
        facts::key(facts::JOB_LISTENERS, node.id.0),
    );
    loop {
        runtime::sleep(REPORT_INTERVAL).await;
        // The runner cannot read the devices either, and checks each of them before it sends.
        let Ok(listeners) = own_listeners(&node).await else {
            continue;
        };
        let reported: JobListeners = meta.lock().facts().json(&key).unwrap_or_default();
        if listeners == reported {
            continue;
        }
        let entry = match listeners.is_empty() {
            true => facts::delete(&key),
            false => facts::put_json(&key, &listeners),
        };
        if let Err(error) = meta.change(entry).await {
            tracing::debug!(%error, "Could not report the connected devices of jobs yet");
        }
    }
}

async fn own_listeners(node: &Node) -> Result<JobListeners, QueryFailure> {
    let mut listeners = JobListeners::new();
    let mut jobs = JobRecord::running(node);
    jobs.retain(|job| job.wait_for_connection);
    for job in &jobs {
        for devices in due::waiting(node, job).chunks(ANSWER_DEVICES_MAX) {
            let states = DeviceStates::read(node, devices).await?;
            for device in devices {
                let key = job_key(&job.id, device);
                let command = due::command(node, job, (device, &states));
                let client_id = command.and_then(|command| own_listener(node, &command, &key));
                listeners.extend(client_id.map(|client_id| (key, client_id)));
                if listeners.len() == REPORTED_MAX {
                    return Ok(listeners);
                }
                tokio::task::coop::consume_budget().await;
            }
        }
    }
    Ok(listeners)
}

/// The id of a client of this node that is the device of the command, and would get it now.
fn own_listener(node: &Node, command: &CommandRecord, key: &str) -> Option<String> {
    let message = message(command, key)?;
    // Leaves out a subscription that is not in place in the shard yet.
    let source = MessageSource::Event {
        shard: node.shards.map().of_topic(&message.topic),
        offset: Offset(u64::MAX),
    };
    let mut recipients: Vec<Recipient> = Vec::new();
    for audience in [Audience::Live, Audience::Queued] {
        let subscriptions = &node.broker.dispatch.subscriptions;
        subscriptions.recipients(&message, source, audience, |one| recipients.push(one));
    }
    let mut sessions = recipients.into_iter().map(|recipient| recipient.session);
    let session = sessions.find(|session| {
        session.is_online() && session.client_id.len() <= ID_BYTES_MAX && {
            let filters: Vec<TopicFilter> = session.filters.lock().iter().cloned().collect();
            let user = session.owner.get().map(|user| &**user);
            command.is_device(
                node.broker.auth.cluster(),
                (&session.client_id, user),
                &filters,
            )
        }
    })?;
    Some(session.client_id.to_string())
}

/// The keys of the reported commands whose clients are still connected.
pub(super) async fn connected(node: &Node) -> HashSet<String> {
    let reports: Vec<(NodeId, JobListeners)> = {
        let meta = node.cluster.meta.lock();
        let read = |(key, json): (&str, &[u8])| {
            let number = key.strip_prefix(facts::JOB_LISTENERS)?.parse().ok()?;
            Some((NodeId(number), serde_json::from_slice(json).ok()?))
        };
        let all = meta.facts().entries_below(facts::JOB_LISTENERS);
        all.filter_map(read).collect()
    };
    let mut confirmations = Vec::new();
    for (of, listeners) in reports {
        confirmations.push(confirm(node, of, listeners));
    }
    let confirmed = futures::future::join_all(confirmations).await;
    confirmed.into_iter().flatten().collect()
}

/// Asks a node which of its reported clients it still has. Deletes the report of a node that does
/// not answer; a node that runs then reports again.
async fn confirm(node: &Node, of: NodeId, mut listeners: JobListeners) -> Vec<String> {
    let asked = v1::AskClients {
        client_ids: listeners.values().cloned().collect(),
        addresses: Vec::new(),
    };
    let clients: Option<NodeClients> = if of == node.id {
        Some(node.cluster.clients.own_clients(&asked))
    } else {
        let (peers, question) = (
            &node.broker.dispatch.peers,
            request::Body::AskClients(asked),
        );
        match peers.ask(of, question, ANSWER_TIMEOUT).await {
            Ok(reply::Body::Clients(clients)) => serde_json::from_slice(&clients).ok(),
            _ => None,
        }
    };
    let Some(clients) = clients else {
        let entry = facts::delete(&facts::key(facts::JOB_LISTENERS, of.0));
        if let Err(error) = node.cluster.meta.change_here(entry).await {
            tracing::debug!(%error, node = of.0, "Could not delete the report of a silent node yet");
        }
        return Vec::new();
    };
    listeners.retain(|_, client_id| clients.connections.contains_key(client_id.as_str()));
    listeners.into_keys().collect()
}
