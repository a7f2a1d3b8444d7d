//! The fields of a vehicle, and the checks of their values.

use meridian_shard::vehicles::Vehicle;
use serde::Serialize;

/// The pictures that the dashboard has.
pub(super) const ICONS: [&str; 9] = [
    "car",
    "van",
    "truck",
    "bus",
    "motorcycle",
    "bicycle",
    "tractor",
    "boat",
    "person",
];
/// Characters of the id of a device, and of a region.
const ID_CHARS_MAX: usize = 128;

/// A field of a vehicle, and a column of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VehicleField {
    Device,
    Region,
    Name,
    Plate,
    Group,
    Driver,
    Icon,
    Notes,
}

/// Why a value or a line of a file is refused. Programs get the name of the variant as `code`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum VehicleFault {
    #[error("is empty")]
    Empty,
    #[error("has more than {max} characters")]
    TooLong { max: usize },
    #[error("has a line break or a control character")]
    ControlCharacter,
    #[error("has /, + or #, which no level of a topic can have")]
    TopicCharacter,
    #[error("is a long number that the spreadsheet has rounded: format the column as text")]
    RoundedNumber,
    #[error("is none of the icons {}", ICONS.join(", "))]
    UnknownIcon,
    #[error("is in line {first_line}, too")]
    Repeated { first_line: usize },
    #[error("is not in one of your regions; a device that has sent nothing yet needs a region")]
    OtherRegion,
}

impl VehicleField {
    /// In the order of an exported file.
    pub(super) const ALL: [VehicleField; 8] = [
        Self::Device,
        Self::Region,
        Self::Name,
        Self::Plate,
        Self::Group,
        Self::Driver,
        Self::Icon,
        Self::Notes,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Device => "device",
            Self::Region => "region",
            Self::Name => "name",
            Self::Plate => "plate",
            Self::Group => "group",
            Self::Driver => "driver",
            Self::Icon => "icon",
            Self::Notes => "notes",
        }
    }

    /// The place of the field in a vehicle. The device is in the key instead.
    pub fn in_vehicle(self, vehicle: &mut Vehicle) -> Option<&mut Option<String>> {
        match self {
            Self::Device => None,
            Self::Region => Some(&mut vehicle.region),
            Self::Name => Some(&mut vehicle.name),
            Self::Plate => Some(&mut vehicle.plate),
            Self::Group => Some(&mut vehicle.group),
            Self::Driver => Some(&mut vehicle.driver),
            Self::Icon => Some(&mut vehicle.icon),
            Self::Notes => Some(&mut vehicle.notes),
        }
    }

    fn chars_max(self) -> usize {
        match self {
            Self::Device | Self::Region => ID_CHARS_MAX,
            Self::Plate | Self::Icon => 32,
            Self::Name | Self::Group | Self::Driver => 100,
            Self::Notes => 1000,
        }
    }

    /// Checks a value, and returns it as it is stored: `None` for an empty one.
    pub fn read(self, text: &str) -> Result<Option<String>, VehicleFault> {
        let text = text.trim();
        let is_allowed = |letter: char| self == Self::Notes && matches!(letter, '\n' | '\t');
        let max = self.chars_max();
        match self {
            Self::Device if text.is_empty() => Err(VehicleFault::Empty),
            _ if text.is_empty() => Ok(None),
            _ if text.len() > max && text.chars().count() > max => {
                Err(VehicleFault::TooLong { max })
            }
            _ if text.contains(|letter: char| letter.is_control() && !is_allowed(letter)) => {
                Err(VehicleFault::ControlCharacter)
            }
            Self::Device if is_rounded_number(text) => Err(VehicleFault::RoundedNumber),
            Self::Device | Self::Region if text.contains(['/', '+', '#']) => {
                Err(VehicleFault::TopicCharacter)
            }
            Self::Icon => {
                let icon = ICONS.iter().find(|icon| icon.eq_ignore_ascii_case(text));
                Ok(Some((*icon.ok_or(VehicleFault::UnknownIcon)?).to_owned()))
            }
            // Text that was copied from a web page would make a second group that looks the same.
            Self::Group => Ok(Some(text.replace('\u{a0}', " "))),
            _ => Ok(Some(text.to_owned())),
        }
    }
}

/// Whether a text is like `3.56938E+14`, which spreadsheets make of an IMEI.
fn is_rounded_number(text: &str) -> bool {
    text.contains('+') && text.replace(',', ".").parse::<f64>().is_ok() && text.contains(['e', 'E'])
}

#[cfg(test)]
mod tests {
    use super::VehicleField::{Device, Group, Icon, Name, Notes, Plate};
    use super::*;

    #[test]
    fn a_value_is_trimmed_and_checked_by_its_field() {
        let stored = |text: &str| Ok(Some(text.to_owned()));
        for (field, text, expected) in [
            (Name, " Van 7\u{a0}", stored("Van 7")),
            (Name, "  ", Ok(None)),
            (Name, "a\nb", Err(VehicleFault::ControlCharacter)),
            (Notes, "a\nb", stored("a\nb")),
            (Plate, "ä".repeat(32).as_str(), stored(&"ä".repeat(32))),
            (
                Plate,
                "a".repeat(33).as_str(),
                Err(VehicleFault::TooLong { max: 32 }),
            ),
            (Group, "Night\u{a0}shift", stored("Night shift")),
            (Icon, "Truck", stored("truck")),
            (Icon, "lorry", Err(VehicleFault::UnknownIcon)),
            (Device, "", Err(VehicleFault::Empty)),
            (Device, "a/b", Err(VehicleFault::TopicCharacter)),
            (Device, "3,56938E+14", Err(VehicleFault::RoundedNumber)),
            (Device, "12e4", stored("12e4")),
        ] {
            assert_eq!(field.read(text), expected, "{text}");
        }
    }
}
