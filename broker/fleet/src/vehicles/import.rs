//! Adds or changes the vehicles of a file: all of them, or none.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use utoipa::ToSchema;

use super::VehicleError;
use super::doubts::{KnownFleet, ids_to_look_up};
use super::fields::{VehicleFault, VehicleField};
use super::file_rows::{VEHICLE_FILE, VehicleFile};
use super::implied_region::ImpliedRegions;
use super::read::{self, VehicleSearch};
use super::seen::SeenVehicles;
use super::store::{self, VEHICLES_MAX};
use crate::spreadsheet::{FileChoices, FilePreview, Spreadsheet};

/// The result of an import.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ImportedVehicles {
    pub added: usize,
    pub changed: usize,
    unchanged: usize,
    /// Titles of the columns that are no field of a vehicle.
    ignored_columns: Vec<String>,
    /// With `dry_run`: the devices of the file that have sent a position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    known_devices: Option<usize>,
    /// With `dry_run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    preview: Option<FilePreview>,
}

/// Imports a file, or with `is_trial` returns its preview. `scope` must cover each of its vehicles
/// before and after.
pub async fn import_file(
    node: &Arc<Node>,
    scope: &Scope,
    bytes: impl AsRef<[u8]> + Send + 'static,
    choices: FileChoices,
    is_trial: bool,
) -> Result<ImportedVehicles, VehicleError> {
    catch_up(node).await?;
    let sheet = Spreadsheet::read(bytes, &VEHICLE_FILE, choices.clone()).await;
    let file = with_regions(node, scope, sheet.ok_or(VehicleError::FileTooLong)?).await?;
    let rule = node.cluster.agreed.device_keys();
    let listed = runtime::blocking(move || {
        let mut keys = Vec::new();
        for row in &file.rows {
            let region = row.values.region.as_deref().unwrap_or_default();
            keys.extend(
                ids_to_look_up(row)
                    .iter()
                    .map(|id| rule.key(region, id).into_owned()),
            );
            keys.extend(is_trial.then(|| row.key(&rule)));
        }
        (keys, file)
    });
    let (keys, mut file) = listed.await;
    let fleet = known_fleet(node, scope, &keys).await?;
    let settled = runtime::blocking(move || {
        fleet.settle(&mut file, &choices);
        let keys = Vec::from_iter(file.rows.iter().map(|row| row.key(&fleet.keys)));
        let reporting = keys.iter().filter(|key| fleet.reporting.contains(*key));
        (reporting.count(), keys, file)
    });
    let (known_devices, keys, file) = settled.await;
    let seen = SeenVehicles::read(node, scope, keys).await?;
    let planner = Arc::clone(node);
    let (changes, mut result, preview) =
        runtime::blocking(move || plan(&planner, &seen, file)).await;
    if is_trial {
        (result.known_devices, result.preview) = (Some(known_devices), Some(preview.finished()));
        return Ok(result);
    }
    if !preview.mistakes.is_empty() {
        return Err(VehicleError::Mistakes(preview.mistakes));
    }
    if !changes.is_empty() {
        store::change(node, scope, changes).await?;
    }
    Ok(result)
}

/// The vehicles of a sheet. A row without a region gets the implied one.
async fn with_regions(
    node: &Arc<Node>,
    scope: &Scope,
    sheet: Spreadsheet,
) -> Result<VehicleFile, QueryFailure> {
    let read = {
        let (node, scope) = (Arc::clone(node), scope.clone());
        runtime::blocking(move || {
            let (file, implied) = (VehicleFile::of(sheet), ImpliedRegions::new(&node, &scope));
            let open = file.rows.iter().filter(|row| row.values.region.is_none());
            (
                Vec::from_iter(open.flat_map(|row| implied.keys_of(&row.device))),
                file,
            )
        })
    };
    let (keys, mut file) = read.await;
    let seen = SeenVehicles::read(node, scope, keys).await?;
    let (node, scope) = (Arc::clone(node), scope.clone());
    let completed = runtime::blocking(move || {
        let implied = ImpliedRegions::new(&node, &scope);
        for row in file
            .rows
            .iter_mut()
            .filter(|row| row.values.region.is_none())
        {
            row.values.region = implied.of(&row.device, &seen);
        }
        file
    });
    Ok(completed.await)
}

/// All vehicles of the scope, and its devices among `keys`.
async fn known_fleet(
    node: &Node,
    scope: &Scope,
    keys: &[String],
) -> Result<KnownFleet, QueryFailure> {
    let mut reporting = HashSet::new();
    for keys in keys.chunks(ANSWER_DEVICES_MAX) {
        let states = DeviceStates::read_for_rights(node, scope, keys).await?;
        reporting.extend(
            keys.iter()
                .filter(|key| states.view(key).is_some())
                .cloned(),
        );
    }
    let all = VehicleSearch {
        text: String::new(),
        group: None,
        after: String::new(),
        count: VEHICLES_MAX,
    };
    Ok(KnownFleet {
        vehicles: read::list(node, scope, all).await?,
        keys: node.cluster.agreed.device_keys(),
        reporting,
    })
}

/// The changes that a file makes if its preview has no mistakes. `seen` has the keys of its rows.
fn plan(
    node: &Node,
    seen: &SeenVehicles,
    file: VehicleFile,
) -> (Vec<log::VehicleChange>, ImportedVehicles, FilePreview) {
    let (known, keys) = (store::all(node), node.cluster.agreed.device_keys());
    let (mut preview, mut changes) = (file.preview, Vec::new());
    let mut result = ImportedVehicles {
        ignored_columns: preview.ignored(),
        ..ImportedVehicles::default()
    };
    let mut lines: HashMap<String, usize> = HashMap::new();
    for mut row in file.rows {
        let (line, device) = (row.line, &row.device);
        let mut refuse = |field: VehicleField, value: &str, fault: VehicleFault| {
            preview.refuse(line, Some((field.as_str(), value)), fault);
        };
        let region = row.values.region.as_deref().unwrap_or_default();
        if keys.by_region && region.is_empty() {
            refuse(VehicleField::Region, "", VehicleFault::Empty);
            continue;
        }
        let key = row.key(&keys);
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
    (changes, result, preview)
}
