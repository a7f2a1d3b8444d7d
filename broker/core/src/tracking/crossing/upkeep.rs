//! The moves of devices for which no publish waits: unfinished ones, and returns after late fixes.
//!
//! `**upkeep** ─► steps`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_shard::log;
use tokio::sync::watch;

use super::{LastFix, SEARCHES_AT_ONCE, twins};
use crate::router::ShardIndex;
use crate::shards::Shard;
use crate::tracking::Tracking;
use crate::tracking::traces::{DeviceLocation, trace_in};

/// Interval between two checks for unfinished moves.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a device returns from the region of a late fix. Further late ones may follow it.
const RETURN_DELAY: Duration = Duration::from_secs(2);

/// Completes unfinished moves of devices, in the shards that this node leads, and returns devices
/// that this node has moved for a late fix.
pub async fn run(tracking: Arc<Tracking>, mut stop: watch::Receiver<bool>) {
    let mut seen: BTreeMap<ShardIndex, BTreeSet<String>> = BTreeMap::new();
    let mut twins = twins::TwinSearch::default();
    loop {
        tokio::select! {
            biased;
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => return,
        }
        for shard in tracking.shards.iter() {
            let leaving = leaving_devices(shard);
            let before = seen
                .insert(shard.index, leaving.clone())
                .unwrap_or_default();
            let due: Vec<&String> = leaving.intersection(&before).collect();
            if due.is_empty() {
                continue;
            }
            for batch in due.chunks(tracking.devices_at_once()) {
                let mut finishes = Vec::with_capacity(batch.len());
                for device in batch {
                    finishes.push(tracking.finish(shard, device));
                }
                join_all(finishes).await;
            }
        }
        tracking.return_devices().await;
        twins.advance(&tracking).await;
    }
}

/// The devices that `shard` has released and whose states it still has, if this node leads it.
fn leaving_devices(shard: &Shard) -> BTreeSet<String> {
    let leads = shard.leading.leads() && !shard.is_down();
    match leads.then(|| shard.replica()).flatten() {
        Some(state) => state.leaving_devices().map(str::to_owned).collect(),
        None => BTreeSet::new(),
    }
}

impl Tracking {
    /// Returns the devices that have changed their region for a late fix.
    async fn return_devices(&self) {
        let due = {
            let mut crossed = self.crossed.moved.lock();
            let all = std::mem::take(&mut *crossed).into_iter();
            let is_due = |(device, last): &(String, LastFix)| {
                runtime::since(last.since) >= RETURN_DELAY && !self.may_await_fixes(device)
            };
            let (due, rest): (BTreeMap<_, _>, BTreeMap<_, _>) = all.partition(is_due);
            *crossed = rest;
            due
        };
        let mut due: Vec<(String, LastFix)> = due.into_iter().rev().collect();
        while !due.is_empty() {
            let batch = due.split_off(due.len().saturating_sub(self.devices_at_once()));
            let mut returns = Vec::with_capacity(batch.len());
            for (device, last) in &batch {
                returns.push(self.return_device(device, last));
            }
            if join_all(returns).await.contains(&false) {
                // The shards may be unavailable for a while.
                self.crossed.moved.lock().extend(due);
                return;
            }
        }
    }

    /// Whether fixes of a device may be on their way from this node to a log. Until they are there,
    /// each move looks like one for a late fix.
    fn may_await_fixes(&self, device: &str) -> bool {
        // Fixes that wait for room in a queue are noted nowhere.
        self.shards.full_queue_wait().is_some()
            || (self.shards.iter()).any(|shard| shard.has_fixes_under_way(device))
            || self.redirects.has(device)
    }

    /// Number of devices that the upkeep of moves handles at the same time.
    fn devices_at_once(&self) -> usize {
        match self.has_all_replicas() {
            true => 1,
            false => SEARCHES_AT_ONCE,
        }
    }

    /// Moves a device back to the place of its `last` fix, unless it has a newer one. Returns false
    /// if that has failed.
    #[runtime::boxed_future]
    async fn return_device(&self, device: &str, last: &LastFix) -> bool {
        let search = self.search(device).await;
        let was_late = |now: LastFix| now.region != last.region && now.ts_ms <= last.ts_ms;
        if !LastFix::of(&search).is_some_and(was_late) {
            return true;
        }
        let place = (last.shard, last.region.as_str());
        let returned = self.move_device(device, place, search).await;
        if let Err(error) = returned {
            tracing::debug!(device, %error, "A device stays in the region of a late fix until its next fix");
        }
        returned.is_ok()
    }

    /// Completes the move of a device that `from` has released, if it is unfinished: the publisher,
    /// or the node that began the move, may have failed.
    async fn finish(&self, from: &Shard, device: &str) {
        let leaving = from.replica().and_then(|state| trace_in(&state, device));
        let Some(leaving) = leaving.filter(|leaving| leaving.state.is_some()) else {
            return;
        };
        let moves = leaving.moves;
        let next = self.shards.named(&leaving.to);
        // The wait for it would hold up the moves to other shards.
        if next.is_some_and(Shard::is_down) {
            return;
        }
        let expected = next.map(|next| (next.index, moves + 1));
        let search = self.search_after(device, expected).await;
        let is_newest = matches!(search.location(), DeviceLocation::InTransit(_, newest) if newest.moves == moves);
        if !is_newest {
            // This is the only copy of the state until a newer trace is found. A search that lacks
            // shards may not even have this trace.
            let is_taken = search
                .newest()
                .is_some_and(|(_, newest)| newest.moves > moves);
            if let Some(region) = leaving.position_region
                && (is_taken || !search.lacks_shards())
                && !self.is_position_sealed(&region, device)
            {
                let settle = log::SettleDevice {
                    device: device.to_owned(),
                    moves,
                    region,
                    keeps_state: false,
                    erasures: leaving.erasures,
                };
                self.settle(from.index, settle).await;
            }
            return;
        }
        if let Err(error) = self.hand_over(device, from.index, &leaving).await {
            tracing::debug!(device, %error, "A device is still moving to another shard");
        }
    }
}
