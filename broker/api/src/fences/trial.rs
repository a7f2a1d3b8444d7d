//! A trial of changed fences: the devices that would be in other fences than now.
//!
//! `fence file ─► **trial** ─► answer`. It compares last positions, and changes nothing.

use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_core::shards::Shard;
use meridian_geo_engine::{Fence, FenceIndex, device_name};
use meridian_node::node::Node;
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

/// Devices that an answer lists.
const DEVICES_MAX: usize = 1_000;
/// Devices that are compared while their shard is locked.
const CHUNK: usize = 2_000;

/// The devices that would enter or leave a fence.
#[derive(Serialize, ToSchema)]
pub(crate) struct FenceTrial {
    /// Number of these devices.
    affected: usize,
    /// At most 1000 of them.
    devices: Vec<AffectedDevice>,
}

#[derive(Serialize, ToSchema)]
struct AffectedDevice {
    device: String,
    region: String,
    enters: Vec<String>,
    leaves: Vec<String>,
}

/// The changes for all devices of `regions` if the fences of `change` were put. Its `removes` are
/// sorted.
pub(crate) fn compare(
    node: &Node,
    change: &log::PutFences,
    regions: &VisibleRegions,
) -> FenceTrial {
    let put = change.upserts.iter();
    // They were validated before.
    let put =
        put.filter_map(|record| Fence::from_record(&record.feature_json, 0, record.extended).ok());
    let present = node.cluster.meta.lock().fences().clone();
    let present: Vec<Arc<Fence>> = present.iter().cloned().collect();
    let mut fences = match change.replace_all {
        true => Vec::new(),
        false => present.clone(),
    };
    fences.retain(|fence| (change.removes.binary_search_by(|id| (**id).cmp(fence.id()))).is_err());
    fences.extend(put.map(Arc::new));
    let indexes = [present, fences].map(FenceIndex::new);
    let (mut listed, mut affected) = (Vec::new(), 0usize);
    for shard in node.shards.iter() {
        for_each_change(shard, &indexes, regions, |device| {
            affected += 1;
            if listed.len() < DEVICES_MAX {
                listed.push(device);
            }
        });
    }
    FenceTrial {
        affected,
        devices: listed,
    }
}

/// Compares the areas at the last position of each device, without the times and the tolerances of
/// the fences.
fn for_each_change(
    shard: &Shard,
    indexes: &[FenceIndex; 2],
    regions: &VisibleRegions,
    mut found: impl FnMut(AffectedDevice),
) {
    let mut after: Arc<str> = "".into();
    loop {
        let state = shard.state.lock();
        let keys = state.positions().names_after(&after, CHUNK);
        for key in &keys {
            let device = state.device(key);
            let Some(device) = device.filter(|device| regions.has(&device.region)) else {
                continue;
            };
            let name = device_name(key);
            let [now, inside] = indexes.each_ref().map(|index| {
                let around = index
                    .containing_where(device.last.at, |fence| fence.concerns(&device.region, key));
                let ids = around.fences.iter().map(|fence| fence.id());
                ids.collect::<Vec<&str>>()
            });
            if inside != now {
                let only_in = |ids: &[&str], others: &[&str]| -> Vec<String> {
                    let only = ids.iter().filter(|id| !others.contains(id));
                    only.map(|id| (*id).to_owned()).collect()
                };
                found(AffectedDevice {
                    device: name.to_owned(),
                    region: device.region.clone(),
                    enters: only_in(&inside, &now),
                    leaves: only_in(&now, &inside),
                });
            }
        }
        match keys.last() {
            Some(last) => after = Arc::clone(last),
            None => return,
        }
    }
}
