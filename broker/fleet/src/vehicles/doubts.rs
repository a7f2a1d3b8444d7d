//! Finds the rows of a file that are valid, but probably not meant as they are written.
//!
//! `file_rows ─► **doubts** ─► import`. A device or a group that exists is never in doubt.

use std::collections::{BTreeSet, HashMap, HashSet};

use meridian_geo_engine::{device_name, key_prefix};
use meridian_shard::DeviceKeys;
use meridian_shard::vehicles::Vehicle;
use serde::Serialize;
use unicode_normalization::UnicodeNormalization as _;

use super::file_rows::{VehicleFile, VehicleRow};
use super::read::KeyedVehicle;
use crate::spreadsheet::words::{folded, plain};
use crate::spreadsheet::{FileChoices, FileFault, FilePreview, RowChoice};

/// The codes of the doubts about a row.
pub const ROW_DOUBTS: [&str; 3] = [NO_VEHICLE, LOST_ZEROS, SIMILAR_GROUP];
const NO_VEHICLE: &str = "no_vehicle";
const LOST_ZEROS: &str = "lost_zeros";
const SIMILAR_GROUP: &str = "similar_group";

/// The first words of a row of sums.
const SUM_WORDS: [&str; 13] = [
    "total",
    "totals",
    "subtotal",
    "grand",
    "sum",
    "summe",
    "gesamt",
    "insgesamt",
    "ergebnis",
    "suma",
    "totales",
    "somme",
    "totaux",
];
const IMEI_DIGITS: usize = 15;
/// Zeros that are tried before an id, to find a device that has no description.
const ZEROS_MAX: usize = 4;

#[derive(Debug, Serialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "snake_case")]
enum RowDoubt {
    #[error("looks like a sum or a remark: name the line in the parameter `skip` or `keep`")]
    NoVehicle,
    #[error(
        "may be the device {known:?} without its leading zeros: name the line in the parameter \
         `correct`, `keep` or `skip`"
    )]
    LostZeros { known: String },
    #[error(
        "may be another spelling of the group {known:?}: name the line in the parameter \
         `correct`, `keep` or `skip`"
    )]
    SimilarGroup { known: String },
}

/// The part of the fleet that the caller sees.
pub(super) struct KnownFleet {
    pub(super) keys: DeviceKeys,
    /// Sorted by key.
    pub(super) vehicles: Vec<KeyedVehicle>,
    /// The keys of devices that have sent a position, among those of [`ids_to_look_up`].
    pub(super) reporting: HashSet<String>,
}

