//! The choices of a report, and the vehicles that they select.

use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;

use meridian_auth::Scope;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_list::{DeviceSelection, KeyedDevices};
use meridian_queries::questions::QueryFailure;
use meridian_raft::long_work;
use meridian_shard::DeviceKeys;

use super::assignments::{Assignment, DescribedDevice};
use super::days::ReportDays;
use super::rows::VehicleReport;
use super::schedule::ReportKind;
use crate::notifications::{KnownVehicle, VehicleChoice};

/// The choices of a report.
pub struct ReportQuery<'a> {
    pub kind: ReportKind,
    pub days: ReportDays,
    pub vehicles: ReportVehicles<'a>,
    /// The whole id of a fence; `None` for anywhere.
    pub fence: Option<String>,
}

/// Selects among the vehicles of a scope.
pub enum ReportVehicles<'a> {
    /// By the patterns of a schedule.
    Matching(VehicleChoice<'a>),
    Listed(ListedVehicles<'a>),
}

/// The vehicles that a request names.
pub struct ListedVehicles<'a> {
    /// Exact ids, each as `ID` or `REGION/ID`. An empty list sets no condition.
    pub devices: &'a [String],
    /// Each device stands for its present vehicle, whichever device that vehicle has had.
    pub same_vehicle: bool,
    pub group: Option<&'a str>,
    pub driver: Option<&'a str>,
}

/// The chosen times of each device, by its key.
pub(super) type ChosenVehicles = BTreeMap<String, Vec<Assignment>>;

impl ReportVehicles<'_> {
    /// Selects by the names, the groups and the drivers that the devices had in `times`.
    pub(super) async fn find(
        &self,
        node: &Node,
        scope: &Scope,
        times: &RangeInclusive<i64>,
    ) -> Result<ChosenVehicles, QueryFailure> {
        let all = DeviceSelection::all(scope);
        let devices = all.filter_map(node, |key, view| Some((key, view))).await?;
        Ok(long_work(usize::MAX, || self.choose(node, devices, times)))
    }

    fn choose(
        &self,
        node: &Node,
        devices: KeyedDevices,
        times: &RangeInclusive<i64>,
    ) -> ChosenVehicles {
        let (known, keys) = (&node.vehicles().all(), node.cluster.agreed.device_keys());
        let (mut chosen, mut present) = (ChosenVehicles::new(), BTreeMap::new());
        let (listed_keys, listed_ids) = self.keys_and_ids(keys);
        let (mut used_ids, mut shared_ids) = (HashSet::new(), HashSet::new());
        let names = self.names();
        for (key, view) in devices {
            let device = DescribedDevice {
                key: &key,
                region: &view.region,
                keys,
                known,
            };
            let now = device.present();
            shared_ids.extend(used_ids.replace(now.vehicle_id.clone()));
            if listed_keys.contains(&key) || listed_ids.contains(device_name(&key)) {
                present.insert(key.clone(), now);
            }
            let mut assignments = device.assignments(times);
            assignments.retain(|one| self.allows(&one.vehicle, &names));
            chosen.insert(key, assignments);
        }
        keep_apart(&mut chosen, &mut present, &shared_ids);
        if let Self::Listed(listed) = self
            && !listed.devices.is_empty()
        {
            match listed.same_vehicle {
                true => keep_same_vehicles(&mut chosen, &present),
                false => chosen.retain(|key, _| present.contains_key(key)),
            }
        }
        chosen.retain(|_, assignments| !assignments.is_empty());
        chosen
    }

    fn keys_and_ids(&self, rule: DeviceKeys) -> (HashSet<String>, HashSet<&str>) {
        let (mut keys, mut ids) = (HashSet::new(), HashSet::new());
        if let Self::Listed(listed) = self {
            for device in listed.devices {
                match device.split_once('/') {
                    // By its key, a device is also found after it has moved to another region.
                    Some((region, id)) => keys.insert(rule.key(region, id).into_owned()),
                    None => ids.insert(device.as_str()),
                };
            }
        }
        (keys, ids)
    }

    fn names(&self) -> ScheduleNames {
        match self {
            Self::Matching(choice) => ScheduleNames::new(choice.devices),
            Self::Listed(_) => ScheduleNames::default(),
        }
    }

    fn allows(&self, vehicle: &VehicleReport, names: &ScheduleNames) -> bool {
        match self {
            Self::Listed(ListedVehicles { group, driver, .. }) => {
                (group.is_none() || *group == vehicle.group.as_deref())
                    && (driver.is_none() || *driver == vehicle.driver.as_deref())
            }
            Self::Matching(choice) => names.allow(
                choice,
                &KnownVehicle {
                    region: vehicle.region.clone(),
                    device: vehicle.device.clone(),
                    name: vehicle.name.clone(),
                    plate: vehicle.plate.clone(),
                    group: vehicle.group.clone(),
                },
            ),
        }
    }
}

