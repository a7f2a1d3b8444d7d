//! The trips of a device: its ways between two stops.
//!
//! `history ─► steps ─► **trips**`. A trip begins with the alert `deviceMoving`. It ends where
//! and when the device arrived, which `deviceStopped` reports five minutes later. A part on
//! which the device was carried is a trip of its own.

use std::ops::RangeInclusive;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_geo_engine::{AlertKind, Coordinate, STOP_AFTER_MS, STOP_RADIUS_M, distance_m};
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::history::{DAY_MS, HistoryReader, PointRole, TrackReader, departure_ms};
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

use crate::covered::{has_unlocated_previous, hide_previous, locate_previous};
use crate::history::{HistoryQueryError, events, stored};

/// The alert about a stop may have a later time than the departure after it, if the clock has
/// raised it while the device stored its positions. The search for it goes on for so long.
const STOP_REPORTED_MS_MAX: i64 = 3_600_000;

/// One report or alert of a device.
#[derive(Debug, Clone, Copy, PartialEq)]
enum TripStep {
    Reported {
        at: Moment,
        odometer_m: f64,
        carried: bool,
    },
    Moving {
        from: Moment,
    },
    Stopped {
        at: Moment,
    },
}

/// The regions whose trips a request wants.
struct TripRegions {
    scope: Scope,
    only: Option<String>,
}

impl TripRegions {
    fn has(&self, region: &str) -> bool {
        self.scope.has_region(region) && self.only.as_deref().is_none_or(|only| only == region)
    }
}

/// The way from one report to the next one.
#[derive(Debug, Clone, Copy)]
struct TripLeg {
    to: Moment,
    way_m: f64,
    carried: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, ToSchema)]
pub struct Moment {
    /// Epoch milliseconds.
    pub ts: i64,
    pub lat: f64,
    pub lon: f64,
}

/// The way of a device between two stops.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub struct Trip {
    pub start: Moment,
    /// Place of arrival; null while the device moves.
    #[schema(required)]
    pub end: Option<Moment>,
    pub distance_m: f64,
    /// Duration of the stop after the trip; null until the device moves again.
    #[schema(required)]
    pub stop_s: Option<i64>,
    /// The device has not driven: it was on a ferry, on a tow truck or in a parcel.
    pub carried: bool,
    /// The device was silent when it left, so the time of the start is an estimate.
    pub estimated: bool,
}

/// The trips of the device with this name that begin in `times`, oldest first. `None` if the
/// history is not ready, and the event logs have too many events.
pub async fn by_name(
    node: &Arc<Node>,
    scope: &Scope,
    device: String,
    region: Option<String>,
    times: RangeInclusive<i64>,
) -> Result<Option<Vec<Trip>>, HistoryQueryError> {
    let keys = stored::keys_of(node, scope, &device, region.as_deref()).await?;
    let (scope, until_ms) = (scope.clone(), *times.end());
    let regions = TripRegions {
        scope,
        only: region,
    };
    let mut found = if stored::is_ready(node).await? {
        stored_trips(node, keys, times, regions).await?
    } else {
        let pick = move |event: &log::Event| step(event, &device, &regions);
        let Some(steps) = events::all(node, *times.start(), pick).await? else {
            return Ok(None);
        };
        trips(steps.into_iter(), None)
    };
    found.sort_by_key(|trip| trip.start.ts);
    found.retain(|trip| trip.start.ts <= until_ms);
    Ok(Some(found))
}

/// The trips of the device with this key that begin in `times`, and maybe one later trip.
pub async fn by_key(
    node: &Node,
    scope: &Scope,
    key: String,
    times: RangeInclusive<i64>,
) -> Result<Vec<Trip>, HistoryQueryError> {
    let scope = scope.clone();
    stored_trips(node, vec![key], times, TripRegions { scope, only: None }).await
}

async fn stored_trips(
    node: &Node,
    keys: Vec<String>,
    times: RangeInclusive<i64>,
    regions: TripRegions,
) -> Result<Vec<Trip>, HistoryQueryError> {
    let read = move |history: &HistoryReader<'_>| {
        let of_device = |key: &String| {
            let steps = stored_steps(&history.of_device(key), times.clone(), &regions);
            trips(steps.into_iter(), Some(0.0))
        };
        keys.iter().flat_map(of_device).collect()
    };
    stored::read(node, read).await
}

