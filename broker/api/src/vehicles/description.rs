//! The description of a vehicle in requests and answers.

use async_graphql::SimpleObject;
use meridian_fleet::vehicles::fields::VehicleField;
use meridian_shard::vehicles::Vehicle;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The description of a vehicle. Each member may be absent.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema, SimpleObject)]
#[serde(deny_unknown_fields)]
pub(crate) struct VehicleDescription {
    /// The name that people use.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    name: Option<String>,
    /// The number plate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    plate: Option<String>,
    /// Its only group.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    driver: Option<String>,
    /// car, van, truck, bus, motorcycle, bicycle, tractor, boat or person.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    icon: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    notes: Option<String>,
}

impl From<&Vehicle> for VehicleDescription {
    fn from(vehicle: &Vehicle) -> Self {
        VehicleDescription {
            name: vehicle.name.clone(),
            plate: vehicle.plate.clone(),
            group: vehicle.group.clone(),
            driver: vehicle.driver.clone(),
            icon: vehicle.icon.clone(),
            notes: vehicle.notes.clone(),
        }
    }
}

impl VehicleDescription {
    /// The values, with an empty text for each that is absent.
    pub(super) fn into_values(self) -> impl Iterator<Item = (VehicleField, String)> {
        let values = [
            (VehicleField::Name, self.name),
            (VehicleField::Plate, self.plate),
            (VehicleField::Group, self.group),
            (VehicleField::Driver, self.driver),
            (VehicleField::Icon, self.icon),
            (VehicleField::Notes, self.notes),
        ];
        (values.into_iter()).map(|(field, value)| (field, value.unwrap_or_default()))
    }
}
