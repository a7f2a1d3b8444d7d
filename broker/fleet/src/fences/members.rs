//! Finds the vehicles in groups, among those of one tenant.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use meridian_auth::{Scope, Tenant};
use meridian_geo_engine::{GroupMembers, KeySelection};
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;
use meridian_shard::vehicles::Vehicles;

/// The keys of devices, by group.
type KeysByGroup<'a> = HashMap<&'a str, Vec<&'a str>>;

/// Finds the members of groups. It reads the vehicles of a tenant when they are first needed.
pub(super) struct DevicesByGroup<'a> {
    vehicles: &'a Vehicles,
    /// `None` stands for the provider, whose fences have the vehicles of all tenants.
    by_tenant: HashMap<Option<Arc<str>>, KeysByGroup<'a>>,
}

impl<'a> DevicesByGroup<'a> {
    pub(super) fn new(vehicles: &'a Vehicles) -> Self {
        DevicesByGroup {
            vehicles,
            by_tenant: HashMap::new(),
        }
    }

    /// The keys in a group, for a fence of `tenant`. Other tenants may have a group of this name.
    pub(super) fn keys(&mut self, group: &str, tenant: Option<&Tenant>) -> Vec<&'a str> {
        let (vehicles, name) = (self.vehicles, tenant.map(|tenant| Arc::clone(&tenant.name)));
        let by_group = self.by_tenant.entry(name).or_insert_with(|| {
            let own = tenant.map_or(KeySelection::ALL, |tenant| {
                let regions = tenant.regions.iter().map(String::as_str);
                KeySelection::new(regions.chain([&*tenant.name]), false)
            });
            let mut by_group = KeysByGroup::new();
            for (key, vehicle) in vehicles.among(&own, "") {
                if let Some(group) = &vehicle.group {
                    by_group.entry(group).or_default().push(key);
                }
            }
            by_group
        });
        by_group.get(group).cloned().unwrap_or_default()
    }

    pub(super) fn members(&mut self, groups: Vec<String>, tenant: Option<&Tenant>) -> GroupMembers {
        let keys = groups.iter().flat_map(|group| self.keys(group, tenant));
        let mut devices: Vec<String> = keys.map(str::to_owned).collect();
        devices.sort_unstable();
        devices.dedup();
        GroupMembers { groups, devices }
    }
}

/// The groups of which `scope` covers no vehicle. `groups` has the keys of the members of each one.
pub(super) async fn hidden_groups(
    node: &Node,
    scope: &Scope,
    vehicles: &Vehicles,
    mut groups: BTreeMap<String, Vec<&str>>,
) -> Result<Vec<String>, QueryFailure> {
    if scope.has_all_regions() {
        return Ok(Vec::new());
    }
    let keys = Vec::from_iter(groups.values().flatten().map(ToString::to_string));
    let states = DeviceStates::read(node, scope, &keys).await?;
    let is_seen = |key: &&str| {
        // Until its first position, a device is in the region of its description.
        let described = vehicles.get(key).and_then(|one| one.region.as_deref());
        states.view(key).is_some()
            || !states.is_hidden(key) && described.is_some_and(|region| scope.has_region(region))
    };
    groups.retain(|_, keys| !keys.iter().any(is_seen));
    Ok(groups.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use meridian_shard::vehicles::{Vehicle, change};
    use meridian_shard::{MemoryStore, log};

    use super::*;

    #[test]
    fn the_members_of_a_tenants_group_are_found_among_its_own_vehicles() {
        let vehicle = Vehicle {
            group: Some("North".to_owned()),
            ..Vehicle::default()
        };
        let keys = (0..100)
            .map(|number| format!("acme/{number}"))
            .chain(["zeta/van".to_owned()]);
        let changes = keys.map(|key| change(key, Some(&vehicle))).collect();
        let mut vehicles = Vehicles::default();
        vehicles.apply(
            &log::ChangeVehicles { changes },
            &mut MemoryStore::default(),
        );
        let zeta = Tenant::new("zeta", &meridian_auth::TenantRecord::default(), false);
        let mut by_group = DevicesByGroup::new(&vehicles);
        assert_eq!(by_group.keys("North", Some(&zeta)), ["zeta/van"]);
        let read = by_group
            .by_tenant
            .values()
            .flat_map(HashMap::values)
            .flatten();
        assert_eq!(read.count(), 1);
    }
}
