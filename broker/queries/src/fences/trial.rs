//! A trial of changed fences: the devices that would be in other fences than now.
//!
//! `fence file ─► **trial** ─► answer`. It compares last positions, and changes nothing.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::{
    Coordinate, DeviceView, FENCES_PER_PLACE_MAX, Fence, FenceIndex, device_name,
};
use meridian_node::node::Node;
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

use super::VisibleFences;
use crate::device_list::{DeviceScan, DeviceSelection};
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
    let mut fences = runtime::blocking(move || TriedFences::new(present.all.index(), change)).await;
    let selection = DeviceSelection::all(scope);
    let mut scan = DeviceScan::new(&selection, node);
    let (mut listed, mut affected) = (Vec::new(), 0usize);
    while let Some(devices) = scan.next().await? {
        let compare = move || {
            let put = fences.put_around(devices.iter().map(|(_, device)| device.last.at));
            let found = devices
                .iter()
                .filter_map(|(key, device)| fences.change_of(key, device, &put));
            (Vec::from_iter(found), fences)
        };
        let found;
        (found, fences) = runtime::blocking(compare).await;
        affected += found.len();
        listed.extend(found);
        listed.truncate(DEVICES_MAX);
    }
    Ok(FenceTrial {
        affected,
        devices: listed,
    })
}

/// The present fences, and a change of them. A parsed fence can need five times the memory of its
/// text, so only those around devices are kept parsed.
struct TriedFences {
    present: Arc<FenceIndex>,
    /// Sorted by id.
    change: log::PutFences,
    /// For each fence of the change: its extent, and the fence once a device was in that extent.
    put: Vec<([i32; 4], Option<Arc<Fence>>)>,
}

fn parse(record: &log::FenceRecord) -> Option<Fence> {
    // It was validated before.
    Fence::from_record(&record.feature_json, 0, record.extended).ok()
}

impl TriedFences {
    fn new(present: Arc<FenceIndex>, mut change: log::PutFences) -> Self {
        change.upserts.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        let extent = |record| parse(record).unwrap_or_default().extent_e7();
        let put = change
            .upserts
            .iter()
            .map(|record| (extent(record), None))
            .collect();
        TriedFences {
            present,
            change,
            put,
        }
    }

    /// The fences of the change that may contain one of these places.
    fn put_around(&mut self, places: impl Iterator<Item = Coordinate>) -> FenceIndex {
        let places = places
            .flat_map(|at| [Some(at), at.across_antimeridian()])
            .flatten();
        let mut places = Vec::from_iter(places.map(|at| (at.lat_e7(), at.lon_e7())));
        places.sort_unstable();
        let mut near = Vec::new();
        for ((extent, fence), record) in self.put.iter_mut().zip(&self.change.upserts) {
            let [west, south, east, north] = *extent;
            let northern = places[places.partition_point(|(lat, _)| *lat < south)..].iter();
            let mut between = northern.take_while(|(lat, _)| *lat <= north);
            if between.any(|(_, lon)| (west..=east).contains(lon)) {
                *fence = fence.take().or_else(|| parse(record).map(Arc::new));
                near.extend(fence.clone());
            }
        }
        FenceIndex::new(near)
    }

    fn keeps(&self, id: &str) -> bool {
        let change = &self.change;
        !change.replace_all
            && change
                .removes
                .binary_search_by(|one| (**one).cmp(id))
                .is_err()
            && change
                .upserts
                .binary_search_by(|one| (*one.id).cmp(id))
                .is_err()
    }

    /// Compares the areas at the last position of a device, without the times and the tolerances of
    /// the fences.
    fn change_of(
        &self,
        key: &str,
        device: &DeviceView,
        put: &FenceIndex,
    ) -> Option<AffectedDevice> {
        let sources = [(&*self.present, true), (&*self.present, false), (put, true)];
        let [now, kept, mut inside] = sources.map(|(index, takes_all)| {
            let around = index.containing_where(&device.region, device.last.at, |fence| {
                fence.concerns(&device.region, key) && (takes_all || self.keeps(fence.id()))
            });
            let ids = around.fences.iter().map(|fence| fence.id());
            ids.collect::<Vec<&str>>()
        });
        inside.extend(kept);
        inside.sort_unstable();
        inside.truncate(FENCES_PER_PLACE_MAX);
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
}
