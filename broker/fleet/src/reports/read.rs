//! Makes a report from the history, for the API and for the mail.
//!
//! `query ─► **read** ─► calculation`. Each step covers one vehicle or one page of alerts, on a
//! thread that may block. So the work ends soon after its caller has stopped waiting.

use std::collections::HashMap;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;
use meridian_queries::history::{
    self, EventOrder, HistoryQueryError, HistoryRequest, StoredEvents, TimeRange, stored,
};
use meridian_queries::trips;
use meridian_shard::history::DAY_MS;
use meridian_shard::log;

use super::calculation::{EpisodeAlert, RowRules, group_rows, visit_rows};
use super::error::ReportError;
use super::places::PlaceNames;
use super::query::{ChosenVehicles, ReportQuery};
use super::rows::{FleetReport, VehicleReport};
use super::schedule::ReportKind;

/// Trips or alerts of one report.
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
    if !stored::is_ready(node).await? {
        return Err(HistoryQueryError::NotReady.into());
    }
    let ReportQuery {
        kind,
        days,
        vehicles,
        fence,
    } = query;
    let chosen = vehicles.find(node, scope).await?;
    let vehicle_count = chosen.len();
    let fences = VisibleFences::read(node, scope);
    let places = runtime::blocking(move || PlaceNames::new(&fences)).await;
    let rules = Arc::new(RowRules {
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
    let mut found = match kind {
        ReportKind::Visits | ReportKind::Speeding => reader.rows_of_alerts(chosen).await?,
        _ => reader.rows_of_trips(chosen).await?,
    };
    found.retain(VehicleReport::has_rows);
    let (vehicles, groups) = match kind {
        ReportKind::Groups => (Vec::new(), runtime::blocking(|| group_rows(found)).await),
        _ => (found, Vec::new()),
    };
    Ok(FleetReport {
        vehicles,
        groups,
        vehicle_count,
        log_since: stored::complete_since_ms(node).filter(|ms| *ms > rules.days.since_ms),
        fence_name: (rules.fence.as_ref()).map(|id| rules.places.fence_name(id).to_owned()),
    })
}

struct ReportReader<'a> {
    node: &'a Arc<Node>,
    scope: &'a Scope,
    kind: ReportKind,
    rules: &'a Arc<RowRules>,
}

impl ReportReader<'_> {
    async fn rows_of_trips(
        &self,
        chosen: ChosenVehicles,
    ) -> Result<Vec<VehicleReport>, ReportError> {
        let (kind, days) = (self.kind, &self.rules.days);
        // The history cuts a trip at the start of the range. The last stop ends with a later trip.
        let later_ms = if kind == ReportKind::Stops { DAY_MS } else { 0 };
        let (since_ms, until_ms) = (days.since_ms - DAY_MS, days.until_ms + later_ms);
        let reads = stream::iter(chosen).map(|(key, vehicle)| async move {
            let trips = trips::by_key(self.node, self.scope, key, since_ms..=until_ms);
            (vehicle, trips.await)
        });
        let mut reads = reads.buffered(READS_MAX).boxed();
        let (mut found, mut count) = (Vec::new(), 0);
        while let Some((mut vehicle, trips)) = reads.next().await {
            let mut trips = trips?;
            trips.retain(|trip| {
                trip.start.ts <= until_ms && trip.end.is_none_or(|end| end.ts >= days.since_ms)
            });
            if trips.is_empty() {
                continue;
            }
            count += trips.len();
            check_count(count)?;
            let rules = Arc::clone(self.rules);
            let with_rows = move || {
                match kind {
                    ReportKind::Trips => vehicle.trips = rules.trip_rows(&trips),
                    ReportKind::Stops => vehicle.stops = rules.stop_rows(&trips),
                    _ => vehicle.days = rules.day_rows(&trips),
                }
                vehicle
            };
            found.push(runtime::blocking(with_rows).await);
        }
        Ok(found)
    }

    async fn rows_of_alerts(
        &self,
        chosen: ChosenVehicles,
    ) -> Result<Vec<VehicleReport>, ReportError> {
        let mut by_key = self.alerts_by_key(&chosen).await?;
        let mut found = Vec::new();
        for (key, mut vehicle) in chosen {
            let Some(alerts) = by_key.remove(&key) else {
                continue;
            };
            let (kind, rules) = (self.kind, Arc::clone(self.rules));
            let with_rows = move || {
                match kind {
                    ReportKind::Visits => vehicle.visits = visit_rows(&alerts),
                    _ => vehicle.speeding = rules.speeding_rows(&alerts),
                }
                vehicle
            };
            found.push(runtime::blocking(with_rows).await);
        }
        Ok(found)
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
                    if chosen.contains_key(&key) {
                        by_key.entry(key).or_default().push(alert);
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
        let (beginning, end) = match self.kind {
            ReportKind::Visits => (AlertKind::GeofenceEnter, AlertKind::GeofenceExit),
            _ => (AlertKind::DeviceOverspeed, AlertKind::DeviceOverspeedEnd),
        };
        let (days, fence) = (&self.rules.days, self.rules.fence.clone());
        let request = HistoryRequest {
            events: match key {
                Some(key) => StoredEvents::AlertsOfDevices(vec![key.to_owned()]),
                None => StoredEvents::Alerts(fence.clone()),
            },
            range: TimeRange {
                since_ms: days.since_ms,
                until_ms: days.until_ms,
            },
            order: EventOrder::OldestFirst,
            cursor,
            limit: PAGE_ALERTS_MAX,
        };
        let keys = self.node.cluster.agreed.device_keys();
        let pick = move |event: &log::Event| {
            let log::event::Body::Alert(alert) = event.body.as_ref()? else {
                return None;
            };
            let is_of_kind = alert.r#type == beginning.as_str() || alert.r#type == end.as_str();
            let is_in = |id: &String| alert.fence.as_ref().is_some_and(|its| its.id == *id);
            (is_of_kind && fence.as_ref().is_none_or(is_in)).then(|| {
                let key = keys.key(&alert.region, &alert.device).into_owned();
                (alert.ts_ms, (key, EpisodeAlert::new(alert, beginning)))
            })
        };
        history::page(self.node, self.scope, request, pick).await
    }
}

/// A part of the entries would be a wrong report.
fn check_count(count: usize) -> Result<(), ReportError> {
    match count {
        ..=ENTRIES_MAX => Ok(()),
        _ => Err(ReportError::TooManyEntries { max: ENTRIES_MAX }),
    }
}
