//! Makes a report from the history, for the API and for the mail.
//!
//! `query ─► **read** ─► calculation`. Each step covers one vehicle or one page of alerts, on a
//! thread that may block. So the work ends soon after its caller has stopped waiting.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::fences::VisibleFences;
use meridian_queries::fences::new_fence::NewFence;
use meridian_queries::gaps;
use meridian_queries::history::{
    self, EventOrder, HistoryQueryError, HistoryRequest, StoredEvents, TimeRange, figures, stored,
};
use meridian_queries::trips;
use meridian_shard::history::DAY_MS;
use meridian_shard::log;

use super::assignments::{Assignment, assign};
use super::calculation::{EpisodeAlert, RowRules, visit_rows, with_earlier_crossings};
use super::distances::{DaySlices, sums_by};
use super::error::ReportError;
use super::places::PlaceNames;
use super::query::{ChosenVehicles, ReportQuery};
use super::rows::{DriverRow, FleetReport, GroupRow};
use super::schedule::ReportKind;

/// Trips, days or alerts of one report.
const ENTRIES_MAX: usize = 200_000;
/// Tracks that are read at the same time. A read may wait for a write, or for another node.
const READS_MAX: usize = 4;
/// The alerts of more vehicles are selected from those of the whole fleet.
const SINGLE_VEHICLES_MAX: usize = 20;
const PAGE_ALERTS_MAX: usize = 10_000;

/// The report about the vehicles, trips, alerts and fences that `scope` covers.
pub(super) async fn calculate(
    node: &Arc<Node>,
    scope: &Scope,
    query: ReportQuery<'_>,
) -> Result<FleetReport, ReportError> {
    // Without a shard, its sums would be wrong.
    gaps::refuse(scope.regions(), read_report(node, scope, query)).await
}

async fn read_report(
    node: &Arc<Node>,
    scope: &Scope,
    query: ReportQuery<'_>,
) -> Result<FleetReport, ReportError> {
    if !stored::is_ready(node).await? {
        return Err(HistoryQueryError::NotReady.into());
    }
    let ReportQuery {
        kind,
        days,
        vehicles,
        fence,
    } = query;
    // These rows may begin long before the days, and have the vehicle of their beginning.
    let has_episodes = matches!(kind, ReportKind::Visits | ReportKind::Speeding);
    let since_ms = if has_episodes {
        i64::MIN
    } else {
        days.since_ms
    };
    let chosen = vehicles
        .find(node, scope, &(since_ms..=days.until_ms))
        .await?;
    let in_days = (chosen.values().flatten()).filter(|one| one.times.end > days.since_ms);
    let mut ids: HashSet<_> = in_days.map(|one| one.vehicle.vehicle_id.clone()).collect();
    let fences = VisibleFences::read(node, scope);
    let places = runtime::blocking(move || PlaceNames::new(&fences)).await;
    let rules = Arc::new(RowRules {
        midnights_ms: days.midnights_ms(runtime::wall_ms()),
        days,
        fence,
        places,
    });
    let reader = ReportReader {
        node,
        scope,
        kind,
        rules: &rules,
    };
    let found = match has_episodes {
        true => reader.rows_of_alerts(chosen).await?,
        false => reader.rows_of_trips(chosen).await?,
    };
    // A row may belong to a vehicle that its device had only before the days.
    let with_rows = found.iter().filter(|one| one.vehicle.first_ms().is_some());
    ids.extend(with_rows.map(|one| one.vehicle.vehicle_id.clone()));
    let report = FleetReport {
        vehicles: found.into_iter().map(|one| one.vehicle).collect(),
        groups: Vec::new(),
        drivers: Vec::new(),
        vehicle_count: ids.len(),
        log_since: stored::complete_since_ms(node).filter(|ms| *ms > rules.days.since_ms),
        fence_name: (rules.fence.as_ref()).map(|id| rules.places.fence_name(id).to_owned()),
    };
    Ok(runtime::blocking(move || sorted_with_sums(report, kind)).await)
}