/// The devices whose existence decides a doubt about this row.
pub(super) fn ids_to_look_up(row: &VehicleRow) -> Vec<String> {
    let id = &row.device;
    if is_number(id) && id.len() < IMEI_DIGITS {
        let zeros = 0..=ZEROS_MAX.min(IMEI_DIGITS - id.len());
        return zeros.map(|count| "0".repeat(count) + id).collect();
    }
    Vec::from_iter((is_remark(id) || id.contains(' ')).then(|| id.clone()))
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_remark(id: &str) -> bool {
    let first = id.split([' ', ':']).next().unwrap_or_default();
    SUM_WORDS
        .iter()
        .any(|word| word.eq_ignore_ascii_case(first))
        || !id.contains(char::is_alphanumeric)
}

impl KnownFleet {
    /// Applies `choices` to the rows in doubt, and refuses those for which there is none.
    pub(super) fn settle(&self, file: &mut VehicleFile, choices: &FileChoices) {
        let is_known = |row: VehicleRow| self.has(&row.key(&self.keys));
        if choices.columns.is_none()
            && let Some(title) = title_of_row_numbers(file)
            && !file.rows().any(is_known)
        {
            let (line, columns) = (file.preview.header, file.preview.columns.join(","));
            let fault = FileFault::UnclearColumn { columns };
            file.preview.refuse(line, Some(("device", &title)), fault);
            file.packed.blocks.clear();
        }
        self.settle_devices(file, choices);
        if file.preview.place("group").is_some() {
            self.settle_groups(file, choices);
        }
    }

    fn place(&self, key: &str) -> Option<usize> {
        (self
            .vehicles
            .binary_search_by(|known| known.key.as_str().cmp(key)))
        .ok()
    }

    fn has(&self, key: &str) -> bool {
        self.place(key).is_some() || self.reporting.contains(key)
    }

    fn settle_devices(&self, file: &mut VehicleFile, choices: &FileChoices) {
        let known = self
            .vehicles
            .iter()
            .map(|known| &known.key)
            .chain(&self.reporting);
        let has_zeros =
            |key: &&String| device_name(key).starts_with('0') && is_number(device_name(key));
        let mut padded = HashMap::new();
        // Sorted, so that a preview and its import choose the same one of `07` and `007`.
        for key in BTreeSet::from_iter(known.filter(has_zeros)) {
            let id = device_name(key);
            padded.insert((key_prefix(key), id.trim_start_matches('0')), id);
        }
        // A sentence below the table, such as the date of an export, has no further cells.
        let has_values = |row: &VehicleRow| {
            let region = row.values.region.clone();
            row.values
                != Vehicle {
                    region,
                    ..Vehicle::default()
                }
        };
        let mut blocks = file.packed.blocks.iter().rev();
        let last = blocks.find_map(|block| {
            block
                .iter()
                .map(VehicleRow::unpacked)
                .filter(has_values)
                .last()
        });
        let last_line = last.map_or(usize::MAX, |row| row.line);
        file.retain(|row, preview| {
            let key = row.key(&self.keys);
            let doubt = if self.has(&key) {
                return true;
            } else if let Some(id) = padded.get(&(key_prefix(&key), row.device.as_str())) {
                RowDoubt::LostZeros {
                    known: (*id).to_owned(),
                }
            } else if is_remark(&row.device) || (row.line > last_line && row.device.contains(' ')) {
                RowDoubt::NoVehicle
            } else {
                return true;
            };
            doubt.settle(row.line, &mut row.device, choices, preview)
        });
    }

    fn settle_groups(&self, file: &mut VehicleFile, choices: &FileChoices) {
        // A file that changes all vehicles of a group renames that group.
        let mut stays = vec![true; self.vehicles.len()];
        for row in file.rows() {
            if let Some(at) = self.place(&row.key(&self.keys)) {
                stays[at] = row.values.group == self.vehicles[at].vehicle.group;
            }
        }
        // Each tenant has its own groups.
        let family = |key: &str, group: &str| {
            let tenant = key_prefix(key).unwrap_or_default();
            [tenant, "/", &folded(group.trim_end_matches('.')), "\0"].concat()
        };
        // Each is a family, followed by one of its spellings.
        let mut spellings = BTreeSet::new();
        for (KeyedVehicle { key, vehicle }, stays) in self.vehicles.iter().zip(stays) {
            if stays && let Some(group) = &vehicle.group {
                spellings.insert(family(key, group) + group);
            }
        }
        file.retain(|row, preview| {
            let key = row.key(&self.keys);
            let Some(group) = &mut row.values.group else {
                return true;
            };
            let family = family(&key, group);
            let own = [family.as_str(), group].concat();
            if spellings.contains(&own) {
                return true;
            }
            let first = spellings.range::<String, _>(&family..).next();
            let other = first
                .and_then(|first| first.strip_prefix(&family))
                .map(str::to_owned);
            spellings.extend(other.is_none().then_some(own));
            other.is_none_or(|known| {
                // Unicode has two ways to write an accent, and they look the same.
                if known.nfd().eq(group.nfd()) {
                    *group = known;
                    return true;
                }
                RowDoubt::SimilarGroup { known }.settle(row.line, group, choices, preview)
            })
        });
    }
}

/// A column `id` is in doubt if it counts the rows, or if an ignored column has IMEIs.
fn title_of_row_numbers(file: &VehicleFile) -> Option<String> {
    let (preview, first) = (&file.preview, file.rows().next()?);
    let title = &preview.titles[preview.place("device")?];
    let is_imei = |text: &String| text.len() == IMEI_DIGITS && is_number(text);
    let mut cells = (preview.rows.iter()).flat_map(|row| row.cells.iter().zip(&preview.columns));
    let has_rival =
        !is_imei(&first.device) && cells.any(|(cell, name)| *name == "-" && is_imei(cell));
    let counts = file
        .rows()
        .zip(["1", "2"])
        .all(|(row, number)| row.device == number);
    (plain(title) == "id" && (counts || has_rival)).then(|| title.clone())
}

impl RowDoubt {
    /// Applies the choice for this doubt about `value`. Returns whether the row stays.
    fn settle(
        self,
        line: usize,
        value: &mut String,
        choices: &FileChoices,
        preview: &mut FilePreview,
    ) -> bool {
        let (code, column, known) = match &self {
            Self::NoVehicle => (NO_VEHICLE, "device", None),
            Self::LostZeros { known } => (LOST_ZEROS, "device", Some(known)),
            Self::SimilarGroup { known } => (SIMILAR_GROUP, "group", Some(known)),
        };
        let choice = choices.for_row(line, code);
        match (choice, known) {
            (Some(RowChoice::Keep), _) => {}
            (Some(RowChoice::Skip), _) => preview.rows.retain(|row| row.line != line),
            (Some(RowChoice::Correct), Some(known)) => {
                preview.correct(line, column, known);
                value.clone_from(known);
            }
            _ => preview.refuse(line, Some((column, value)), &self),
        }
        choice != Some(RowChoice::Skip)
    }
}
