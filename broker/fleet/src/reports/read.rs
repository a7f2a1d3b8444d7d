//! Reads the trips or alerts of a report from the history, as the routes of the API do.

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;

use meridian_auth::Scope;
use meridian_geo_engine::{AlertKind, DeviceView, device_name};
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::history::{TimeRange, alerts};
use meridian_queries::trips;
use meridian_shard::history::DAY_MS;

use super::error::ReportError;
use super::schedule::{ReportKind, ReportPeriod, ReportSchedule};
use super::tables::VehicleHistory;
use crate::notifications::{VehicleChoice, known_vehicle};

/// Trips or alerts of one report. Its attachment then has about 10 MB, the limit of many servers.
const ENTRIES_MAX: usize = 100_000;

/// The history of each vehicle of a schedule, by the key of the vehicle.
pub(super) async fn histories(
    node: &Node,
    scope: &Scope,
    schedule: &ReportSchedule,
    period: ReportPeriod,
) -> Result<Vec<VehicleHistory>, ReportError> {
    let vehicles = vehicles(node, scope, schedule).await?;
    let kinds = match schedule.report {
        ReportKind::Visits => [AlertKind::GeofenceEnter, AlertKind::GeofenceExit],
        ReportKind::Speeding => [AlertKind::DeviceOverspeed, AlertKind::DeviceOverspeedEnd],
        _ => return with_trips(node, scope, schedule, period, vehicles).await,
    };
    let keys = node.cluster.agreed.device_keys();
    let fence = Some(schedule.fence.clone()).filter(|id| !id.is_empty());
    let range = TimeRange {
        since_ms: period.since_ms,
        until_ms: period.until_ms,
    };
    let mut count = 0;
    let add = move |vehicles: &mut BTreeMap<String, VehicleHistory>, alert: Alert| {
        let key = keys.key(&alert.region, &alert.device).into_owned();
        if kinds.iter().any(|kind| kind.as_str() == alert.r#type)
            && let Some(vehicle) = vehicles.get_mut(&key)
        {
            vehicle.alerts.push(alert);
            count += 1;
        }
        match count {
            ..=ENTRIES_MAX => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    };
    let vehicles = alerts::fold(node, scope, fence, range, vehicles, add).await?;
    check_count(vehicles.values().map(|one| one.alerts.len()).sum())?;
    Ok(vehicles.into_values().collect())
}

async fn vehicles(
    node: &Node,
    scope: &Scope,
    schedule: &ReportSchedule,
) -> Result<BTreeMap<String, VehicleHistory>, ReportError> {
    let choice = VehicleChoice {
        devices: &schedule.devices,
        groups: &schedule.groups,
        regions: &schedule.regions,
    };
    let keys = node.cluster.agreed.device_keys();
    let prefixes = schedule.regions.iter().map(|region| keys.prefix(region));
    let is_of_one_tenant = prefixes.collect::<HashSet<_>>().len() == 1;
    let mut chosen = BTreeMap::new();
    let choose = |key: String, device: DeviceView| {
        let meta = node.cluster.meta.lock();
        let vehicle = known_vehicle(&meta, &device.region, device_name(&key));
        if choice.has(&vehicle) {
            let id = match keys.tenant(&device.region) {
                // All keys of the tenant begin with its name.
                Some(_) if is_of_one_tenant => device_name(&key),
                _ => key.as_str(),
            };
            let history = VehicleHistory {
                name: vehicle.name.clone().unwrap_or_else(|| id.to_owned()),
                known: vehicle,
                ..VehicleHistory::default()
            };
            chosen.insert(key, history);
        }
    };
    let all = DeviceSelection::all(scope);
    all.for_each(node, choose).await?;
    Ok(chosen)
}

async fn with_trips(
    node: &Node,
    scope: &Scope,
    schedule: &ReportSchedule,
    period: ReportPeriod,
    vehicles: BTreeMap<String, VehicleHistory>,
) -> Result<Vec<VehicleHistory>, ReportError> {
    // The history cuts a trip at the start of the range, and the last stop ends with a later trip.
    let has_stops = schedule.report == ReportKind::Stops;
    let later_ms = if has_stops { DAY_MS } else { 0 };
    let (since_ms, until_ms) = (period.since_ms - DAY_MS, period.until_ms + later_ms);
    let (mut histories, mut count) = (Vec::new(), 0);
    for (key, mut vehicle) in vehicles {
        vehicle.trips = trips::by_key(node, scope, key, since_ms..=until_ms).await?;
        vehicle.trips.retain(|trip| {
            trip.start.ts <= until_ms && trip.end.is_none_or(|end| end.ts >= period.since_ms)
        });
        count += vehicle.trips.len();
        check_count(count)?;
        histories.push(vehicle);
    }
    Ok(histories)
}

/// A part of the entries would be a wrong report.
fn check_count(count: usize) -> Result<(), ReportError> {
    match count {
        ..=ENTRIES_MAX => Ok(()),
        _ => Err(ReportError::TooLarge { max: ENTRIES_MAX }),
    }
}
