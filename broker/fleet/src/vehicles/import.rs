//! Adds or changes the vehicles of a CSV file: all of them, or none.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use utoipa::ToSchema;

use super::VehicleError;
use super::csv_file::{self, LineMistake, VehicleFile};
use super::fields::{VehicleFault, VehicleField};
use super::implied_region::ImpliedRegions;
use super::seen::SeenVehicles;
use super::store::{self, VEHICLES_MAX};

/// The result of an import.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ImportedVehicles {
    pub added: usize,
    pub changed: usize,
    unchanged: usize,
    /// Titles of the columns that are no field of a vehicle.
    ignored_columns: Vec<String>,
}

/// Imports a file. `scope` must cover each of its vehicles before and after.
pub async fn import_file(
    node: &Arc<Node>,
    scope: &Scope,
    bytes: impl AsRef<[u8]> + Send + 'static,
) -> Result<ImportedVehicles, VehicleError> {
    catch_up(node).await?;
    let read = {
        let (node, scope) = (Arc::clone(node), scope.clone());
        move || {
            let file = csv_file::read(bytes.as_ref(), VEHICLES_MAX + 1);
            let is_whole = file.rows.len() <= VEHICLES_MAX;
            is_whole.then(|| (possible_keys(&node, &scope, &file), file))
        }
    };
    let (keys, file) = runtime::blocking(read)
        .await
        .ok_or(VehicleError::FileTooLong)?;
    let seen = SeenVehicles::read(node, scope, keys).await?;
    let planned = {
        let (node, scope) = (Arc::clone(node), scope.clone());
        runtime::blocking(move || plan(&node, &scope, &seen, file))
    };
    let (changes, result) = planned.await.map_err(VehicleError::Mistakes)?;
    if !changes.is_empty() {
        store::change(node, scope, changes).await?;
    }
    Ok(result)
}

/// The keys that the devices of a file can have.
fn possible_keys(node: &Node, scope: &Scope, file: &VehicleFile) -> Vec<String> {
    let (rule, mut keys) = (node.cluster.agreed.device_keys(), Vec::new());
    let implied = ImpliedRegions::new(node, scope);
    for row in &file.rows {
        let region = row.values.region.as_deref();
        keys.push((rule.key(region.unwrap_or_default(), &row.device)).into_owned());
        if region.is_none() {
            keys.extend(implied.keys_of(&row.device));
        }
    }
    keys
}

/// The changes that a file makes, or all its mistakes. `seen` has its [`possible_keys`].
fn plan(
    node: &Node,
    scope: &Scope,
    seen: &SeenVehicles,
    file: VehicleFile,
) -> Result<(Vec<log::VehicleChange>, ImportedVehicles), Vec<LineMistake>> {
    let (known, keys) = (store::all(node), node.cluster.agreed.device_keys());
    let (mut mistakes, mut changes) = (file.mistakes, Vec::new());
    let mut result = ImportedVehicles {
        ignored_columns: file.ignored,
        ..ImportedVehicles::default()
    };
    let mut lines: HashMap<String, usize> = HashMap::new();
    let implied = ImpliedRegions::new(node, scope);
    for mut row in file.rows {
        row.values.region = row.values.region.or_else(|| implied.of(&row.device, seen));
        let (line, device) = (row.line, &row.device);
        let mut refuse = |field, value: &str, fault| {
            mistakes.push(LineMistake::new(line, Some(field), value, fault));
        };
        let region = row.values.region.as_deref().unwrap_or_default();
        if keys.by_region && region.is_empty() {
            refuse(VehicleField::Region, "", VehicleFault::Empty);
            continue;
        }
        let key = keys.key(region, device).into_owned();
        let first_line = *lines.entry(key.clone()).or_insert(line);
        let former = known.get(&key).map(|vehicle| &**vehicle);
        let mut vehicle = former.cloned().unwrap_or_default();
        // The file may have no column for it.
        vehicle.region = row.values.region.clone().or(vehicle.region);
        for (_, field) in &file.columns {
            let places = (
                field.in_vehicle(&mut vehicle),
                field.in_vehicle(&mut row.values),
            );
            if let (Some(place), Some(value)) = places {
                *place = value.take();
            }
        }
        let is_seen = |vehicle: &Vehicle| seen.has(&key, vehicle);
        if first_line != line {
            refuse(
                VehicleField::Device,
                device,
                VehicleFault::Repeated { first_line },
            );
        } else if !former.is_none_or(is_seen) || !is_seen(&vehicle) {
            refuse(VehicleField::Device, device, VehicleFault::OtherRegion);
        } else if former == Some(&vehicle) {
            result.unchanged += 1;
        } else {
            result.added += usize::from(former.is_none());
            result.changed += usize::from(former.is_some());
            changes.push(vehicles::change(key, Some(&vehicle)));
        }
    }
    match mistakes.is_empty() {
        true => Ok((changes, result)),
        false => Err(mistakes),
    }
}
