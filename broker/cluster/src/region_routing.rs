//! A region gets a shard of its own while nodes run. Each node opens the shard, and sends the
//! region's topics there from one moment on.
//!
//! `meta group: shard map ─► **routing** ─► shards, the map in force`. Each node has its own
//! moment: its copy of the region's shard has everything, and its copies of the region's earlier
//! shards take nothing more of it. Until then, publications go to the earlier shards. If they come
//! too late, the log refuses them there, and they follow the region. `region_moves` brings the
//! shards to that state. A node without a replica goes by the outline of the shard.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::router::MoveStage;
use meridian_shard::log;
use tokio::sync::{Mutex, watch};

use super::region_removal::follow_removals;
use super::regions::{POLL_INTERVAL, RegionShards, is_drained};

/// Interval between two checks while no region is moving, in addition to the changes of the map.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps this node's shards and its map as the meta group's map wants them, until `stop` is set.
///
/// Moves and removals go on side by side. Each waits for all redirected publications, and these may
/// wait for a step of the other one.
pub async fn run(local: Arc<RegionShards>, stop: watch::Receiver<bool>) {
    // A shard is in the map before it runs.
    let opening = Mutex::new(());
    let shards = repeat(&local, stop.clone(), || async {
        let turn = opening.lock().await;
        if let Err(error) = local.open_shards().await {
            tracing::error!(%error, "Could not start the shard of a region yet");
        }
        drop(turn);
        follow_removals(&local).await;
    });
    let moves = repeat(&local, stop, || async {
        loop {
            drop(opening.lock().await);
            // One after the other: a later one may come from an earlier one's shard.
            match local.unrouted().first() {
                Some(region) if local.has_arrived(region) => route(&local, region).await,
                _ => return,
            }
        }
    });
    tokio::join!(biased; shards, moves);
}

/// Runs `step` after each change of the meta group, and often while a region moves or is removed.
async fn repeat<F: Future<Output = ()>>(
    local: &RegionShards,
    mut stop: watch::Receiver<bool>,
    step: impl Fn() -> F,
) {
    let meta = &local.groups.meta;
    let mut changed = meta.changed();
    while !*stop.borrow() {
        changed.mark_unchanged();
        step().await;
        let is_removing = meta.lock().regions().any(|region| region.removing);
        let pause = match is_removing || !local.unrouted().is_empty() {
            true => POLL_INTERVAL,
            false => IDLE_POLL_INTERVAL,
        };
        tokio::select! {
            biased;
            () = runtime::sleep_interval(pause) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

/// Sends the region's topics to its shard from now on, behind all publications that this node has
/// on their way.
async fn route(local: &RegionShards, region: &log::Region) {
    let map = local.groups.shards.map();
    let Some(shard) = map.named(&region.name) else {
        return;
    };
    let current_map = &local.groups.shards.current_map;
    current_map.replace(map.with_stage(shard, MoveStage::Held));
    drop(map);
    let begun = runtime::now();
    // A publication that was routed by an earlier map waits for room, or for its device, and not
    // for long.
    while !current_map.is_followed() {
        runtime::sleep(Duration::from_millis(1)).await;
    }
    for source in region
        .sources
        .iter()
        .filter_map(|name| local.groups.shards.named(name))
    {
        while !is_drained(source).await {
            tracing::debug!(
                region = region.name,
                source = source.name,
                "Waiting for commands that are still being processed"
            );
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
    let redirected = local.replicas.tracking.redirects.queued();
    while !local.replicas.tracking.redirects.are_done(redirected) {
        runtime::sleep(Duration::from_millis(1)).await;
    }
    let map = local
        .groups
        .shards
        .map()
        .with_stage(shard, MoveStage::Routed);
    local.groups.shards.current_map.replace(map);
    tracing::info!(
        region = region.name,
        held_ms = u64::try_from(runtime::since(begun).as_millis()).unwrap_or(u64::MAX),
        "The region has its own shard"
    );
}
