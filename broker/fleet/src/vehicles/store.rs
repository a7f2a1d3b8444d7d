//! Writes the changes of vehicles into the meta group.
//!
//! `PUT, import, deletion of devices ─► **store** ─► meta group ─► fences of groups`.

mod past;

use std::collections::{HashMap, HashSet};

use meridian_auth::{Scope, Tenant};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_core::shards::CommandRefusal;
use meridian_geo_engine::KeySelection;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_queries::selected_keys::keys_of_scope;
use meridian_shard::history::{DAY_MS, DEFAULT_RULES};
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicles};
use prost::Message as _;

pub use self::past::PastCorrection;
use self::past::PastPlan;
use crate::fences::groups::{self, GroupMembersError};
use crate::fences::limits::FenceLimitError;

/// Number of vehicles. Each node has all of them in memory.
pub(super) const VEHICLES_MAX: usize = 200_000;
/// Number of vehicles of a tenant, unless its limit of devices is higher.
const OF_TENANT_MAX: usize = 20_000;
/// From so many earlier descriptions on, a new one replaces the oldest one of its device.
const EARLIER_MAX: usize = 500_000;
const EARLIER_OF_TENANT_MAX: usize = 100_000;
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
    #[error(transparent)]
    Devices(#[from] QueryFailure),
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
            Self::Devices(_)
            | Self::Unknown(_)
            | Self::FencesOutdated(_)
            | Self::FencesFollowLater => OperationErrorKind::Unavailable,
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

/// Makes all changes from now on, or none. Returns when this node and the fences of groups have
/// them.
pub(super) async fn change(
    node: &Node,
    scope: &Scope,
    changes: Vec<log::VehicleChange>,
) -> Result<(), VehicleChangeError> {
    change_with_past(node, scope, changes, None).await
}

/// The same as [`change`], for the times of `correction` if there is one.
pub(super) async fn change_with_past(
    node: &Node,
    scope: &Scope,
    mut changes: Vec<log::VehicleChange>,
    correction: Option<PastCorrection>,
) -> Result<(), VehicleChangeError> {
    let regions = reported_regions(node, scope, &changes, correction.is_some()).await?;
    let (known, now_ms) = (all(node), runtime::wall_ms());
    let prefixes = scope.tenant().map(|tenant| key_prefixes(node, tenant));
    let own = keys_of_scope(node, scope);
    let history = node.cluster.agreed.settings().in_log().history;
    let plan = move || {
        let keeps_present = correction
            .as_ref()
            .is_some_and(|past| past.until_ms.is_some());
        let is_full = known.earlier_count() >= EARLIER_MAX;
        let of_tenant = |prefixes: &HashSet<String>| -> usize {
            let own = KeySelection::new(prefixes.iter().map(String::as_str), false);
            known
                .earlier_among(&own)
                .map(|(_, earlier)| earlier.len())
                .sum()
        };
        let plan = PastPlan {
            has_room: !is_full && prefixes.as_ref().map_or(0, of_tenant) < EARLIER_OF_TENANT_MAX,
            swept: if is_full { KeySelection::ALL } else { own },
            known,
            regions,
            now_ms,
            correction,
            // The history deletes whole days.
            expired_ms: (now_ms - DAY_MS).saturating_sub(history.unwrap_or(DEFAULT_RULES).keep_ms),
        };
        let earlier = plan.changes(&changes);
        if keeps_present {
            changes.clear();
        }
        let added = count_added(&plan.known, &changes);
        changes.extend(earlier);
        (changes, added)
    };
    let (changes, added) = runtime::blocking(plan).await;
    write(node, scope, changes, added).await
}

/// See [`PastPlan::regions`]. No shard is asked for a first description, which ends no other one.
async fn reported_regions(
    node: &Node,
    scope: &Scope,
    changes: &[log::VehicleChange],
    is_correction: bool,
) -> Result<HashMap<String, String>, QueryFailure> {
    let (known, mut regions) = (all(node), HashMap::new());
    for changes in changes.chunks(ANSWER_DEVICES_MAX) {
        let mut keys = Vec::from_iter(changes.iter().map(|change| change.key.clone()));
        keys.retain(|key| {
            is_correction || known.get(key).is_some() || !known.earlier(key).is_empty()
        });
        let states = DeviceStates::read_for_rights(node, scope, &keys).await?;
        for key in &keys {
            regions.extend(states.view(key).map(|view| (key.clone(), view.region)));
        }
    }
    Ok(regions)
}

/// `added` is the number of new vehicles among the changes.
async fn write(
    node: &Node,
    scope: &Scope,
    changes: Vec<log::VehicleChange>,
    added: usize,
) -> Result<(), VehicleChangeError> {
    let changes = log::ChangeVehicles { changes };
    let (known, tenant) = (all(node), scope.tenant());
    if let Some(tenant) = tenant {
        check_share(node, tenant, &known, added)?;
    }
    let room = check_limits(&known, &changes, added).and_then(|()| {
        groups::check_room(node, scope, &changes).map_err(VehicleChangeError::FenceLimit)
    });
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
            return groups::update(node, scope)
                .await
                .map_err(|error| match tenant {
                    Some(_) => VehicleChangeError::FencesFollowLater,
                    None => VehicleChangeError::FencesOutdated(error),
                });
        }
    }
    // The change is made, and the leader of the meta group updates the fences.
    Ok(())
}

fn count_added(known: &Vehicles, changes: &[log::VehicleChange]) -> usize {
    let is_new = |one: &&log::VehicleChange| one.json.is_some() && known.get(&one.key).is_none();
    changes.iter().filter(is_new).count()
}

fn key_prefixes(node: &Node, tenant: &Tenant) -> HashSet<String> {
    let keys = node.cluster.agreed.device_keys();
    let prefixes = tenant.regions.iter().filter_map(|name| keys.prefix(name));
    prefixes.map(str::to_owned).collect()
}

/// Keeps one tenant from using up the room of all.
fn check_share(
    node: &Node,
    tenant: &Tenant,
    known: &Vehicles,
    added: usize,
) -> Result<(), VehicleChangeError> {
    let count_of = |prefix: &String| {
        let prefix = format!("{prefix}/");
        let following = known.after(&prefix);
        following
            .take_while(|(key, _)| key.starts_with(&prefix))
            .count()
    };
    let count = added
        + key_prefixes(node, tenant)
            .iter()
            .map(count_of)
            .sum::<usize>();
    let max = OF_TENANT_MAX.max(tenant.limits.devices.unwrap_or_default() as usize);
    if added > 0 && count > max {
        return Err(VehicleChangeError::TooMany { count, max });
    }
    Ok(())
}

fn check_limits(
    known: &Vehicles,
    changes: &log::ChangeVehicles,
    added: usize,
) -> Result<(), VehicleChangeError> {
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

/// Deletes all descriptions of the devices with these keys. Returns whether there were any.
pub async fn erase(node: &Node, keys: &HashSet<String>) -> Result<bool, VehicleChangeError> {
    let known = all(node);
    let found = keys.iter().filter(|key| known.get(key).is_some());
    let mut changes: Vec<_> = found
        .map(|key| vehicles::change(key.clone(), None))
        .collect();
    for key in keys {
        let ends = known.earlier(key).keys();
        changes.extend(ends.map(|until_ms| vehicles::change_earlier(key, *until_ms, None)));
    }
    if changes.is_empty() {
        return Ok(false);
    }
    write(node, Scope::cluster(), changes, 0)
        .await
        .map(|()| true)
}
