//! Searches the last positions in all shards, for a caller that sees some regions.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use meridian_auth::VisibleRegions;
use meridian_core::shards::Shard;
use meridian_geo_engine::{Coordinate, Located, Residence, device_name};
use meridian_shard::ShardState;

use crate::Api;
use meridian_node::node::Node;

pub(crate) fn nearest(
    api: &Api,
    at: Coordinate,
    limit: usize,
    regions: &VisibleRegions,
) -> Vec<Located> {
    let ask = |state: &ShardState, count| state.positions().nearest(at, count);
    let mut found = each(api, limit, regions, ask);
    sort_by_distance(&mut found);
    found.truncate(limit);
    found
}

/// The order of devices by distance.
pub(crate) fn by_distance(located: &Located, (distance_m, device): (f64, &str)) -> Ordering {
    let order = located.distance_m.unwrap_or(0.0).total_cmp(&distance_m);
    order.then_with(|| located.device.as_str().cmp(device))
}

pub(crate) fn sort_by_distance(found: &mut [Located]) {
    found.sort_by(|a, b| by_distance(a, (b.distance_m.unwrap_or(0.0), b.device.as_str())));
}

/// The first `wanted` results of each shard. `ask` returns the given number of results, best first.
pub(crate) fn each(
    api: &Api,
    wanted: usize,
    regions: &VisibleRegions,
    ask: impl Fn(&ShardState, usize) -> Vec<Located>,
) -> Vec<Located> {
    let of_shard = |shard: &Shard| {
        let mut count = wanted;
        loop {
            let found = ask(&shard.state.lock(), count);
            let are_all = found.len() < count;
            let found = present(api, shard, found, regions);
            if are_all || found.len() >= wanted {
                return found;
            }
            // Some of them are in regions that the caller does not see.
            count = count.saturating_mul(4);
        }
    };
    api.node.shards.iter().flat_map(of_shard).collect()
}

/// Removes the data that regions and devices have left behind after a move to another shard, and
/// the devices of other regions.
pub(crate) fn present(
    api: &Api,
    shard: &Shard,
    mut found: Vec<Located>,
    regions: &VisibleRegions,
) -> Vec<Located> {
    let map = api.node.shards.map();
    found.retain(|located| {
        let device = device_name(&located.device);
        regions.has(&located.region)
            && !map.has_left(shard.index, &located.region, device)
            && !has_moved(api, shard, &located.device)
    });
    found
}

fn has_moved(api: &Api, shard: &Shard, device: &str) -> bool {
    let (to, moves) = match shard.state.lock().residence(device) {
        Residence::Released { to, moves, .. } => (to.to_owned(), moves),
        _ => return false,
    };
    let to = api.node.shards.named(&to);
    to.is_some_and(|to| to.state.lock().residence(device).moves() > Some(moves))
}

/// The regions in which a device may have a key with a prefix: those of the tenants and, with
/// `geo.device_scope = "region"`, all that have devices. Several may give the same key.
pub(crate) fn regions(node: &Node) -> BTreeSet<String> {
    let tenants = node.cluster.agreed.accounts().tenants();
    let of_tenants = tenants.iter().flat_map(|tenant| tenant.regions.iter());
    let mut regions: BTreeSet<String> = of_tenants.cloned().collect();
    if !node.cluster.agreed.device_keys().by_region {
        return regions;
    }
    for shard in node.shards.iter() {
        let mut after = String::new();
        loop {
            let state = shard.state.lock();
            // Keys begin with the region, so one lookup finds the next region.
            let Some(key) = state.positions().names_after(&after, 1).pop() else {
                break;
            };
            let region = key.rsplit_once('/').map_or(&*key, |(region, _)| region);
            regions.insert(region.to_owned());
            after = format!("{region}/\u{10ffff}");
        }
    }
    regions
}

/// The region that is getting its own shard, if there is one. Its devices and retained messages are
/// in two shards, and cannot be changed in the old one.
pub(crate) fn moving_region(node: &Node) -> Option<String> {
    let meta = node.cluster.meta.lock();
    let mut regions = meta.map()?.regions.iter();
    let moving = regions.find(|region| !region.settled && !region.sources.is_empty())?;
    Some(moving.name.clone())
}