/// The devices of a schedule. Most are exact names, which need not be compared with each vehicle.
#[derive(Default)]
struct ScheduleNames {
    /// In lower case.
    exact: HashSet<String>,
    patterns: Vec<String>,
}

impl ScheduleNames {
    fn new(devices: &[String]) -> Self {
        let all = devices.iter().map(|name| name.to_lowercase());
        let (patterns, exact): (Vec<_>, _) = all.partition(|name| name.contains(['*', '?']));
        ScheduleNames {
            exact: exact.into_iter().collect(),
            patterns,
        }
    }

    /// The same as [`VehicleChoice::has`], for a choice with these names.
    fn allow(&self, choice: &VehicleChoice<'_>, vehicle: &KnownVehicle) -> bool {
        let with_region = format!("{}/{}", vehicle.region, vehicle.device);
        let mut names = [&vehicle.device, &with_region]
            .into_iter()
            .chain(&vehicle.name);
        let is_named = choice.devices.is_empty()
            || names.any(|name| self.exact.contains(&name.to_lowercase()));
        let devices = if is_named { &[][..] } else { &self.patterns };
        (is_named || !devices.is_empty()) && VehicleChoice { devices, ..*choice }.has(vehicle)
    }
}

/// A plate or a name that several devices have at present, such as `n/a`, identifies no vehicle.
fn keep_apart(
    chosen: &mut ChosenVehicles,
    present: &mut BTreeMap<String, VehicleReport>,
    shared_ids: &HashSet<String>,
) {
    for (key, assignments) in chosen {
        let vehicles = assignments.iter_mut().map(|one| &mut one.vehicle);
        for vehicle in vehicles.chain(present.get_mut(key)) {
            if shared_ids.contains(&vehicle.vehicle_id) {
                vehicle.vehicle_id = format!("{}/{key}", vehicle.vehicle_id);
            }
        }
    }
}

/// `present` has the vehicles that the listed devices are in now, by their keys.
fn keep_same_vehicles(chosen: &mut ChosenVehicles, present: &BTreeMap<String, VehicleReport>) {
    let ids: HashSet<&String> = present.values().map(|now| &now.vehicle_id).collect();
    for (key, assignments) in chosen {
        assignments.retain(|Assignment { vehicle, .. }| {
            // Without two plates to compare, another name may be that of the same vehicle.
            let may_be_same = |now: &VehicleReport| now.plate.is_none() || vehicle.plate.is_none();
            ids.contains(&vehicle.vehicle_id) || present.get(key).is_some_and(may_be_same)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_patterns_of_a_schedule_are_compared_with_each_vehicle() {
        let vehicle = KnownVehicle {
            region: "hel".to_owned(),
            device: "Van-7".to_owned(),
            name: Some("Anna".to_owned()),
            ..KnownVehicle::default()
        };
        for (list, patterns) in [
            ("", 0),
            ("bus", 0),
            ("bus vAN-7", 0),
            ("HEL/van-7", 0),
            ("anna b*", 1),
            ("bus v?n*", 1),
            ("bus c*", 1),
        ] {
            let devices = Vec::from_iter(list.split_whitespace().map(str::to_owned));
            let choice = VehicleChoice {
                devices: &devices,
                groups: &[],
                regions: &[],
            };
            let names = ScheduleNames::new(&devices);
            assert_eq!(names.patterns.len(), patterns, "{list}");
            assert_eq!(
                names.allow(&choice, &vehicle),
                choice.has(&vehicle),
                "{list}"
            );
        }
    }
}
