//! The rows of the reports, as the API gives them.

use std::collections::HashSet;

use serde::Serialize;
use utoipa::ToSchema;

/// A report. Times are epoch milliseconds.
#[derive(Serialize, ToSchema)]
pub struct FleetReport {
    /// The vehicles that have rows. In the reports `groups` and `drivers`, they have their `days`.
    pub(super) vehicles: Vec<VehicleReport>,
    /// The rows of the report `groups`; empty in the others.
    pub(super) groups: Vec<GroupRow>,
    /// The rows of the report `drivers`; empty in the others.
    pub(super) drivers: Vec<DriverRow>,
    /// Number of the chosen vehicles, also those without rows.
    pub(super) vehicle_count: usize,
    /// The history before this time was deleted; null if it has the whole period.
    #[schema(required)]
    pub(super) log_since: Option<i64>,
    /// The name of the chosen fence.
    #[serde(skip)]
    pub(super) fence_name: Option<String>,
}

/// A device as it was described at the time of its rows, which are oldest first. Each change of the
/// description begins another entry. An entry has only the list of the chosen report.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct VehicleReport {
    /// Equal in all entries of one vehicle, also if its device or its driver has changed.
    pub(super) vehicle_id: String,
    pub(super) device: String,
    pub(super) region: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) plate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) driver: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) trips: Vec<TripRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) stops: Vec<StopRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) days: Vec<DayRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) visits: Vec<VisitRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) speeding: Vec<SpeedingRow>,
}

/// A position with its name.
#[derive(Serialize, ToSchema)]
pub(super) struct ReportPlace {
    pub(super) lat: f64,
    pub(super) lon: f64,
    /// Name of the smallest area or circle around it; null outside all of them.
    #[schema(required)]
    pub(super) name: Option<String>,
}

/// A trip that began in the period. While it goes on, its end and its duration are null.
#[derive(Serialize, ToSchema)]
pub(super) struct TripRow {
    pub(super) departure: i64,
    pub(super) origin: ReportPlace,
    #[schema(required)]
    pub(super) arrival: Option<i64>,
    #[schema(required)]
    pub(super) destination: Option<ReportPlace>,
    #[schema(required)]
    pub(super) duration_ms: Option<i64>,
    pub(super) distance_m: f64,
    /// The vehicle was on a ferry or a tow truck, so the way is no driving.
    pub(super) carried: bool,
    /// The device was silent when it left, so the departure is an estimate.
    pub(super) estimated: bool,
}

/// The stop after a trip that ended in the period.
#[derive(Serialize, ToSchema)]
pub(super) struct StopRow {
    pub(super) place: ReportPlace,
    pub(super) arrival: i64,
    /// Null if the end of the stop is not known.
    #[schema(required)]
    pub(super) departure: Option<i64>,
    #[schema(required)]
    pub(super) duration_ms: Option<i64>,
}

/// A row of the report `distance`: the driving of one day, without carried ways.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct DayRow {
    /// Such as `2026-12-25`.
    pub(super) date: String,
    /// If no trip began on the day: the beginning of the time of this row.
    pub(super) first_departure: i64,
    /// Number of the trips that began on the day.
    pub(super) trips: usize,
    /// The time in motion.
    pub(super) driving_ms: i64,
    pub(super) distance_m: f64,
}

/// A stay in a fence that began or ended in the period.
#[derive(Serialize, ToSchema)]
pub(super) struct VisitRow {
    #[schema(required)]
    pub(super) fence_name: Option<String>,
    pub(super) entered: i64,
    /// Null if the vehicle was still inside at the end of the period.
    #[schema(required)]
    pub(super) left: Option<i64>,
    #[schema(required)]
    pub(super) duration_ms: Option<i64>,
}

/// A time in which a vehicle was too fast.
#[derive(Serialize, ToSchema)]
pub(super) struct SpeedingRow {
    pub(super) since: i64,
    /// Null if the limit is not that of a fence.
    #[schema(required)]
    pub(super) fence_name: Option<String>,
    #[schema(required)]
    pub(super) place: Option<ReportPlace>,
    #[schema(required)]
    pub(super) limit_mps: Option<f64>,
    /// The highest speed; the first one if the end is not known.
    #[schema(required)]
    pub(super) speed_mps: Option<f64>,
    #[schema(required)]
    pub(super) duration_ms: Option<i64>,
}

/// The sums of the days of a vehicle group.
#[derive(Serialize, ToSchema)]
pub(super) struct GroupRow {
    /// Null for the vehicles without a group.
    #[schema(required)]
    pub(super) group: Option<String>,
    #[serde(flatten)]
    pub(super) sums: DrivingSums,
}

/// The sums of the days of a driver.
#[derive(Serialize, ToSchema)]
pub(super) struct DriverRow {
    /// Null for the times without a driver.
    #[schema(required)]
    pub(super) driver: Option<String>,
    #[serde(flatten)]
    pub(super) sums: DrivingSums,
}

/// The driving of some vehicles.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct DrivingSums {
    /// Number of the vehicles that drove.
    pub(super) vehicles: usize,
    pub(super) trips: usize,
    pub(super) driving_ms: i64,
    pub(super) distance_m: f64,
}

impl VehicleReport {
    /// The time of the first row; `None` without rows.
    pub(super) fn first_ms(&self) -> Option<i64> {
        (self.trips.first().map(|row| row.departure))
            .or(self.stops.first().map(|row| row.arrival))
            .or(self.days.first().map(|row| row.first_departure))
            .or(self.visits.first().map(|row| row.entered))
            .or(self.speeding.first().map(|row| row.since))
    }
}

/// The number of different vehicles among these entries.
pub(super) fn count_vehicles<'a>(entries: impl Iterator<Item = &'a VehicleReport>) -> usize {
    entries
        .map(|entry| &entry.vehicle_id)
        .collect::<HashSet<_>>()
        .len()
}
