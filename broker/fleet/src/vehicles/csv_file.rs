//! Reads and writes files of vehicles as spreadsheets save and open them.
//!
//! `bytes ─► text ─► header ─► **rows** ─► import`. The separator is the one with which a line has
//! the column of the device.

use std::borrow::Cow;

use csv::{ReaderBuilder, StringRecord, Terminator, WriterBuilder};
use meridian_geo_engine::from_utf16;
use meridian_shard::vehicles::Vehicle;
use serde::Serialize;

use super::fields::{VehicleFault, VehicleField};

const SEPARATORS: [u8; 4] = *b",;\t|";
/// Lines that may come before the header, such as a title.
const TITLE_LINES_MAX: usize = 20;
/// A longer line is no header, bytes. It has room for all 16,384 columns of a sheet, if most are
/// empty.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Characters of a value that a mistake repeats.
const SHOWN_CHARS_MAX: usize = 40;
/// A spreadsheet takes a cell for a formula if it begins with one of these.
const FORMULA_STARTS: [char; 4] = ['=', '+', '-', '@'];
/// The characters 0x80 to 0x9F of Windows-1252. All others have their numbers in Unicode.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// Further titles of the columns, in the languages of the dashboard, without spaces and marks.
#[rustfmt::skip]
const TITLES: [(VehicleField, &str); 8] = [
    (VehicleField::Device, "deviceid imei uniqueid identifier gerät geräteid dispositivo appareil"),
    (VehicleField::Region, "región région"),
    (VehicleField::Name, "vehicle vehiclename fahrzeug nombre vehículo nom véhicule"),
    (VehicleField::Plate, "numberplate licenseplate licenceplate registration kennzeichen \
        matrícula immatriculation plaque"),
    (VehicleField::Group, "gruppe grupo groupe"),
    (VehicleField::Driver, "fahrer conductor conducteur chauffeur"),
    (VehicleField::Icon, "symbol icono icône"),
    (VehicleField::Notes, "note notizen notas"),
];

/// A mistake in a file.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct LineMistake {
    /// The line on which the row begins, from 1.
    pub line: usize,
    /// Absent if the whole row is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<&'static str>,
    value: String,
    #[serde(flatten)]
    fault: VehicleFault,
}

impl LineMistake {
    pub fn new(line: usize, field: Option<VehicleField>, value: &str, fault: VehicleFault) -> Self {
        LineMistake {
            line,
            column: field.map(VehicleField::as_str),
            value: value.chars().take(SHOWN_CHARS_MAX).collect(),
            fault,
        }
    }

    pub fn in_words(&self) -> String {
        let (line, fault) = (self.line, &self.fault);
        match self.column {
            Some(column) => format!("line {line}: {column} {:?} {fault}", self.value),
            None => format!("line {line} {fault}"),
        }
    }
}

/// A row whose device is valid.
#[derive(Debug, PartialEq, Eq)]
pub struct VehicleRow {
    pub line: usize,
    pub device: String,
    pub values: Vehicle,
}

/// The content of a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VehicleFile {
    /// The columns that are fields, each with its index.
    pub columns: Vec<(usize, VehicleField)>,
    /// Number of all columns.
    width: usize,
    /// Titles of the ignored columns.
    pub ignored: Vec<String>,
    pub rows: Vec<VehicleRow>,
    pub mistakes: Vec<LineMistake>,
}

/// Reads a file to its end, also after mistakes, but no more than `rows_max` rows and mistakes.
pub fn read(bytes: &[u8], rows_max: usize) -> VehicleFile {
    let text = decode(bytes).replace("\r\n", "\n").replace('\r', "\n");
    let text = text.trim_start_matches('\u{feff}');
    let mut file = VehicleFile::default();
    let Some((header_line, begins, separator)) = find_header(text) else {
        (file.mistakes).push(LineMistake::new(1, None, "", VehicleFault::NoHeader));
        return file;
    };
    let mut records = records(&text[begins..], separator, header_line);
    let (_, header, _) = records.next().unwrap_or_default();
    file.read_header(header_line, &header);
    for (line, cells, source) in records {
        if file.rows.len() + file.mistakes.len() >= rows_max {
            break;
        }
        // Files that were joined have the header again.
        if cells != header && cells.iter().any(|cell| !cell.trim().is_empty()) {
            file.read_row(line, &cells, source);
        }
    }
    file
}

impl VehicleFile {
    fn read_header(&mut self, line: usize, header: &StringRecord) {
        let has_device = header
            .iter()
            .any(|title| field_named(title) == Some(VehicleField::Device));
        self.width = header.len();
        for (at, title) in header.iter().enumerate() {
            // Beside a column of devices, `id` is the number of the row in another program.
            let field = field_named(title);
            let field = field.or((!has_device && is_id(title)).then_some(VehicleField::Device));
            match field {
                Some(field) if self.columns.iter().any(|(_, known)| *known == field) => {
                    let fault = VehicleFault::RepeatedColumn;
                    (self.mistakes).push(LineMistake::new(line, Some(field), title, fault));
                }
                Some(field) => self.columns.push((at, field)),
                None if title.trim().is_empty() => {}
                None => self.ignored.push(title.trim().to_owned()),
            }
        }
    }

