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
    pub(super) vehicles: Vec<KeyedVehicle>,
    /// The keys of devices that have sent a position, at least those of [`ids_to_look_up`].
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
        let described = self.vehicles.iter().map(|known| &known.key);
        let known: HashSet<&String> = described.chain(&self.reporting).collect();
        let is_known = |row: &VehicleRow| known.contains(&row.key(&self.keys));
        if choices.columns.is_none() && !file.rows.iter().any(is_known) {
            doubt_row_numbers(file);
        }
        self.settle_devices(file, choices, &known);
        self.settle_groups(file, choices);
    }

    fn settle_devices(
        &self,
        file: &mut VehicleFile,
        choices: &FileChoices,
        known: &HashSet<&String>,
    ) {
        let has_zeros =
            |key: &&&String| device_name(key).starts_with('0') && is_number(device_name(key));
        let mut padded = HashMap::new();
        // Sorted, so that a preview and its import choose the same one of `07` and `007`.
        for key in BTreeSet::from_iter(known.iter().filter(has_zeros)) {
            let id = device_name(key);
            padded.insert((key_prefix(key), id.trim_start_matches('0')), id);
        }
        // A sentence below the table, such as the date of an export, has no further cells.
        let has_values = |row: &&VehicleRow| {
            let region = row.values.region.clone();
            row.values
                != Vehicle {
                    region,
                    ..Vehicle::default()
                }
        };
        let last_line = (file.rows.iter().rfind(has_values)).map_or(usize::MAX, |row| row.line);
        file.rows.retain_mut(|row| {
            let key = row.key(&self.keys);
            let doubt = if known.contains(&key) {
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
            doubt.settle(row.line, &mut row.device, choices, &mut file.preview)
        });
    }

    fn settle_groups(&self, file: &mut VehicleFile, choices: &FileChoices) {
        let wanted = file
            .rows
            .iter()
            .map(|row| (row.key(&self.keys), &row.values.group));
        let wanted: HashMap<_, _> = wanted.collect();
        // Each tenant has its own groups.
        let family = |key: &str, group: &str| {
            (
                key_prefix(key).map(str::to_owned),
                folded(group.trim_end_matches('.')),
            )
        };
        let mut spellings: HashMap<_, BTreeSet<String>> = HashMap::new();
        for KeyedVehicle { key, vehicle } in &self.vehicles {
            // A file that changes all vehicles of a group renames that group.
            let stays = wanted.get(key).is_none_or(|group| **group == vehicle.group);
            if stays && let Some(group) = &vehicle.group {
                spellings
                    .entry(family(key, group))
                    .or_default()
                    .insert(group.clone());
            }
        }
        file.rows.retain_mut(|row| {
            let key = row.key(&self.keys);
            let Some(group) = &mut row.values.group else {
                return true;
            };
            let all = spellings.entry(family(&key, group));
            let all = all.or_insert_with(|| BTreeSet::from([group.clone()]));
            let other = all.first().filter(|_| !all.contains(group)).cloned();
            other.is_none_or(|known| {
                // Unicode has two ways to write an accent, and they look the same.
                if known.nfd().eq(group.nfd()) {
                    *group = known;
                    return true;
                }
                RowDoubt::SimilarGroup { known }.settle(row.line, group, choices, &mut file.preview)
            })
        });
    }
}

/// A column `id` is in doubt if it counts the rows, or if an ignored column has IMEIs.
fn doubt_row_numbers(VehicleFile { rows, preview, .. }: &mut VehicleFile) {
    let (Some(at), Some(first)) = (preview.place("device"), rows.first()) else {
        return;
    };
    let is_imei = |text: &String| text.len() == IMEI_DIGITS && is_number(text);
    let mut cells = (preview.rows.iter()).flat_map(|row| row.cells.iter().zip(&preview.columns));
    let has_rival =
        !is_imei(&first.device) && cells.any(|(cell, name)| *name == "-" && is_imei(cell));
    let counts = rows
        .iter()
        .zip(["1", "2"])
        .all(|(row, number)| row.device == number);
    let (title, columns) = (preview.titles[at].clone(), preview.columns.join(","));
    if plain(&title) == "id" && (counts || has_rival) {
        let fault = FileFault::UnclearColumn { columns };
        preview.refuse(preview.header, Some(("device", &title)), fault);
        rows.clear();
    }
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
