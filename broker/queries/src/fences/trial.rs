//! A trial of changed fences: the devices that would be in other fences than now.
//!
//! `fence file ─► **trial** ─► answer`. It compares last positions, and changes nothing.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::{DeviceView, Fence, FenceIndex, device_name};
use meridian_node::node::Node;
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

use super::VisibleFences;
use crate::device_list::DeviceSelection;
use crate::questions::QueryFailure;

/// Devices that an answer lists.
const DEVICES_MAX: usize = 1_000;

/// The devices that would enter or leave a fence.
#[derive(Serialize, ToSchema)]
pub struct FenceTrial {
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

/// The changes for all devices of `scope` if the fences of `change` were put. Its `removes` are
/// sorted.
pub async fn compare(
    node: &Node,
    scope: &Scope,
    change: log::PutFences,
) -> Result<FenceTrial, QueryFailure> {
    let present = VisibleFences::read(node, scope);
    let index = move || {
        Arc::new(indexes(
            present.iter().map(|(_, fence)| Arc::clone(fence)).collect(),
            &change,
        ))
    };
    let indexes = runtime::blocking(index).await;
    let selection = DeviceSelection::all(scope);
    let (mut listed, mut affected) = (Vec::new(), 0usize);
    for shard in selection.shards(node).await? {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let part = selection.part(node, shard, after);
            let devices;
            (devices, next) = part.await?;
            let indexes = Arc::clone(&indexes);
            let compare = move || {
                let devices = devices.iter();
                Vec::from_iter(devices.filter_map(|(key, device)| change_of(key, device, &indexes)))
            };
            let found = runtime::blocking(compare).await;
            affected += found.len();
            listed.extend(found);
            listed.truncate(DEVICES_MAX);
        }
    }
    Ok(FenceTrial {
        affected,
        devices: listed,
    })
}

/// The present fences, and those after a change.
fn indexes(present: Vec<Arc<Fence>>, change: &log::PutFences) -> [FenceIndex; 2] {
    let put = change.upserts.iter();
    // They were validated before.
    let put =
        put.filter_map(|record| Fence::from_record(&record.feature_json, 0, record.extended).ok());
    let mut fences = match change.replace_all {
        true => Vec::new(),
        false => present.clone(),
    };
    fences.retain(|fence| (change.removes.binary_search_by(|id| (**id).cmp(fence.id()))).is_err());
    fences.extend(put.map(Arc::new));
    [present, fences].map(FenceIndex::new)
}

/// Compares the areas at the last position of a device, without the times and the tolerances of the
/// fences.
fn change_of(key: &str, device: &DeviceView, indexes: &[FenceIndex; 2]) -> Option<AffectedDevice> {
    let [now, inside] = indexes.each_ref().map(|index| {
        let around = index.containing_where(&device.region, device.last.at, |fence| {
            fence.concerns(&device.region, key)
        });
        let ids = around.fences.iter().map(|fence| fence.id());
        ids.collect::<Vec<&str>>()
    });
    let only_in = |ids: &[&str], others: &[&str]| -> Vec<String> {
        let only = ids.iter().filter(|id| !others.contains(id));
        only.map(|id| (*id).to_owned()).collect()
    };
    (inside != now).then(|| AffectedDevice {
        device: device_name(key).to_owned(),
        region: device.region.clone(),
        enters: only_in(&inside, &now),
        leaves: only_in(&now, &inside),
    })
}
