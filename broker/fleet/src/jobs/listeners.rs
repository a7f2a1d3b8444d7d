//! Tells the runner which devices are connected, and have subscribed to their due commands.
//!
//! `subscriptions of each node ─► a record for each node ─► runner`. Only the node of a client
//! knows the subscriptions of a session that ends with its connection.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{RecordOwner, Scope};
use meridian_base::runtime::{self, join_all};
use meridian_cluster::ClientsCall;
use meridian_cluster::duty::Lead;
use meridian_cluster::table::{RoomLimit, TableRecord, delete_entry, key_of};
use meridian_core::session::Audience;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

use super::conditions::JobConditions;
use super::due;
use super::roster::ID_BYTES_MAX;
use super::shares::{JobOwner, JobWindows, in_turns};
use crate::commands::record::{CommandRecord, id_in_job, id_in_key};
use crate::commands::subscribers::{is_device, subscribers};
use crate::job_record::JobRecord;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Commands in the report of one node: enough for the rounds of the runner until the next report.
const REPORTED_MAX: usize = 150;

/// The client id of each device, by the key of the fact of its due command. The id of the record is
/// that of the node.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct JobListeners(BTreeMap<String, String>);

impl TableRecord for JobListeners {
    const PREFIX: &'static str = facts::JOB_LISTENERS;
    const NOUN: &'static str = "list of connected devices";
    /// Each node has at most one.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

/// Keeps the report of this node current, until the node stops.
pub(super) async fn report(node: Arc<Node>) {
    let reports = node.table::<JobListeners>(Scope::cluster());
    let id = node.id.0.to_string();
    let mut windows = JobWindows::default();
    loop {
        runtime::sleep_interval(REPORT_INTERVAL).await;
        let last = reports.get(&id).unwrap_or_default();
        // The runner cannot read the devices either, and checks each of them before it sends.
        let Ok(listeners) = own_listeners(&node, &mut windows, &last).await else {
            continue;
        };
        if listeners == *reports.get(&id).unwrap_or_default() {
            continue;
        }
        let reported = match listeners.0.is_empty() {
            true => reports.remove(&id).await.map(drop),
            false => reports.put(&id, |_| listeners.clone()).await.map(drop),
        };
        if let Err(error) = reported {
            tracing::debug!(%error, "Could not report the connected devices of jobs yet");
        }
    }
}

async fn own_listeners(
    node: &Node,
    windows: &mut JobWindows,
    last: &JobListeners,
) -> Result<JobListeners, QueryFailure> {
    let mut jobs = JobRecord::running(node);
    jobs.retain(|job| job.wait_for_connection);
    windows.keep(&jobs);
    if jobs.is_empty() {
        return Ok(JobListeners::default());
    }
    let names = listening_names(node).await;
    let mut due: BTreeMap<JobOwner, Vec<(String, String)>> = BTreeMap::new();
    for job in &jobs {
        let of_owner = due.entry(job.tenant.clone()).or_default();
        if of_owner.len() >= REPORTED_MAX {
            continue;
        }
        // A device stays in the report until the runner has come to it.
        let prefix = key_of::<CommandRecord>(&id_in_job(&job.id, ""));
        let reported =
            BTreeSet::from_iter(last.0.keys().filter_map(|key| key.strip_prefix(&prefix)));
        let (mut devices, _) = due::waiting(node, job, 0, |key| reported.contains(key));
        let may_listen =
            |key: &str| names.contains(&hash_of(device_name(key))) && !reported.contains(key);
        let (further, next) = due::waiting(node, job, windows.start(job), may_listen);
        windows.move_to(job, next);
        devices.extend(further);
        of_owner.extend(due_listeners(node, job, &devices).await?);
    }
    Ok(JobListeners(
        in_turns(due, &None)
            .into_iter()
            .take(REPORTED_MAX)
            .collect(),
    ))
}

/// The hashes of all names that [`is_device`] could accept for a client of this node. No shard is
/// asked for a device with another name.
async fn listening_names(node: &Node) -> HashSet<u64> {
    let mut names = HashSet::new();
    for session in node.cluster.clients.registry.all() {
        tokio::task::coop::consume_budget().await;
        if !session.is_online() || session.filters.lock().is_empty() {
            continue;
        }
        let (client_id, user): (&str, Option<&str>) =
            (&session.client_id, session.owner.get().map(|user| &**user));
        let own = match user.and_then(|user| node.broker.auth.cluster().tenant_of_user(user)) {
            Some(tenant) => [
                Some(tenant.short_id(client_id)),
                user.map(|user| tenant.short_user(user)),
            ]
            .map(|name| name.map(hash_of)),
            None => [Some(hash_of(client_id)), user.map(hash_of)],
        };
        names.extend(own.into_iter().flatten());
        let filters = session.filters.lock();
        names.extend(
            filters
                .iter()
                .filter_map(|filter| filter.levels().nth(2))
                .map(hash_of),
        );
    }
    names
}

fn hash_of(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// The entries of the report for those of `devices` that listen here, and meet the conditions.
async fn due_listeners(
    node: &Node,
    job: &JobRecord,
    devices: &[String],
) -> Result<Vec<(String, String)>, QueryFailure> {
    let states = DeviceStates::read_available(node, &job.scope(), devices).await?;
    let (mut keys, mut clients) = (Vec::new(), Vec::new());
    for device in devices {
        let region = due::region(node, job, device, &states);
        if let Some(client) = region.and_then(|it| own_listener(node, job, device, &it))
            && !due::is_cut_off(node, device, &states)
        {
            keys.push(device.clone());
            clients.push(client);
        }
        tokio::task::coop::consume_budget().await;
    }
    let conditions = JobConditions::read(node, job, &keys, &states).await;
    let mut entries = Vec::new();
    for (device, client) in keys.iter().zip(clients) {
        if conditions.check(device, Some(client.connected_ms)).is_ok() {
            entries.push((
                key_of::<CommandRecord>(&id_in_job(&job.id, device)),
                client.client_id,
            ));
        }
    }
    Ok(entries)
}

/// A client that is a device of a job, and would get its command now.
pub(super) struct JobListener {
    client_id: String,
    /// The beginning of its connection, by the clock of messages.
    pub(super) connected_ms: i64,
}

/// The client of this node that is the device with this key.
pub(super) fn own_listener(
    node: &Node,
    job: &JobRecord,
    device: &str,
    region: &str,
) -> Option<JobListener> {
    let (command, id) = (
        due::command(node, job, device, region)?,
        id_in_job(&job.id, device),
    );
    let all = [Audience::Live, Audience::Queued].map(|of| subscribers(node, &command, &id, of));
    let session = all.into_iter().flatten().find(|session| {
        session.is_online()
            && session.client_id.len() <= ID_BYTES_MAX
            && is_device(node, &command, session)
    })?;
    Some(JobListener {
        client_id: session.client_id.to_string(),
        connected_ms: session.client()?.begun_ms(&node.broker.dispatch.clocks),
    })
}

/// The record ids of the reported commands whose clients are still connected.
pub(super) async fn connected(node: &Node, lead: &Lead) -> BTreeSet<String> {
    let reports: Vec<(NodeId, Arc<JobListeners>)> = node.records(Scope::cluster(), |all| {
        all.below("")
            .filter_map(|(id, listeners)| Some((NodeId(id.parse().ok()?), listeners)))
            .collect()
    });
    let mut confirmations = Vec::new();
    for (of, listeners) in reports {
        confirmations.push(confirm(node, lead, of, listeners));
    }
    let confirmed = join_all(confirmations).await;
    confirmed.into_iter().flatten().collect()
}

/// Asks a node which of its reported clients it still has. Deletes the report of a node that does
/// not answer; a node that runs then reports again.
async fn confirm(
    node: &Node,
    lead: &Lead,
    of: NodeId,
    listeners: Arc<JobListeners>,
) -> Vec<String> {
    let asked = v1::AskClients {
        client_ids: listeners.0.values().cloned().collect(),
        addresses: Vec::new(),
    };
    let peers = &node.broker.dispatch.peers;
    let clients = match of == node.id {
        true => Ok(node.cluster.clients.own_clients(&asked)),
        false => peers.call(of, ClientsCall(asked), ANSWER_TIMEOUT).await,
    };
    let Ok(clients) = clients else {
        let deletion = vec![delete_entry::<JobListeners>(&of.0.to_string())];
        if let Err(error) = lead.change_all(deletion).await {
            tracing::debug!(%error, node = of.0, "Could not delete the report of a silent node yet");
        }
        return Vec::new();
    };
    let reported = listeners.0.iter();
    reported
        .filter(|(_, client_id)| clients.connections.contains_key(client_id.as_str()))
        .filter_map(|(key, _)| id_in_key(key).map(str::to_owned))
        .collect()
}
