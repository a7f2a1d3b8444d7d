//! Decides which vehicles a caller sees, and writes changes into the meta group.
//!
//! `PUT, import, deletion of devices ─► **store** ─► meta group ─► fences of groups`.

use std::collections::HashSet;

use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicle, Vehicles};
use prost::Message as _;

use crate::devices::view;
use crate::fences::groups;

/// Number of vehicles. Each node has all of them in memory.
pub(super) const VEHICLES_MAX: usize = 200_000;
/// Size of one change, bytes. Nodes send each other at most 64 MiB in one message.
const CHANGE_BYTES_MAX: usize = 48 << 20;
/// How often this node waits for its own copy of a change. A large one takes seconds to apply.
const CATCH_UP_ATTEMPTS_MAX: usize = 5;

/// All vehicles of this node's replica.
pub(crate) fn all(node: &Node) -> Vehicles {
    node.cluster.meta.lock().vehicles().clone()
}

/// Whether a caller with these regions sees the vehicle of the device `key`: by the region of the
/// device, or by that of the description while the device has sent nothing.
pub(super) fn is_seen(node: &Node, regions: &VisibleRegions, key: &str, vehicle: &Vehicle) -> bool {
    regions.names().is_none()
        || match view(node, key) {
            Some(device) => regions.has(&device.region),
            None => (vehicle.region.as_deref()).is_some_and(|region| regions.has(region)),
        }
}

/// Makes all changes, or none. Returns when this node and the fences of groups have them.
pub(super) async fn change(
    node: &Node,
    changes: Vec<log::VehicleChange>,
) -> Result<(), HttpProblem> {
    let changes = log::ChangeVehicles { changes };
    check_limits(&all(node), &changes)?;
    groups::check_room(node, &changes)?;
    groups::require_newest_format(node).await?;
    let entry = log::MetaEntry {
        change_vehicles: Some(changes),
        ..Default::default()
    };
    let meta = &node.cluster.meta;
    meta.change(entry).await.map_err(|error| {
        HttpProblem::unavailable(format!(
            "it is unknown whether the vehicles have changed ({error}): repeat the request"
        ))
    })?;
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        if meta.catch_up().await {
            return groups::update(node).await;
        }
    }
    // The change is made, and the leader of the meta group updates the fences.
    Ok(())
}

fn check_limits(known: &Vehicles, changes: &log::ChangeVehicles) -> Result<(), HttpProblem> {
    let is_new = |one: &&log::VehicleChange| one.json.is_some() && known.get(&one.key).is_none();
    let added = changes.changes.iter().filter(is_new).count();
    let (count, bytes) = (known.count() + added, changes.encoded_len());
    let detail = if added > 0 && count > VEHICLES_MAX {
        format!("there would be {count} vehicles, and the limit is {VEHICLES_MAX}: remove some")
    } else if bytes > CHANGE_BYTES_MAX {
        format!("the change has {bytes} bytes, and the limit is {CHANGE_BYTES_MAX}: split the file")
    } else {
        return Ok(());
    };
    Err(HttpProblem::too_large("/", detail))
}

/// Deletes the vehicles of the devices with these keys. Returns whether there were any.
pub(crate) async fn erase(node: &Node, keys: &HashSet<String>) -> Result<bool, HttpProblem> {
    let known = all(node);
    let found = keys.iter().filter(|key| known.get(key).is_some());
    let changes: Vec<_> = found
        .map(|key| vehicles::change(key.clone(), None))
        .collect();
    if changes.is_empty() {
        return Ok(false);
    }
    change(node, changes).await.map(|()| true)
}
