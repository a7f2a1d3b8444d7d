//! The rows of the reports, as pure functions of trips and alerts. Values are in metres, metres per
//! second and milliseconds.

use std::collections::{BTreeMap, HashMap};

use meridian_geo_engine::AlertKind;
use meridian_proto::v1::Alert;
use meridian_queries::trips::{Moment, Trip};
use meridian_shard::history::DAY_MS;

use super::places::PlaceNames;
use super::schedule::{ReportKind, ReportPeriod};
use crate::notifications::{KnownVehicle, Wording};

/// The trips or the alerts of one vehicle, oldest first.
#[derive(Default)]
pub(super) struct VehicleHistory {
    pub(super) name: String,
    pub(super) known: KnownVehicle,
    pub(super) trips: Vec<Trip>,
    pub(super) alerts: Vec<Alert>,
}

/// The meaning of the numbers of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnMeasure {
    Text,
    Time,
    Count,
    Distance,
    Duration,
    Speed,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum ReportCell {
    /// Such as the end of a trip that goes on.
    Unknown,
    Text(String),
    Number(f64),
}

pub(super) struct ReportTable {
    /// The key of each title, with the measure.
    pub(super) columns: Vec<(&'static str, ColumnMeasure)>,
    pub(super) rows: Vec<Vec<ReportCell>>,
}

type VehicleRows<'a> = (&'a VehicleHistory, Vec<Vec<ReportCell>>);

pub(super) struct ReportScope<'a> {
    pub(super) period: ReportPeriod,
    /// Id of a fence, or empty.
    pub(super) fence: &'a str,
    pub(super) places: &'a PlaceNames,
    pub(super) words: &'a Wording,
}

fn columns(kind: ReportKind) -> &'static [(&'static str, ColumnMeasure)] {
    use ColumnMeasure::{Count, Distance, Duration, Speed, Text, Time};
    match kind {
        ReportKind::Trips => &[
            ("report.departure", Time),
            ("report.origin", Text),
            ("report.arrival", Time),
            ("report.destination", Text),
            ("report.duration", Duration),
            ("report.length", Distance),
        ],
        ReportKind::Stops => &[
            ("report.place", Text),
            ("report.arrival", Time),
            ("report.departure", Time),
            ("report.duration", Duration),
        ],
        ReportKind::Distance => &[
            ("report.day", Text),
            ("report.trips", Count),
            ("report.driving", Duration),
            ("report.length", Distance),
        ],
        ReportKind::Groups => &[
            ("report.vehicles", Count),
            ("report.trips", Count),
            ("report.driving", Duration),
            ("report.length", Distance),
        ],
        ReportKind::Visits => &[
            ("report.fence", Text),
            ("report.entered", Time),
            ("report.left", Time),
            ("report.duration", Duration),
        ],
        ReportKind::Speeding => &[
            ("report.time", Time),
            ("report.place", Text),
            ("report.limit", Speed),
            ("report.speed", Speed),
            ("report.duration", Duration),
        ],
    }
}

fn whole(value: impl Into<Option<i64>>) -> ReportCell {
    number(value.into().map(|value| value as f64))
}

fn number(value: impl Into<Option<f64>>) -> ReportCell {
    value.into().map_or(ReportCell::Unknown, ReportCell::Number)
}

fn text(value: impl Into<Option<String>>) -> ReportCell {
    value.into().map_or(ReportCell::Unknown, ReportCell::Text)
}

fn duration_ms(trip: &Trip) -> Option<i64> {
    trip.end.map(|end| end.ts - trip.start.ts)
}

impl ReportTable {
    pub(super) fn new(kind: ReportKind, all: &[VehicleHistory], scope: &ReportScope<'_>) -> Self {
        let rows_of = |vehicle: &VehicleHistory| match kind {
            ReportKind::Trips => scope.trip_rows(&vehicle.trips),
            ReportKind::Stops => scope.stop_rows(&vehicle.trips),
            ReportKind::Distance | ReportKind::Groups => scope.distance_rows(&vehicle.trips),
            ReportKind::Visits => visit_rows(&vehicle.alerts),
            ReportKind::Speeding => scope.speeding_rows(&vehicle.alerts),
        };
        let mut found: Vec<VehicleRows<'_>> = all.iter().map(|one| (one, rows_of(one))).collect();
        found.retain(|(_, rows)| !rows.is_empty());
        let (first_titles, rows) = match kind {
            ReportKind::Groups => (vec!["about.group"], by_group(&found, scope.words)),
            _ => with_vehicles(found),
        };
        let first = first_titles
            .into_iter()
            .map(|key| (key, ColumnMeasure::Text));
        ReportTable {
            columns: first.chain(columns(kind).iter().copied()).collect(),
            rows,
        }
    }

