//! The recorded traces give the same results in any order of arrival.
//!
//! `MERIDIAN_LONG=1` takes more seeds, and all devices of each trace except `austin_bus`. Of that
//! trace, `PROPTEST_RNG_SEED` chooses up to four, so each night has other ones.
#![allow(clippy::print_stdout, reason = "figures for runs by hand")]

use std::collections::BTreeMap;
use std::io::Read as _;

use meridian_geo_engine::{Coordinate, Fix};
use meridian_proto::v1;
use meridian_shard::history::{DAY_MS, HOUR_MS, TrackPoint};
use meridian_shard::log::event;
use serde_json::Value;

use super::{Fleet, lenient};

const TESTDATA: &str = "../../testdata/geo";
pub(super) const AUSTIN: [&str; 3] = ["austin_neighborhoods", "texas", "austin_custom"];

/// The ways in which the positions of one device arrive.
#[derive(Debug, Clone, Copy)]
enum Arrival {
    /// In the order of the file, with its repetitions.
    Recorded,
    /// In the order of time, in large messages.
    Batched,
    /// Now and then an hour is stored, and follows the newest position.
    NewestFirst,
    Backwards,
    Random,
    /// At random, while the device changes its shard, the clock raises alerts, and nodes restart.
    Troubled,
}

pub(super) fn is_long() -> bool {
    std::env::var_os("MERIDIAN_LONG").is_some()
}

/// The fixes of each device, in the order of the file. Of two places with one time, the first to
/// arrive counts, so the second is left out.
pub(super) fn read_trace(name: &str) -> BTreeMap<String, Vec<Fix>> {
    let file = std::fs::File::open(format!("{TESTDATA}/traces/{name}.csv.gz")).unwrap();
    let mut text = String::new();
    flate2::read::GzDecoder::new(file)
        .read_to_string(&mut text)
        .unwrap();
    let (mut devices, mut places) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for line in text.lines().skip(1) {
        let cells: Vec<&str> = line.split(',').collect();
        let number = |at: usize| {
            cells[at]
                .parse::<f64>()
                .ok()
                .filter(|value| value.is_finite())
        };
        let at = number(2)
            .zip(number(3))
            .and_then(|(lat, lon)| Coordinate::from_degrees(lat, lon));
        let (Ok(ts_ms @ 1_000_000_000_000..), Some(at)) = (cells[1].parse(), at) else {
            continue;
        };
        if *places.entry((cells[0], ts_ms)).or_insert(at) == at {
            devices.entry(cells[0].to_owned()).or_default().push(Fix {
                speed_mps: number(4),
                course_deg: number(5),
                accuracy_m: number(6),
                ..Fix::new(ts_ms, at)
            });
        }
    }
    // Only repetitions of the whole fix: the first one to arrive would count.
    for fixes in devices.values_mut() {
        let mut first = BTreeMap::new();
        fixes
            .iter_mut()
            .for_each(|fix| *fix = first.entry(fix.ts_ms).or_insert(fix.clone()).clone());
    }
    let (first, step) = selection(name, devices.len());
    devices.into_iter().skip(first).step_by(step).collect()
}

/// The first device of a trace that is taken, and the step to each further one.
fn selection(trace: &str, devices: usize) -> (usize, usize) {
    match (is_long(), trace) {
        (false, "austin_bus") => (0, devices.div_ceil(2)),
        (false, _) => (0, devices.div_ceil(9)),
        // The average device of this trace spans a year, and each hour of it has figures.
        (true, "austin_bus") => {
            let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
            let step = devices.div_ceil(4);
            (fastrand::Rng::with_seed(seed).usize(..step), step)
        }
        (true, _) => (0, 1),
    }
}

pub(super) fn read_fences(files: &[&str]) -> Vec<(String, String)> {
    let read = |file: &&str| {
        let text = std::fs::read_to_string(format!("{TESTDATA}/fences/{file}.geojson")).unwrap();
        let collection: Value = serde_json::from_str(&text).unwrap();
        collection["features"].as_array().unwrap().clone()
    };
    let named = |feature: Value| {
        let id = feature["id"]
            .as_str()
            .or(feature["properties"]["id"].as_str());
        (id.unwrap().to_owned(), feature.to_string())
    };
    files.iter().flat_map(read).map(named).collect()
}

pub(super) fn sorted(fixes: &[Fix]) -> Vec<Fix> {
    let mut fixes = fixes.to_vec();
    fixes.sort_by_key(|fix| fix.ts_ms);
    fixes.dedup();
    fixes
}

