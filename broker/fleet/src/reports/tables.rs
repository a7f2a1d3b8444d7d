//! The rows of a report as the table of a mail. Values are in metres, metres per second and
//! milliseconds.

use super::rows::{
    DayRow, DrivingSums, FleetReport, ReportPlace, SpeedingRow, StopRow, TripRow, VehicleReport,
    VisitRow, count_vehicles,
};
use super::schedule::ReportKind;
use crate::notifications::Wording;

/// A table has these columns only if one of its rows has a value there.
const OPTIONAL_COLUMNS: [&str; 5] = [
    "about.plate",
    "about.group",
    "about.driver",
    "report.carried",
    "report.remark",
];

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
    /// Number of the vehicles with rows. A vehicle with two drivers counts once.
    vehicle_count: usize,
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
            ("report.carried", Distance),
            ("report.remark", Text),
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
        ReportKind::Groups | ReportKind::Drivers => &[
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

/// The name, or else the coordinates.
fn place_text(place: &ReportPlace) -> String {
    let coordinates = || format!("{:.5}, {:.5}", place.lat, place.lon);
    place.name.clone().unwrap_or_else(coordinates)
}

impl ReportTable {
    /// `id_of` names a vehicle that has no name.
    pub(super) fn new(
        kind: ReportKind,
        report: &FleetReport,
        id_of: impl Fn(&VehicleReport) -> String,
        words: &Wording,
    ) -> Self {
        let named = |name: &Option<String>, none: &str, sums: &DrivingSums| {
            sum_cells(name.clone().unwrap_or_else(|| words.text(none, &[])), sums)
        };
        let (titles, rows) = match kind {
            ReportKind::Groups => {
                let rows = report.groups.iter();
                let rows = rows.map(|row| named(&row.group, "group.none", &row.sums));
                (vec!["about.group"], rows.collect())
            }
            ReportKind::Drivers => {
                let rows = report.drivers.iter();
                let rows = rows.map(|row| named(&row.driver, "report.noDriver", &row.sums));
                (vec!["about.driver"], rows.collect())
            }
            _ => (
                vec![
                    "report.vehicle",
                    "about.plate",
                    "about.group",
                    "about.driver",
                ],
                vehicle_rows(&report.vehicles, id_of, words),
            ),
        };
        let first = titles.into_iter().map(|key| (key, ColumnMeasure::Text));
        let mut table = ReportTable {
            columns: first.chain(columns(kind).iter().copied()).collect(),
            rows,
            vehicle_count: count_vehicles(report.vehicles.iter()),
        };
        table.remove_unused_columns();
        table
    }

    fn remove_unused_columns(&mut self) {
        for at in (1..self.columns.len()).rev() {
            if OPTIONAL_COLUMNS.contains(&self.columns[at].0)
                && self.rows.iter().all(|row| row[at] == ReportCell::Unknown)
            {
                self.columns.remove(at);
                for row in &mut self.rows {
                    row.remove(at);
                }
            }
        }
    }

    /// The sum of each column that has one.
    pub(super) fn totals(&self) -> Vec<ReportCell> {
        use ColumnMeasure::{Count, Distance, Duration};
        let total = |(at, (key, measure)): (usize, &(&str, ColumnMeasure))| {
            if *key == "report.vehicles" {
                return number(self.vehicle_count as f64);
            }
            let values = self.rows.iter().map(|row| match row[at] {
                ReportCell::Number(value) => value,
                _ => 0.0,
            });
            number(matches!(measure, Count | Distance | Duration).then(|| values.sum::<f64>()))
        };
        self.columns.iter().enumerate().map(total).collect()
    }
}

/// Begins each row with the description of its vehicle. The vehicles are sorted by their names.
fn vehicle_rows(
    entries: &[VehicleReport],
    id_of: impl Fn(&VehicleReport) -> String,
    words: &Wording,
) -> Vec<Vec<ReportCell>> {
    let name_of = |of: &VehicleReport| of.name.clone().unwrap_or_else(|| id_of(of));
    let mut vehicles = Vec::from_iter(entries.chunk_by(|a, b| a.vehicle_id == b.vehicle_id));
    vehicles.sort_by_cached_key(|entries| name_of(&entries[0]));
    let mut rows = Vec::new();
    for vehicle in vehicles.into_iter().flatten() {
        let name = Some(name_of(vehicle));
        let first = [&name, &vehicle.plate, &vehicle.group, &vehicle.driver];
        let first = first.into_iter().cloned().map(text);
        // Only one of the lists has rows.
        let own = (vehicle.trips.iter().map(|row| trip_cells(row, words)))
            .chain(vehicle.stops.iter().map(stop_cells))
            .chain(vehicle.days.iter().map(day_cells))
            .chain(vehicle.visits.iter().map(visit_cells))
            .chain(vehicle.speeding.iter().map(speeding_cells));
        rows.extend(own.map(|row| first.clone().chain(row).collect()));
    }
    rows
}

/// A carried way has a column of its own, so that no sum counts it as driving.
fn trip_cells(row: &TripRow, words: &Wording) -> Vec<ReportCell> {
    let remark = match row {
        TripRow { carried: true, .. } => Some("report.wasCarried"),
        TripRow {
            estimated: true, ..
        } => Some("report.estimated"),
        _ => None,
    };
    vec![
        whole(row.departure),
        text(place_text(&row.origin)),
        whole(row.arrival),
        text(row.destination.as_ref().map(place_text)),
        whole(row.duration_ms.filter(|_| !row.carried)),
        number((!row.carried).then_some(row.distance_m)),
        number(row.carried.then_some(row.distance_m)),
        text(remark.map(|key| words.text(key, &[]))),
    ]
}

fn stop_cells(row: &StopRow) -> Vec<ReportCell> {
    vec![
        text(place_text(&row.place)),
        whole(row.arrival),
        whole(row.departure),
        whole(row.duration_ms),
    ]
}

fn day_cells(row: &DayRow) -> Vec<ReportCell> {
    vec![
        text(row.date.clone()),
        number(row.trips as f64),
        whole(row.driving_ms),
        number(row.distance_m),
    ]
}

fn visit_cells(row: &VisitRow) -> Vec<ReportCell> {
    vec![
        text(row.fence_name.clone()),
        whole(row.entered),
        whole(row.left),
        whole(row.duration_ms),
    ]
}

fn speeding_cells(row: &SpeedingRow) -> Vec<ReportCell> {
    let place = || row.place.as_ref().map(place_text);
    vec![
        whole(row.since),
        text(row.fence_name.clone().or_else(place)),
        number(row.limit_mps),
        number(row.speed_mps),
        whole(row.duration_ms),
    ]
}

fn sum_cells(name: String, row: &DrivingSums) -> Vec<ReportCell> {
    vec![
        text(name),
        number(row.vehicles as f64),
        number(row.trips as f64),
        whole(row.driving_ms),
        number(row.distance_m),
    ]
}
