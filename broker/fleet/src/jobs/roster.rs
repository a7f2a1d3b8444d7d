//! The devices of a job, by their keys. They are kept in parts, so that no fact grows with the job.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use meridian_auth::{RecordOwner, Scope};
use meridian_cluster::table::{Records, RoomLimit, TableError, TableRecord, put_entry};
use meridian_node::node::Node;
use meridian_shard::{facts, log};
use serde::{Deserialize, Serialize};

use crate::commands::CommandListError;

/// Devices of one job.
pub(super) const DEVICES_MAX: usize = 10_000;
/// Devices in one fact.
pub(super) const PART_MAX: usize = 250;
/// Jobs leave out devices and clients with longer ids, bytes.
pub(super) const ID_BYTES_MAX: usize = 512;

/// Some devices of a job. Its id is `JOB/NUMBER`.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct RosterPart(pub(super) Vec<String>);

impl TableRecord for RosterPart {
    const PREFIX: &'static str = facts::JOB_DEVICES;
    const NOUN: &'static str = "list of a job's devices";
    /// The limits of the jobs count their devices.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

fn part_id(job: &str, number: usize) -> String {
    format!("{job}/{number:04}")
}

/// The parts of a job, with their ids.
pub(super) fn parts<'a>(
    records: Records<'a>,
    job: &str,
) -> impl Iterator<Item = (&'a str, Arc<RosterPart>)> + use<'a> {
    records.below(&format!("{job}/"))
}

/// The ids of the jobs that have a roster.
pub(super) fn jobs(records: Records<'_>) -> BTreeSet<&str> {
    let parts = records.below::<RosterPart>("");
    parts
        .filter_map(|(id, _)| Some(id.split_once('/')?.0))
        .collect()
}

pub(super) fn devices(node: &Node, job: &str) -> BTreeSet<String> {
    let parts: Vec<Arc<RosterPart>> = node.records(Scope::cluster(), |all| {
        parts(all, job).map(|(_, part)| part).collect()
    });
    parts.iter().flat_map(|part| &part.0).cloned().collect()
}

pub(super) fn count(records: Records<'_>, job: &str) -> usize {
    parts(records, job).map(|(_, part)| part.0.len()).sum()
}

/// Stores the first devices of a job.
pub(super) async fn create(node: &Node, job: &str, devices: &[String]) -> Result<(), TableError> {
    let mut parts = Vec::new();
    for (number, part) in devices.chunks(PART_MAX).enumerate() {
        parts.push((part_id(job, number), RosterPart(part.to_vec())));
    }
    node.table(Scope::cluster()).insert_all_new(parts).await?;
    Ok(())
}

/// The entry that adds up to [`PART_MAX`] devices.
pub(super) fn addition(records: Records<'_>, job: &str, new: &[String]) -> log::MetaEntry {
    let parts = Vec::from_iter(parts(records, job));
    match parts.last() {
        Some((id, last)) if last.0.len() + new.len() <= PART_MAX => {
            put_entry(id, &RosterPart([last.0.as_slice(), new].concat()))
        }
        _ => put_entry(&part_id(job, parts.len()), &RosterPart(new.to_vec())),
    }
}

/// Takes the devices with these keys out of all jobs.
pub async fn erase(node: &Node, devices: &HashSet<String>) -> Result<(), CommandListError> {
    let ids: Vec<String> = node.records(Scope::cluster(), |all| {
        let parts = all.below::<RosterPart>("");
        parts.map(|(id, _)| id.to_owned()).collect()
    });
    let without = |part: &RosterPart| {
        let mut kept = part.0.clone();
        kept.retain(|device| !devices.contains(device));
        (kept.len() < part.0.len()).then_some(RosterPart(kept))
    };
    for id in &ids {
        node.table(Scope::cluster()).update(id, without).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_shard::{MemoryStore, MetaState};

    use super::*;

    #[test]
    fn added_devices_fill_the_last_part_before_they_begin_a_new_one() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        for count in [PART_MAX - 1, 1, 2] {
            let records = Records::new(&meta, Scope::cluster());
            let entry = addition(records, "7", &vec!["van".to_owned(); count]);
            meta.apply(&entry, &mut store);
        }
        let parts = parts(Records::new(&meta, Scope::cluster()), "7");
        let lengths = Vec::from_iter(parts.map(|(id, part)| (id, part.0.len())));
        assert_eq!(lengths, [("7/0000", PART_MAX), ("7/0001", 2)]);
    }
}