    /// The sum of each column that has one.
    pub(super) fn totals(&self) -> Vec<ReportCell> {
        use ColumnMeasure::{Count, Distance, Duration};
        let total = |(at, (_, measure)): (usize, &(&str, ColumnMeasure))| {
            let values = self.rows.iter().map(|row| match row[at] {
                ReportCell::Number(value) => value,
                _ => 0.0,
            });
            number(matches!(measure, Count | Distance | Duration).then(|| values.sum::<f64>()))
        };
        self.columns.iter().enumerate().map(total).collect()
    }
}

/// Begins each row with the name of its vehicle, and with the plate and the group if any vehicle
/// has one. Also returns the titles of these columns.
fn with_vehicles(found: Vec<VehicleRows<'_>>) -> (Vec<&'static str>, Vec<Vec<ReportCell>>) {
    let titles = ["report.vehicle", "about.plate", "about.group"];
    let cells = |of: &VehicleHistory| {
        let (plate, group) = (of.known.plate.clone(), of.known.group.clone());
        [text(of.name.clone()), text(plate), text(group)]
    };
    let is_known = |at: usize| (found.iter()).any(|(of, _)| cells(of)[at] != ReportCell::Unknown);
    let shown: Vec<usize> = (0..3).filter(|at| *at == 0 || is_known(*at)).collect();
    let mut rows = Vec::new();
    for (vehicle, own) in found {
        let cells = cells(vehicle);
        let first = shown.iter().map(|at| cells[*at].clone());
        rows.extend(
            own.into_iter()
                .map(|row| first.clone().chain(row).collect()),
        );
    }
    (shown.iter().map(|at| titles[*at]).collect(), rows)
}

