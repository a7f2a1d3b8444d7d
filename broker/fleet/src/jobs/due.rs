//! Which devices of a job have not been sent their command, and the command for each of them.

use meridian_auth::Scope;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;

use super::roster;
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::JobRecord;

/// A command with conditions counts as expired this soon, milliseconds.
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

/// The region of the device with this key, if the job may send its command there.
pub(super) fn region(
    node: &Node,
    job: &JobRecord,
    device: &str,
    states: &DeviceStates,
) -> Option<String> {
    let region = states.view(device)?.region;
    job.reaches(node, &region).then_some(region)
}

/// The command for the device with this key, unless the job has expired.
pub(super) fn command(
    node: &Node,
    job: &JobRecord,
    device: &str,
    region: &str,
) -> Option<CommandRecord> {
    let sent_ts = node.broker.dispatch.clocks.message_ms();
    (sent_ts < job.expires_ts).then(|| CommandRecord {
        id: job.id.clone(),
        device: device_name(device).to_owned(),
        region: region.to_owned(),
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
