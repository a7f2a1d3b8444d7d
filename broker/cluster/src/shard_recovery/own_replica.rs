//! The steps of a recovery on each node: it describes its replica, retires it, or continues it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::shards::{Shard, StateSource};
use meridian_proto::cluster::v1;
use meridian_raft::{Storage, generation_of};
use meridian_shard::{MetaState, log, stored_outline, taken_events};

use super::record;
use crate::groups::LocalGroups;
use crate::regions::RegionShards;

/// A leader without answers from a majority for this long has none.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two checks while a replica of this node is outdated.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Code of the problem that a replica is from before the recovery of its shard.
const OUTDATED: &str = "replica_outdated";

/// Takes a step for the node that recovers a shard. The error is in words.
pub(crate) async fn answer(
    regions: &RegionShards,
    step: v1::RecoverShard,
    backup: Option<Storage>,
) -> Result<v1::ReplicaOffer, String> {
    let (groups, replicas, generation) = (&regions.groups, &regions.replicas, step.generation);
    let shard = groups.shards.named(&step.shard);
    let shard = shard.ok_or("it has not opened the shard yet")?;
    let retired = replicas.retire(shard, generation).await;
    retired.map_err(|error| error.to_string())?;
    if let Some(events_end) = step.events_end {
        let continued = replicas.continue_alone((shard, generation), events_end, backup);
        continued.await.map_err(|error| error.to_string())?;
        tracing::warn!(
            shard = shard.name,
            generation,
            "Recovered a shard: this node is its only voter until others have caught up"
        );
    }
    let storage = groups.backend.storage().cloned();
    let storage = storage.ok_or("it has no data directory")?;
    let (groups, index) = (Arc::clone(groups), shard.index);
    Ok(runtime::blocking(move || offer(&groups, &storage, groups.shards.get(index))).await)
}

/// Blocks.
fn offer(groups: &LocalGroups, storage: &Storage, shard: &Shard) -> v1::ReplicaOffer {
    let (status, reader) = (shard.group.status(), storage.reader(&shard.name));
    let state = stored_outline(&StateSource(&reader));
    let replica = shard.group.last_entry().map(|last| v1::OfferedReplica {
        last_term: last.term,
        last_index: last.index,
        voters: status.voters.keys().map(|id| id.0).collect(),
        joint: status.joint,
        changed_ms: state.now_ms,
        events_end: state.next_offset,
        misses_move: misses_move(&groups.meta.lock(), &shard.name, &state),
        lacking_days: reader.lacking_sections().len() as u64,
    });
    let report = shard.remote.report();
    let outline = report.as_ref().and_then(|report| report.outline.as_ref());
    let in_queues = groups.shards.iter().filter_map(|home| {
        taken_events(&StateSource(&storage.reader(&home.name))).remove(&shard.name)
    });
    let ends = in_queues.chain(outline.map(|outline| outline.next_offset));
    let leads = status.quorum_acked.is_some_and(|ago| ago < QUORUM_TIMEOUT);
    v1::ReplicaOffer {
        replica,
        has_leader: leads || shard.remote.current_report().is_some(),
        term: (report.as_ref()).map_or(status.term, |report| report.term.max(status.term)),
        events_end: ends.fold(state.next_offset.max(shard.known_end().0), u64::max),
        has_report: report.is_some(),
    }
}

/// Whether `state` is from before a finished move of a region. No node would repeat that move, so
/// two shards or none would take the topics of the region.
pub(super) fn misses_move(meta: &MetaState, shard: &str, state: &log::ShardMeta) -> bool {
    let mut regions = meta.map().into_iter().flat_map(|map| &map.regions);
    regions.any(|region| {
        let is_sealed = state.seals.iter().any(|seal| seal.region == region.name);
        if region.removed {
            return is_sealed;
        }
        let has_moved = region.settled && !region.removing && !region.sources.is_empty();
        let is_source = region.sources.iter().any(|source| source == shard);
        has_moved && (is_source && !is_sealed || region.name == shard && !state.open)
    })
}

/// Retires the replicas of this node as soon as the meta group shows the recovery of their shards.
pub(crate) async fn follow_records(regions: Arc<RegionShards>) {
    let mut changed = regions.groups.meta.changed();
    let mut retired = BTreeMap::new();
    loop {
        changed.mark_unchanged();
        let mut is_waiting = false;
        for (name, generation) in record::generations(&regions.groups) {
            let Some(shard) = regions.groups.shards.named(&name) else {
                regions.replicas.problems.resolve(OUTDATED, &name);
                is_waiting |= !regions.groups.shards.map().has_removed(&name);
                continue;
            };
            if retired.get(&name) != Some(&generation) {
                match regions.replicas.retire(shard, generation).await {
                    Ok(()) => _ = retired.insert(name, generation),
                    Err(error) => {
                        tracing::error!(shard = name, %error, "Could not retire a replica yet");
                        is_waiting = true;
                    }
                }
            }
            is_waiting |= report_outdated(&regions, shard, generation);
        }
        tokio::select! {
            biased;
            changed = changed.changed() => if changed.is_err() { return },
            () = runtime::sleep(POLL_INTERVAL), if is_waiting => {}
        }
    }
}

/// Returns whether the replica of `shard` is from before `generation`.
fn report_outdated(regions: &RegionShards, shard: &Shard, generation: u64) -> bool {
    let (name, problems) = (&shard.name, &regions.replicas.problems);
    let last = shard.group.last_entry();
    if last.is_none_or(|last| generation_of(last.term) >= generation) {
        problems.resolve(OUTDATED, name);
        return false;
    }
    let reason = format!("its replica of {name} is from before the recovery of that shard");
    let next_step = format!(
        "wait until the replica is replaced or deleted. If the shard gets no leader, the recovery \
         was interrupted: run `meridian shard recover {name}` again"
    );
    problems.report(OUTDATED, name, reason, next_step);
    true
}
