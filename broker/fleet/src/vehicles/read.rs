//! Reads the vehicles that a scope covers.

use std::ops::Range;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_queries::device_list::{is_found_by, is_in_group};
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_queries::selected_keys::keys_of_scope;
use meridian_shard::vehicles::Vehicle;

use super::fields::VehicleField;
use super::implied_region::ImpliedRegions;
use super::seen::SeenVehicles;
use super::{VehicleError, csv_file, store};

/// A vehicle with the key of its device.
pub struct KeyedVehicle {
    pub key: String,
    pub vehicle: Arc<Vehicle>,
}

/// Asks for the first `count` vehicles whose keys follow `after`.
pub struct VehicleSearch {
    /// See [`is_found_by`].
    pub text: String,
    pub group: Option<String>,
    pub after: String,
    pub count: usize,
}

/// The revision of the list. `None` for a scope with regions, whose vehicles also change when
/// devices move.
pub fn revision(node: &Node, scope: &Scope) -> Option<u64> {
    let has_all = scope.regions().names().is_none();
    has_all.then(|| store::all(node).revision())
}

/// The results of a search, by key.
pub async fn list(
    node: &Node,
    scope: &Scope,
    search: VehicleSearch,
) -> Result<Vec<KeyedVehicle>, QueryFailure> {
    let VehicleSearch {
        text,
        group,
        after,
        count,
    } = search;
    let all = store::all(node);
    let (mut found, mut next) = (Vec::new(), Some(after));
    while let Some(after) = next.filter(|_| found.len() < count) {
        let (vehicles, text, group) = (all.clone(), text.clone(), group.clone());
        let own = keys_of_scope(node, scope);
        let search = move || {
            let matching = vehicles.among(&own, &after).filter(|(key, vehicle)| {
                is_in_group(group.as_deref(), Some(vehicle))
                    && is_found_by(&text, device_name(key), Some(vehicle))
            });
            let keys = matching.map(|(key, _)| key.to_owned());
            Vec::from_iter(keys.take(ANSWER_DEVICES_MAX))
        };
        let mut keys = runtime::blocking(search).await;
        next = keys.get(ANSWER_DEVICES_MAX - 1).cloned();
        let seen = SeenVehicles::read(node, scope, keys.clone()).await?;
        keys.retain(|key| all.get(key).is_some_and(|vehicle| seen.has(key, vehicle)));
        found.extend(keys);
    }
    let with_vehicle = |key: String| {
        let vehicle = Arc::clone(all.get(&key)?);
        Some(KeyedVehicle { key, vehicle })
    };
    found.truncate(count);
    Ok(found.into_iter().filter_map(with_vehicle).collect())
}

/// The vehicle of the device with this name.
pub async fn get(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
) -> Result<KeyedVehicle, VehicleError> {
    let (key, _) = key_and_region(node, scope, device, region).await?;
    let seen = SeenVehicles::read(node, scope, vec![key.clone()]).await?;
    let found = store::all(node).get(&key).cloned();
    match found.filter(|vehicle| seen.has(&key, vehicle)) {
        Some(vehicle) => Ok(KeyedVehicle { key, vehicle }),
        None => Err(VehicleError::Unknown {
            device: device.to_owned(),
        }),
    }
}

/// The earlier descriptions of the device with this name and their times, oldest first.
pub async fn earlier(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
) -> Result<Vec<(Range<i64>, Arc<Vehicle>)>, VehicleError> {
    let (key, _) = key_and_region(node, scope, device, region).await?;
    let seen = SeenVehicles::read(node, scope, vec![key.clone()]).await?;
    let (mut found, mut since_ms) = (Vec::new(), 0);
    for (&until_ms, vehicle) in store::all(node).earlier(&key) {
        if seen.has_earlier(&key, vehicle) {
            found.push((since_ms..until_ms, Arc::clone(vehicle)));
        }
        since_ms = until_ms;
    }
    Ok(found)
}

/// The vehicle of a device that a scope has yielded.
pub fn of_device(node: &Node, key: &str, device: &DeviceView) -> Option<Arc<Vehicle>> {
    node.vehicles().of(&device.region, device_name(key))
}

/// All vehicles as a CSV file.
pub async fn export(node: &Node, scope: &Scope, separator: u8) -> Result<Vec<u8>, VehicleError> {
    let all = store::all(node);
    let (vehicles, own) = (all.clone(), keys_of_scope(node, scope));
    let keys = move || Vec::from_iter(vehicles.among(&own, "").map(|(key, _)| key.to_owned()));
    let keys = runtime::blocking(keys).await;
    let devices = SeenVehicles::read(node, scope, keys).await?;
    let own = keys_of_scope(node, scope);
    let write = move || {
        let seen = all.among(&own, "");
        let seen = seen.filter(|(key, vehicle)| devices.has(key, vehicle));
        csv_file::write(
            seen.map(|(key, vehicle)| (device_name(key), vehicle)),
            separator,
        )
    };
    Ok(runtime::blocking(write).await?)
}

/// The key of the device that a request names, and its region, given or implied.
pub(super) async fn key_and_region(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
) -> Result<(String, Option<String>), VehicleError> {
    let device = checked(VehicleField::Device, device, "device".to_owned())?.unwrap_or_default();
    let region = region.unwrap_or_default();
    let mut region = checked(VehicleField::Region, region, "region".to_owned())?;
    if region.is_none() {
        let implied = ImpliedRegions::new(node, scope);
        let devices = SeenVehicles::read(node, scope, implied.keys_of(&device)).await?;
        region = implied.of(&device, &devices);
    }
    let keys = node.cluster.agreed.device_keys();
    if keys.by_region && region.is_none() {
        return Err(VehicleError::NoRegion);
    }
    let key = keys.key(region.as_deref().unwrap_or_default(), &device);
    Ok((key.into_owned(), region))
}

/// The value of a field as it is stored. `place` names it in the request.
pub(super) fn checked(
    field: VehicleField,
    text: &str,
    place: String,
) -> Result<Option<String>, VehicleError> {
    let refuse = |fault| VehicleError::Value {
        field,
        fault,
        place,
    };
    field.read(text).map_err(refuse)
}