fn sorted_with_sums(mut report: FleetReport, kind: ReportKind) -> FleetReport {
    let vehicles = &mut report.vehicles;
    vehicles.retain(|vehicle| vehicle.first_ms().is_some());
    vehicles.sort_by_cached_key(|vehicle| (vehicle.vehicle_id.clone(), vehicle.first_ms()));
    if kind == ReportKind::Groups {
        let sums = sums_by(vehicles, |vehicle| vehicle.group.clone()).into_iter();
        report.groups = sums.map(|(group, sums)| GroupRow { group, sums }).collect();
    } else if kind == ReportKind::Drivers {
        let sums = sums_by(vehicles, |vehicle| vehicle.driver.clone()).into_iter();
        report.drivers = sums
            .map(|(driver, sums)| DriverRow { driver, sums })
            .collect();
    }
    report
}

struct ReportReader<'a> {
    node: &'a Arc<Node>,
    scope: &'a Scope,
    kind: ReportKind,
    rules: &'a Arc<RowRules>,
}

impl ReportReader<'_> {
    async fn rows_of_trips(&self, chosen: ChosenVehicles) -> Result<Vec<Assignment>, ReportError> {
        let reads = stream::iter(chosen).map(|(key, own)| self.rows_of_track(key, own));
        let mut reads = reads.buffered(READS_MAX).boxed();
        let (mut found, mut count) = (Vec::new(), 0);
        while let Some(own) = reads.next().await {
            for one in own? {
                count += one.vehicle.trips.len() + one.vehicle.stops.len() + one.vehicle.days.len();
                found.push(one);
            }
            check_count(count)?;
        }
        Ok(found)
    }

    /// Adds the trips, the stops or the days of one device to its assignments.
    async fn rows_of_track(
        &self,
        key: String,
        mut own: Vec<Assignment>,
    ) -> Result<Vec<Assignment>, HistoryQueryError> {
        let (kind, days, rules) = (self.kind, &self.rules.days, Arc::clone(self.rules));
        // The history cuts a trip at the start of the range. The last stop ends with a later trip.
        let later_ms = if kind == ReportKind::Stops { DAY_MS } else { 0 };
        let (since_ms, until_ms) = (days.since_ms - DAY_MS, days.until_ms + later_ms);
        let mut trips =
            trips::by_key(self.node, self.scope, key.clone(), since_ms..=until_ms).await?;
        trips.retain(|trip| {
            trip.start.ts <= until_ms && trip.end.is_none_or(|end| end.ts >= days.since_ms)
        });
        let with_rows = move || {
            let mut slices = None;
            match kind {
                ReportKind::Trips => {
                    let rows = rules.trip_rows(&trips);
                    assign(&mut own, rows, |row| row.departure, |to| &mut to.trips);
                }
                ReportKind::Stops => {
                    let rows = rules.stop_rows(&trips);
                    assign(&mut own, rows, |row| row.arrival, |to| &mut to.stops);
                }
                _ => slices = Some(DaySlices::new(&rules, &own, &trips)),
            }
            (own, slices)
        };
        let (mut own, slices) = runtime::blocking(with_rows).await;
        if let Some(slices) = slices {
            let driven = figures::driven(self.node, self.scope, key, slices.bounds_ms.clone());
            slices.assign(self.rules, &driven.await?, &mut own);
        }
        Ok(own)
    }

    async fn rows_of_alerts(&self, chosen: ChosenVehicles) -> Result<Vec<Assignment>, ReportError> {
        let mut by_key = self.alerts_by_key(&chosen).await?;
        let new_fence = self.new_fence().await?;
        let (kind, mut found, mut count) = (self.kind, Vec::new(), 0);
        for (key, mut own) in chosen {
            let mut alerts = by_key.remove(&key).unwrap_or_default();
            if let Some(fence) = &new_fence {
                let of_track = fence.alerts_of(self.node, self.scope, &key).await?;
                let crossings = of_track.iter().filter_map(|one| episode_alert(kind, one));
                alerts = with_earlier_crossings(crossings.collect(), alerts);
            }
            if alerts.is_empty() {
                continue;
            }
            count += alerts.len();
            check_count(count)?;
            let rules = Arc::clone(self.rules);
            let with_rows = move || {
                if kind == ReportKind::Visits {
                    let rows = visit_rows(&alerts);
                    assign(&mut own, rows, |row| row.entered, |to| &mut to.visits);
                } else {
                    let rows = rules.speeding_rows(&alerts);
                    assign(&mut own, rows, |row| row.since, |to| &mut to.speeding);
                }
                own
            };
            found.extend(runtime::blocking(with_rows).await);
        }
        Ok(found)
    }

    /// The chosen fence, if its alerts may lack visits. A new speed limit does not judge the past.
    async fn new_fence(&self) -> Result<Option<NewFence>, HistoryQueryError> {
        let fences = VisibleFences::read(self.node, self.scope);
        let chosen = self.rules.fence.as_ref().and_then(|id| fences.get(id));
        match chosen.filter(|_| self.kind == ReportKind::Visits) {
            Some((_, fence)) => {
                NewFence::find(self.node, self.scope, Arc::clone(fence), self.period()).await
            }
            None => Ok(None),
        }
    }

    fn period(&self) -> TimeRange {
        TimeRange {
            since_ms: self.rules.days.since_ms,
            until_ms: self.rules.days.until_ms,
        }
    }

    async fn alerts_by_key(
        &self,
        chosen: &ChosenVehicles,
    ) -> Result<HashMap<String, Vec<EpisodeAlert>>, ReportError> {
        let sources = match chosen.len() {
            ..=SINGLE_VEHICLES_MAX => chosen.keys().map(|key| Some(key.as_str())).collect(),
            _ => vec![None],
        };
        let (mut by_key, mut count) = (HashMap::<_, Vec<_>>::new(), 0);
        for source in sources {
            let mut cursor = None;
            loop {
                let page = self.alert_page(source, cursor).await?;
                for (key, alert) in page.results {
                    let Some(own) = chosen.get(&key) else {
                        continue;
                    };
                    // Only the first alert of a fence can end an episode from before the days.
                    let is_former = own
                        .iter()
                        .all(|one| one.times.end <= self.rules.days.since_ms);
                    let alerts = by_key.entry(key).or_default();
                    if !(is_former && alerts.iter().any(|one| alert.has_fence_of(one))) {
                        alerts.push(alert);
                        count += 1;
                    }
                }
                check_count(count)?;
                cursor = page.cursor;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(by_key)
    }

    /// Alerts of the device with this key, or of all devices, each with the key of its device.
    async fn alert_page(
        &self,
        key: Option<&str>,
        cursor: Option<String>,
    ) -> Result<history::EventPage<(String, EpisodeAlert)>, HistoryQueryError> {
        let (kind, fence) = (self.kind, self.rules.fence.clone());
        let request = HistoryRequest {
            events: match key {
                Some(key) => StoredEvents::AlertsOfDevices(vec![key.to_owned()]),
                None => StoredEvents::Alerts(fence.clone()),
            },
            range: self.period(),
            order: EventOrder::OldestFirst,
            cursor,
            limit: PAGE_ALERTS_MAX,
        };
        let keys = self.node.cluster.agreed.device_keys();
        let pick = move |event: &log::Event| {
            let log::event::Body::Alert(alert) = event.body.as_ref()? else {
                return None;
            };
            let is_in = |id: &String| alert.fence.as_ref().is_some_and(|its| its.id == *id);
            let found = episode_alert(kind, alert).filter(|_| fence.as_ref().is_none_or(is_in))?;
            let key = keys.key(&alert.region, &alert.device).into_owned();
            Some((alert.ts_ms, (key, found)))
        };
        history::page(self.node, self.scope, request, pick).await
    }
}

/// `None` unless the alert begins or ends a row of this kind of report.
fn episode_alert(kind: ReportKind, alert: &Alert) -> Option<EpisodeAlert> {
    let (beginning, end) = match kind {
        ReportKind::Visits => (AlertKind::GeofenceEnter, AlertKind::GeofenceExit),
        _ => (AlertKind::DeviceOverspeed, AlertKind::DeviceOverspeedEnd),
    };
    let is_of_kind = alert.r#type == beginning.as_str() || alert.r#type == end.as_str();
    is_of_kind.then(|| EpisodeAlert::new(alert, beginning))
}

/// A part of the entries would be a wrong report.
fn check_count(count: usize) -> Result<(), ReportError> {
    match count {
        ..=ENTRIES_MAX => Ok(()),
        _ => Err(ReportError::TooManyEntries { max: ENTRIES_MAX }),
    }
}
