//! The columns of a file of vehicles, and the values of its rows.
//!
//! `spreadsheet ─► **file_rows** ─► doubts ─► import`.

use meridian_shard::DeviceKeys;
use meridian_shard::vehicles::Vehicle;

use super::fields::VehicleField;
use super::store::VEHICLES_MAX;
use crate::spreadsheet::words::key_of;
use crate::spreadsheet::{ColumnTitles, FileKind, FilePreview, Spreadsheet, without_marks};

/// The labels of the form of a vehicle are titles, too.
pub static VEHICLE_FILE: FileKind = FileKind {
    columns: &[
        ColumnTitles {
            name: "device",
            certain: "device deviceid imei uniqueid identifier gerat gerateid dispositivo appareil",
            vague: "*imei trackerid iddispositivo idappareil geratekennung id",
        },
        ColumnTitles {
            name: "region",
            certain: "region",
            vague: "",
        },
        ColumnTitles {
            name: "name",
            certain: "name vehicle vehiclename fahrzeug vehiculo vehicule",
            vague: "fahrzeugname nombredelvehiculo nomduvehicule",
        },
        ColumnTitles {
            name: "plate",
            certain: "plate licenseplate licenceplate registration plaque",
            vague: "placa placas patente kfzkennzeichen plaquedimmatriculation registrationnumber",
        },
        ColumnTitles {
            name: "group",
            certain: "group",
            vague: "",
        },
        ColumnTitles {
            name: "driver",
            certain: "driver conducteur chauffeur",
            vague: "drivername chofer",
        },
        ColumnTitles {
            name: "icon",
            certain: "icon",
            vague: "",
        },
        ColumnTitles {
            name: "notes",
            certain: "notes note",
            vague: "comments bemerkungen observaciones remarques",
        },
    ],
    labels: Some("about."),
    secrets: &[],
    is_strict: false,
    rows_max: VEHICLES_MAX,
};

/// A row whose device is valid.
pub(super) struct VehicleRow {
    pub(super) line: usize,
    pub(super) device: String,
    pub(super) values: Vehicle,
}

impl VehicleRow {
    pub(super) fn key(&self, keys: &DeviceKeys) -> String {
        let region = self.values.region.as_deref().unwrap_or_default();
        keys.key(region, &self.device).into_owned()
    }
}

/// The content of a file.
pub(super) struct VehicleFile {
    /// The columns that are fields, each with its index.
    pub(super) columns: Vec<(usize, VehicleField)>,
    pub(super) rows: Vec<VehicleRow>,
    pub(super) preview: FilePreview,
}

impl VehicleFile {
    pub(super) fn of(sheet: Spreadsheet) -> Self {
        let (mut preview, mut rows) = (sheet.preview, Vec::with_capacity(sheet.rows.len()));
        let placed = |field: VehicleField| Some((preview.place(field.as_str())?, field));
        let columns = Vec::from_iter(VehicleField::ALL.into_iter().filter_map(placed));
        for row in sheet.rows {
            let (line, mut device, mut values) = (row.line, None, Vehicle::default());
            for &(at, field) in &columns {
                let cell = without_marks(row.cell(at));
                let value = match field {
                    VehicleField::Icon => field.read(icon_named(cell)),
                    _ => field.read(cell),
                };
                match (value, field.in_vehicle(&mut values)) {
                    (Ok(value), Some(place)) => *place = value,
                    (Ok(value), None) => device = value,
                    (Err(fault), _) => preview.refuse(line, Some((field.as_str(), cell)), fault),
                }
            }
            rows.extend(device.map(|device| VehicleRow {
                line,
                device,
                values,
            }));
        }
        VehicleFile {
            columns,
            rows,
            preview,
        }
    }
}

fn icon_named(word: &str) -> &str {
    match key_of("icon.", word) {
        Some("none") => "",
        icon => icon.unwrap_or(word),
    }
}

#[cfg(test)]
mod tests;
