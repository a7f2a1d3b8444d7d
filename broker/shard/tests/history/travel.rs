//! Tunnels, ferries, tow trucks and sleeping trackers, in each order of arrival.

use std::collections::BTreeMap;

use meridian_geo_engine::{Coordinate, Fix};
use meridian_shard::history::{DAY_MS, HOUR_MS, PointRole};
use meridian_shard::log::{self, command::Body};

use super::any_order::holds_for_devices;
use super::cases::{START_MS, fence};
use super::{Fleet, lenient};

/// A tracker that goes north, from 10:00 UTC on.
#[derive(Default)]
struct Journey {
    fixes: Vec<Fix>,
    interval_s: i64,
    seconds: i64,
    north_m: f64,
    ignition: Option<bool>,
}

impl Journey {
    fn new(interval_s: i64, ignition: Option<bool>) -> Self {
        Journey {
            interval_s,
            ignition,
            ..Default::default()
        }
        .go(interval_s, 0.0)
    }

    fn ignition(self, is_on: bool) -> Self {
        Journey {
            ignition: Some(is_on),
            ..self
        }
    }

    fn go(self, seconds: i64, speed_mps: f64) -> Self {
        self.report(seconds, speed_mps, Some(speed_mps))
    }

    /// Sends places that advance with `moved_mps`, and that say `speed_mps`.
    fn report(mut self, seconds: i64, moved_mps: f64, speed_mps: Option<f64>) -> Self {
        for _ in 0..seconds / self.interval_s {
            self.seconds += self.interval_s;
            self.north_m += moved_mps * self.interval_s as f64;
            let at = Coordinate::from_degrees(60.0 + self.north_m / 111_195.08, 25.0).unwrap();
            self.fixes.push(Fix {
                speed_mps,
                ignition: self.ignition,
                ..Fix::new(START_MS + self.seconds * 1_000, at)
            });
        }
        self
    }

    fn skip(mut self, seconds: i64, way_m: f64) -> Self {
        self.seconds += seconds;
        self.north_m += way_m;
        self
    }

    fn tunnel(self, seconds: i64, speed_mps: Option<f64>) -> Self {
        self.report(seconds, 0.0, speed_mps)
            .skip(0, 20.0 * seconds as f64)
    }

    /// Parks the vehicle. Returns the results, which are the same in each order of arrival.
    fn judged(self, fences: &[(String, String)]) -> Fleet {
        let devices = BTreeMap::from([("car".to_owned(), self.go(360, 0.0).fixes)]);
        holds_for_devices("a journey", &devices, fences)
    }
}

