//! Keeps the members of groups in the fences that have `vehicle_groups`.
//!
//! `vehicles, fence ─► **members** ─► stored fence ─► shards`. When a vehicle joins or leaves a
//! group, each fence of that group gets a new revision, like after any other change.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{ClusterAccounts, Scope, Tenant};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_core::shards::CommandRefusal;
use meridian_geo_engine::{Fence, GROUP_MEMBERS, GroupMembers, JsonMembers};
use meridian_node::catch_up::{NoMetaLeader, catch_up};
use meridian_node::node::Node;
use meridian_queries::questions::QueryFailure;
use meridian_raft::long_work;
use meridian_shard::vehicles::Vehicles;
use meridian_shard::{FenceStore, MemoryStore, log};
use prost::Message as _;
use serde_json::json;

use super::limits::{FenceLimitError, check_amount, check_size, check_tenant_size};
use super::members::{DevicesByGroup, hidden_groups};
use super::owners::owner;

const PROPERTY: &str = "vehicle_groups";
/// Warnings of one answer.
const WARNINGS_MAX: usize = 20;
/// How often an update is tried while other changes of the fences come first.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why fences did not get the members of their groups.
#[derive(Debug, thiserror::Error)]
pub enum GroupMembersError {
    #[error(transparent)]
    Limit(#[from] FenceLimitError),
    #[error(transparent)]
    NoLeader(#[from] NoMetaLeader),
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
    #[error(transparent)]
    Devices(#[from] QueryFailure),
    #[error("other changes of the fences came first each time")]
    Overtaken,
}

impl OperationError for GroupMembersError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Limit(limit) => limit.kind(),
            Self::NoLeader(_) | Self::Refused(_) | Self::Devices(_) | Self::Overtaken => {
                OperationErrorKind::Unavailable
            }
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Limit(limit) => limit.field(),
            _ => None,
        }
    }
}

/// A Feature with these members, or without any.
fn with_members<'a>(feature_json: &'a str, members: Option<&GroupMembers>) -> Cow<'a, str> {
    let Ok(mut feature) = JsonMembers::read(feature_json) else {
        return Cow::Borrowed(feature_json);
    };
    match members {
        Some(members) => feature.set(GROUP_MEMBERS, json!(members).to_string()),
        None if feature.get(GROUP_MEMBERS).is_some() => feature.remove(GROUP_MEMBERS),
        None => return Cow::Borrowed(feature_json),
    }
    Cow::Owned(feature.to_string())
}

/// The groups that a valid Feature names; `None` if its property is no array of strings.
fn groups_of(record: &log::FenceRecord) -> Option<Vec<String>> {
    let feature = JsonMembers::read(&record.feature_json).ok();
    let properties = feature.as_ref().and_then(|one| one.get("properties"));
    let properties = properties.and_then(|text| JsonMembers::read(text).ok());
    let groups = properties.as_ref().and_then(|all| all.get(PROPERTY));
    let groups: Option<Vec<String>> = serde_json::from_str(groups.unwrap_or("null")).ok()?;
    let mut groups = groups.unwrap_or_default();
    groups.sort_unstable();
    groups.dedup();
    Some(groups)
}

/// Writes the members of their groups into the fences of a request. Returns warnings of groups
/// without vehicles, and of values without effect.
pub async fn add_members(
    node: &Node,
    scope: &Scope,
    wanted: &mut log::PutFences,
) -> Result<Vec<String>, GroupMembersError> {
    let (mut of_groups, mut warnings) = (Vec::new(), BTreeSet::new());
    let bytes = wanted.encoded_len();
    long_work(bytes, || {
        for record in &mut wanted.upserts {
            let text = &record.feature_json;
            if !text.contains(PROPERTY) && !text.contains(GROUP_MEMBERS) {
                continue;
            }
            record.feature_json = with_members(text, None).into_owned();
            match groups_of(record) {
                Some(groups) if groups.is_empty() => {}
                Some(groups) => of_groups.push((record, groups)),
                // Earlier releases kept any value under this name.
                None => warn(
                    &mut warnings,
                    format!(
                        "fence {:?}: {PROPERTY} is kept without effect, because it is no array of strings",
                        record.id
                    ),
                ),
            }
        }
    });
    if !of_groups.is_empty() {
        write_members(node, scope, of_groups, &mut warnings).await?;
    }
    Ok(warnings.into_iter().collect())
}

