//! The devices of a job, by their keys. They are kept in parts, so that no fact grows with the job.

use std::collections::{BTreeSet, HashSet};

use meridian_node::node::Node;
use meridian_shard::facts::{self, ClusterFacts};
use meridian_shard::{MetaState, log};

use crate::commands::CommandListError;

/// Devices of one job.
pub const DEVICES_MAX: usize = 10_000;
/// Devices in one fact.
pub const PART_MAX: usize = 250;
/// Jobs leave out devices and clients with longer ids, bytes.
pub const ID_BYTES_MAX: usize = 512;

pub(super) fn prefix(job: &str) -> String {
    format!("{}{job}/", facts::JOB_DEVICES)
}

/// The id of the job in the key of a part.
pub(super) fn job_of(key: &str) -> Option<&str> {
    Some(key.strip_prefix(facts::JOB_DEVICES)?.split_once('/')?.0)
}

pub fn devices(node: &Node, job: &str) -> BTreeSet<String> {
    let parts: Vec<Vec<String>> = node.cluster.meta.lock().facts().json_below(&prefix(job));
    parts.into_iter().flatten().collect()
}

/// The entry that sets the part with this number.
pub fn put(job: &str, number: usize, devices: &[String]) -> log::MetaEntry {
    facts::put_json(&format!("{}{number:04}", prefix(job)), &devices)
}

/// The entry that adds up to [`PART_MAX`] devices.
pub(super) fn addition(known: &ClusterFacts, job: &str, new: &[String]) -> log::MetaEntry {
    let prefix = prefix(job);
    let parts: Vec<&str> = known.entries_below(&prefix).map(|(key, _)| key).collect();
    match parts.last().and_then(|key| known.json::<Vec<String>>(key)) {
        Some(last) if last.len() + new.len() <= PART_MAX => {
            put(job, parts.len() - 1, &[last.as_slice(), new].concat())
        }
        _ => put(job, parts.len(), new),
    }
}

/// Takes the devices with these keys out of all jobs.
pub async fn erase(node: &Node, devices: &HashSet<String>) -> Result<(), CommandListError> {
    let keys: Vec<String> = {
        let meta = node.cluster.meta.lock();
        let parts = meta.facts().entries_below(facts::JOB_DEVICES);
        parts.map(|(key, _)| key.to_owned()).collect()
    };
    for key in &keys {
        let plan = |meta: &MetaState| {
            let mut part: Vec<String> = meta.facts().json(key).unwrap_or_default();
            let before = part.len();
            part.retain(|device| !devices.contains(device));
            let entry = (part.len() < before).then(|| facts::put_json(key, &part));
            entry.ok_or(())
        };
        // The inner error says that the part has none of the devices.
        node.cluster.meta.update(plan).await.map(drop)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    #[test]
    fn added_devices_fill_the_last_part_before_they_begin_a_new_one() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        for count in [PART_MAX - 1, 1, 2] {
            let entry = addition(meta.facts(), "7", &vec!["van".to_owned(); count]);
            meta.apply(&entry, &mut store);
        }
        let parts: Vec<Vec<String>> = meta.facts().json_below(&prefix("7"));
        let lengths: Vec<usize> = parts.iter().map(Vec::len).collect();
        assert_eq!(lengths, [PART_MAX, 2]);
    }
}
