//! Sets or removes the description of one vehicle.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_shard::vehicles::{self, Vehicle};

use super::fields::VehicleField;
use super::read::{self, KeyedVehicle, checked, key_and_region};
use super::seen::SeenVehicles;
use super::{VehicleError, store};

/// Replaces the vehicle of the device with this name. `scope` must cover it before and after.
pub async fn put(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
    values: impl Iterator<Item = (VehicleField, String)>,
) -> Result<KeyedVehicle, VehicleError> {
    let (key, region) = key_and_region(node, scope, device, region).await?;
    let mut vehicle = Vehicle::default();
    for (field, text) in values {
        let value = checked(field, &text, format!("/{}", field.as_str()))?;
        if let Some(place) = field.in_vehicle(&mut vehicle) {
            *place = value;
        }
    }
    catch_up(node).await?;
    let seen = SeenVehicles::read(node, scope, vec![key.clone()]).await?;
    let former = store::all(node).get(&key).cloned();
    vehicle.region = region.or_else(|| former.as_ref()?.region.clone());
    let is_seen = |vehicle: &Vehicle| seen.has(&key, vehicle);
    if !former.as_deref().is_none_or(is_seen) || !is_seen(&vehicle) {
        let device = device.to_owned();
        return Err(VehicleError::OtherRegion { device });
    }
    let changes = vec![vehicles::change(key.clone(), Some(&vehicle))];
    store::change(node, scope, changes).await?;
    let vehicle = Arc::new(vehicle);
    Ok(KeyedVehicle { key, vehicle })
}

/// Removes the vehicle of the device with this name.
pub async fn remove(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
) -> Result<(), VehicleError> {
    catch_up(node).await?;
    let found = read::get(node, scope, device, region).await?;
    Ok(store::change(node, scope, vec![vehicles::change(found.key, None)]).await?)
}