/// Keeps the first warnings in the order of their texts.
fn warn(warnings: &mut BTreeSet<String>, text: String) {
    warnings.insert(text);
    if warnings.len() > WARNINGS_MAX {
        warnings.pop_last();
    }
}

/// Gives each fence the members of its groups. A group without a vehicle that the caller sees gets
/// the same warning as one that does not exist.
async fn write_members(
    node: &Node,
    scope: &Scope,
    fences: Vec<(&mut log::FenceRecord, Vec<String>)>,
    warnings: &mut BTreeSet<String>,
) -> Result<(), GroupMembersError> {
    catch_up(node).await?;
    let (stored, vehicles) = {
        let meta = node.cluster.meta.lock();
        (meta.fences().clone(), meta.vehicles().clone())
    };
    let (accounts, mut found) = (node.broker.auth.cluster(), BTreeMap::new());
    let mut warn_of = |group: &str| warn(warnings, format!("no vehicle is in the group {group:?}"));
    long_work(usize::MAX, || {
        let (mut by_group, mut bytes) = (DevicesByGroup::new(&vehicles), 0);
        for (record, groups) in fences {
            let parse = || Fence::from_record(&record.feature_json, 0, record.extended).ok();
            let fence = accounts.has_tenants().then(parse).flatten();
            let owner = fence.and_then(|fence| owner(accounts, &fence));
            // The change is not checked yet, and a trial never is.
            let tenant = scope.tenant().or(owner.as_ref()).map(|tenant| &**tenant);
            for group in &groups {
                match by_group.keys(group, tenant) {
                    keys if keys.is_empty() => warn_of(group),
                    keys => _ = found.insert(group.clone(), keys),
                }
            }
            let members = by_group.members(groups, tenant);
            record.feature_json = with_members(&record.feature_json, Some(&members)).into_owned();
            bytes += record.feature_json.len();
            check_size(bytes, accounts)?;
            if let Some(tenant) = scope.tenant() {
                check_tenant_size(bytes, &stored, tenant)?;
            }
        }
        Ok::<_, FenceLimitError>(())
    })?;
    for group in hidden_groups(node, scope, &vehicles, found).await? {
        warn_of(&group);
    }
    Ok(())
}

/// Refuses a change of the vehicles after which the fences of groups would be too large.
pub(crate) fn check_room(
    node: &Node,
    scope: &Scope,
    changes: &log::ChangeVehicles,
) -> Result<(), FenceLimitError> {
    let (fences, mut vehicles) = {
        let meta = node.cluster.meta.lock();
        (meta.fences().clone(), meta.vehicles().clone())
    };
    let (accounts, changed) = (node.broker.auth.cluster(), scope.tenant());
    if fences_of_groups(&fences, accounts, changed)
        .next()
        .is_none()
    {
        return Ok(());
    }
    long_work(usize::MAX, || {
        vehicles.apply(changes, &mut MemoryStore::default());
        let mut by_owner: HashMap<Arc<str>, (Arc<Tenant>, log::PutFences)> = HashMap::new();
        for record in outdated(&fences, &vehicles, accounts, changed)?
            .unwrap_or_default()
            .upserts
        {
            let found = fences.get(&record.id);
            if let Some(tenant) = found.and_then(|(_, fence)| owner(accounts, fence)) {
                let entry = by_owner.entry(Arc::clone(&tenant.name));
                let (_, change) = entry.or_insert((tenant, log::PutFences::default()));
                change.upserts.push(record);
            }
        }
        let mut changes = by_owner.values();
        changes.try_for_each(|(tenant, change)| check_amount(&fences, change, tenant))
    })
}

/// The fences of groups that can have vehicles of the tenant `changed`; all of them for `None`.
fn fences_of_groups<'a>(
    fences: &'a FenceStore,
    accounts: &ClusterAccounts,
    changed: Option<&Arc<Tenant>>,
) -> impl Iterator<Item = (&'a log::FenceRecord, &'a Arc<Fence>, &'a GroupMembers)> {
    let all = fences.records().zip(fences.iter());
    let of_groups = all.filter_map(|(record, fence)| Some((record, fence, fence.group_members()?)));
    of_groups.filter(move |(_, fence, _)| {
        let tenants = changed.zip(owner(accounts, fence));
        tenants.is_none_or(|(changed, owner)| changed.name == owner.name)
    })
}

