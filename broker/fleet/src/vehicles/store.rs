//! Writes the changes of vehicles into the meta group.
//!
//! `PUT, import, deletion of devices ─► **store** ─► meta group ─► fences of groups`.

use std::collections::HashSet;

use meridian_auth::{Scope, Tenant};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicles};
use prost::Message as _;

use crate::fences::groups::{self, GroupMembersError};
use crate::fences::limits::FenceLimitError;

/// Number of vehicles. Each node has all of them in memory.
pub(super) const VEHICLES_MAX: usize = 200_000;
/// Number of vehicles of a tenant, unless its limit of devices is higher.
const OF_TENANT_MAX: usize = 20_000;
/// Size of one change, bytes. Nodes send each other at most 64 MiB in one message.
const CHANGE_BYTES_MAX: usize = 48 << 20;
/// How often this node waits for its own copy of a change. A large one takes seconds to apply.
const CATCH_UP_ATTEMPTS_MAX: usize = 5;

/// Why a change of the vehicles is not complete.
#[derive(Debug, thiserror::Error)]
pub enum VehicleChangeError {
    #[error("there would be {count} vehicles, and the limit is {max}: remove some")]
    TooMany { count: usize, max: usize },
    #[error("the change has {bytes} bytes, and the limit is {CHANGE_BYTES_MAX}: split the file")]
    TooLarge { bytes: usize },
    #[error(transparent)]
    FenceLimit(FenceLimitError),
    /// A limit of the whole cluster, as a tenant is told of it.
    #[error("the cluster has no room for this change: make smaller ones, or ask its operator")]
    NoRoom,
    #[error("it is unknown whether the vehicles have changed ({0}): repeat the request")]
    Unknown(#[source] CommandRefusal),
    #[error(
        "the vehicles are stored, but the fences of their groups have the former members: {0}. The \
         cluster tries again by itself"
    )]
    FencesOutdated(#[source] GroupMembersError),
    /// Outdated fences, as a tenant is told of them.
    #[error("the vehicles are stored, and the fences of their groups follow later")]
    FencesFollowLater,
}

impl OperationError for VehicleChangeError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::TooMany { .. } | Self::TooLarge { .. } | Self::NoRoom => {
                OperationErrorKind::TooLarge
            }
            Self::FenceLimit(limit) => limit.kind(),
            Self::Unknown(_) | Self::FencesOutdated(_) | Self::FencesFollowLater => {
                OperationErrorKind::Unavailable
            }
        }
    }

    fn field(&self) -> Option<&str> {
        (self.kind() == OperationErrorKind::TooLarge).then_some("/")
    }
}

/// All vehicles of this node's replica.
pub(super) fn all(node: &Node) -> Vehicles {
    node.cluster.meta.lock().vehicles().clone()
}

/// Makes all changes, or none. Returns when this node and the fences of groups have them.
pub(super) async fn change(
    node: &Node,
    scope: &Scope,
    changes: Vec<log::VehicleChange>,
) -> Result<(), VehicleChangeError> {
    let changes = log::ChangeVehicles { changes };
    let (known, tenant) = (all(node), scope.tenant());
    if let Some(tenant) = tenant {
        check_share(node, tenant, &known, &changes)?;
    }
    let room = check_limits(&known, &changes)
        .and_then(|()| groups::check_room(node, &changes).map_err(VehicleChangeError::FenceLimit));
    // The reasons count the vehicles and fences of all tenants.
    room.map_err(|error| match tenant {
        Some(_) => VehicleChangeError::NoRoom,
        None => error,
    })?;
    let entry = log::MetaEntry {
        change_vehicles: Some(changes),
        ..Default::default()
    };
    let meta = &node.cluster.meta;
    meta.change(entry)
        .await
        .map_err(VehicleChangeError::Unknown)?;
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        if meta.catch_up().await {
            return groups::update(node).await.map_err(|error| match tenant {
                Some(_) => VehicleChangeError::FencesFollowLater,
                None => VehicleChangeError::FencesOutdated(error),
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
) -> Result<(), VehicleChangeError> {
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
        return Err(VehicleChangeError::TooMany { count, max });
    }
    Ok(())
}

fn check_limits(known: &Vehicles, changes: &log::ChangeVehicles) -> Result<(), VehicleChangeError> {
    let added = count_added(known, changes);
    let (count, bytes) = (known.count() + added, changes.encoded_len());
    if added > 0 && count > VEHICLES_MAX {
        Err(VehicleChangeError::TooMany {
            count,
            max: VEHICLES_MAX,
        })
    } else if bytes > CHANGE_BYTES_MAX {
        Err(VehicleChangeError::TooLarge { bytes })
    } else {
        Ok(())
    }
}

/// Deletes the vehicles of the devices with these keys. Returns whether there were any.
pub async fn erase(node: &Node, keys: &HashSet<String>) -> Result<bool, VehicleChangeError> {
    let known = all(node);
    let found = keys.iter().filter(|key| known.get(key).is_some());
    let changes: Vec<_> = found
        .map(|key| vehicles::change(key.clone(), None))
        .collect();
    if changes.is_empty() {
        return Ok(false);
    }
    change(node, Scope::cluster(), changes).await.map(|()| true)
}
