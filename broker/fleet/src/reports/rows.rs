//! The rows of the reports, as the API gives them.

use serde::Serialize;
use utoipa::ToSchema;

/// A report. Times are epoch milliseconds.
#[derive(Serialize, ToSchema)]
pub struct FleetReport {
    /// The vehicles that have rows; empty in the report `groups`.
    pub(super) vehicles: Vec<VehicleReport>,
    /// The rows of the report `groups`; empty in the others.
    pub(super) groups: Vec<GroupRow>,
    /// Number of the chosen vehicles, also those without rows.
    pub(super) vehicle_count: usize,
    /// The history before this time was deleted; null if it has the whole period.
    #[schema(required)]
    pub(super) log_since: Option<i64>,
    /// The name of the chosen fence.
    #[serde(skip)]
    pub(super) fence_name: Option<String>,
}

/// A vehicle as it is now, with its rows, oldest first. It has only the list of the chosen report.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct VehicleReport {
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

/// A row of the report `distance`: the sums of the trips that began on one day.
#[derive(Serialize, ToSchema)]
pub(super) struct DayRow {
    /// Such as `2026-12-25`.
    pub(super) date: String,
    pub(super) first_departure: i64,
    pub(super) trips: usize,
    /// Without a trip that goes on.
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

/// The sums of the trips of a vehicle group.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct GroupRow {
    /// Null for the vehicles without a group.
    #[schema(required)]
    pub(super) group: Option<String>,
    /// Number of its vehicles that drove.
    pub(super) vehicles: usize,
    pub(super) trips: usize,
    pub(super) driving_ms: i64,
    pub(super) distance_m: f64,
}

impl VehicleReport {
    pub(super) fn has_rows(&self) -> bool {
        !(self.trips.is_empty()
            && self.stops.is_empty()
            && self.days.is_empty()
            && self.visits.is_empty()
            && self.speeding.is_empty())
    }
}
