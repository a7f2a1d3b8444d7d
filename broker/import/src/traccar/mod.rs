//! Traccar: devices with their groups and drivers become vehicles, and geofences become fences.

mod area;
mod fleet;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use fleet::{TraccarGroups, links, number, text};
use serde_json::{Value, json};

use crate::plan::ImportPlan;
use crate::report::ImportReport;
use crate::source::SourceFile;
use crate::vehicles::VehicleTable;

const MPS_PER_KNOT: f64 = 1852.0 / 3600.0;
/// Traccar's default of the attribute `polylineDistance`.
const CORRIDOR_M: f64 = 25.0;

/// The answers of Traccar's API.
pub struct TraccarFiles<'a> {
    /// `GET /api/devices`.
    pub devices: &'a SourceFile,
    /// `GET /api/groups`.
    pub groups: Option<&'a SourceFile>,
    /// `GET /api/geofences`.
    pub geofences: Option<&'a SourceFile>,
    /// `GET /api/drivers`.
    pub drivers: Option<&'a SourceFile>,
    /// Lists of `GET /api/permissions`, with objects such as `{"deviceId": 1, "geofenceId": 2}`.
    pub links: Option<&'a SourceFile>,
}

/// The identifier and the group of each device that was taken, by its number.
type TakenDevices<'a> = BTreeMap<i64, (&'a str, i64)>;

/// Translates the answers of Traccar's API.
///
/// # Errors
/// A file is no list of objects.
pub fn import_traccar(files: &TraccarFiles<'_>) -> Result<ImportPlan, String> {
    let objects = |file: Option<&SourceFile>| file.map_or(Ok(Vec::new()), SourceFile::objects);
    let mut plan = ImportPlan {
        vehicles: VehicleTable::new(&["name", "group", "driver", "icon", "notes"]),
        ..ImportPlan::default()
    };
    let groups = TraccarGroups::new(&objects(files.groups)?, &mut plan.report);
    let (devices, all_links) = (files.devices.objects()?, objects(files.links)?);
    let taken = add_vehicles(
        &devices,
        &groups,
        &objects(files.drivers)?,
        &all_links,
        &mut plan,
    );
    let mut of_devices = links(&all_links, "geofenceId", "deviceId");
    let mut of_groups = links(&all_links, "geofenceId", "groupId");
    for geofence in objects(files.geofences)? {
        let (id, name) = (number(&geofence, "id"), text(&geofence, "name"));
        let Some(mut fence) = fence_of(&geofence, &mut plan.report) else {
            plan.report
                .left_out(name, "the area of the geofence cannot be read");
            continue;
        };
        if files.links.is_none() {
            plan.report
                .differs(name, "without links.json, the fence applies to all devices");
            plan.fences.push(fence);
            continue;
        }
        let linked = of_devices.remove(&id).unwrap_or_default();
        let inner = groups.within(&of_groups.remove(&id).unwrap_or_default());
        // A fence with both lists would apply only to the devices that are in both.
        let (key, names): (&str, BTreeSet<&str>) = if linked.is_empty() {
            (
                "vehicle_groups",
                inner
                    .iter()
                    .filter_map(|group| groups.name(*group))
                    .collect(),
            )
        } else {
            if !inner.is_empty() {
                let text = "a geofence of both groups and devices lists the devices that the groups have now";
                plan.report.differs(name, text);
            }
            let members = taken
                .iter()
                .filter(|(id, (_, group))| linked.contains(id) || inner.contains(group));
            ("devices", members.map(|(_, (device, _))| *device).collect())
        };
        if names.is_empty() {
            plan.report
                .left_out(name, "the geofence is linked to no device and no group");
            continue;
        }
        if key == "devices" && names.iter().any(|device| device.contains('*')) {
            plan.report.differs(
                name,
                "* in the id of a device of this fence matches other devices too",
            );
        }
        fence["properties"][key] = json!(names);
        plan.fences.push(fence);
    }
    let text =
        "users, notifications, calendars, maintenance, attributes of devices and past positions";
    plan.report.left_out("Traccar", text);
    Ok(plan)
}

