//! Adds the shards to a replay that its topics have got since its start.
//!
//! `shard map ─► **new shards** ─► reader`. A replayed subscription matches no event of such a
//! shard, so the replay reads the shard from its first event on.

use std::sync::Arc;

use meridian_shard::log;

use crate::router::{MoveStage, ShardMap};
use crate::session::{Route, Subscriptions};

/// Adds the new shards to `replay`, and replaces those of its `routes` that lack one. Returns
/// whether the replay has changed.
pub fn add_new_shards(
    replay: &mut log::Replay,
    routes: Vec<Arc<Route>>,
    map: &ShardMap,
    subscriptions: &Subscriptions,
) -> bool {
    // Other nodes may already publish into a shard to which this node does not route yet.
    let is_new =
        |name: &&String| matches!(map.stage(name), Some(MoveStage::Opened | MoveStage::Held));
    let added = map.names()[map.founding()..].iter();
    let unrouted = added.filter(is_new).filter_map(|name| map.named(name));
    let map = unrouted.fold(map.clone(), |map, shard| {
        map.with_stage(shard, MoveStage::Routed)
    });
    let before = replay.next.len();
    let youngest = replay
        .next
        .keys()
        .filter_map(|name| map.place_of(name))
        .max();
    for mut route in routes {
        let (mut reached, mut awaited) =
            (map.of_filter(&route.filter).shards().to_vec(), Vec::new());
        while let Some(shard) = reached.pop() {
            if route.awaits(shard) && !awaited.contains(&shard) {
                awaited.push(shard);
            }
            // The topics may have moved several times.
            reached.extend(
                map.sources(shard)
                    .into_iter()
                    .filter(|it| Some(*it) > youngest),
            );
        }
        if !awaited.is_empty() {
            route = Arc::new(route.with_shards(&awaited));
            subscriptions.insert(Arc::clone(&route));
        }
        for (shard, since) in route.placed() {
            let name = &map.names()[shard.at()];
            if since.is_none() && shard.at() >= map.founding() && !map.has_removed(name) {
                replay.next.entry(name.clone()).or_insert(0);
            }
        }
    }
    replay.next.len() > before
}
