//! Writes the vehicles as a CSV file that spreadsheets open.

use csv::{Terminator, WriterBuilder};
use meridian_shard::vehicles::Vehicle;

use super::fields::VehicleField;
use crate::spreadsheet::is_like_formula;

/// A file with these devices and their vehicles. Its byte order mark makes Excel read UTF-8.
pub fn write<'a>(
    vehicles: impl Iterator<Item = (&'a str, &'a Vehicle)>,
    separator: u8,
) -> csv::Result<Vec<u8>> {
    let mut builder = WriterBuilder::new();
    builder.delimiter(separator).terminator(Terminator::CRLF);
    let mut writer = builder.from_writer("\u{feff}".as_bytes().to_vec());
    writer.write_record(VehicleField::ALL.map(VehicleField::as_str))?;
    for (device, vehicle) in vehicles {
        let mut vehicle = vehicle.clone();
        writer.write_record(VehicleField::ALL.map(|field| {
            let cell = match field.in_vehicle(&mut vehicle) {
                Some(value) => value.take().unwrap_or_default(),
                None => device.to_owned(),
            };
            // A spreadsheet would run the text of another user as a formula.
            if is_like_formula(&cell) {
                format!("'{cell}")
            } else {
                cell
            }
        }))?;
    }
    writer
        .into_inner()
        .map_err(|error| error.into_error().into())
}