fn add_vehicles<'a>(
    devices: &'a [Value],
    groups: &TraccarGroups,
    drivers: &[Value],
    all_links: &[Value],
    plan: &mut ImportPlan,
) -> TakenDevices<'a> {
    let names: HashMap<i64, &str> = drivers
        .iter()
        .map(|driver| (number(driver, "id"), text(driver, "name")))
        .collect();
    let of_devices = links(all_links, "deviceId", "driverId");
    let of_groups = links(all_links, "groupId", "driverId");
    let (mut taken, mut assigned) = (TakenDevices::new(), BTreeSet::new());
    for device in devices {
        let (id, group, identifier) = (
            number(device, "id"),
            number(device, "groupId"),
            text(device, "uniqueId"),
        );
        let inherited = || {
            groups
                .with_parents(group)
                .find_map(|group| of_groups.get(&group))
        };
        let linked = of_devices
            .get(&id)
            .or_else(inherited)
            .cloned()
            .unwrap_or_default();
        let driver: Vec<&str> = linked
            .iter()
            .filter_map(|id| names.get(id).copied())
            .collect();
        let values = [
            text(device, "name"),
            groups.name(group).unwrap_or_default(),
            &driver.join(", "),
            icon(text(device, "category")),
            &notes(device),
        ];
        if !plan.vehicles.add(identifier, &values, &mut plan.report) {
            continue;
        }
        taken.insert(id, (identifier, group));
        assigned.extend(linked);
        if group != 0 && groups.name(group).is_none() {
            plan.report.left_out(
                identifier,
                "the group of the device, which groups.json lacks",
            );
        }
        if device["disabled"] == true {
            let text = "the device is disabled in Traccar; here its credentials and the access rules decide";
            plan.report.differs(identifier, text);
        }
    }
    for driver in drivers
        .iter()
        .filter(|driver| !assigned.contains(&number(driver, "id")))
    {
        let reason =
            "a driver without a vehicle: a driver is a name in the description of a vehicle";
        plan.report.left_out(text(driver, "name"), reason);
    }
    taken
}

fn notes(device: &Value) -> String {
    let keys = ["model", "phone", "contact"].into_iter();
    let keys = keys.filter(|key| !text(device, key).is_empty());
    let notes: Vec<String> = keys
        .map(|key| format!("{key}: {}", text(device, key)))
        .collect();
    notes.join("; ")
}

/// Our icon for a category of Traccar; empty if none is like it.
fn icon(category: &str) -> &str {
    match category {
        "car" | "van" | "truck" | "bus" | "motorcycle" | "bicycle" | "tractor" | "boat"
        | "person" => category,
        "offroad" | "pickup" => "car",
        "camper" => "van",
        "trolleybus" => "bus",
        "scooter" => "motorcycle",
        "ship" => "boat",
        _ => "",
    }
}

/// The Feature of a geofence, for all devices.
fn fence_of(geofence: &Value, report: &mut ImportReport) -> Option<Value> {
    let name = text(geofence, "name");
    let attribute = |key: &str| {
        let value = &geofence["attributes"][key];
        let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
        number.filter(|number| *number != 0.0)
    };
    let (geometry, radius_m) = area::geometry(text(geofence, "area"))?;
    let is_line = geometry["type"] == "LineString";
    let mut properties = json!({"name": name});
    for (key, value) in [
        ("radius_m", radius_m),
        (
            "buffer_m",
            is_line.then(|| attribute("polylineDistance").unwrap_or(CORRIDOR_M)),
        ),
        (
            "speed_limit_mps",
            attribute("speedLimit").map(|knots| knots * MPS_PER_KNOT),
        ),
    ] {
        if let Some(value) = value {
            properties[key] = json!(value);
        }
    }
    if !text(geofence, "description").is_empty() {
        properties["description"] = geofence["description"].clone();
    }
    if number(geofence, "calendarId") != 0 {
        report.differs(
            name,
            "the calendar is not imported: the fence is always active, until it gets a schedule",
        );
    }
    if attribute("floor").or(attribute("ceiling")).is_some() {
        report.differs(
            name,
            "floor and ceiling are not imported: the fence applies at each altitude",
        );
    }
    let id = format!("traccar-{}", number(geofence, "id"));
    Some(json!({"type": "Feature", "id": id, "geometry": geometry, "properties": properties}))
}
