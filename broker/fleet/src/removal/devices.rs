//! Deletes devices with all their data.
//!
//! `state, retained messages ─► events ─► queues ─► history`, each in all shards before the next:
//! the queues of sessions are filled from the events of any shard. Dead letters are deleted before
//! and after that. A device may cross to another shard meanwhile, so the states are deleted once
//! more at the end. If a region has got its own shard meanwhile, all these steps are repeated: the
//! move copies retained messages that the former shard can no longer change.

use std::collections::HashSet;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_node::node::Node;
use meridian_queries::explanation::last_fixes;
use meridian_queries::forget_search::{DEVICES_MAX, Forgotten, RowSearches};
use meridian_queries::located::moving_region;
use meridian_shard::{QueueSearch, log};

use super::error::{RemovalError, propose};
use super::records::{self, RemovedOwner};
use super::topics::device_patterns;
use super::{events, scrub_plan};
use crate::vehicles;

/// Rows of the history that one command erases.
const ROWS_MAX: usize = 10_000;
/// Time limit for [`catch_up_on_records`]. A change of the meta group has the same one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a move of a region that has begun during an erasure.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Call it before an erasure. Data that this node's replicas and sources do not have yet would not
/// be found.
pub async fn catch_up(node: &Node) -> Result<(), RemovalError> {
    let has_all = node.broker.tracking.catch_up_all().await && node.cluster.meta.catch_up().await;
    has_all.then_some(()).ok_or(RemovalError::NoLeader)
}

/// Erases the device with this key, in any scope. Returns the number of its events, or `None` if
/// there is no such device.
pub async fn erase_device(node: &Node, key: String) -> Result<Option<usize>, RemovalError> {
    let forgotten = Forgotten::new(node, HashSet::from([key.clone()]), device_patterns(node));
    if has_data(node, &forgotten).await? {
        return erase_devices(node, forgotten.keys).await.map(Some);
    }
    // The nodes remember refused fixes until they erase their dead letters.
    let has_fixes = last_fixes(node, Scope::cluster(), &key).await?.is_some();
    let letters = erase_dead_letters(node, &forgotten).await?;
    let had_vehicle = erase_in_meta_group(node, &forgotten.keys).await?;
    if !(has_fixes || letters > 0 || had_vehicle) {
        return Ok(None);
    }
    scrub_plan::schedule(node).await?;
    Ok(Some(0))
}

/// Erases the devices with these keys, in any scope. Returns the number of their events.
pub async fn erase_devices(node: &Node, keys: HashSet<String>) -> Result<usize, RemovalError> {
    if keys.is_empty() {
        return Ok(0);
    }
    let mut regions = require_settled_regions(node)?;
    let forgotten = &Forgotten::new(node, keys, device_patterns(node));
    // Once their state is deleted, a repeated request for silent devices does not find them. So all
    // nodes must answer before, and the scrub must be certain.
    erase_dead_letters(node, forgotten).await?;
    scrub_plan::schedule(node).await?;
    erase_in_meta_group(node, &forgotten.keys).await?;
    let mut erased = 0;
    loop {
        delete_states(node, forgotten, false).await?;
        forgotten.clear_feeds(node).await?;
        erased += erase_traces(node, forgotten).await?;
        // Sinks and the search for critical alerts may have read the events before these were
        // erased. They look at the events again after each write, so only their earlier writes
        // matter here.
        catch_up_on_records(node).await?;
        if region_count(node) == regions {
            break;
        }
        regions = wait_for_moves(node).await?;
    }
    records::remove(node, &RemovedOwner::devices(&forgotten.keys)).await?;
    // A scrub may have begun meanwhile.
    scrub_plan::schedule(node).await?;
    let letters = node.cluster.dead_letters.erase(&forgotten.keys).await;
    letters.map_err(|missed| RemovalError::LastDeadLetters { missed })?;
    Ok(erased)
}

/// Outlasts an election, because the erasure is half done.
async fn catch_up_on_records(node: &Node) -> Result<(), RemovalError> {
    let attempt = || async {
        let has_all = node.cluster.meta.catch_up().await;
        has_all.then_some(()).ok_or(CommandRefusal::Unavailable)
    };
    let caught_up = runtime::retry_until(runtime::now() + CATCH_UP_TIMEOUT, RETRY_DELAY, attempt);
    caught_up.await.map_err(RemovalError::of_meta)
}

/// Returns the [`region_count`] from before the check.
pub(super) fn require_settled_regions(node: &Node) -> Result<usize, RemovalError> {
    let count = region_count(node);
    moving_region(node).map_or(Ok(count), |region| {
        Err(RemovalError::RegionMoving { region })
    })
}

/// Grows with each move, because a removed region keeps its place in the list.
fn region_count(node: &Node) -> usize {
    let meta = node.cluster.meta.lock();
    meta.map().map_or(0, |map| map.regions.len())
}

/// Waits until the regions are settled, and this node has their data. Returns the [`region_count`].
async fn wait_for_moves(node: &Node) -> Result<usize, RemovalError> {
    let attempt = || async {
        let count = require_settled_regions(node)?;
        catch_up(node).await.map(|()| count)
    };
    let settled = runtime::retry_until(runtime::now() + MOVE_TIMEOUT, RETRY_DELAY, attempt);
    settled.await.map_err(|_| RemovalError::RegionBeganToMove)
}