/// The number of vehicles of each group, and the sums of their rows of distances.
fn by_group(found: &[VehicleRows<'_>], words: &Wording) -> Vec<Vec<ReportCell>> {
    let mut groups: BTreeMap<Option<String>, [f64; 4]> = BTreeMap::new();
    for (vehicle, rows) in found {
        let sums = groups.entry(vehicle.known.group.clone()).or_default();
        // The number of vehicles takes the place of the day.
        sums[0] += 1.0;
        for (at, cell) in rows.iter().flat_map(|row| row.iter().enumerate()) {
            if let ReportCell::Number(value) = cell {
                sums[at] += value;
            }
        }
    }
    let row = |(group, sums): (Option<String>, [f64; 4])| {
        let name = text(group.unwrap_or_else(|| words.text("group.none", &[])));
        std::iter::once(name)
            .chain(sums.map(ReportCell::Number))
            .collect()
    };
    groups.into_iter().map(row).collect()
}

impl ReportScope<'_> {
    fn is_during(&self, at: Moment) -> bool {
        (self.period.since_ms..=self.period.until_ms).contains(&at.ts)
    }

    fn is_there(&self, at: Moment) -> bool {
        self.fence.is_empty() || self.places.is_in((at.lat, at.lon), self.fence)
    }

    fn place(&self, at: Moment) -> String {
        self.places.name((at.lat, at.lon))
    }

    /// A trip belongs to the period in which it begins, so that no two reports count it.
    fn has(&self, trip: &Trip) -> bool {
        self.is_during(trip.start)
            && (self.is_there(trip.start) || trip.end.is_some_and(|end| self.is_there(end)))
    }

    fn trip_rows(&self, trips: &[Trip]) -> Vec<Vec<ReportCell>> {
        let row = |trip: &Trip| {
            vec![
                whole(trip.start.ts),
                text(self.place(trip.start)),
                whole(trip.end.map(|end| end.ts)),
                text(trip.end.map(|end| self.place(end))),
                whole(duration_ms(trip)),
                number(trip.distance_m),
            ]
        };
        trips
            .iter()
            .filter(|trip| self.has(trip))
            .map(row)
            .collect()
    }

    fn stop_rows(&self, trips: &[Trip]) -> Vec<Vec<ReportCell>> {
        let row = |(at, trip): (usize, &Trip)| {
            let end = (trip.end).filter(|end| self.is_during(*end) && self.is_there(*end))?;
            // A stop also ends when the vehicle moves too little for a trip.
            let moved_ms = end.ts + 1000 * trip.stop_s.unwrap_or(0);
            let moved_ms = Some(moved_ms).filter(|ms| *ms > self.period.until_ms + DAY_MS);
            let left_ms = trips.get(at + 1).map(|next| next.start.ts).or(moved_ms);
            Some(vec![
                text(self.place(end)),
                whole(end.ts),
                whole(left_ms),
                whole(left_ms.map(|ms| ms - end.ts)),
            ])
        };
        trips.iter().enumerate().filter_map(row).collect()
    }

    fn distance_rows(&self, trips: &[Trip]) -> Vec<Vec<ReportCell>> {
        let mut by_date: BTreeMap<String, Vec<&Trip>> = BTreeMap::new();
        for trip in trips.iter().filter(|trip| self.has(trip)) {
            let date = self.words.formatted(trip.start.ts, "%Y-%m-%d");
            by_date.entry(date).or_default().push(trip);
        }
        let row = |(date, of_day): (String, Vec<&Trip>)| {
            vec![
                text(date),
                number(of_day.len() as f64),
                whole(of_day.iter().copied().filter_map(duration_ms).sum::<i64>()),
                number(of_day.iter().map(|trip| trip.distance_m).sum::<f64>()),
            ]
        };
        by_date.into_iter().map(row).collect()
    }

    fn speeding_rows(&self, alerts: &[Alert]) -> Vec<Vec<ReportCell>> {
        let row = |episode: Episode<'_>| {
            let (first, last) = (episode.first, episode.last);
            let position = first.position.as_ref();
            let place = || position.map(|at| self.places.name((at.lat_deg, at.lon_deg)));
            vec![
                whole(episode.since_ms),
                text(fence_name(first).or_else(place)),
                number(first.limit_mps),
                number(last.and_then(|last| last.value_mps).or(first.value_mps)),
                whole(last.and_then(|last| last.dwell_ms)),
            ]
        };
        let all = episodes(alerts, AlertKind::DeviceOverspeed);
        all.into_iter().map(row).collect()
    }
}

fn visit_rows(alerts: &[Alert]) -> Vec<Vec<ReportCell>> {
    let row = |episode: Episode<'_>| {
        let left_ms = episode.last.map(|last| last.ts_ms);
        vec![
            text(fence_name(episode.first)),
            whole(episode.since_ms),
            whole(left_ms),
            whole(left_ms.map(|ms| ms - episode.since_ms)),
        ]
    };
    let all = episodes(alerts, AlertKind::GeofenceEnter);
    all.into_iter().map(row).collect()
}

fn fence_name(alert: &Alert) -> Option<String> {
    let fence = alert.fence.as_ref()?;
    let names = [&fence.name, &fence.id];
    names.into_iter().find(|name| !name.is_empty()).cloned()
}

/// A visit, or a time of speeding.
struct Episode<'a> {
    /// The alert of its beginning; that of its end if it began before the period.
    first: &'a Alert,
    last: Option<&'a Alert>,
    since_ms: i64,
}

/// Joins each alert of the kind `begins` with the next other one of the same fence.
fn episodes(alerts: &[Alert], begins: AlertKind) -> Vec<Episode<'_>> {
    let mut all: Vec<Episode<'_>> = Vec::new();
    let mut open: HashMap<Option<&str>, usize> = HashMap::new();
    for alert in alerts {
        let fence = alert.fence.as_ref().map(|fence| fence.id.as_str());
        let (last, since_ms) = match open.remove(&fence) {
            _ if alert.r#type == begins.as_str() => {
                open.insert(fence, all.len());
                (None, alert.ts_ms)
            }
            Some(begun) => {
                all[begun].last = Some(alert);
                continue;
            }
            None => (Some(alert), alert.ts_ms - alert.dwell_ms()),
        };
        all.push(Episode {
            first: alert,
            last,
            since_ms,
        });
    }
    all.sort_by_key(|episode| episode.since_ms);
    all
}
