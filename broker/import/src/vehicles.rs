//! Descriptions of vehicles, as the CSV file that the HTTP API imports.

use std::collections::BTreeMap;

use crate::report::ImportReport;

/// The limits of the HTTP API, which would refuse all vehicles for one.
const DEVICE_CHARS_MAX: usize = 128;
const TEXT_CHARS_MAX: usize = 100;
const NOTES_CHARS_MAX: usize = 1000;

/// Vehicles by device. Fields without a column stay as they are in the cluster.
#[derive(Debug, Default)]
pub struct VehicleTable {
    columns: &'static [&'static str],
    rows: BTreeMap<String, Vec<String>>,
}

impl VehicleTable {
    pub(crate) fn new(columns: &'static [&'static str]) -> Self {
        VehicleTable {
            columns,
            rows: BTreeMap::new(),
        }
    }

    /// Adds a vehicle with a value for each column. Returns whether it was taken.
    pub(crate) fn add(&mut self, device: &str, values: &[&str], report: &mut ImportReport) -> bool {
        let is_refused = |letter: char| letter.is_control() || "/+#".contains(letter);
        let length = device.chars().count();
        if !(1..=DEVICE_CHARS_MAX).contains(&length)
            || device.contains(is_refused)
            || device.trim() != device
        {
            report.left_out(device, "the id of the device cannot be a level of a topic");
            return false;
        }
        let cell = |(column, value): (&&str, &&str)| {
            let max = match *column {
                "notes" => NOTES_CHARS_MAX,
                _ => TEXT_CHARS_MAX,
            };
            if value.chars().count() > max {
                report.differs(
                    device,
                    &format!("the field {column} is cut to {max} characters"),
                );
            }
            plain_text(value, max)
        };
        let row = self.columns.iter().zip(values).map(cell).collect();
        self.rows.insert(device.to_owned(), row);
        true
    }

    /// The number of vehicles.
    #[must_use]
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// The file. With `region`, all vehicles are in that region.
    ///
    /// # Errors
    /// The writer has failed.
    pub fn to_csv(&self, region: Option<&str>) -> Result<String, String> {
        let mut builder = csv::WriterBuilder::new();
        builder.quote_style(csv::QuoteStyle::Always);
        let mut writer = builder.from_writer(Vec::new());
        let header = ["device"].into_iter().chain(self.columns.iter().copied());
        let written = writer.write_record(header.chain(region.map(|_| "region")));
        written.map_err(|error| error.to_string())?;
        for (device, row) in &self.rows {
            let cells = [device].into_iter().chain(row).map(String::as_str);
            let written = writer.write_record(cells.chain(region));
            written.map_err(|error| error.to_string())?;
        }
        let bytes = writer.into_inner().map_err(|error| error.to_string())?;
        String::from_utf8(bytes).map_err(|error| error.to_string())
    }
}

/// The first `chars_max` characters of `text`, in one line and with plain spaces.
pub(crate) fn plain_text(text: &str, chars_max: usize) -> String {
    let is_blank = |letter: char| letter.is_control() || letter.is_whitespace();
    let text: String = text
        .replace(is_blank, " ")
        .trim()
        .chars()
        .take(chars_max)
        .collect();
    text.trim_end().to_owned()
}
