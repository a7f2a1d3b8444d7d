//! The rows of the reports, as pure functions of the trips or the alerts of a vehicle.
//!
//! `read ─► **calculation** ─► rows`. Trips and alerts are given oldest first.

use std::collections::HashMap;

use meridian_geo_engine::AlertKind;
use meridian_proto::v1::Alert;
use meridian_queries::trips::{Moment, Trip};
use meridian_shard::history::DAY_MS;

use super::days::ReportDays;
use super::places::{LatLon, PlaceNames, short_name};
use super::rows::{ReportPlace, SpeedingRow, StopRow, TripRow, VisitRow};

/// The conditions that are the same for all vehicles of a report.
pub(super) struct RowRules {
    pub(super) days: ReportDays,
    /// See [`ReportDays::midnights_ms`].
    pub(super) midnights_ms: Vec<i64>,
    /// Id of a fence.
    pub(super) fence: Option<String>,
    pub(super) places: PlaceNames,
}

/// The parts of an alert that a report needs. A whole alert has the attributes of two positions.
#[derive(Default)]
pub(super) struct EpisodeAlert {
    is_beginning: bool,
    ts_ms: i64,
    fence_id: Option<String>,
    fence_name: Option<String>,
    position: Option<LatLon>,
    dwell_ms: Option<i64>,
    limit_mps: Option<f64>,
    value_mps: Option<f64>,
}

/// A visit, or a time of speeding.
struct Episode<'a> {
    /// The alert of its beginning; that of its end if it began before the period.
    first: &'a EpisodeAlert,
    last: Option<&'a EpisodeAlert>,
    since_ms: i64,
}

impl EpisodeAlert {
    pub(super) fn has_fence_of(&self, other: &EpisodeAlert) -> bool {
        self.fence_id == other.fence_id
    }

    pub(super) fn new(alert: &Alert, beginning: AlertKind) -> Self {
        let fence = alert.fence.as_ref();
        let mut names = fence.into_iter().flat_map(|fence| [&fence.name, &fence.id]);
        EpisodeAlert {
            is_beginning: alert.r#type == beginning.as_str(),
            ts_ms: alert.ts_ms,
            fence_id: fence.map(|fence| fence.id.clone()),
            fence_name: names
                .find(|name| !name.is_empty())
                .map(|name| short_name(name)),
            position: alert.position.as_ref().map(|at| (at.lat_deg, at.lon_deg)),
            dwell_ms: alert.dwell_ms,
            limit_mps: alert.limit_mps,
            value_mps: alert.value_mps,
        }
    }
}

impl RowRules {
    fn is_during(&self, at: Moment) -> bool {
        (self.days.since_ms..=self.days.until_ms).contains(&at.ts)
    }

    fn is_there(&self, at: Moment) -> bool {
        (self.fence.as_ref()).is_none_or(|id| self.places.is_in((at.lat, at.lon), id))
    }

    fn place(&self, lat: f64, lon: f64) -> ReportPlace {
        let name = self.places.name((lat, lon));
        ReportPlace { lat, lon, name }
    }

    pub(super) fn touches_fence(&self, trip: &Trip) -> bool {
        self.is_there(trip.start) || trip.end.is_some_and(|end| self.is_there(end))
    }

    /// A trip belongs to the period in which it begins, so that no two reports list it.
    pub(super) fn trip_rows(&self, trips: &[Trip]) -> Vec<TripRow> {
        let row = |trip: &Trip| TripRow {
            departure: trip.start.ts,
            origin: self.place(trip.start.lat, trip.start.lon),
            arrival: trip.end.map(|end| end.ts),
            destination: trip.end.map(|end| self.place(end.lat, end.lon)),
            duration_ms: trip.end.map(|end| end.ts - trip.start.ts),
            distance_m: trip.distance_m,
            carried: trip.carried,
            estimated: trip.estimated,
        };
        trips
            .iter()
            .filter(|trip| self.is_during(trip.start) && self.touches_fence(trip))
            .map(row)
            .collect()
    }

    pub(super) fn stop_rows(&self, trips: &[Trip]) -> Vec<StopRow> {
        let row = |(at, trip): (usize, &Trip)| {
            let end = (trip.end).filter(|end| self.is_during(*end) && self.is_there(*end))?;
            // A stop also ends when the vehicle moves too little for a trip.
            let moved_ms = end.ts + 1000 * trip.stop_s.unwrap_or(0);
            let moved_ms = Some(moved_ms).filter(|ms| *ms > self.days.until_ms + DAY_MS);
            let departure = trips.get(at + 1).map(|next| next.start.ts).or(moved_ms);
            // A driven way and a carried one may follow each other without a stop.
            (departure != Some(end.ts)).then(|| StopRow {
                place: self.place(end.lat, end.lon),
                arrival: end.ts,
                departure,
                duration_ms: departure.map(|ms| ms - end.ts),
            })
        };
        trips.iter().enumerate().filter_map(row).collect()
    }