fn kinds(fleet: &Fleet) -> String {
    let alerts = fleet.alerts("car").into_iter();
    let kinds: Vec<String> = alerts.map(|alert| alert.r#type).collect();
    kinds
        .join(" ")
        .replace("device", "")
        .replace("geofence", "")
}

/// The alerts, the figures and the history agree on the driven distance.
#[track_caller]
fn assert_driven(fleet: &Fleet, expected_m: f64) {
    let bounds_ms = [0, 7_777, 1_000_000, 30 * DAY_MS].map(|after_ms| START_MS + after_ms);
    let driven = fleet
        .history()
        .of_device("car")
        .driven(&bounds_ms, &|_| true);
    let sums_m: [f64; 3] = [
        fleet
            .alerts("car")
            .iter()
            .filter_map(|alert| alert.trip_m)
            .sum(),
        fleet
            .figures()
            .values()
            .filter_map(|row| row.distance_m)
            .sum(),
        driven.iter().map(|part| part.distance_m).sum(),
    ];
    // A trip ends with the last report before the device is within the distance of its stop.
    assert!(
        sums_m
            .iter()
            .all(|sum_m| (sum_m - expected_m).abs() < 150.0),
        "{sums_m:?}"
    );
    assert!(
        driven.iter().all(|part| part.speed_max_mps < 21.0),
        "{driven:?}"
    );
}

fn speed_limit() -> [(String, String); 1] {
    [fence("land", (0, 999), r#","speed_limit_mps":25"#)]
}

#[test]
fn a_place_that_is_repeated_in_a_tunnel_is_no_stop_and_costs_no_distance() {
    for (interval_s, before_s, tunnel_s, speed_mps) in [
        (30, 480, 780, Some(20.0)),
        (30, 480, 780, Some(0.0)),
        // Across a full hour, where a checkpoint would be.
        (30, 3_000, 1_500, None),
        (30, 3_540, 780, None),
        (30, 480, 90, None),
        (2, 60, 400, Some(20.0)),
        (120, 480, 360, Some(0.0)),
    ] {
        let fleet = Journey::new(interval_s, None)
            .go(before_s, 20.0)
            .tunnel(tunnel_s, speed_mps)
            .report(120, 20.0, None)
            .tunnel(tunnel_s, speed_mps)
            .go(360, 20.0)
            .judged(&speed_limit());
        assert_eq!(kinds(&fleet), "Enter Stopped", "{interval_s} {tunnel_s}");
        assert_driven(&fleet, 20.0 * (before_s + 2 * tunnel_s + 480) as f64);
    }
}

#[test]
fn a_parked_car_that_repeats_its_speed_stops() {
    let parked = Journey::new(30, None)
        .go(300, 20.0)
        .report(780, 0.0, Some(20.0));
    assert_eq!(
        kinds(&parked.go(300, 20.0).judged(&[])),
        "Stopped Moving Stopped"
    );
}

#[test]
fn a_wrong_fix_of_a_parked_car_is_no_end_of_a_tunnel() {
    let arrived = || Journey::new(30, None).go(300, 20.0);
    for (parked, away_m, speed_mps) in [
        (arrived().go(780, 0.01), 15e3, None),
        (arrived().ignition(false).go(780, 0.0), 15e3, Some(20.0)),
        (arrived().go(780, 0.0), 15e3, Some(0.0)),
        (arrived().go(780, 0.0), 60e3, None),
        (arrived().go(3_900, 0.0), 60e3, None),
    ] {
        let wrong = parked.skip(0, away_m).report(30, 0.0, speed_mps);
        let fleet = wrong.skip(0, -away_m).judged(&[]);
        assert_eq!(kinds(&fleet), "Stopped");
        assert_driven(&fleet, 6_000.0);
    }
}

#[test]
fn a_ferry_is_no_driving_with_and_without_fixes_at_sea() {
    let port = || {
        Journey::new(30, Some(true))
            .go(990, 20.0)
            .ignition(false)
            .go(30, 0.0)
    };
    for (crossed, expected, driven_m) in [
        (port().go(7_200, 11.0), "Towed Stopped", 34_800.0),
        (port().go(1_800, 1.0), "Towed Stopped", 34_800.0),
        (port().skip(7_200, 80e3), "Stopped Moving Stopped", 34_200.0),
    ] {
        let fleet = crossed.ignition(true).go(750, 20.0).judged(&[]);
        assert_eq!(kinds(&fleet), expected);
        assert_driven(&fleet, driven_m);
    }
}

#[test]
fn each_towing_is_one_alert_and_no_speeding() {
    let parked = Journey::new(30, Some(true))
        .go(300, 20.0)
        .ignition(false)
        .go(600, 0.0);
    let fleet = parked
        .go(450, 27.0)
        .go(600, 0.0)
        .go(90, 27.0)
        .judged(&speed_limit());
    assert_eq!(
        kinds(&fleet),
        "Enter Stopped Moving Towed Stopped Moving Towed Stopped"
    );
    assert_driven(&fleet, 6_000.0);
}

#[test]
fn a_tracker_whose_ignition_is_never_on_keeps_its_trips() {
    let fleet = Journey::new(30, Some(false)).go(600, 20.0).judged(&[]);
    assert_eq!(kinds(&fleet), "Stopped");
    assert_driven(&fleet, 12_000.0);
}

#[test]
fn a_parcel_is_no_driving_but_a_road_without_network_is() {
    let new = || Journey::new(30, None);
    for (unseen, driven_m) in [
        (new().go(300, 20.0).go(600, 0.0).skip(86_400, 400e3), 12e3),
        (new().go(300, 20.0).skip(3 * 86_400, 400e3), 12e3),
        (new().go(300, 20.0).skip(2 * 86_400, -3_000e3), 3_012e3),
        (new().skip(5 * 86_400, -7_800e3), 6e3),
        (new().go(300, 20.0).skip(7_200, 140e3), 152e3),
    ] {
        assert_driven(&unseen.go(30, 0.0).go(300, 20.0).judged(&[]), driven_m);
    }
}

fn night_fence() -> [(String, String); 1] {
    [fence(
        "yard",
        (0, 0),
        r#","schedule":{"hours":["17:00-08:00"]}"#,
    )]
}

#[test]
fn a_sleeping_car_leaves_a_fence_whose_hours_have_begun_meanwhile() {
    for (asleep_h, expected) in [
        (3, "Stopped Moving Stopped"),
        (16, "Stopped Enter Exit Moving Stopped"),
        (23, "Stopped Enter Exit Moving Stopped"),
        (16 + 9 * 24, "Stopped Enter Exit Enter Exit Moving Stopped"),
    ] {
        let taken = Journey::new(30, None)
            .go(600, 0.0)
            .skip(asleep_h * 3_600, 600.0);
        let fleet = taken.judged(&night_fence());
        assert_eq!(kinds(&fleet), expected);
        let exits = fleet.alerts("car").into_iter();
        let left = exits.filter(|alert| alert.r#type == "geofenceExit" && alert.reason.is_none());
        assert_eq!(left.count(), usize::from(asleep_h % 24 == 16));
    }
}

#[test]
fn the_clock_begins_the_hours_of_a_fence_that_is_newer_than_the_last_fix() {
    let mut fleet = Fleet::new(START_MS + HOUR_MS, Some(lenient()));
    fleet.send("car", &Journey::new(30, None).go(600, 0.0).fixes);
    fleet.settle();
    fleet.put_fences(&night_fence());
    fleet.now_ms += 7 * HOUR_MS;
    fleet.settle();
    assert_eq!(kinds(&fleet), "Stopped Enter");
    assert_eq!(fleet.alerts("car")[1].ts_ms, START_MS + 7 * HOUR_MS);
}

#[test]
fn nothing_is_inferred_until_the_log_asks_for_it() {
    let mut fleet = Fleet::new(START_MS + DAY_MS, Some(lenient()));
    let settings = log::Settings {
        infers_unseen: false,
        ..*fleet.shards[0].state.settings()
    };
    fleet.apply(0, Body::Settings(settings));
    fleet.put_fences(&night_fence());
    let woken = Journey::new(30, Some(true))
        .go(600, 0.0)
        .skip(36_000, 80e3)
        .go(300, 20.0);
    let journey = woken
        .tunnel(780, None)
        .go(300, 20.0)
        .ignition(false)
        .go(300, 20.0);
    fleet.send("car", &journey.fixes);
    fleet.settle();
    assert_eq!(kinds(&fleet), "Stopped Moving Stopped Moving Stopped");
    let alerts = fleet.alerts("car");
    assert_eq!(
        alerts[2].trip_started_ts_ms,
        Some(alerts[1].ts_ms - 300_000)
    );
    let mut roles = fleet.points("car").into_iter().map(|point| point.role);
    assert!(roles.all(|role| matches!(role, PointRole::Step | PointRole::Jump)));
}
