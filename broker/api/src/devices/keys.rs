//! Finds the key of the device that a request names, among the regions that its caller sees.

use std::collections::BTreeSet;

use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::DeviceKeys;

use super::unknown;
use crate::device_states::DeviceStates;
use crate::located;
use crate::questions::QueryFailure;

/// Finds keys for one caller.
pub(super) struct KeySearch<'a> {
    keys: DeviceKeys,
    seen: &'a VisibleRegions,
    /// The region that the request names.
    region: Option<&'a str>,
    /// The regions in which a device is looked for; `None` if its key is its name.
    regions: Option<BTreeSet<String>>,
}

impl<'a> KeySearch<'a> {
    /// `seen`: the regions that the caller sees.
    pub(super) async fn new(
        node: &Node,
        seen: &'a VisibleRegions,
        region: Option<&'a str>,
    ) -> Result<Self, QueryFailure> {
        let keys = node.cluster.agreed.device_keys();
        let regions = match (region, seen.names()) {
            _ if keys.are_names() => None,
            (Some(region), _) => Some(BTreeSet::from([region.to_owned()])),
            (None, Some(names)) => Some(names.clone()),
            (None, None) if keys.by_region => Some(located::regions(node).await?),
            (None, None) => None,
        };
        Ok(KeySearch {
            keys,
            seen,
            region,
            regions,
        })
    }

    /// The keys that a device with this name can have.
    pub(super) fn possible(&self, device: &str) -> Vec<String> {
        let Some(regions) = &self.regions else {
            return vec![device.to_owned()];
        };
        let in_region = |region: &String| self.keys.key(region, device).into_owned();
        Vec::from_iter(BTreeSet::from_iter(regions.iter().map(in_region)))
    }

    /// The result of [`KeySearch::key`], unless it depends on the devices that exist.
    pub(super) fn by_name_alone(&self, device: &str) -> Option<Result<String, HttpProblem>> {
        let is_hidden = self.region.is_some_and(|region| !self.seen.has(region));
        // No name has a `/`. With one, it would be the key of a tenant's device.
        if self.keys.by_tenant && (device.contains('/') || is_hidden) {
            return Some(Err(unknown(device)));
        }
        // The provider's requests reach no device of a tenant by accident, also not after a
        // deletion.
        let is_certain = |key: &String| self.region.is_some() || key == device;
        self.possible(device).into_iter().find(is_certain).map(Ok)
    }

    /// The key of the device with this name. `states` has its [possible](KeySearch::possible) keys.
    pub(super) fn key(&self, device: &str, states: &DeviceStates) -> Result<String, HttpProblem> {
        if let Some(key) = self.by_name_alone(device) {
            return key;
        }
        let with_region = |key: &String| {
            let view = states
                .view(key)
                .filter(|view| self.seen.has(&view.region))?;
            Some((view.region, key.clone()))
        };
        let possible = self.possible(device);
        let mut found: Vec<(String, String)> = possible.iter().filter_map(with_region).collect();
        found.sort_unstable();
        match (&found[..], &possible[..]) {
            ([(_, key)], _) => Ok(key.clone()),
            // The history may have the device. The regions of a tenant leave only one key for it.
            ([], [key]) if self.keys.by_tenant && self.seen.names().is_some() => Ok(key.clone()),
            ([], _) => Err(unknown(device)),
            (several, _) => {
                let regions: Vec<&str> = several.iter().map(|(region, _)| &**region).collect();
                let regions = regions.join(", ");
                let detail = format!("is required: {device} exists in the regions {regions}");
                Err(HttpProblem::invalid("region", detail))
            }
        }
    }
}