/// Erases the events, the queued messages and the history. Returns the number of the events.
async fn erase_traces(node: &Node, forgotten: &Forgotten) -> Result<usize, RemovalError> {
    let mut erased = 0;
    for shard in node.shards.iter() {
        let found = forgotten.events(node, shard).await?;
        erased += found.len();
        events::erase(shard, &found).await?;
    }
    for shard in node.shards.iter() {
        erase_queued(node, shard, forgotten).await?;
    }
    // From now on, no shard takes a device that another one released before the deletion. Some may
    // have done so after the first search.
    delete_states(node, forgotten, true).await?;
    for shard in node.shards.iter() {
        erase_history(node, shard, forgotten.row_searches(shard)).await?;
    }
    Ok(erased)
}

/// Deletes the states and the retained messages of the devices in all shards or, with `only_moved`,
/// of those that have come from another shard.
async fn delete_states(
    node: &Node,
    forgotten: &Forgotten,
    only_moved: bool,
) -> Result<(), RemovalError> {
    for shard in node.shards.iter() {
        let mut next = 0;
        loop {
            let devices = forgotten.next_states(node, shard, only_moved, &mut next);
            let devices = devices.await?;
            if devices.is_empty() {
                break;
            }
            let inputs = forgotten.inputs.clone();
            let forget = log::ForgetDevices { devices, inputs };
            propose(shard, log::command::Body::ForgetDevices(forget)).await?;
        }
    }
    Ok(())
}

/// Whether there is anything of the devices. An earlier deletion may have ended after the state,
/// and before the messages.
async fn has_data(node: &Node, forgotten: &Forgotten) -> Result<bool, RemovalError> {
    for shard in node.shards.iter() {
        let mut next = 0;
        let known = forgotten.next_states(node, shard, false, &mut next);
        if !known.await?.is_empty() {
            return Ok(true);
        }
    }
    for shard in node.shards.iter() {
        let mut rows = forgotten.row_searches(shard);
        if !forgotten.events(node, shard).await?.is_empty()
            || !rows.next(node, shard).await?.is_empty()
        {
            return Ok(true);
        }
        let mut after = String::new();
        while let Some(search) = forgotten.search_queues(node, shard, &after).await? {
            if !search.devices.is_empty() {
                return Ok(true);
            }
            after = search.upto;
            tokio::task::yield_now().await;
        }
    }
    Ok(false)
}

/// Deletes the events of the devices from the dead letters of all nodes. Returns their number.
async fn erase_dead_letters(node: &Node, forgotten: &Forgotten) -> Result<u64, RemovalError> {
    let erased = node.cluster.dead_letters.erase(&forgotten.keys).await;
    erased.map_err(|missed| RemovalError::DeadLetters { missed })
}

/// Deletes the records and the vehicles of the devices. Returns whether there was a vehicle.
pub(super) async fn erase_in_meta_group(
    node: &Node,
    keys: &HashSet<String>,
) -> Result<bool, RemovalError> {
    let owner = RemovedOwner::devices(keys);
    records::remove(node, &owner).await?;
    let had_vehicle = vehicles::store::erase(node, keys).await?;
    // Only now, because the fences of their groups have just got new versions.
    records::erase_former_fences(node, &owner).await?;
    Ok(had_vehicle)
}

/// Deletes the rows that `searches` find from the history of a shard.
pub(super) async fn erase_history(
    node: &Node,
    shard: &Shard,
    mut searches: RowSearches,
) -> Result<(), RemovalError> {
    loop {
        let rows = searches.next(node, shard).await?;
        if rows.is_empty() {
            return Ok(());
        }
        for rows in rows.chunks(ROWS_MAX) {
            let change = log::ChangeHistory {
                rows: rows.to_vec(),
                ..Default::default()
            };
            propose(shard, log::command::Body::ChangeHistory(change)).await?;
        }
    }
}

/// Erases messages from the queues of the sessions with this home shard.
pub(super) async fn erase_queued(
    node: &Node,
    shard: &Shard,
    forgotten: &Forgotten,
) -> Result<(), RemovalError> {
    // This command is for no session. After it, no message arrives that was read from the events
    // before they were erased.
    let refuse = log::EraseQueued {
        refuse_earlier: true,
        ..Default::default()
    };
    propose(shard, log::command::Body::EraseQueued(refuse)).await?;
    let mut after = String::new();
    while let Some(QueueSearch { upto, devices }) =
        forgotten.search_queues(node, shard, &after).await?
    {
        let devices: Vec<String> = devices.into_iter().collect();
        for devices in devices.chunks(DEVICES_MAX) {
            let erase = log::EraseQueued {
                devices: devices.to_vec(),
                inputs: forgotten.inputs.clone(),
                after: after.clone(),
                upto: upto.clone(),
                refuse_earlier: false,
            };
            propose(shard, log::command::Body::EraseQueued(erase)).await?;
        }
        after = upto;
        tokio::task::yield_now().await;
    }
    Ok(())
}
