//! Reads the trips or alerts of a report from the history, as the routes of the API do.

use std::collections::{BTreeMap, HashMap, HashSet};

use meridian_auth::VisibleRegions;
use meridian_geo_engine::{AlertKind, DeviceView, device_name};
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::history::stored;
use meridian_queries::trips;
use meridian_shard::history::{AlertsOf, DAY_MS, EventPlace, HistoryReader};

use super::error::ReportError;
use super::schedule::{ReportKind, ReportPeriod, ReportSchedule};
use super::tables::VehicleHistory;
use crate::notifications::{VehicleChoice, known_vehicle};
use crate::saved::SavedKind as _;

/// Trips or alerts of one report. Its attachment then has about 10 MB, the limit of many servers.
const ENTRIES_MAX: usize = 100_000;

/// The history of each vehicle of a schedule, by the key of the vehicle.
pub(super) async fn histories(
    node: &Node,
    schedule: &ReportSchedule,
    period: ReportPeriod,
) -> Result<Vec<VehicleHistory>, ReportError> {
    let vehicles = vehicles(node, schedule).await?;
    let kinds = match schedule.report {
        ReportKind::Visits => [AlertKind::GeofenceEnter, AlertKind::GeofenceExit],
        ReportKind::Speeding => [AlertKind::DeviceOverspeed, AlertKind::DeviceOverspeedEnd],
        _ => return with_trips(node, schedule, period, vehicles).await,
    };
    let keys = node.cluster.agreed.device_keys();
    let (fence, regions) = (schedule.fence.clone(), schedule.visible_regions());
    let read = move |history: &HistoryReader<'_>| {
        let mut found: HashMap<String, Vec<Alert>> = HashMap::new();
        let mut count = 0;
        let of = match fence.as_str() {
            "" => AlertsOf::Fleet,
            id => AlertsOf::Fence(id),
        };
        let [from, to] = [period.since_ms, period.until_ms + 1].map(EventPlace::before);
        history.alerts(of, &from..&to, false, &mut |alert| {
            let key = keys.key(&alert.region, &alert.device).into_owned();
            let is_of_kind = kinds.iter().any(|kind| kind.as_str() == alert.r#type);
            if is_of_kind && regions.has(&alert.region) && vehicles.contains_key(&key) {
                found.entry(key).or_default().push(alert);
                count += 1;
            }
            count <= ENTRIES_MAX
        });
        let with_alerts = |(key, vehicle): (String, VehicleHistory)| VehicleHistory {
            alerts: found.remove(&key).unwrap_or_default(),
            ..vehicle
        };
        check_count(count).map(|()| vehicles.into_iter().map(with_alerts).collect())
    };
    stored::read(node, read).await?
}

async fn vehicles(
    node: &Node,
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
    let all = DeviceSelection::of_regions(&VisibleRegions::default());
    all.for_each(node, choose).await?;
    Ok(chosen)
}

async fn with_trips(
    node: &Node,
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
        let regions = schedule.visible_regions();
        let read = move |history: &HistoryReader<'_>| {
            trips::stored_trips(history, &key, since_ms..=until_ms, &|its| regions.has(its))
        };
        vehicle.trips = stored::read(node, read).await?;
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
