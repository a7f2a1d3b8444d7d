//! Which devices of a job have not been sent their command, and the command for each of them.

use meridian_auth::Scope;
use meridian_core::shards::Shard;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;

use super::roster;
use super::shares::WINDOW_DEVICES;
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::JobRecord;

/// A command with conditions counts as expired this soon, milliseconds.
const CONDITIONAL_EXPIRY_MS: i64 = 60_000;

/// Whether a device of the job has no command yet.
pub(super) fn has_waiting(node: &Node, job: &JobRecord) -> bool {
    node.records(Scope::cluster(), |all| {
        let is_waiting = |key: &String| !all.contains::<CommandRecord>(&id_in_job(&job.id, key));
        roster::parts(all, &job.id).any(|(_, part)| part.0.iter().any(is_waiting))
    })
}

/// The keys of up to [`WINDOW_DEVICES`] wanted devices that have no command yet, from the place
/// `start` of the roster on and around its end. Also returns the place that follows them.
pub(super) fn waiting(
    node: &Node,
    job: &JobRecord,
    start: usize,
    is_wanted: impl Fn(&str) -> bool,
) -> (Vec<String>, usize) {
    node.records(Scope::cluster(), |all| {
        let parts = Vec::from_iter(roster::parts(all, &job.id));
        let keys = || parts.iter().flat_map(|(_, part)| &part.0).enumerate();
        let mut found = Vec::new();
        for (at, key) in keys().skip(start).chain(keys().take(start)) {
            if found.len() == WINDOW_DEVICES {
                return (found, at);
            }
            if is_wanted(key) && !all.contains::<CommandRecord>(&id_in_job(&job.id, key)) {
                found.push(key.clone());
            }
        }
        (found, 0)
    })
}

/// Whether the device with this key is in a shard that is down, or may be.
pub(super) fn is_cut_off(node: &Node, device: &str, states: &DeviceStates) -> bool {
    let has_it = |shard: &Shard| states.is_in(device, shard.index) && shard.is_down();
    states.require(device).is_err() || node.shards.iter().any(has_it)
}

/// The region of the device with this key, if the job may send its command there.
pub(super) fn region(
    node: &Node,
    job: &JobRecord,
    device: &str,
    states: &DeviceStates,
) -> Option<String> {
    let region = states.view(device)?.region;
    (job.reaches(node, &region) && !states.is_between_shards(device)).then_some(region)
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
