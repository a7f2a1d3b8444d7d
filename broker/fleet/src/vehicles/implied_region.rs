//! The region of a device of a tenant, for a request or a line of a file that names none.

use std::collections::BTreeSet;

use meridian_auth::{Scope, VisibleRegions};
use meridian_node::node::Node;
use meridian_shard::vehicles::Vehicles;

use super::seen::SeenVehicles;
use super::store;

/// Finds regions for one caller.
pub(super) struct ImpliedRegions<'a> {
    node: &'a Node,
    seen: &'a VisibleRegions,
    vehicles: Vehicles,
    /// One region for each key that a name can have. Empty unless all regions belong to tenants.
    candidates: Vec<&'a str>,
}

impl<'a> ImpliedRegions<'a> {
    pub(super) fn new(node: &'a Node, scope: &'a Scope) -> Self {
        let seen = scope.regions();
        let (accounts, keys) = (
            node.broker.auth.cluster(),
            node.cluster.agreed.device_keys(),
        );
        let names = seen.names().into_iter().flatten();
        let mut candidates: Vec<&str> = names.map(String::as_str).collect();
        let has_tenant = |region: &&str| accounts.tenant_of_region(region).is_some();
        let (are_of_tenants, mut prefixes) = (candidates.iter().all(has_tenant), BTreeSet::new());
        candidates.retain(|&region| are_of_tenants && prefixes.insert(keys.prefix(region)));
        ImpliedRegions {
            node,
            seen,
            vehicles: store::all(node),
            candidates,
        }
    }

    /// Whether any device can get a region.
    pub(super) fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// The keys that a device with this name can have.
    pub(super) fn keys_of(&self, device: &str) -> Vec<String> {
        let keys = self.node.cluster.agreed.device_keys();
        let in_region = |region: &&str| keys.key(region, device).into_owned();
        self.candidates.iter().map(in_region).collect()
    }

    /// The only region of the caller, or else that of its only vehicle or device with this name.
    /// `devices` has its [keys](ImpliedRegions::keys_of).
    pub(super) fn of(&self, device: &str, devices: &SeenVehicles) -> Option<String> {
        let keys = self.node.cluster.agreed.device_keys();
        let mut found = self.candidates.iter().filter_map(|candidate| {
            let key = keys.key(candidate, device);
            let is_seen = |region: &String| self.seen.has(region);
            let described = self.vehicles.get(&key).and_then(|one| one.region.clone());
            let reported = || devices.reported_region(&key);
            described.filter(is_seen).or_else(reported).filter(is_seen)
        });
        match (found.next(), found.next()) {
            (None, _) if self.seen.names()?.len() == 1 => {
                self.candidates.first().map(|only| (*only).to_owned())
            }
            (Some(region), None) => Some(region),
            _ => None,
        }
    }
}