fn arrange(fixes: &[Fix], arrival: Arrival, random: &mut fastrand::Rng) -> Vec<Fix> {
    let mut arranged = sorted(fixes);
    match arrival {
        Arrival::Recorded => return fixes.to_vec(),
        Arrival::NewestFirst => {
            let hours = arranged.chunk_by_mut(|a, b| a.ts_ms / HOUR_MS == b.ts_ms / HOUR_MS);
            hours
                .filter(|_| random.bool())
                .for_each(|hour| hour.rotate_right(1));
        }
        Arrival::Batched => {}
        Arrival::Backwards => arranged.reverse(),
        Arrival::Random => random.shuffle(&mut arranged),
        Arrival::Troubled => arranged
            .chunks_mut(300)
            .for_each(|part| random.shuffle(part)),
    }
    arranged
}

/// An alert without the fields that depend on its arrival.
fn content(alert: &v1::Alert) -> String {
    let fence = alert.fence.as_ref().map(|fence| &fence.id);
    let trip = (alert.trip_started_ts_ms, alert.trip_m);
    let values = (alert.dwell_ms, alert.value_mps, &alert.reason, trip);
    format!("{} {} {fence:?} {values:?}", alert.ts_ms, alert.r#type)
}

/// The alerts of a device, and its accepted points with the ways that make its trips.
pub(super) fn results(fleet: &Fleet, device: &str) -> Vec<String> {
    let mut results: Vec<String> = fleet.alerts(device).iter().map(content).collect();
    let points = fleet
        .points(device)
        .into_iter()
        .filter(|point| point.role.is_accepted());
    results.extend(points.map(|point| {
        format!(
            "{} {:?} {:?} {:?}",
            point.fix.ts_ms,
            point.role,
            point.place(),
            point.way_mm
        )
    }));
    results.sort();
    results
}

fn count(sorted: &[String], one: &String) -> usize {
    sorted.partition_point(|other| other <= one) - sorted.partition_point(|other| other < one)
}

pub(super) fn assert_same(right: &[String], found: &[String], what: &str) {
    let only = |these: &[String], others: &[String]| -> Vec<String> {
        let only = these
            .iter()
            .filter(|one| count(these, one) > count(others, one));
        only.take(4).cloned().collect()
    };
    assert!(
        right == found,
        "{what}: missing {:#?}, wrong {:#?}",
        only(right, found),
        only(found, right)
    );
}

/// The history has each position event as it was sent.
fn assert_track_has_the_events(fleet: &Fleet, device: &str) {
    let stored = fleet
        .points(device)
        .into_iter()
        .filter_map(|point| point.event(device));
    let sent = fleet.events.iter().filter_map(|event| match event {
        event::Body::Position(position) if position.device == device => Some(position.clone()),
        _ => None,
    });
    assert!(stored.eq(sent), "{device}");
}

/// The quick search for the place at a time finds the same point as a look at the whole track, and
/// a search at that place finds the device.
fn assert_last_points_are_found(fleet: &Fleet, device: &str) {
    let (points, history) = (fleet.points(device), fleet.history());
    let past = history.of_device(device);
    let some = points.iter().step_by(points.len() / 8 + 1);
    let times = some.flat_map(|point| [-1, 0, 4_000_000].map(|later| point.fix.ts_ms + later));
    for until_ms in times {
        let accepted = points.iter().filter(|point| point.role.is_accepted());
        let before = accepted.filter(|point| point.fix.ts_ms <= until_ms);
        let last = before.min_by_key(|point| -point.fix.ts_ms);
        assert_eq!(past.last_accepted(until_ms).as_ref(), last, "{device}");
        let Some(place) = last.map(TrackPoint::place) else {
            continue;
        };
        let spot = [[
            place.lon_e7(),
            place.lat_e7(),
            place.lon_e7(),
            place.lat_e7(),
        ]
        .map(f64::from)];
        let shards = fleet.shards.iter();
        let mut open = shards.flat_map(|shard| shard.state.open_devices_near(until_ms, &spot));
        let closed = history.closed_devices_near(
            &meridian_geo_engine::KeySelection::ALL,
            until_ms..=until_ms,
            &spot,
        );
        assert!(
            closed.contains(device) || open.any(|open| *open == *device),
            "{device} at {until_ms}"
        );
    }
}

fn send_all(fleet: &mut Fleet, devices: &BTreeMap<String, Vec<Fix>>, arrival: Arrival, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    for (device, fixes) in devices {
        let count = match arrival {
            Arrival::Batched => 100,
            _ => 1,
        };
        for message in arrange(fixes, arrival, &mut random).chunks(count) {
            fleet.send(device, message);
            let is_known = fleet.shards[fleet.home_of(device)]
                .state
                .last_fix(device)
                .is_some();
            match (random.usize(..400), arrival) {
                (0..4, _) => _ = fleet.repair_once(),
                (4..8, Arrival::Troubled) if is_known => fleet.cross(device),
                (8, Arrival::Troubled) => fleet.restart(),
                (9, Arrival::Troubled) => fleet.settle(),
                _ => {}
            }
        }
    }
}

fn holds_for(trace: &str, fences: &[&str]) {
    let mut devices = read_trace(trace);
    // A fix that is more than a year older than the last one counts as a wrong clock, and gets the
    // time of its arrival. So its result depends on the order.
    for fixes in devices.values_mut().filter(|_| is_long()) {
        let newest_ms = fixes.iter().map(|fix| fix.ts_ms).max().unwrap();
        fixes.retain(|fix| fix.ts_ms >= newest_ms - 365 * DAY_MS);
    }
    let right = holds_for_devices(trace, &devices, &read_fences(fences));
    assert_eq!(right.corrections(), [] as [&v1::Correction; 0]);
}

/// Returns the fleet that has got the fixes in the order of their time.
pub(super) fn holds_for_devices(
    trace: &str,
    devices: &BTreeMap<String, Vec<Fix>>,
    fences: &[(String, String)],
) -> Fleet {
    let end_ms = devices
        .values()
        .flatten()
        .map(|fix| fix.ts_ms)
        .max()
        .unwrap();
    let begin = || {
        let mut fleet = Fleet::new(end_ms + HOUR_MS, Some(lenient()));
        fleet.put_fences(fences);
        fleet
    };
    let end = |fleet: &mut Fleet| {
        assert!(fleet.now_ms < end_ms + 30 * DAY_MS);
        fleet.now_ms = end_ms + if is_long() { 30 } else { 3 } * DAY_MS;
        fleet.settle();
        // The clock waits for a minute after the note of the last suppressed fixes.
        fleet.settle();
    };
    let mut right = begin();
    for (device, fixes) in devices {
        sorted(fixes)
            .into_iter()
            .for_each(|fix| right.send(device, &[fix]));
    }
    end(&mut right);
    devices
        .keys()
        .for_each(|device| assert_track_has_the_events(&right, device));
    print_sizes(trace, &right, devices);
    let arrivals = [
        Arrival::Recorded,
        Arrival::NewestFirst,
        Arrival::Backwards,
        Arrival::Random,
        Arrival::Troubled,
        Arrival::Batched,
    ];
    for (seed, arrival) in (1..).zip(arrivals.repeat(if is_long() { 2 } else { 1 })) {
        let mut fleet = begin();
        send_all(&mut fleet, devices, arrival, seed);
        end(&mut fleet);
        let what = format!("{trace}, {arrival:?}, seed {seed}");
        for device in devices.keys() {
            assert_last_points_are_found(&fleet, device);
            assert_same(
                &results(&right, device),
                &results(&fleet, device),
                &format!("{what}, {device}"),
            );
        }
        let (figures, found) = (right.figures(), fleet.figures());
        assert!(figures.keys().eq(found.keys()), "{what}: other periods");
        for (right, mut found) in figures.into_values().zip(found.into_values()) {
            // Each shard rounds its part to seconds.
            if right.stay_s().abs_diff(found.stay_s()) <= 1 {
                found.stay_s = right.stay_s;
            }
            assert_eq!(right, found, "{what}");
        }
        println!("{what}: {} corrections", fleet.corrections().len());
    }
    right
}

/// Prints the bytes of the blocks for each position, with their keys and before compression.
fn print_sizes(trace: &str, fleet: &Fleet, devices: &BTreeMap<String, Vec<Fix>>) {
    let points: Vec<_> = devices
        .keys()
        .flat_map(|device| fleet.points(device))
        .collect();
    let reported = points
        .iter()
        .filter(|point| point.published.is_some())
        .count();
    let bytes = |kind: u8| -> usize {
        let rows = fleet.shards[0].store.state.iter();
        let rows = rows.filter(|(key, _)| key[0] == b'x' && key[3] == kind);
        rows.map(|(key, value)| key.len() + value.len()).sum()
    };
    let held = (points.len() - reported).max(1);
    let each = |kind, count| bytes(kind) as f64 / count as f64;
    println!(
        "{trace}: {reported} reported positions of {:.1} bytes, {held} held back of {:.1}",
        each(b'p', reported),
        each(b'q', held)
    );
}

#[test]
fn phones() {
    holds_for("helsinki_quick", &["helsinki"]);
}

#[test]
fn buses_of_one_route() {
    holds_for("liverpool_bus", &["liverpool"]);
}

#[test]
fn buses_of_a_city() {
    holds_for("austin_bus", &AUSTIN);
}

#[test]
fn repeated_positions() {
    holds_for("austin_dups", &AUSTIN);
}

#[test]
fn whole_trips_that_come_late() {
    holds_for("austin_raworder", &AUSTIN);
}

#[test]
fn gaps_jitter_and_outliers() {
    holds_for("austin_disorder", &AUSTIN);
}

#[test]
fn poles_and_the_antimeridian() {
    holds_for("edge_synthetic", &["world"]);
}
