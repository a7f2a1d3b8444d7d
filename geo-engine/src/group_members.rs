//! The vehicles of the groups that a fence applies to.
//!
//! A shard does not know the groups of vehicles. The node that takes a fence therefore writes the
//! members of its `vehicle_groups` into the stored Feature, and again when they change. All
//! replicas then judge by the same members, and so does the repair of a past day.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::device_key::{device_name, key_prefix, tenant_in_region};
use crate::fence_error::{FenceError, FenceFault, Result};

/// The member of a stored Feature, beside `properties`, that has the [`GroupMembers`].
pub const GROUP_MEMBERS: &str = "meridian_group_members";

/// Groups, and the devices in them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembers {
    /// Names of the groups.
    pub groups: Vec<String>,
    /// Keys of the devices, sorted.
    pub devices: Vec<String>,
}

impl GroupMembers {
    /// Reads them from a Feature, if it has some.
    pub(crate) fn of_feature(feature: &Map<String, Value>) -> Result<Option<Self>> {
        let Some(value) = feature.get(GROUP_MEMBERS) else {
            return Ok(None);
        };
        let mut members = Self::deserialize(value).map_err(|_| {
            let fault = FenceFault::Expected("no such member: the broker writes it");
            FenceError::new(format!("/{GROUP_MEMBERS}"), fault)
        })?;
        members.devices.sort_unstable();
        Ok(Some(members))
    }

    /// Whether a device is a member, by any form of its key. `device` is its key or its name.
    pub(crate) fn has(&self, region: &str, device: &str) -> bool {
        let name = device_name(device);
        let has_key = |prefix: &str, slash: &str| {
            let wanted = || prefix.bytes().chain(slash.bytes()).chain(name.bytes());
            let found = self
                .devices
                .binary_search_by(|key| key.bytes().cmp(wanted()));
            found.is_ok()
        };
        match key_prefix(device) {
            // A member with only the same name is not the tenant's.
            Some(tenant) if tenant != region => has_key(tenant, "/"),
            _ => {
                has_key("", "")
                    || has_key(region, "/")
                    || tenant_in_region(region).is_some_and(|tenant| has_key(tenant, "/"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::Fence;

    fn fence(members: &[&str], patterns: &[&str]) -> Fence {
        let feature = json!({
            "type": "Feature", "id": "yard", "properties": { "radius_m": 5, "devices": patterns },
            "geometry": { "type": "Point", "coordinates": [25, 60] },
            super::GROUP_MEMBERS: { "groups": ["North"], "devices": members },
        });
        Fence::from_geojson(&feature.to_string(), 1).expect("a fence")
    }

    #[test]
    fn a_fence_of_a_group_concerns_only_its_members() {
        let north = fence(&["van-*", "hel/bus-2", "bus-1", "acme/bus-3"], &[]);
        for (region, device, expected) in [
            ("tku", "bus-1", true),
            ("hel", "bus-2", true),
            ("tku", "bus-2", false),
            ("hel", "van-7", false),
            ("hel", "van-*", true),
            ("acme:hel", "acme/bus-1", false),
            ("acme:hel", "acme/bus-3", true),
            ("acme:hel", "bus-3", true),
            ("bolt:hel", "bolt/bus-3", false),
        ] {
            assert_eq!(north.concerns(region, device), expected, "{device}");
        }
        assert!(!fence(&[], &[]).concerns("hel", "bus-1"));
        assert!(!fence(&["bus-1"], &["van-*"]).concerns("hel", "bus-1"));
    }
}