    pub(super) fn speeding_rows(&self, alerts: &[EpisodeAlert]) -> Vec<SpeedingRow> {
        let row = |episode: Episode<'_>| {
            let (first, last) = (episode.first, episode.last);
            SpeedingRow {
                since: episode.since_ms,
                fence_name: first.fence_name.clone(),
                place: first.position.map(|(lat, lon)| self.place(lat, lon)),
                limit_mps: first.limit_mps,
                speed_mps: last.and_then(|last| last.value_mps).or(first.value_mps),
                duration_ms: last.and_then(|last| last.dwell_ms),
            }
        };
        episodes(alerts).into_iter().map(row).collect()
    }
}

pub(super) fn visit_rows(alerts: &[EpisodeAlert]) -> Vec<VisitRow> {
    let row = |episode: Episode<'_>| VisitRow {
        fence_name: episode.first.fence_name.clone(),
        entered: episode.since_ms,
        left: episode.last.map(|last| last.ts_ms),
        duration_ms: episode.last.map(|last| last.ts_ms - episode.since_ms),
    };
    episodes(alerts).into_iter().map(row).collect()
}

/// The crossings of one fence: those of the track up to the first alert, and then the alerts.
pub(super) fn with_earlier_crossings(
    mut of_track: Vec<EpisodeAlert>,
    alerts: Vec<EpisodeAlert>,
) -> Vec<EpisodeAlert> {
    of_track.retain(|crossing| {
        alerts
            .first()
            .is_none_or(|first| crossing.ts_ms < first.ts_ms)
    });
    // A vehicle that was inside when the fence was added has not entered it a second time.
    let pair = of_track.last().zip(alerts.first());
    let is_repeated = pair.is_some_and(|(last, first)| last.is_beginning == first.is_beginning);
    of_track.extend(alerts.into_iter().skip(usize::from(is_repeated)));
    of_track
}

/// Joins each beginning with the next end in the same fence.
fn episodes(alerts: &[EpisodeAlert]) -> Vec<Episode<'_>> {
    let mut all: Vec<Episode<'_>> = Vec::new();
    let mut open: HashMap<Option<&str>, usize> = HashMap::new();
    for alert in alerts {
        let fence = alert.fence_id.as_deref();
        let (last, since_ms) = match open.remove(&fence) {
            _ if alert.is_beginning => {
                open.insert(fence, all.len());
                (None, alert.ts_ms)
            }
            Some(begun) => {
                all[begun].last = Some(alert);
                continue;
            }
            None => (Some(alert), alert.ts_ms - alert.dwell_ms.unwrap_or(0)),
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

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn a_trip_counts_where_it_begins_and_its_stop_where_it_ends() {
        let rules = RowRules {
            days: ReportDays {
                since_ms: 1000,
                until_ms: 9999,
                zone: TimeZone::UTC,
            },
            midnights_ms: Vec::new(),
            fence: None,
            places: PlaceNames::default(),
        };
        let at = |ts| Moment {
            ts,
            lat: 1.0,
            lon: 2.0,
        };
        let times = [(500, Some(2000)), (5000, Some(6000)), (8000, None)];
        let trips = times.map(|(start, end)| Trip {
            start: at(start),
            end: end.map(at),
            distance_m: 500.0,
            stop_s: end.and(Some(1)),
            carried: false,
            estimated: false,
        });
        let departures = rules.trip_rows(&trips).into_iter().map(|row| row.departure);
        assert_eq!(Vec::from_iter(departures), [5000, 8000]);
        let stops = rules.stop_rows(&trips).into_iter();
        let stops: Vec<_> = stops.map(|row| (row.arrival, row.departure)).collect();
        assert_eq!(stops, [(2000, Some(5000)), (6000, Some(8000))]);
    }

    #[test]
    fn a_visit_may_begin_before_the_period_or_end_after_it() {
        let alert = |fence: &str, ts_ms, dwell_ms: Option<i64>| EpisodeAlert {
            is_beginning: dwell_ms.is_none(),
            ts_ms,
            fence_id: Some(fence.to_owned()),
            dwell_ms,
            ..EpisodeAlert::default()
        };
        let rows = visit_rows(&[
            alert("town", 1500, None),
            alert("depot", 2000, Some(1900)),
            alert("town", 3000, Some(1500)),
            alert("depot", 4000, None),
        ]);
        let times: Vec<_> = rows.iter().map(|row| (row.entered, row.left)).collect();
        assert_eq!(times, [(100, Some(2000)), (1500, Some(3000)), (4000, None)]);
    }
}
