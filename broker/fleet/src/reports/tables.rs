//! The rows of a report as the table of a mail. Values are in metres, metres per second and
//! milliseconds.

use super::rows::{
    DayRow, FleetReport, GroupRow, ReportPlace, SpeedingRow, StopRow, TripRow, VehicleReport,
    VisitRow,
};
use super::schedule::ReportKind;
use crate::notifications::Wording;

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
        let (first_titles, rows) = match kind {
            ReportKind::Groups => {
                let rows = report.groups.iter().map(|row| group_cells(row, words));
                (vec!["about.group"], rows.collect())
            }
            _ => with_vehicles(&report.vehicles, id_of),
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
fn with_vehicles(
    vehicles: &[VehicleReport],
    id_of: impl Fn(&VehicleReport) -> String,
) -> (Vec<&'static str>, Vec<Vec<ReportCell>>) {
    let titles = ["report.vehicle", "about.plate", "about.group"];
    let cells = |of: &VehicleReport| {
        let name = of.name.clone().unwrap_or_else(|| id_of(of));
        [text(name), text(of.plate.clone()), text(of.group.clone())]
    };
    let is_known = |at: usize| (vehicles.iter()).any(|of| cells(of)[at] != ReportCell::Unknown);
    let shown: Vec<usize> = (0..3).filter(|at| *at == 0 || is_known(*at)).collect();
    let mut rows = Vec::new();
    for vehicle in vehicles {
        let cells = cells(vehicle);
        let first = shown.iter().map(|at| cells[*at].clone());
        // Only one of the lists has rows.
        let own = (vehicle.trips.iter().map(trip_cells))
            .chain(vehicle.stops.iter().map(stop_cells))
            .chain(vehicle.days.iter().map(day_cells))
            .chain(vehicle.visits.iter().map(visit_cells))
            .chain(vehicle.speeding.iter().map(speeding_cells));
        rows.extend(own.map(|row| first.clone().chain(row).collect()));
    }
    (shown.iter().map(|at| titles[*at]).collect(), rows)
}

fn trip_cells(row: &TripRow) -> Vec<ReportCell> {
    vec![
        whole(row.departure),
        text(place_text(&row.origin)),
        whole(row.arrival),
        text(row.destination.as_ref().map(place_text)),
        whole(row.duration_ms),
        number(row.distance_m),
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

fn group_cells(row: &GroupRow, words: &Wording) -> Vec<ReportCell> {
    let no_group = || words.text("group.none", &[]);
    vec![
        text(row.group.clone().unwrap_or_else(no_group)),
        number(row.vehicles as f64),
        number(row.trips as f64),
        whole(row.driving_ms),
        number(row.distance_m),
    ]
}
