//! Adds or changes the vehicles of a file: all of them, or none.
//!
//! The rows stay packed. Each step unpacks one block of them at a time.

use std::collections::HashSet;

use meridian_auth::Scope;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure};
use meridian_raft::long_work;
use meridian_shard::log;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use utoipa::ToSchema;

use super::VehicleError;
use super::doubts::{KnownFleet, ids_to_look_up};
use super::fields::{VehicleFault, VehicleField};
use super::file_rows::{VEHICLE_FILE, VehicleFile, VehicleRow};
use super::implied_region::ImpliedRegions;
use super::read::{self, VehicleSearch};
use super::seen::SeenVehicles;
use super::store::{self, VEHICLES_MAX};
use crate::spreadsheet::{FileChoices, FilePreview, RepeatedKeys, RowBlock, Spreadsheet};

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

/// An import that is checked, and not yet stored.
pub struct PlannedImport {
    result: ImportedVehicles,
    /// Empty for a trial.
    changes: Vec<log::VehicleChange>,
}

impl PlannedImport {
    pub fn changes(&self) -> &[log::VehicleChange] {
        &self.changes
    }

    pub async fn store(self, node: &Node, scope: &Scope) -> Result<ImportedVehicles, VehicleError> {
        if !self.changes.is_empty() {
            store::change(node, scope, self.changes).await?;
        }
        Ok(self.result)
    }
}

/// Checks a file. With `is_trial`, the result has its preview instead of changes. `scope` must
/// cover each of its vehicles before and after.
pub async fn plan_import(
    node: &Node,
    scope: &Scope,
    bytes: impl AsRef<[u8]> + Send + 'static,
    choices: FileChoices,
    is_trial: bool,
) -> Result<PlannedImport, VehicleError> {
    catch_up(node).await?;
    let sheet = Spreadsheet::read(bytes, &VEHICLE_FILE, choices.clone()).await;
    let sheet = sheet.ok_or(VehicleError::FileTooLong)?;
    let mut file = aside(|| VehicleFile::of(sheet));
    add_regions(node, scope, &mut file).await?;
    let fleet = known_fleet(node, scope, &file).await?;
    let rule = fleet.keys;
    let repeated = aside(|| {
        fleet.settle(&mut file, &choices);
        drop(fleet);
        RepeatedKeys::among(file.packed.count(), file.rows().map(|row| row.key(&rule)))
    });
    let mut planner = RowPlanner {
        columns: file.columns,
        preview: file.preview,
        repeated,
        result: ImportedVehicles::default(),
        changes: (!is_trial).then(|| Vec::with_capacity(file.packed.count())),
    };
    let mut known_devices = 0;
    for block in file.packed.blocks {
        let keys = keys_in(&block, |row| vec![row.key(&rule)]).await;
        if is_trial {
            known_devices += reporting(node, scope, &keys).await?.len();
        }
        let seen = SeenVehicles::read(node, scope, keys).await?;
        planner.add(node, &seen, &block);
    }
    let (mut result, preview) = (planner.result, planner.preview);
    result.ignored_columns = preview.ignored();
    if is_trial {
        (result.known_devices, result.preview) = (Some(known_devices), Some(preview.finished()));
    } else if !preview.mistakes.is_empty() {
        return Err(VehicleError::Mistakes(preview.mistakes));
    }
    let changes = planner.changes.unwrap_or_default();
    Ok(PlannedImport { result, changes })
}

/// Works on all rows without holding up other tasks.
fn aside<T>(work: impl FnOnce() -> T) -> T {
    long_work(usize::MAX, work)
}

/// Begins the work on a block, which is short. Other tasks run between two blocks.
async fn keys_in(block: &RowBlock, of_row: impl Fn(VehicleRow) -> Vec<String>) -> Vec<String> {
    tokio::task::yield_now().await;
    block
        .iter()
        .map(VehicleRow::unpacked)
        .flat_map(of_row)
        .collect()
}

/// Gives each row without a region the implied one.
async fn add_regions(
    node: &Node,
    scope: &Scope,
    file: &mut VehicleFile,
) -> Result<(), QueryFailure> {
    let implied = ImpliedRegions::new(node, scope);
    if !implied.has_candidates() {
        return Ok(());
    }
    for block in &mut file.packed.blocks {
        let keys = keys_in(block, |row| match row.values.region {
            Some(_) => Vec::new(),
            None => implied.keys_of(&row.device),
        });
        let seen = SeenVehicles::read(node, scope, keys.await).await?;
        block.rewrite(|row| {
            let mut row = VehicleRow::unpacked(row);
            row.values.region = row.values.region.or_else(|| implied.of(&row.device, &seen));
            Some(row.packed())
        });
    }
    Ok(())
}

/// Those of `keys` whose devices have sent a position.
async fn reporting(
    node: &Node,
    scope: &Scope,
    keys: &[String],
) -> Result<Vec<String>, QueryFailure> {
    let mut found = Vec::new();
    for keys in keys.chunks(ANSWER_DEVICES_MAX) {
        let states = DeviceStates::read_for_rights(node, scope, keys).await?;
        found.extend(
            keys.iter()
                .filter(|key| states.view(key).is_some())
                .cloned(),
        );
    }
    Ok(found)
}

/// All vehicles of the scope, and those of its devices that decide a doubt about `file`.
async fn known_fleet(
    node: &Node,
    scope: &Scope,
    file: &VehicleFile,
) -> Result<KnownFleet, QueryFailure> {
    let (rule, mut found) = (node.cluster.agreed.device_keys(), HashSet::new());
    for block in &file.packed.blocks {
        let keys = keys_in(block, |row| {
            let region = row.values.region.as_deref().unwrap_or_default();
            let ids = ids_to_look_up(&row).into_iter();
            ids.map(|id| rule.key(region, &id).into_owned()).collect()
        });
        found.extend(reporting(node, scope, &keys.await).await?);
    }
    let all = VehicleSearch {
        text: String::new(),
        group: None,
        after: String::new(),
        count: VEHICLES_MAX,
    };
    Ok(KnownFleet {
        vehicles: read::list(node, scope, all).await?,
        keys: rule,
        reporting: found,
    })
}

/// Collects the changes that a file makes if its preview has no mistakes.
struct RowPlanner {
    columns: Vec<(usize, VehicleField)>,
    preview: FilePreview,
    repeated: RepeatedKeys,
    result: ImportedVehicles,
    /// `None` for a trial.
    changes: Option<Vec<log::VehicleChange>>,
}

impl RowPlanner {
    /// `seen` has the keys of the rows.
    fn add(&mut self, node: &Node, seen: &SeenVehicles, block: &RowBlock) {
        let (known, keys) = (store::all(node), node.cluster.agreed.device_keys());
        let (preview, result) = (&mut self.preview, &mut self.result);
        for mut row in block.iter().map(VehicleRow::unpacked) {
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
            let first_line = self.repeated.first_line(&key, line);
            let former = known.get(&key).map(|vehicle| &**vehicle);
            let mut vehicle = former.cloned().unwrap_or_default();
            // The file may have no column for it.
            vehicle.region = row.values.region.clone().or(vehicle.region);
            for (_, field) in &self.columns {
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
                if let Some(changes) = &mut self.changes {
                    changes.push(vehicles::change(key, Some(&vehicle)));
                }
            }
        }
    }
}
