//! The vehicles that a rule or a report is about.

use std::borrow::Cow;

use meridian_geo_engine::glob_matches;
use meridian_proto::v1::Alert;
use meridian_shard::MetaState;

/// A device with the name, the plate and the group by which people know it.
#[derive(Debug, Clone, Default)]
pub struct KnownVehicle {
    pub region: String,
    pub device: String,
    pub name: Option<String>,
    pub plate: Option<String>,
    pub group: Option<String>,
}

impl KnownVehicle {
    /// The vehicle as it was at the time of the alert.
    pub(super) fn of_alert(alert: &Alert) -> Self {
        let vehicle = alert.vehicle.as_deref().cloned().unwrap_or_default();
        KnownVehicle {
            region: alert.region.clone(),
            device: alert.device.clone(),
            name: vehicle.name,
            plate: vehicle.plate,
            group: vehicle.group,
        }
    }
}

/// Looks up the present vehicle of a device.
pub(crate) fn known_vehicle(meta: &MetaState, region: &str, device: &str) -> KnownVehicle {
    let described = meta.vehicles().of(region, device).unwrap_or_default();
    KnownVehicle {
        region: region.to_owned(),
        device: device.to_owned(),
        name: described.name.clone(),
        plate: described.plate.clone(),
        group: described.group.clone(),
    }
}

/// Selects vehicles. An empty list sets no condition.
pub struct VehicleChoice<'a> {
    /// Patterns of an id, of `region/id` or of a name, regardless of case.
    pub devices: &'a [String],
    /// Names of groups, regardless of case.
    pub groups: &'a [String],
    pub regions: &'a [String],
}

impl VehicleChoice<'_> {
    /// Whether the vehicle meets all conditions.
    pub fn has(&self, vehicle: &KnownVehicle) -> bool {
        let device = lowercase(&vehicle.device);
        let [name, group] =
            [&vehicle.name, &vehicle.group].map(|text| text.as_deref().map(lowercase));
        let is_named = |pattern: &String| {
            let pattern = lowercase(pattern);
            let matches = |name: &str| glob_matches(&pattern, name);
            let with_region = || format!("{}/{device}", lowercase(&vehicle.region));
            matches(&device)
                || name.as_deref().is_some_and(matches)
                || (pattern.contains('/') && matches(&with_region()))
        };
        let is_in = |listed: &String| group.as_ref().is_some_and(|own| *own == lowercase(listed));
        is_allowed(self.regions, Some(&vehicle.region))
            && (self.groups.is_empty() || self.groups.iter().any(is_in))
            && (self.devices.is_empty() || self.devices.iter().any(is_named))
    }
}

/// Copies a text only if it may change, because each alert meets thousands of patterns.
fn lowercase(text: &str) -> Cow<'_, str> {
    match text
        .bytes()
        .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase())
    {
        true => text.into(),
        false => text.to_lowercase().into(),
    }
}

/// Whether a list is empty or has the value.
pub(super) fn is_allowed(list: &[String], value: Option<&String>) -> bool {
    list.is_empty() || value.is_some_and(|value| list.contains(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vehicle_must_meet_each_list_that_is_not_empty() {
        let vehicle = KnownVehicle {
            region: "hel".to_owned(),
            device: "3520".to_owned(),
            name: Some("Truck 7".to_owned()),
            plate: None,
            group: Some("North".to_owned()),
        };
        for (lists, expected) in [
            (["", "", ""], true),
            (["van*,35??", "", ""], true),
            (["truck*", "South,North", "hel"], true),
            (["hel/3520", "", ""], true),
            (["", "north", ""], true),
            (["h*", "", ""], false),
            (["truck*", "South", ""], false),
            (["", "", "oulu"], false),
        ] {
            let [devices, groups, regions] = &lists.map(|list| {
                let names = list.split_terminator(',');
                names.map(str::to_owned).collect::<Vec<_>>()
            });
            let choice = VehicleChoice {
                devices,
                groups,
                regions,
            };
            assert_eq!(choice.has(&vehicle), expected, "{lists:?}");
        }
    }
}
