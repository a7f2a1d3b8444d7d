//! The kilometres of each day, and their sums by group and by driver. Pure code.
//!
//! `track ─► driving in slices of time ─► **distances** ─► rows`. The figures measure the driving
//! in the same way. No slice reaches over a midnight or over a change of the driver.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use meridian_geo_engine::STOP_RADIUS_M;
use meridian_queries::trips::Trip;
use meridian_shard::history::Driven;

use super::assignments::{Assignment, vehicle_at};
use super::calculation::RowRules;
use super::rows::{DayRow, DrivingSums, VehicleReport};

/// The slices of one device.
pub(super) struct DaySlices {
    /// The beginning of each slice, and the end of the last one.
    pub(super) bounds_ms: Vec<i64>,
    /// The times of the driven trips that the report counts, oldest first.
    trips: Vec<Range<i64>>,
}

impl DaySlices {
    pub(super) fn new(rules: &RowRules, assignments: &[Assignment], trips: &[Trip]) -> Self {
        let counted = trips
            .iter()
            .filter(|trip| !trip.carried && rules.touches_fence(trip));
        let times = |trip: &Trip| trip.start.ts..trip.end.map_or(i64::MAX, |end| end.ts);
        let trips: Vec<_> = counted.map(times).collect();
        let all_times = assignments.iter().map(|one| &one.times).chain(&trips);
        let mut bounds_ms: Vec<_> = all_times
            .flat_map(|times| [times.start, times.end])
            .collect();
        bounds_ms.retain(|ms| (rules.days.since_ms..=rules.days.until_ms).contains(ms));
        bounds_ms.extend(&rules.midnights_ms);
        bounds_ms.sort_unstable();
        bounds_ms.dedup();
        DaySlices { bounds_ms, trips }
    }

    /// Adds the driving of each slice to the day of its vehicle.
    pub(super) fn assign(&self, rules: &RowRules, driven: &[Driven], to: &mut [Assignment]) {
        for (&since_ms, driven) in self.bounds_ms.iter().zip(driven) {
            let begun = &self.trips[..self.trips.partition_point(|trip| trip.start <= since_ms)];
            let departs = begun.last().is_some_and(|trip| trip.start == since_ms);
            let is_on_trip = begun.last().is_some_and(|trip| since_ms < trip.end);
            let counts =
                departs || (driven.distance_m > 0.0 && (is_on_trip || rules.fence.is_none()));
            let Some(vehicle) = vehicle_at(to, since_ms).filter(|_| counts) else {
                continue;
            };
            let date = rules.days.date_of(since_ms).to_string();
            let begun_day = vehicle.days.pop_if(|day| day.date == date);
            let mut day = begun_day.unwrap_or(DayRow {
                date,
                first_departure: since_ms,
                ..DayRow::default()
            });
            if departs && day.trips == 0 {
                day.first_departure = since_ms;
            }
            day.trips += usize::from(departs);
            day.driving_ms += driven.moving_ms;
            day.distance_m += driven.distance_m;
            vehicle.days.push(day);
        }
        for Assignment { vehicle, .. } in to {
            // The positions of a parked vehicle differ by some metres.
            vehicle
                .days
                .retain(|day| day.trips > 0 || day.distance_m > STOP_RADIUS_M);
            for day in &mut vehicle.days {
                day.distance_m = (day.distance_m * 1000.0).round() / 1000.0;
            }
        }
    }
}

/// The sums of the days of the vehicles, for each result of `name_of`.
pub(super) fn sums_by(
    vehicles: &[VehicleReport],
    name_of: fn(&VehicleReport) -> Option<String>,
) -> BTreeMap<Option<String>, DrivingSums> {
    let (mut by_name, mut counted) = (BTreeMap::<_, DrivingSums>::new(), HashSet::new());
    for vehicle in vehicles {
        let sums = by_name.entry(name_of(vehicle)).or_default();
        sums.vehicles += usize::from(counted.insert((name_of(vehicle), &vehicle.vehicle_id)));
        for day in &vehicle.days {
            sums.trips += day.trips;
            sums.driving_ms += day.driving_ms;
            sums.distance_m += day.distance_m;
        }
    }
    by_name
}
