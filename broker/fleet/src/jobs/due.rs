//! Which devices of a job have not been sent their command, and whether it is due.

use meridian_auth::Scope;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;

use super::roster;
use super::target::TargetSearch;
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::{JobCondition, JobRecord};

/// A command with conditions expires this soon, milliseconds. Otherwise it could wait in the
/// session of a device that has just lost its connection, and arrive in any state.
const CONDITIONAL_EXPIRY_MS: i64 = 60_000;

/// The keys of the devices of a job that have no command yet, sorted.
pub(super) fn waiting(node: &Node, job: &JobRecord) -> Vec<String> {
    let devices = roster::devices(node, &job.id).into_iter();
    node.records(Scope::cluster(), |all| {
        let is_waiting =
            |device: &String| !all.contains::<CommandRecord>(&id_in_job(&job.id, device));
        devices.filter(is_waiting).collect()
    })
}

/// The command for the device with this key, if the device meets the conditions of the job.
pub(super) fn command(
    node: &Node,
    job: &JobRecord,
    device: &str,
    states: &DeviceStates,
) -> Option<CommandRecord> {
    let view = states
        .view(device)
        .filter(|view| job.reaches(node, &view.region))?;
    let is_met = |condition: &JobCondition| match condition {
        JobCondition::Parked => view.stopped,
        JobCondition::Moving => !view.stopped,
        JobCondition::Inside => (job.target.as_ref())
            .and_then(|target| TargetSearch::new(node, target, job.scope()))
            .is_some_and(|search| search.has(device, states)),
    };
    let sent_ts = node.broker.dispatch.clocks.message_ms();
    if sent_ts >= job.expires_ts || !job.only_while.iter().all(is_met) {
        return None;
    }
    Some(CommandRecord {
        id: job.id.clone(),
        device: device_name(device).to_owned(),
        region: view.region,
        name: job.name.clone(),
        payload: job.payload.clone(),
        by: job.by.clone(),
        sent_ts,
        expires_ts: match job.only_while.is_empty() {
            true => job.expires_ts,
            false => job.expires_ts.min(sent_ts + CONDITIONAL_EXPIRY_MS),
        },
        job: Some(job.id.clone()),
        sending: true,
        ..CommandRecord::default()
    })
}