/// The change that gives the [`fences_of_groups`] their present members; `None` if all have them.
fn outdated(
    fences: &FenceStore,
    vehicles: &Vehicles,
    accounts: &ClusterAccounts,
    changed: Option<&Arc<Tenant>>,
) -> Result<Option<log::PutFences>, FenceLimitError> {
    let mut by_group = DevicesByGroup::new(vehicles);
    let (mut upserts, mut bytes) = (Vec::new(), fences.bytes());
    for (record, fence, stored) in fences_of_groups(fences, accounts, changed) {
        let present = by_group.members(stored.groups.clone(), owner(accounts, fence).as_deref());
        if present != *stored {
            let feature_json = with_members(&record.feature_json, Some(&present)).into_owned();
            bytes = bytes + feature_json.len() - record.feature_json.len();
            if feature_json.len() > record.feature_json.len() {
                check_size(bytes, accounts)?;
            }
            upserts.push(log::FenceRecord {
                id: record.id.clone(),
                feature_json,
                rev: 0,
                extended: record.extended,
            });
        }
    }
    Ok((!upserts.is_empty()).then(|| log::PutFences {
        upserts,
        // Without effect if the fences change before.
        revision: fences.revision + 1,
        ..Default::default()
    }))
}

/// [`outdated`] for the present fences and vehicles.
pub(super) async fn pending_change(
    node: &Node,
    changed: Option<Arc<Tenant>>,
) -> Result<Option<log::PutFences>, FenceLimitError> {
    let (fences, vehicles) = {
        let meta = node.cluster.meta.lock();
        (meta.fences().clone(), meta.vehicles().clone())
    };
    let accounts = Arc::clone(node.broker.auth.cluster());
    runtime::blocking(move || outdated(&fences, &vehicles, &accounts, changed.as_ref())).await
}

/// Updates the fences of groups after a change of vehicles in `scope`. Returns when all shards have
/// the new members.
pub(crate) async fn update(node: &Node, scope: &Scope) -> Result<(), GroupMembersError> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(change) = pending_change(node, scope.tenant().cloned()).await? else {
            return Ok(());
        };
        let changed = node.cluster.groups.change_fences(change).await;
        if changed?.is_some() {
            return Ok(());
        }
        runtime::sleep(RETRY_DELAY).await;
    }
    Err(GroupMembersError::Overtaken)
}

#[cfg(test)]
mod tests {
    use meridian_shard::MetaState;
    use meridian_shard::vehicles::{Vehicle, change};

    use super::*;

    #[test]
    fn a_fence_follows_its_group_and_changes_only_in_its_members() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let feature = json!({
            "type": "Feature", "id": "yard", "properties": { "radius_m": 5, PROPERTY: ["North"] },
            "geometry": { "type": "Point", "coordinates": [25, 60] },
        });
        let nobody = DevicesByGroup::new(meta.vehicles()).members(vec!["North".to_owned()], None);
        let accounts = ClusterAccounts::default();
        let record = log::FenceRecord {
            id: "yard".to_owned(),
            feature_json: with_members(&feature.to_string(), Some(&nobody)).into_owned(),
            ..Default::default()
        };
        let put = |put_fences| log::MetaEntry {
            put_fences,
            ..Default::default()
        };
        let first = log::PutFences {
            upserts: vec![record],
            ..Default::default()
        };
        meta.apply(&put(Some(first)), &mut store);
        for (group, is_member) in [("North", true), ("South", false)] {
            let vehicle = Vehicle {
                group: Some(group.to_owned()),
                ..Vehicle::default()
            };
            let changes = vec![change("van".to_owned(), Some(&vehicle))];
            let entry = log::MetaEntry {
                change_vehicles: Some(log::ChangeVehicles { changes }),
                ..Default::default()
            };
            meta.apply(&entry, &mut store);
            let update = outdated(meta.fences(), meta.vehicles(), &accounts, None).unwrap();
            meta.apply(&put(update), &mut store);
            assert_eq!(
                outdated(meta.fences(), meta.vehicles(), &accounts, None).unwrap(),
                None
            );
            let (record, fence) = meta.fences().get("yard").unwrap();
            assert_eq!(fence.concerns("hel", "van"), is_member);
            assert_eq!(
                with_members(&record.feature_json, None),
                feature.to_string()
            );
        }
    }
}