    /// `source`: the text of the row in the file.
    fn read_row(&mut self, line: usize, cells: &StringRecord, source: &str) {
        let mut surplus = cells.iter().skip(self.width);
        let has_lines = cells.iter().any(|cell| cell.contains('\n'));
        let fault = if has_lines && source.matches('"').count() % 2 == 1 {
            Some(VehicleFault::OpenQuote)
        } else {
            (surplus.any(|cell| !cell.trim().is_empty())).then_some(VehicleFault::TooManyCells)
        };
        if let Some(fault) = fault {
            return self.mistakes.push(LineMistake::new(line, None, "", fault));
        }
        let (mut device, mut values) = (None, Vehicle::default());
        for &(at, field) in &self.columns {
            let cell = without_marks(cells.get(at).unwrap_or_default());
            match (field.read(cell), field.in_vehicle(&mut values)) {
                (Ok(value), Some(place)) => *place = value,
                (Ok(value), None) => device = value,
                (Err(fault), _) => {
                    (self.mistakes).push(LineMistake::new(line, Some(field), cell, fault));
                }
            }
        }
        self.rows.extend(device.map(|device| VehicleRow {
            line,
            device,
            values,
        }));
    }
}

/// UTF-16 with a byte order mark, UTF-8, or else Windows-1252.
fn decode(bytes: &[u8]) -> Cow<'_, str> {
    if let Some(text) = from_utf16(bytes) {
        return text.into();
    }
    let letter = |byte: &u8| match byte {
        0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
        _ => char::from(*byte),
    };
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().map(letter).collect(), Cow::Borrowed)
}

/// The number of the header's line, the offset of that line, and the separator.
fn find_header(text: &str) -> Option<(usize, usize, u8)> {
    let mut begins = 0;
    for (at, line) in text.split_inclusive('\n').take(TITLE_LINES_MAX).enumerate() {
        if line.len() > HEADER_BYTES_MAX {
            return None;
        }
        let width = |separator: u8| {
            let (_, titles, _) = records(line, separator, 1).next()?;
            let is_device =
                |title| is_id(title) || field_named(title) == Some(VehicleField::Device);
            let has_device = titles.iter().any(is_device);
            has_device.then_some((titles.len(), separator))
        };
        if let Some((_, separator)) = SEPARATORS.into_iter().filter_map(width).max() {
            return Some((at + 1, begins, separator));
        }
        begins += line.len();
    }
    None
}

/// Each record with the number of its first line, and its text.
fn records(
    text: &str,
    separator: u8,
    mut line: usize,
) -> impl Iterator<Item = (usize, StringRecord, &str)> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    let mut reader = builder.from_reader(text.as_bytes());
    let mut begins = 0;
    std::iter::from_fn(move || {
        let mut cells = StringRecord::new();
        // A flexible reader of a text in memory has no errors.
        reader
            .read_record(&mut cells)
            .ok()
            .filter(|has_one| *has_one)?;
        let ends = usize::try_from(reader.position().byte()).ok()?;
        let source = text.get(begins..ends)?;
        // The reader skips empty lines before a record.
        let first = line + source.len() - source.trim_start_matches('\n').len();
        (begins, line) = (ends, line + source.matches('\n').count());
        Some((first, cells, source))
    })
}

fn is_id(title: &str) -> bool {
    title.trim().eq_ignore_ascii_case("id")
}

fn field_named(title: &str) -> Option<VehicleField> {
    let plain = title
        .to_lowercase()
        .replace(|letter: char| !letter.is_alphanumeric(), "");
    let is_named = |(field, titles): &(VehicleField, &str)| {
        field.as_str() == plain || titles.split_whitespace().any(|known| known == plain)
    };
    TITLES.into_iter().find(is_named).map(|(field, _)| field)
}

/// Removes the marks that make a spreadsheet keep a cell as text: `="007"` and `'+49`.
fn without_marks(cell: &str) -> &str {
    let cell = cell.trim();
    let in_formula = cell
        .strip_prefix("=\"")
        .and_then(|rest| rest.strip_suffix('"'));
    let escaped = cell.strip_prefix('\'').filter(|rest| is_like_formula(rest));
    in_formula.or(escaped).unwrap_or(cell)
}

/// Also true behind apostrophes, so that a text with its own apostrophe comes back unchanged.
fn is_like_formula(text: &str) -> bool {
    text.trim_start_matches('\'').starts_with(FORMULA_STARTS)
}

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

#[cfg(test)]
mod tests;
