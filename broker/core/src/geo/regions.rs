//! The region of a device whose topic or app does not name one.

use std::cmp::Reverse;

use meridian_geo_engine::glob_matches;

/// Regions by device id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRegions {
    /// Patterns of device ids with their regions, the longest pattern first.
    by_device: Vec<(String, String)>,
    others: String,
}

impl DeviceRegions {
    /// `by_device` has patterns, in which `*` stands for any characters, with their regions.
    /// `others` is the region of devices that no pattern matches.
    #[must_use]
    pub fn new(mut by_device: Vec<(String, String)>, others: String) -> Self {
        by_device.sort_by_key(|(pattern, _)| Reverse(pattern.len()));
        DeviceRegions { by_device, others }
    }

    /// The region of `device`. `named` is the region that its id names by `sharding.client_region`,
    /// if there is one.
    #[must_use]
    pub fn of<'a>(&'a self, device: &str, named: Option<&'a str>) -> &'a str {
        self.listed(device).or(named).unwrap_or(&self.others)
    }

    /// The region of the longest pattern that matches `device`.
    pub(crate) fn listed(&self, device: &str) -> Option<&str> {
        let mut by_device = self.by_device.iter();
        let listed = by_device.find(|(pattern, _)| glob_matches(pattern, device));
        listed.map(|(_, region)| region.as_str())
    }
}

impl Default for DeviceRegions {
    fn default() -> Self {
        DeviceRegions::new(Vec::new(), "default".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pattern_gives_the_region_and_other_devices_have_a_common_one() {
        let pair = |(pattern, region): (&str, &str)| (pattern.to_owned(), region.to_owned());
        let by_device = [("bus-*", "hel"), ("*", "any"), ("bus-9*", "oulu")].map(pair);
        let regions = DeviceRegions::new(by_device.to_vec(), "x".to_owned());
        for (device, region) in [("bus-1", "hel"), ("bus-91", "oulu"), ("truck", "any")] {
            assert_eq!(regions.of(device, Some("named")), region, "{device}");
        }
        let regions = DeviceRegions::new(by_device[..1].to_vec(), "x".to_owned());
        assert_eq!(regions.of("us-east.truck", Some("us-east")), "us-east");
        assert_eq!(regions.of("truck", None), "x");
    }
}
