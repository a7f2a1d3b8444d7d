//! The times in which a device had the same vehicle and the same driver. Pure code.
//!
//! `descriptions ─► **assignments** ─► query ─► read`. Each row of a report belongs to one of them.

use std::ops::{Range, RangeInclusive};

use meridian_geo_engine::device_name;
use meridian_shard::DeviceKeys;
use meridian_shard::vehicles::{Vehicle, Vehicles};

use super::rows::VehicleReport;

/// See the module.
pub(super) struct Assignment {
    pub(super) times: Range<i64>,
    pub(super) vehicle: VehicleReport,
}

/// A device with all its descriptions.
pub(super) struct DescribedDevice<'a> {
    pub(super) key: &'a str,
    pub(super) region: &'a str,
    pub(super) keys: DeviceKeys,
    pub(super) known: &'a Vehicles,
}

impl DescribedDevice<'_> {
    /// The assignments that reach into `times`, oldest first and still without rows. The first
    /// one has no beginning.
    pub(super) fn assignments(&self, times: &RangeInclusive<i64>) -> Vec<Assignment> {
        let earlier = self.known.earlier(self.key).range(times.start() + 1..);
        let earlier = earlier.map(|(until_ms, then)| (*until_ms, self.described_as(then)));
        let (mut found, mut since_ms) = (Vec::new(), i64::MIN);
        for (until_ms, vehicle) in earlier.chain([(i64::MAX, self.present())]) {
            found.push(Assignment {
                times: since_ms..until_ms,
                vehicle,
            });
            if until_ms > *times.end() {
                break;
            }
            since_ms = until_ms;
        }
        found
    }

    pub(super) fn present(&self) -> VehicleReport {
        self.described_as(&self.known.get(self.key).cloned().unwrap_or_default())
    }

    fn described_as(&self, vehicle: &Vehicle) -> VehicleReport {
        VehicleReport {
            vehicle_id: self.id_of(vehicle),
            device: device_name(self.key).to_owned(),
            region: self.region.to_owned(),
            name: vehicle.name.clone(),
            plate: vehicle.plate.clone(),
            group: vehicle.group.clone(),
            driver: vehicle.driver.clone(),
            ..VehicleReport::default()
        }
    }

    /// Within a tenant, a vehicle is known by its plate, or else by its name.
    fn id_of(&self, vehicle: &Vehicle) -> String {
        let tenant = self.keys.tenant(self.region).unwrap_or_default();
        // A plate that was entered later makes no second vehicle.
        let present = self
            .known
            .get(self.key)
            .filter(|now| now.name == vehicle.name);
        let plate = vehicle.plate.as_ref().or_else(|| present?.plate.as_ref());
        let plate = plate.map(|plate| plain_plate(plate));
        match (plate.filter(|plate| !plate.is_empty()), &vehicle.name) {
            (Some(plate), _) => format!("plate/{tenant}/{plate}"),
            (None, Some(name)) => format!("name/{tenant}/{name}"),
            (None, None) => format!("device/{}", self.key),
        }
    }
}

/// A gap counts only between two letters or two digits: `M-AB 1` is `m ab1`, but not `MA-B 1`.
fn plain_plate(plate: &str) -> String {
    let mut plain = String::new();
    for part in plate.split(|c: char| !c.is_alphanumeric()) {
        if let Some((before, after)) = plain.chars().next_back().zip(part.chars().next())
            && before.is_numeric() == after.is_numeric()
        {
            plain.push('-');
        }
        plain.push_str(&part.to_uppercase());
    }
    plain
}

/// The vehicle of a time; `None` if the report leaves that time out.
pub(super) fn vehicle_at(assignments: &mut [Assignment], ts_ms: i64) -> Option<&mut VehicleReport> {
    let at = assignments.partition_point(|one| one.times.end <= ts_ms);
    let found = assignments
        .get_mut(at)
        .filter(|one| one.times.start <= ts_ms);
    found.map(|one| &mut one.vehicle)
}

/// Adds each row to a list of the vehicle of its time.
pub(super) fn assign<Row>(
    assignments: &mut [Assignment],
    rows: Vec<Row>,
    time_of: fn(&Row) -> i64,
    list_of: fn(&mut VehicleReport) -> &mut Vec<Row>,
) {
    for row in rows {
        if let Some(vehicle) = vehicle_at(assignments, time_of(&row)) {
            list_of(vehicle).push(row);
        }
    }
}
