//! The state of each device of a job, and their totals.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::ANSWER_DEVICES_MAX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::conditions::JobWait;
use super::{roster, waits};
use crate::commands::record::{CommandRecord, CommandState, id_in_job};
use crate::job_record::JobRecord;

/// `waiting`: the command has not been sent yet. `unsent`: the job has ended before that. The
/// others are the states of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobDeviceState {
    Waiting,
    Queued,
    Delivered,
    Answered,
    Expired,
    Unsent,
}

/// A device of a job.
#[derive(Serialize, ToSchema)]
pub struct JobDevice {
    #[serde(skip)]
    key: String,
    device: String,
    /// The name of its vehicle, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    name: Option<String>,
    /// Null while the device has no command, unless `geo.device_scope` is `region`.
    #[schema(required)]
    region: Option<String>,
    pub state: JobDeviceState,
    /// Only in the state `waiting`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    waiting_for: Option<JobWait>,
    /// Its command, with the times and the answer.
    #[schema(required)]
    command: Option<CommandRecord>,
}

/// The number of the devices of a job, and of those in each state.
#[derive(Default, Serialize, ToSchema)]
pub struct JobTotals {
    devices: usize,
    waiting: usize,
    queued: usize,
    delivered: usize,
    answered: usize,
    expired: usize,
    unsent: usize,
}

/// A device of a job as the records have it.
struct RosterEntry {
    key: String,
    state: JobDeviceState,
    command: Option<Arc<CommandRecord>>,
}

async fn entries(node: &Node, job: &JobRecord) -> Vec<RosterEntry> {
    let commands = node.table::<CommandRecord>(Scope::cluster());
    let (now_ms, is_running) = (wall_ms(), job.is_running());
    let mut entries = Vec::new();
    // One at a time, because parsing all commands takes too long to keep the state locked.
    for key in roster::devices(node, &job.id) {
        let command = commands.get(&id_in_job(&job.id, &key));
        let state = match command.as_ref().map(|command| command.state(now_ms)) {
            None if is_running => JobDeviceState::Waiting,
            None | Some(CommandState::Withdrawn) => JobDeviceState::Unsent,
            Some(CommandState::Queued) => JobDeviceState::Queued,
            Some(CommandState::Delivered) => JobDeviceState::Delivered,
            Some(CommandState::Answered) => JobDeviceState::Answered,
            Some(CommandState::Expired) => JobDeviceState::Expired,
        };
        entries.push(RosterEntry {
            key,
            state,
            command,
        });
        tokio::task::coop::consume_budget().await;
    }
    entries
}

/// The devices of a job, with their keys. They lack the details of [`add_details`].
pub async fn devices(node: &Node, job: &JobRecord) -> Vec<(String, JobDevice)> {
    let describe = |entry: RosterEntry| {
        let RosterEntry {
            key,
            state,
            command,
        } = entry;
        let in_key = key.rsplit_once('/').map(|(region, _)| region);
        // The keys of a tenant's devices begin with its name instead.
        let in_key = in_key.filter(|prefix| node.broker.auth.cluster().tenant(prefix).is_none());
        let region = command.as_ref().map(|command| command.region.as_str());
        let device = JobDevice {
            key: key.clone(),
            name: None,
            waiting_for: None,
            device: device_name(&key).to_owned(),
            region: region.or(in_key).map(str::to_owned),
            state,
            command: command.map(Arc::unwrap_or_clone),
        };
        (key, device)
    };
    entries(node, job).await.into_iter().map(describe).collect()
}

/// Adds to some devices of a job their names, and the reasons why they wait.
pub async fn add_details(node: &Node, scope: &Scope, job: &JobRecord, devices: &mut [JobDevice]) {
    let vehicles = node.cluster.meta.lock().vehicles().clone();
    for part in devices.chunks_mut(ANSWER_DEVICES_MAX) {
        let keys = Vec::from_iter(part.iter().map(|device| device.key.clone()));
        // The states of the commands are shown also while a shard cannot be read.
        let states = DeviceStates::read(node, scope, &keys).await.ok();
        let (mut waiting, mut keys) = (Vec::new(), Vec::new());
        for device in part {
            // A device may have left the regions of the caller since the job has selected it.
            if states.as_ref().is_some_and(|it| !it.is_hidden(&device.key)) {
                device.name = vehicles.get(&device.key).and_then(|it| it.name.clone());
            }
            if device.state == JobDeviceState::Waiting {
                keys.push(device.key.clone());
                waiting.push(device);
            }
        }
        let reasons = match &states {
            Some(states) if !keys.is_empty() => waits::reasons(node, job, &keys, states).await,
            _ => vec![JobWait::Cluster; keys.len()],
        };
        for (device, reason) in waiting.into_iter().zip(reasons) {
            device.waiting_for = Some(reason);
        }
    }
}

/// Whether a connection has withheld a command of the job, or may still do so.
pub(super) async fn may_send_again(node: &Node, job: &JobRecord) -> bool {
    job.needs_position() && {
        let totals = totals(node, job).await;
        totals.waiting + totals.queued > 0
    }
}

pub async fn totals(node: &Node, job: &JobRecord) -> JobTotals {
    let mut totals = JobTotals::default();
    for entry in entries(node, job).await {
        totals.devices += 1;
        *match entry.state {
            JobDeviceState::Waiting => &mut totals.waiting,
            JobDeviceState::Queued => &mut totals.queued,
            JobDeviceState::Delivered => &mut totals.delivered,
            JobDeviceState::Answered => &mut totals.answered,
            JobDeviceState::Expired => &mut totals.expired,
            JobDeviceState::Unsent => &mut totals.unsent,
        } += 1;
    }
    totals
}
