//! Sets or removes the description of one vehicle, from now on or for past times.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::device_name;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_shard::vehicles::{self, Vehicle};

use super::fields::VehicleField;
use super::read::{KeyedVehicle, checked, key_and_region};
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
    check_past(node, scope, &key, correction.as_ref())?;
    let changes = vec![vehicles::change(key.clone(), Some(&vehicle))];
    store::change_with_past(node, scope, changes, correction).await?;
    let vehicle = Arc::new(vehicle);
    Ok(KeyedVehicle { key, vehicle })
}

/// Removes the vehicle of the device with this name. A correction needs no present description.
pub async fn remove(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
    correction: Option<PastCorrection>,
) -> Result<(), VehicleError> {
    catch_up(node).await?;
    let (key, _) = key_and_region(node, scope, device, region).await?;
    let seen = SeenVehicles::read(node, scope, vec![key.clone()]).await?;
    let known = store::all(node);
    let last_earlier = correction
        .as_ref()
        .and(known.earlier(&key).values().next_back());
    let last = known.get(&key).or(last_earlier);
    if !last.is_some_and(|vehicle| seen.has(&key, vehicle)) {
        let device = device.to_owned();
        return Err(VehicleError::Unknown { device });
    }
    check_past(node, scope, &key, correction.as_ref())?;
    let changes = vec![vehicles::change(key, None)];
    Ok(store::change_with_past(node, scope, changes, correction).await?)
}

/// Refuses a correction that reaches into an earlier description of another region.
fn check_past(
    node: &Node,
    scope: &Scope,
    key: &str,
    correction: Option<&PastCorrection>,
) -> Result<(), VehicleError> {
    let Some(past) = correction else {
        return Ok(());
    };
    for (end_ms, then) in store::all(node).earlier(key).range(past.since_ms + 1..) {
        let region = then.region.as_ref();
        if region.is_some_and(|region| !scope.has_region(region)) {
            let device = device_name(key).to_owned();
            return Err(VehicleError::PastInOtherRegion { device });
        }
        if past.until_ms.is_some_and(|until_ms| until_ms <= *end_ms) {
            break;
        }
    }
    Ok(())
}
