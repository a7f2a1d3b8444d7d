//! The choices of a report, and the vehicles that they select.

use std::collections::{BTreeMap, HashSet};

use meridian_auth::Scope;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_queries::device_list::{DeviceCriteria, DeviceSelection};
use meridian_queries::questions::QueryFailure;

use super::days::ReportDays;
use super::rows::VehicleReport;
use super::schedule::ReportKind;
use crate::notifications::{KnownVehicle, VehicleChoice, known_vehicle};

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
    /// By exact ids, each as `ID` or `REGION/ID`. An empty list sets no condition.
    Listed {
        devices: &'a [String],
        group: Option<&'a str>,
    },
}

/// Vehicles by their keys, still without rows.
pub(super) type ChosenVehicles = BTreeMap<String, VehicleReport>;

impl ReportVehicles<'_> {
    pub(super) async fn find(
        &self,
        node: &Node,
        scope: &Scope,
    ) -> Result<ChosenVehicles, QueryFailure> {
        let (devices, group) = match self {
            Self::Listed { devices, group } => (*devices, group.map(str::to_owned)),
            Self::Matching(choice) => {
                let all = DeviceSelection::all(scope);
                return choose(node, all, |_, vehicle| choice.has(vehicle)).await;
            }
        };
        let device_keys = node.cluster.agreed.device_keys();
        let (mut keys, mut ids) = (HashSet::new(), HashSet::new());
        for device in devices {
            match device.split_once('/') {
                // By its key, a device is also found after it has moved to another region.
                Some((region, id)) => keys.insert(device_keys.key(region, id).into_owned()),
                None => ids.insert(device.as_str()),
            };
        }
        let criteria = DeviceCriteria {
            group,
            ..DeviceCriteria::default()
        };
        let is_listed = |key: &str, vehicle: &KnownVehicle| {
            devices.is_empty() || keys.contains(key) || ids.contains(&*vehicle.device)
        };
        choose(node, DeviceSelection::new(scope, criteria), is_listed).await
    }
}

async fn choose(
    node: &Node,
    among: DeviceSelection,
    is_chosen: impl Fn(&str, &KnownVehicle) -> bool,
) -> Result<ChosenVehicles, QueryFailure> {
    let mut chosen = BTreeMap::new();
    let visit = |key: String, device: DeviceView| {
        let known = known_vehicle(&node.cluster.meta.lock(), &device.region, device_name(&key));
        if is_chosen(&key, &known) {
            let vehicle = VehicleReport {
                device: known.device,
                region: known.region,
                name: known.name,
                plate: known.plate,
                group: known.group,
                ..VehicleReport::default()
            };
            chosen.insert(key, vehicle);
        }
    };
    among.for_each(node, visit).await?;
    Ok(chosen)
}
