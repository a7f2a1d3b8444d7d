//! Finds the devices that are inside other fences than before after the fences have changed, even
//! if the devices stand still.
//!
//! `fences change ─► **review** ─► the shard's log`.
//!
//! The review runs in parts, so that other commands do not wait for it. If few fences have changed,
//! only the devices near them are checked.

use std::sync::Arc;

use meridian_geo_engine::{Area, EVENT_WORK, Fence};
use meridian_shard::{ShardState, log};

use super::slices::first_within;
use crate::shards::{CommandRefusal, Shard};

/// Maximum number of devices that are checked while the shard is locked.
const DEVICES_MAX: usize = 1000;
/// Maximum work for these devices, which grows with the fences around them.
const WORK_MAX: usize = 2 * DEVICES_MAX * EVENT_WORK;
/// If more fences have changed, all devices are checked.
const FENCES_MAX: usize = 100;

/// Returns the ids of the fences that a change adds, replaces or removes. `None` if all devices are
/// checked after it.
pub(super) fn changed_ids(change: &log::PutFences) -> Option<Vec<String>> {
    let count = change.upserts.len() + change.removes.len();
    if change.replace_all || count > FENCES_MAX {
        return None;
    }
    let ids = change.upserts.iter().map(|record| &record.id);
    Some(ids.chain(&change.removes).cloned().collect())
}

/// Returns the fences with these ids, in the version that the shard has now.
pub(super) fn fences(state: &ShardState, ids: &[String]) -> Vec<Arc<Fence>> {
    let fences = ids.iter().filter_map(|id| state.fences().get(id));
    fences.map(|(_, fence)| Arc::clone(fence)).collect()
}

/// Reviews the devices in `fences`, or all devices if `fences` is `None` or too long.
pub(super) async fn run(
    shard: &Shard,
    fences: Option<Vec<Arc<Fence>>>,
) -> Result<(), CommandRefusal> {
    let has_few = |fences: &Vec<Arc<Fence>>| fences.len() <= FENCES_MAX;
    match fences.filter(has_few) {
        Some(fences) => {
            for fence in &fences {
                let next = |state: &ShardState, after: &str| {
                    let area = Area::Fence(fence);
                    let page = state
                        .positions()
                        .page(area, after, DEVICES_MAX, DEVICES_MAX);
                    let found = page.found.into_iter().map(|located| located.device);
                    (found.collect(), page.more_after)
                };
                walk(shard, next).await?;
            }
            let holding = fences.into_iter().filter(|fence| fence.can_hold_outside());
            let holding: Vec<Arc<Fence>> = holding.collect();
            if !holding.is_empty() {
                let next = |state: &ShardState, after: &str| {
                    devices_where(state, after, |device| state.visits_any(device, &holding))
                };
                walk(shard, next).await?;
            }
        }
        None => {
            let next = |state: &ShardState, after: &str| devices_where(state, after, |_| true);
            walk(shard, next).await?;
        }
    }
    propose(shard, Vec::new(), true).await
}

/// Returns those of the next devices after a name that are wanted, and the name after which there
/// are more.
fn devices_where(
    state: &ShardState,
    after: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> (Vec<String>, Option<String>) {
    let names = state.positions().names_after(after, DEVICES_MAX);
    let wanted = names.iter().filter(|name| is_wanted(name));
    let wanted = wanted.map(ToString::to_string).collect();
    (wanted, names.last().map(ToString::to_string))
}

/// Reviews devices part by part. `next` returns the devices after a name, and the name after which
/// there are more.
async fn walk(
    shard: &Shard,
    next: impl Fn(&ShardState, &str) -> (Vec<String>, Option<String>),
) -> Result<(), CommandRefusal> {
    let (mut waiting, mut after) = (Vec::<String>::new(), Some(String::new()));
    while after.is_some() || !waiting.is_empty() {
        let devices: Vec<String> = {
            // An outline has no devices, and the review would end without them.
            let state = shard.replica().ok_or(CommandRefusal::Unavailable)?;
            if let Some(behind) = after.take_if(|_| waiting.is_empty()) {
                (waiting, after) = next(&state, &behind);
            }
            let work = waiting.iter().map(|device| state.review_work(device));
            let (count, _) = first_within(work, WORK_MAX);
            waiting
                .drain(..count)
                .filter(|device| state.needs_review(device))
                .collect()
        };
        if devices.is_empty() {
            tokio::task::yield_now().await;
        } else {
            propose(shard, devices, false).await?;
        }
    }
    Ok(())
}

async fn propose(shard: &Shard, devices: Vec<String>, done: bool) -> Result<(), CommandRefusal> {
    let review = log::ReviewDevices { devices, done };
    let command = log::command::Body::ReviewDevices(review);
    shard.propose(command).await.map(drop)
}
