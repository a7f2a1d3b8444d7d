//! The columns of a file of vehicles, and the values of its rows.
//!
//! `spreadsheet ─► **file_rows** ─► doubts ─► import`.

use meridian_shard::DeviceKeys;
use meridian_shard::vehicles::Vehicle;

use super::fields::VehicleField;
use super::store::VEHICLES_MAX;
use crate::spreadsheet::words::key_of;
use crate::spreadsheet::{
    ColumnTitles, FileKind, FilePreview, PackedRows, SheetRow, Spreadsheet, without_marks,
};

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
    /// The cells have the order of [`VehicleField::ALL`].
    pub(super) fn packed(mut self) -> SheetRow {
        let cells = VehicleField::ALL.map(|field| match field.in_vehicle(&mut self.values) {
            Some(place) => place.take().unwrap_or_default(),
            None => std::mem::take(&mut self.device),
        });
        SheetRow::of(self.line, &cells.each_ref().map(String::as_str))
    }

    /// The opposite of [`VehicleRow::packed`].
    pub(super) fn unpacked(row: SheetRow) -> Self {
        let (line, mut device, mut values) = (row.line, String::new(), Vehicle::default());
        for (field, text) in VehicleField::ALL.into_iter().zip(row.texts()) {
            match field.in_vehicle(&mut values) {
                Some(place) => *place = (!text.is_empty()).then(|| text.to_owned()),
                None => device.push_str(text),
            }
        }
        VehicleRow {
            line,
            device,
            values,
        }
    }

    pub(super) fn key(&self, keys: &DeviceKeys) -> String {
        let region = self.values.region.as_deref().unwrap_or_default();
        keys.key(region, &self.device).into_owned()
    }
}

/// The content of a file.
pub(super) struct VehicleFile {
    /// The columns that are fields, each with its index.
    pub(super) columns: Vec<(usize, VehicleField)>,
    /// See [`VehicleRow::packed`].
    pub(super) packed: PackedRows,
    pub(super) preview: FilePreview,
}

impl VehicleFile {
    pub(super) fn of(sheet: Spreadsheet) -> Self {
        let (mut preview, mut packed) = (sheet.preview, sheet.rows);
        let placed = |field: VehicleField| Some((preview.place(field.as_str())?, field));
        let columns = Vec::from_iter(VehicleField::ALL.into_iter().filter_map(placed));
        packed.rewrite(|row| {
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
            device.map(|device| {
                VehicleRow {
                    line,
                    device,
                    values,
                }
                .packed()
            })
        });
        VehicleFile {
            columns,
            packed,
            preview,
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = VehicleRow> {
        self.packed.iter().map(VehicleRow::unpacked)
    }

    /// Lets `stays` change each row, and keeps those for which it returns true.
    pub(super) fn retain(
        &mut self,
        mut stays: impl FnMut(&mut VehicleRow, &mut FilePreview) -> bool,
    ) {
        self.packed.rewrite(|row| {
            let mut row = VehicleRow::unpacked(row);
            stays(&mut row, &mut self.preview).then(|| row.packed())
        });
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
