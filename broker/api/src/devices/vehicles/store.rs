//! Writes the changes of vehicles into the meta group.
//!
//! `PUT, import, deletion of devices ─► **store** ─► meta group ─► fences of groups`.

use std::collections::HashSet;

use meridian_auth::Tenant;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicles};
use prost::Message as _;

use crate::fences::groups;

/// Number of vehicles. Each node has all of them in memory.
pub(super) const VEHICLES_MAX: usize = 200_000;
/// Number of vehicles of a tenant, unless its limit of devices is higher.
const OF_TENANT_MAX: usize = 20_000;
/// Size of one change, bytes. Nodes send each other at most 64 MiB in one message.
const CHANGE_BYTES_MAX: usize = 48 << 20;
/// How often this node waits for its own copy of a change. A large one takes seconds to apply.
const CATCH_UP_ATTEMPTS_MAX: usize = 5;

/// All vehicles of this node's replica.
pub(crate) fn all(node: &Node) -> Vehicles {
    node.cluster.meta.lock().vehicles().clone()
}

/// Makes all changes, or none. Returns when this node and the fences of groups have them.
/// `tenant`: that of the caller.
pub(super) async fn change(
    node: &Node,
    tenant: Option<&Tenant>,
    changes: Vec<log::VehicleChange>,
) -> Result<(), HttpProblem> {
    let changes = log::ChangeVehicles { changes };
    let known = all(node);
    if let Some(tenant) = tenant {
        check_share(node, tenant, &known, &changes)?;
    }
    let room = check_limits(&known, &changes).and_then(|()| groups::check_room(node, &changes));
    // The reasons count the vehicles and fences of all tenants.
    room.map_err(|problem| match tenant {
        Some(_) => HttpProblem::too_large(
            "/",
            "the cluster has no room for this change: make smaller ones, or ask its operator",
        ),
        None => problem,
    })?;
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
            return groups::update(node).await.map_err(|problem| match tenant {
                Some(_) => HttpProblem::unavailable(
                    "the vehicles are stored, and the fences of their groups follow later",
                ),
                None => problem,
            });
        }
    }
    // The change is made, and the leader of the meta group updates the fences.
    Ok(())
}

fn count_added(known: &Vehicles, changes: &log::ChangeVehicles) -> usize {
    let is_new = |one: &&log::VehicleChange| one.json.is_some() && known.get(&one.key).is_none();
    changes.changes.iter().filter(is_new).count()
}

/// Keeps one tenant from using up the room of all.
fn check_share(
    node: &Node,
    tenant: &Tenant,
    known: &Vehicles,
    changes: &log::ChangeVehicles,
) -> Result<(), HttpProblem> {
    let keys = node.cluster.agreed.device_keys();
    let prefixes = tenant.regions.iter().filter_map(|name| keys.prefix(name));
    let prefixes: HashSet<String> = prefixes.map(|prefix| format!("{prefix}/")).collect();
    let count_of = |prefix: &String| {
        let following = known.after(prefix);
        following
            .take_while(|(key, _)| key.starts_with(prefix))
            .count()
    };
    let added = count_added(known, changes);
    let count = added + prefixes.iter().map(count_of).sum::<usize>();
    let max = OF_TENANT_MAX.max(tenant.limits.devices.unwrap_or_default() as usize);
    if added > 0 && count > max {
        let detail =
            format!("there would be {count} vehicles, and the limit is {max}: remove some");
        return Err(HttpProblem::too_large("/", detail));
    }
    Ok(())
}

fn check_limits(known: &Vehicles, changes: &log::ChangeVehicles) -> Result<(), HttpProblem> {
    let added = count_added(known, changes);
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
    change(node, None, changes).await.map(|()| true)
}