/// The steps of the trips that begin in `times`, from the history.
fn stored_steps(
    past: &TrackReader<'_>,
    times: RangeInclusive<i64>,
    regions: &TripRegions,
) -> Vec<TripStep> {
    let (since_ms, until_ms) = times.into_inner();
    // The later days of a device that has gone silent have nothing about its trips.
    let known_ms = past.last_ms().map_or(i64::MAX, |last_ms| last_ms + DAY_MS);
    let alerts = alert_steps(past, since_ms..=known_ms, until_ms, regions);
    // The last trip goes on until its stop.
    let end_of = |(ts, step): &(i64, TripStep)| match step {
        TripStep::Stopped { .. } if *ts > until_ms => Some(*ts),
        TripStep::Moving { from } if from.ts > until_ms => Some(until_ms),
        _ => None,
    };
    let end_ms = alerts.iter().find_map(end_of).unwrap_or(known_ms);
    let (mut steps, mut odometer_mm) = (Vec::new(), 0);
    past.reported_hours(since_ms..=end_ms, false, &mut |points| {
        for point in points.iter().filter(|point| regions.has(&point.region)) {
            let Some(way_mm) = point.way_mm.filter(|_| point.fix.ts_ms >= since_ms) else {
                continue;
            };
            odometer_mm += way_mm;
            let (ts, place) = (point.fix.ts_ms, point.place());
            let at = Moment {
                ts,
                lat: place.lat_deg(),
                lon: place.lon_deg(),
            };
            steps.push((
                ts,
                TripStep::Reported {
                    at,
                    odometer_m: odometer_mm as f64 / 1000.0,
                    carried: point.role == PointRole::Carried,
                },
            ));
        }
        true
    });
    steps.extend(alerts);
    steps.retain(|(ts, _)| *ts >= since_ms);
    // An alert stays behind the report of its position.
    steps.sort_by_key(|(ts, _)| *ts);
    steps.into_iter().map(|(_, step)| step).collect()
}

/// The steps of the alerts in `times`, up to the first departure after `until_ms`. That one ends
/// the last stop.
fn alert_steps(
    past: &TrackReader<'_>,
    times: RangeInclusive<i64>,
    until_ms: i64,
    regions: &TripRegions,
) -> Vec<(i64, TripStep)> {
    let (mut steps, mut last_ms) = (Vec::new(), i64::MAX);
    past.visit_alerts(times, &mut |mut alert| {
        if alert.r#type == AlertKind::DeviceMoving.as_str()
            && has_unlocated_previous(&regions.scope, &alert)
        {
            locate_previous(past, &mut alert);
        }
        hide_previous(&regions.scope, &mut alert);
        let step = alert_step(&alert).filter(|_| regions.has(&alert.region));
        if matches!(step, Some((_, TripStep::Moving { from })) if from.ts > until_ms) {
            last_ms = last_ms.min(alert.ts_ms + STOP_REPORTED_MS_MAX);
        }
        steps.extend(step);
        alert.ts_ms <= last_ms
    });
    steps
}

fn step(event: &log::Event, device: &str, regions: &TripRegions) -> Option<(i64, TripStep)> {
    let concerns =
        |its_device: &str, its_region: &str| its_device == device && regions.has(its_region);
    match event.body.as_ref()? {
        log::event::Body::Position(report)
            if !report.late && concerns(&report.device, &report.region) =>
        {
            let at = moment(report.position.as_ref()?);
            let odometer_m = report.odometer_calc_m;
            Some((
                at.ts,
                TripStep::Reported {
                    at,
                    odometer_m,
                    carried: false,
                },
            ))
        }
        log::event::Body::Alert(alert) if concerns(&alert.device, &alert.region) => {
            let mut alert = alert.clone();
            hide_previous(&regions.scope, &mut alert);
            alert_step(&alert)
        }
        _ => None,
    }
}

/// The step of an alert that begins or ends a trip, with the time of its position.
fn alert_step(alert: &v1::Alert) -> Option<(i64, TripStep)> {
    let at = moment(alert.position.as_ref()?);
    let step = if alert.r#type == AlertKind::DeviceMoving.as_str() {
        let (from, ts) = (
            alert.previous.as_ref().map_or(at, moment),
            departure_ms(alert),
        );
        TripStep::Moving {
            from: Moment { ts, ..from },
        }
    } else if alert.r#type == AlertKind::DeviceStopped.as_str() {
        // The alert can be later than the last position.
        let ts = alert.ts_ms - alert.dwell_ms.unwrap_or(0);
        TripStep::Stopped {
            at: Moment { ts, ..at },
        }
    } else {
        return None;
    };
    Some((at.ts, step))
}

impl Moment {
    fn distance_m(self, other: Moment) -> f64 {
        let [a, b] = [self, other].map(|moment| Coordinate::from_degrees(moment.lat, moment.lon));
        a.zip(b).map_or(0.0, |(a, b)| distance_m(a, b))
    }
}

fn moment(position: &v1::Position) -> Moment {
    Moment {
        ts: position.ts_ms,
        lat: position.lat_deg,
        lon: position.lon_deg,
    }
}

