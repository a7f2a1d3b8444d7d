//! Keeps a member in its shard until the new voters have copied the days of the history.
//!
//! `members ─► **day sources** ─► learners`. A new replica votes before it has the past days, so a
//! member that is to go may have their last copy.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::history::have_all_days;
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_proto::NodeId;
use meridian_shard::MetaState;
use meridian_shard::facts::{self, EVICTED};

use super::meta_log::MetaLog;

/// Records whether an operator has given up the data of node `id`.
///
/// # Errors
/// [`CommandRefusal`].
pub async fn note_eviction(
    meta: &MetaLog,
    id: NodeId,
    is_evicted: bool,
) -> Result<(), CommandRefusal> {
    let mut plan = |meta: &MetaState| {
        let mut evicted = meta.facts().numbers(EVICTED);
        let is_changed = evicted.contains(&id.0) != is_evicted;
        evicted.retain(|other| *other != id.0 && meta.nodes().contains_key(&NodeId(*other)));
        evicted.extend(is_evicted.then_some(id.0));
        is_changed.then(|| facts::put_numbers(EVICTED, &evicted))
    };
    meta.update_fact(&mut plan).await
}

/// Whether node `id` was removed or evicted, or an empty node has taken its address.
fn is_given_up(meta: &MetaState, id: NodeId) -> bool {
    meta.nodes().get(&id).is_none_or(|node| {
        let mut others = meta.nodes().values().filter(|other| other.id != id.0);
        let is_replaced = others.any(|other| other.address == node.address);
        node.leaving && (is_replaced || meta.facts().numbers(EVICTED).contains(&id.0))
    })
}

/// Adds the members to `learners` that are in neither list, and are still needed. Called on the
/// leader. `runs` tells whether a node was heard lately.
pub(super) async fn keep_sources(
    (meta, shard): (&MetaLog, &Shard),
    runs: impl Fn(NodeId) -> bool,
    voters: &BTreeMap<NodeId, String>,
    learners: &mut BTreeMap<NodeId, String>,
) {
    let status = shard.group.status();
    let have_voters_moved = status.voters.keys().eq(voters.keys());
    let mut going = status.learners;
    going.extend(status.voters);
    going.retain(|id, _| {
        !voters.contains_key(id) && !learners.contains_key(id) && !is_given_up(&meta.lock(), *id)
    });
    if going.is_empty() {
        return;
    }
    // The days are as safe as the log when a majority has them, so one voter may be down.
    let running = BTreeSet::from_iter(voters.keys().copied().filter(|id| runs(*id)));
    let has_majority = have_voters_moved && 2 * running.len() > voters.len();
    if !has_majority || have_all_days(shard, running).await.is_err() {
        learners.extend(going);
    }
}
