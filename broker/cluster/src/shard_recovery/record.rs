//! The last recovery of each shard, as a fact of the meta group. A node that was away learns from
//! it that its replica is outdated.

use std::collections::BTreeMap;

use meridian_shard::facts::{self, RECOVERED};
use serde::{Deserialize, Serialize};

use super::error::ShardRecoveryError;
use crate::groups::LocalGroups;

#[derive(Serialize, Deserialize)]
struct RecoveryRecord {
    /// A restored cluster has the records of the former one, and perhaps older shards.
    cluster_id: String,
    generation: u64,
}

/// The generations of the shards that this cluster has recovered.
pub(super) fn generations(groups: &LocalGroups) -> BTreeMap<String, u64> {
    let meta = groups.meta.lock();
    let records = meta.facts().entries_below(RECOVERED);
    let of_this_cluster = records.filter_map(|(key, _)| {
        let record: RecoveryRecord = meta.facts().json(key)?;
        let shard = key[RECOVERED.len()..].to_owned();
        (record.cluster_id == groups.cluster_id()).then_some((shard, record.generation))
    });
    of_this_cluster.collect()
}

/// Records `generation`. Of all callers with the same one, at most one succeeds.
pub(super) async fn claim(
    groups: &LocalGroups,
    shard: &str,
    generation: u64,
) -> Result<(), ShardRecoveryError> {
    let key = format!("{RECOVERED}{shard}");
    let record = RecoveryRecord {
        cluster_id: groups.cluster_id(),
        generation,
    };
    let claimed = groups.meta.update(|meta| {
        let known = meta.facts().json::<RecoveryRecord>(&key);
        match known.filter(|known| known.cluster_id == record.cluster_id) {
            Some(known) if known.generation >= generation => Err(ShardRecoveryError::Overtaken),
            _ => Ok(facts::put_json(&key, &record)),
        }
    });
    claimed.await?.map(|_| ())
}
