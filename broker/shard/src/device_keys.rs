//! Decides which names in which regions are one device, by giving each device a key.

use std::borrow::Cow;

use meridian_geo_engine::{KeySelection, tenant_in_region};

use crate::log;

/// The rule that makes the key of a device from its region and its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceKeys {
    /// See `Settings.devices_by_region`.
    pub by_region: bool,
    /// See `Settings.devices_by_tenant`.
    pub by_tenant: bool,
}

impl DeviceKeys {
    /// `geo.device_scope = "cluster"`, without tenants.
    pub const BY_NAME: Self = DeviceKeys {
        by_region: false,
        by_tenant: false,
    };
    /// `geo.device_scope = "region"`, without tenants.
    pub const BY_REGION: Self = DeviceKeys {
        by_region: true,
        by_tenant: false,
    };

    /// The rule of a shard with these settings.
    #[must_use]
    pub fn of(settings: &log::Settings) -> Self {
        DeviceKeys {
            by_region: settings.devices_by_region,
            by_tenant: settings.devices_by_tenant,
        }
    }

    /// The key of a device.
    #[must_use]
    pub fn key<'a>(self, region: &str, device: &'a str) -> Cow<'a, str> {
        match self.prefix(region) {
            Some(prefix) => Cow::Owned([prefix, "/", device].concat()),
            None => Cow::Borrowed(device),
        }
    }

    /// The text before the `/` in the keys of the devices in `region`: its tenant, or the region.
    #[must_use]
    pub fn prefix(self, region: &str) -> Option<&str> {
        self.tenant(region).or(self.by_region.then_some(region))
    }

    /// The keys that the devices in these regions can have; `None` stands for all regions. Outside
    /// the regions `TENANT:…`, data can still have the key of the other `geo.device_scope`.
    pub fn selection<'a>(
        self,
        regions: Option<impl IntoIterator<Item = &'a String>>,
    ) -> KeySelection {
        let Some(regions) = regions else {
            return KeySelection::ALL;
        };
        let regions = Vec::from_iter(regions.into_iter().map(String::as_str));
        let has_names = regions.iter().any(|region| self.tenant(region).is_none());
        let prefixes = regions
            .into_iter()
            .map(|region| self.tenant(region).unwrap_or(region));
        KeySelection::new(prefixes, has_names)
    }

    /// Whether the key of a device in `region` is more than its name.
    #[must_use]
    pub fn has_prefix(self, region: &str) -> bool {
        self.prefix(region).is_some()
    }

    /// Whether the key of every device is its name.
    #[must_use]
    pub fn are_names(self) -> bool {
        self == Self::BY_NAME
    }

    /// The tenant in the name of `region`, if such names count.
    #[must_use]
    pub fn tenant(self, region: &str) -> Option<&str> {
        self.by_tenant.then(|| tenant_in_region(region)).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_regions_of_a_tenant_share_their_keys() {
        let keys = |by_region, by_tenant| {
            let keys = DeviceKeys {
                by_region,
                by_tenant,
            };
            ["hel", "acme:hel", "acme:tku", "A:1"].map(|region| keys.key(region, "bus"))
        };
        assert_eq!(keys(false, false), ["bus"; 4]);
        assert_eq!(keys(false, true), ["bus", "acme/bus", "acme/bus", "bus"]);
        assert_eq!(
            keys(true, false),
            ["hel/bus", "acme:hel/bus", "acme:tku/bus", "A:1/bus"]
        );
        assert_eq!(
            keys(true, true),
            ["hel/bus", "acme/bus", "acme/bus", "A:1/bus"]
        );
    }
}
