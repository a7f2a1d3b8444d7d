//! Finds the key of the device that a request names, among the regions that its caller sees.

use std::collections::BTreeSet;

use meridian_auth::{Scope, Tenant, VisibleRegions};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_node::node::Node;
use meridian_shard::DeviceKeys;

use crate::device_states::DeviceStates;
use crate::located;
use crate::questions::QueryFailure;

/// Why a name does not lead to one device.
#[derive(Debug, thiserror::Error)]
pub enum DeviceKeyError {
    #[error("no device \"{0}\"")]
    Unknown(String),
    /// The text continues the name of the parameter `region`.
    #[error("is required: {device} exists in the regions {}", regions.join(", "))]
    InSeveralRegions {
        device: String,
        regions: Vec<String>,
    },
}

impl OperationError for DeviceKeyError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Unknown(_) => OperationErrorKind::NotFound,
            Self::InSeveralRegions { .. } => OperationErrorKind::Invalid,
        }
    }

    fn field(&self) -> Option<&str> {
        matches!(self, Self::InSeveralRegions { .. }).then_some("region")
    }
}

/// Finds keys for one caller.
pub struct KeySearch<'a> {
    keys: DeviceKeys,
    seen: &'a VisibleRegions,
    /// The region that the request names.
    region: Option<&'a str>,
    /// The regions in which a device is looked for; `None` if its key is its name.
    regions: Option<BTreeSet<String>>,
}

impl<'a> KeySearch<'a> {
    pub async fn new(
        node: &Node,
        scope: &'a Scope,
        region: Option<&'a str>,
    ) -> Result<Self, QueryFailure> {
        let seen = scope.regions();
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
    pub fn possible(&self, device: &str) -> Vec<String> {
        let Some(regions) = &self.regions else {
            return vec![device.to_owned()];
        };
        let in_region = |region: &String| self.keys.key(region, device).into_owned();
        Vec::from_iter(BTreeSet::from_iter(regions.iter().map(in_region)))
    }

    /// The result of [`KeySearch::key`], unless it depends on the devices that exist.
    pub fn by_name_alone(&self, device: &str) -> Option<Result<String, DeviceKeyError>> {
        let is_hidden = self.region.is_some_and(|region| !self.seen.has(region));
        // No name has a `/`. With one, it would be the key of a tenant's device.
        if self.keys.by_tenant && (device.contains('/') || is_hidden) {
            return Some(Err(DeviceKeyError::Unknown(device.to_owned())));
        }
        // The provider's requests reach no device of a tenant by accident, also not after a
        // deletion.
        let is_certain = |key: &String| self.region.is_some() || key == device;
        self.possible(device).into_iter().find(is_certain).map(Ok)
    }

    /// The key of the device with this name. `states` has its [possible](KeySearch::possible) keys.
    pub fn key(&self, device: &str, states: &DeviceStates) -> Result<String, DeviceKeyError> {
        if let Some(key) = self.by_name_alone(device) {
            return key;
        }
        let with_region = |key: &String| {
            let view = states.view(key)?;
            Some((view.region, key.clone()))
        };
        let possible = self.possible(device);
        let mut found: Vec<(String, String)> = possible.iter().filter_map(with_region).collect();
        found.sort_unstable();
        match (&found[..], &possible[..]) {
            ([(_, key)], _) => Ok(key.clone()),
            // The history may have the device. The regions of a tenant leave only one key for it.
            ([], [key]) if self.keys.by_tenant && self.seen.names().is_some() => Ok(key.clone()),
            ([], _) => Err(DeviceKeyError::Unknown(device.to_owned())),
            (several, _) => Err(DeviceKeyError::InSeveralRegions {
                device: device.to_owned(),
                regions: several.iter().map(|(region, _)| region.clone()).collect(),
            }),
        }
    }
}

/// Whether the device with this key is one of `tenant`.
pub fn has_device(tenant: &Tenant, key: &str) -> bool {
    let prefix = key.split_once('/').map(|(prefix, _)| prefix);
    prefix.is_some_and(|prefix| prefix == &*tenant.name || tenant.has_region(prefix))
}