/// `before_m` is the odometer before the first step, if it is known.
fn trips(steps: impl Iterator<Item = TripStep>, mut before_m: Option<f64>) -> Vec<Trip> {
    let mut trips: Vec<Trip> = Vec::new();
    // Where the device began to move. Before its first stop, that is its first report.
    let mut start: Option<Moment> = None;
    let mut has_stopped = false;
    let mut legs: Vec<TripLeg> = Vec::new();
    for step in steps {
        match step {
            TripStep::Reported {
                at,
                odometer_m,
                carried,
            } => {
                if !has_stopped {
                    start.get_or_insert(at);
                }
                let way_m = odometer_m - before_m.replace(odometer_m).unwrap_or(odometer_m);
                legs.push(TripLeg {
                    to: at,
                    way_m,
                    carried,
                });
            }
            TripStep::Moving { from } => {
                if let Some(Trip {
                    end: Some(end),
                    stop_s: stop_s @ None,
                    ..
                }) = trips.last_mut()
                {
                    *stop_s = Some((from.ts - end.ts) / 1000);
                }
                (start, has_stopped) = (Some(from), true);
            }
            TripStep::Stopped { at } => {
                trips.extend(between_stops(start.take(), &legs, Some(at)));
                has_stopped = true;
            }
        }
    }
    trips.extend(between_stops(start, &legs, None));
    trips
}

/// The driven and the carried trips from `start` on; none if the device has not left that place.
fn between_stops(start: Option<Moment>, legs: &[TripLeg], end: Option<Moment>) -> Vec<Trip> {
    let Some(mut from) = start else {
        return Vec::new();
    };
    let until_ms = end.map_or(i64::MAX, |end| end.ts);
    let legs = &legs[legs.partition_point(|leg| leg.to.ts <= from.ts)..];
    let legs = &legs[..legs.partition_point(|leg| leg.to.ts <= until_ms)];
    let mut trips: Vec<Trip> = Vec::new();
    for run in legs.chunk_by(|one, next| one.carried == next.carried) {
        let (first, to) = (run[0], run[run.len() - 1].to);
        let distance_m: f64 = run.iter().map(|leg| leg.way_m).sum();
        // The odometer of a parked device grows by the errors of its positions.
        let has_left = |leg: &TripLeg| from.distance_m(leg.to) > STOP_RADIUS_M;
        match trips.last_mut() {
            Some(trip) if trip.carried == first.carried => {
                trip.distance_m += distance_m;
                trip.end = Some(to);
            }
            _ if run.iter().any(has_left) => trips.push(Trip {
                start: from,
                end: Some(to),
                distance_m,
                stop_s: Some(0),
                carried: first.carried,
                estimated: has_left(&first) && first.to.ts - from.ts >= STOP_AFTER_MS,
            }),
            _ => {}
        }
        from = to;
    }
    for trip in &mut trips {
        trip.distance_m = (trip.distance_m * 1000.0).round() / 1000.0;
    }
    if let Some(last) = trips.last_mut() {
        (last.end, last.stop_s) = (end, None);
    }
    trips
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: i64) -> Moment {
        Moment {
            ts: minute * 60_000,
            lat: 60.0 + minute as f64 / 100.0,
            lon: 25.0,
        }
    }

    fn reported(minute: i64, odometer_m: f64) -> TripStep {
        TripStep::Reported {
            at: at(minute),
            odometer_m,
            carried: false,
        }
    }

    fn short(trips: &[Trip]) -> Vec<(i64, Option<i64>, f64, Option<i64>)> {
        let minute = |moment: Moment| moment.ts / 60_000;
        let short = |trip: &Trip| {
            let end = trip.end.map(minute);
            (minute(trip.start), end, trip.distance_m, trip.stop_s)
        };
        trips.iter().map(short).collect()
    }

    #[test]
    fn a_day_with_two_stops_has_three_trips() {
        let steps = [
            reported(0, 0.0),
            reported(10, 5_000.0),
            TripStep::Stopped { at: at(10) },
            reported(20, 5_020.0),
            reported(31, 5_200.0),
            TripStep::Moving { from: at(30) },
            reported(40, 9_020.0),
            TripStep::Stopped { at: at(40) },
            reported(51, 13_020.0),
            TripStep::Moving { from: at(50) },
        ];
        assert_eq!(
            short(&trips(steps.into_iter(), None)),
            [
                (0, Some(10), 5_000.0, Some(1_200)),
                (30, Some(40), 4_000.0, Some(600)),
                (50, None, 4_000.0, None),
            ]
        );
    }

    #[test]
    fn a_parked_device_has_no_trips() {
        let jitter = |minute: i64| TripStep::Reported {
            at: Moment {
                ts: minute * 60_000,
                ..at(0)
            },
            odometer_m: minute as f64 * 12.0,
            carried: false,
        };
        assert_eq!(trips((0..1_000).map(jitter), None), []);
        // The night before a trip does not count for it.
        let morning = [
            TripStep::Moving { from: at(999) },
            reported(1_010, 13_000.0),
        ];
        let found = trips((0..1_000).map(jitter).chain(morning), None);
        assert_eq!(short(&found), [(999, None, 13_000.0 - 999.0 * 12.0, None)]);
    }
}
