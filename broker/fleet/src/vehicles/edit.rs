//! Sets or removes the description of one vehicle, from now on or for past times.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_shard::vehicles::{self, Vehicle};

use super::fields::VehicleField;
use super::read::{self, KeyedVehicle, checked, key_and_region};
use super::seen::SeenVehicles;
use super::store::PastCorrection;
use super::{VehicleError, store};

/// The fields that alerts and reports show, and that therefore have a past.
const DATED_FIELDS: [VehicleField; 4] = [
    VehicleField::Name,
    VehicleField::Plate,
    VehicleField::Group,
    VehicleField::Driver,
];

/// Checks the parameters of a correction. `only` has names of fields with commas between them.
pub fn correction(
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    only: Option<&str>,
) -> Result<Option<PastCorrection>, VehicleError> {
    let since_ms = match since_ms {
        Some(since_ms) => since_ms.max(0),
        None if until_ms.is_none() && only.is_none() => return Ok(None),
        None => return Err(VehicleError::NoBeginning),
    };
    for (parameter, ms) in [("since", Some(since_ms)), ("until", until_ms)] {
        if ms > Some(runtime::wall_ms()) {
            return Err(VehicleError::FutureTime { parameter });
        }
    }
    if until_ms.is_some_and(|until_ms| until_ms <= since_ms) {
        return Err(VehicleError::ReversedTimes);
    }
    let named = |name: &str| {
        DATED_FIELDS
            .into_iter()
            .find(|field| field.as_str() == name)
    };
    let fields = match only {
        Some(names) => names.split(',').map(named).collect(),
        None => Some(DATED_FIELDS.to_vec()),
    };
    let fields = fields.ok_or(VehicleError::UndatedField)?;
    Ok(Some(PastCorrection {
        since_ms,
        until_ms,
        fields,
    }))
}

/// Replaces the vehicle of the device with this name. `scope` must cover it before and after.
pub async fn put(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
    values: impl Iterator<Item = (VehicleField, String)>,
    correction: Option<PastCorrection>,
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
    store::change_with_past(node, scope, changes, correction).await?;
    let vehicle = Arc::new(vehicle);
    Ok(KeyedVehicle { key, vehicle })
}

/// Removes the vehicle of the device with this name.
pub async fn remove(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
    correction: Option<PastCorrection>,
) -> Result<(), VehicleError> {
    catch_up(node).await?;
    let found = read::get(node, scope, device, region).await?;
    let changes = vec![vehicles::change(found.key, None)];
    Ok(store::change_with_past(node, scope, changes, correction).await?)
}
