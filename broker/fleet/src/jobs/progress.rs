//! The state of each device of a job, and their totals.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::roster;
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
            None => JobDeviceState::Unsent,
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

/// The devices of a job, with their keys.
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
            device: device_name(&key).to_owned(),
            region: region.or(in_key).map(str::to_owned),
            state,
            command: command.map(Arc::unwrap_or_clone),
        };
        (key, device)
    };
    entries(node, job).await.into_iter().map(describe).collect()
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
