//! The state of each device of a job, and their totals.

use std::collections::BTreeMap;

use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job::JobRecord;
use super::roster;
use crate::commands::record::{CommandRecord, CommandState, job_key};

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
    device: String,
    /// Null while the device has no command, unless `geo.device_scope` is `region`.
    #[schema(required)]
    region: Option<String>,
    pub state: JobDeviceState,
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

/// The commands of a job, by the keys of their devices.
pub(super) async fn commands(node: &Node, job: &str) -> BTreeMap<String, CommandRecord> {
    let prefix = job_key(job, "");
    // Reading them takes too long to keep the state locked.
    let stored: Vec<(String, Vec<u8>)> = {
        let meta = node.cluster.meta.lock();
        let entries = meta.facts().entries_below(&prefix);
        let copies = entries.map(|(key, json)| (key[prefix.len()..].to_owned(), json.to_vec()));
        copies.collect()
    };
    let read = |(device, json): (String, Vec<u8>)| {
        Some((device, serde_json::from_slice::<CommandRecord>(&json).ok()?))
    };
    runtime::blocking(move || stored.into_iter().filter_map(read).collect()).await
}

/// The devices of a job, with their keys.
pub async fn devices(node: &Node, job: &JobRecord) -> Vec<(String, JobDevice)> {
    let mut commands = commands(node, &job.id).await;
    let (now_ms, is_running) = (wall_ms(), job.is_running());
    let describe = |key: String| {
        let command = commands.remove(&key);
        let state = match command.as_ref().map(|command| command.state(now_ms)) {
            None if is_running => JobDeviceState::Waiting,
            None => JobDeviceState::Unsent,
            Some(CommandState::Queued) => JobDeviceState::Queued,
            Some(CommandState::Delivered) => JobDeviceState::Delivered,
            Some(CommandState::Answered) => JobDeviceState::Answered,
            Some(CommandState::Expired) => JobDeviceState::Expired,
        };
        let in_key = key.rsplit_once('/').map(|(region, _)| region);
        // The keys of a tenant's devices begin with its name instead.
        let in_key = in_key.filter(|prefix| node.broker.auth.cluster().tenant(prefix).is_none());
        let region = command.as_ref().map(|command| command.region.as_str());
        let device = JobDevice {
            device: device_name(&key).to_owned(),
            region: region.or(in_key).map(str::to_owned),
            state,
            command,
        };
        (key, device)
    };
    let keys = roster::devices(node, &job.id).into_iter();
    keys.map(describe).collect()
}

pub async fn totals(node: &Node, job: &JobRecord) -> JobTotals {
    let mut totals = JobTotals::default();
    for (_, device) in devices(node, job).await {
        totals.devices += 1;
        *match device.state {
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
