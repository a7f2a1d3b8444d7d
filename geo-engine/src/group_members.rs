//! The vehicles of the groups that a fence applies to.
//!
//! A shard does not know the groups of vehicles. The node that takes a fence therefore writes the
//! members of its `vehicle_groups` into the stored Feature, and again when they change. All
//! replicas then judge by the same members, and so does the repair of a past day.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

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

    /// Whether a device is a member, by either form of its key.
    pub(crate) fn has(&self, region: &str, device: &str) -> bool {
        let in_region = || region.bytes().chain(*b"/").chain(device.bytes());
        let by_name = self
            .devices
            .binary_search_by(|key| key.as_str().cmp(device));
        by_name.is_ok()
            || (self.devices)
                .binary_search_by(|key| key.bytes().cmp(in_region()))
                .is_ok()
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
        let north = fence(&["van-*", "hel/bus-2", "bus-1"], &[]);
        for (region, device, expected) in [
            ("tku", "bus-1", true),
            ("hel", "bus-2", true),
            ("tku", "bus-2", false),
            ("hel", "van-7", false),
            ("hel", "van-*", true),
        ] {
            assert_eq!(north.concerns(region, device), expected, "{device}");
        }
        assert!(!fence(&[], &[]).concerns("hel", "bus-1"));
        assert!(!fence(&["bus-1"], &["van-*"]).concerns("hel", "bus-1"));
    }
}
