//! Decides which vehicles a caller sees: by the region of the device, or by that of the description
//! while the device has sent nothing.

use std::collections::{HashMap, HashSet};

use meridian_auth::{Scope, VisibleRegions};
use meridian_geo_engine::key_prefix;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_shard::vehicles::Vehicle;

/// The regions of a caller, and of some devices.
pub(super) struct SeenVehicles {
    regions: VisibleRegions,
    /// By key; `None` for a device that has sent nothing. Devices of other regions are missing.
    reported: HashMap<String, Option<String>>,
}

impl SeenVehicles {
    /// Reads the regions of the devices with these keys, unless the caller sees all regions.
    pub(super) async fn read(
        node: &Node,
        scope: &Scope,
        mut keys: Vec<String>,
    ) -> Result<Self, QueryFailure> {
        let regions = scope.regions();
        keep_open_cases(node, regions, &mut keys);
        let mut reported = HashMap::new();
        for keys in keys.chunks(ANSWER_DEVICES_MAX) {
            let states = DeviceStates::read_for_rights(node, scope, keys).await?;
            for key in keys.iter().filter(|key| !states.is_hidden(key)) {
                reported.insert(key.clone(), states.view(key).map(|device| device.region));
            }
        }
        let regions = regions.clone();
        Ok(SeenVehicles { regions, reported })
    }

    /// Whether the caller sees the vehicle of the device `key`. False if that key was not read.
    pub(super) fn has(&self, key: &str, vehicle: &Vehicle) -> bool {
        self.regions.names().is_none()
            || self.reported.get(key).is_some_and(|reported| {
                let region = reported.as_ref().or(vehicle.region.as_ref());
                region.is_some_and(|region| self.regions.has(region))
            })
    }

    /// Whether the caller sees an earlier description, which stays in the region where it ended.
    pub(super) fn has_earlier(&self, key: &str, then: &Vehicle) -> bool {
        let region = then.region.as_ref();
        self.has(key, then) && region.is_none_or(|region| self.regions.has(region))
    }

    /// The region to which the device `key` publishes.
    pub(super) fn reported_region(&self, key: &str) -> Option<String> {
        self.reported.get(key)?.clone()
    }
}

/// Keeps the keys for which the region of the device decides. No shard is asked for the devices of
/// a tenant of which the caller sees no region.
fn keep_open_cases(node: &Node, regions: &VisibleRegions, keys: &mut Vec<String>) {
    let Some(names) = regions.names() else {
        return keys.clear();
    };
    let (accounts, rule) = (
        node.broker.auth.cluster(),
        node.cluster.agreed.device_keys(),
    );
    let own: HashSet<&str> = names.iter().filter_map(|name| rule.prefix(name)).collect();
    let is_foreign = |prefix: &str| !own.contains(prefix) && accounts.tenant(prefix).is_some();
    keys.retain(|key| !key_prefix(key).is_some_and(is_foreign));
}
