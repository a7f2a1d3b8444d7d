//! Single cases of late positions, figures, retention and erasure. A truck drives north at 10 m/s.

use std::cell::Cell;

use meridian_geo_engine::{Coordinate, Fix};
use meridian_shard::history::{
    DAY_MS, DEFAULT_RULES, EventImport, HOUR_MS, HistoryReader, PointRole, ShardRows,
};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{MemoryStore, RangesVisitor, Reply, Rows};
use prost::Message as _;

use super::Fleet;

/// A full hour.
pub(super) const START_MS: i64 = 1_797_847_200_000;

fn lat(north_m: f64) -> f64 {
    60.0 + north_m / 111_195.08
}

fn fix(minute: i64, north_m: f64) -> Fix {
    Fix::new(
        START_MS + 60_000 * minute,
        Coordinate::from_degrees(lat(north_m), 25.0).unwrap(),
    )
}

/// One fix a minute.
pub(super) fn drive(minutes: std::ops::Range<i64>) -> Vec<Fix> {
    minutes
        .map(|minute| fix(minute, 600.0 * minute as f64))
        .collect()
}

/// A circle that the truck is in from one minute to another, both included.
pub(super) fn fence(id: &str, (first, last): (i64, i64), more: &str) -> (String, String) {
    let (center, radius_m) = (lat(300.0 * (first + last) as f64), 300 * (last - first + 1));
    let geometry = format!(r#"{{"type":"Point","coordinates":[25,{center}]}}"#);
    let properties = format!(r#"{{"radius_m":{radius_m}{more}}}"#);
    let feature = format!(
        r#"{{"type":"Feature","id":"{id}","geometry":{geometry},"properties":{properties}}}"#
    );
    (id.to_owned(), feature)
}

/// A fleet whose truck has sent its first fix on time.
fn begun(rules: log::HistoryRules, fences: &[(String, String)]) -> Fleet {
    let mut fleet = Fleet::new(START_MS - 1000, Some(rules));
    fleet.put_fences(fences);
    send_at(&mut fleet, 0, &drive(0..1));
    fleet
}

fn send_at(fleet: &mut Fleet, minute: i64, fixes: &[Fix]) {
    fleet.now_ms = START_MS + 60_000 * minute;
    fleet.send("truck", fixes);
}

/// Minute, type and fence of the truck's alerts about fences.
fn visits(fleet: &Fleet) -> Vec<String> {
    visits_of(fleet, "truck")
}

pub(super) fn visits_of(fleet: &Fleet, device: &str) -> Vec<String> {
    let of_fences = fleet.alerts(device).into_iter().filter_map(|alert| {
        let minute = (alert.ts_ms - START_MS) / 60_000;
        Some(format!(
            "{minute} {} {}",
            &alert.r#type["geofence".len()..],
            alert.fence?.id
        ))
    });
    of_fences.collect()
}

#[test]
fn an_entry_gets_its_right_time_and_keeps_its_id_and_the_exit_counts_from_it() {
    let mut fleet = begun(
        DEFAULT_RULES,
        &[fence("depot", (40, 70), ""), fence("gate", (10, 12), "")],
    );
    send_at(&mut fleet, 60, &drive(60..61));
    let id = fleet.alerts("truck").pop().unwrap().event_id;
    send_at(&mut fleet, 60, &drive(1..60));
    fleet.repair_once();
    assert_eq!(
        visits(&fleet),
        ["10 Enter gate", "13 Exit gate", "40 Enter depot"]
    );
    let corrects: Vec<_> = fleet
        .corrections()
        .iter()
        .map(|one| one.corrects.clone())
        .collect();
    assert_eq!(corrects, [None, None, Some(id.clone())]);
    assert_eq!(fleet.alerts("truck").pop().unwrap().event_id, id);
    send_at(&mut fleet, 71, &drive(71..72));
    assert_eq!(
        fleet.alerts("truck").pop().unwrap().dwell_ms,
        Some(31 * 60_000)
    );
}

#[test]
fn positions_beyond_max_late_are_stored_and_correct_nothing() {
    for max_late_ms in [None, Some(30 * 60_000)] {
        let rules = log::HistoryRules {
            max_late_ms,
            ..DEFAULT_RULES
        };
        let mut fleet = begun(rules, &[fence("gate", (10, 12), "")]);
        send_at(&mut fleet, 60, &drive(60..61));
        send_at(&mut fleet, 60, &drive(1..60));
        fleet.settle();
        assert_eq!(visits(&fleet), [""; 0]);
        assert_eq!(fleet.points("truck").len(), 61);
        assert_eq!(fleet.points("truck")[11].role, PointRole::Ignored);
    }
}

#[test]
fn late_positions_are_judged_by_the_fences_of_their_time() {
    let mut fleet = begun(
        DEFAULT_RULES,
        &[fence("moved", (10, 12), ""), fence("gone", (20, 21), "")],
    );
    fleet.now_ms = START_MS + 30 * 60_000;
    let later = [
        fence("moved", (40, 42), ""),
        fence("new", (5, 6), ""),
        fence("ahead", (50, 51), ""),
    ];
    fleet.put_fences(&later);
    fleet.restart();
    send_at(&mut fleet, 60, &drive(60..61));
    send_at(&mut fleet, 60, &drive(1..60));
    fleet.settle();
    let before = [
        "10 Enter moved",
        "13 Exit moved",
        "20 Enter gone",
        "22 Exit gone",
    ];
    let after = [
        "40 Enter moved",
        "43 Exit moved",
        "50 Enter ahead",
        "52 Exit ahead",
    ];
    assert_eq!(visits(&fleet), [before, after].concat());
}

#[test]
fn an_alert_of_the_clock_is_withdrawn_when_stored_positions_come_in_order() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("yard", (0, 2), r#","dwell_s":600"#)]);
    fleet.now_ms += 20 * 60_000;
    fleet.settle();
    assert_eq!(visits(&fleet), ["0 Enter yard", "10 Dwell yard"]);
    send_at(&mut fleet, 30, &drive(1..31));
    fleet.settle();
    assert_eq!(visits(&fleet), ["0 Enter yard", "3 Exit yard"]);
}

#[test]
fn a_repair_has_no_effect_twice_or_after_a_newer_position() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("gate", (10, 12), "")]);
    send_at(&mut fleet, 20, &drive(20..21));
    send_at(&mut fleet, 20, &drive(1..20));
    let overtaken = fleet.repair_of("truck");
    send_at(&mut fleet, 21, &drive(21..22));
    assert_eq!(fleet.apply(0, overtaken), Reply::Stale);
    let repair = fleet.repair_of("truck");
    assert_eq!(fleet.apply(0, repair.clone()), Reply::Done);
    assert_eq!(fleet.apply(0, repair), Reply::Stale);
    assert_eq!(visits(&fleet), ["10 Enter gate", "13 Exit gate"]);
}

#[test]
fn a_long_backlog_is_repaired_in_pieces() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("gate", (5200, 5202), "")]);
    let fixes = drive(1..5400);
    send_at(&mut fleet, 5400, &fixes[5398..]);
    fixes[..5398]
        .chunks(1000)
        .for_each(|part| send_at(&mut fleet, 5400, part));
    assert_eq!([(); 3].map(|()| fleet.repair_once()), [1, 1, 0]);
    assert_eq!(visits(&fleet), ["5200 Enter gate", "5203 Exit gate"]);
}

#[test]
fn hours_close_by_the_clock_while_the_truck_is_silent_and_late_positions_revise_them() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("depot", (85, 95), "")]);
    send_at(&mut fleet, 90, &drive(1..91));
    fleet.now_ms = START_MS + 3 * HOUR_MS + 5 * 60_000;
    fleet.settle();
    let of = |fleet: &Fleet, name: &str, hour: i64| {
        fleet
            .figures()
            .remove(&(name.to_owned(), START_MS + hour * HOUR_MS))
    };
    let driving = |fleet: &Fleet, hour| {
        let row = of(fleet, "truck", hour).unwrap();
        (
            row.distance_m().round(),
            row.moving_s(),
            row.stopped_s(),
            (row.heard_until_ms() - START_MS) / 60_000,
        )
    };
    assert_eq!(driving(&fleet, 0), (36_000.0, 3600, 0, 59));
    assert_eq!(driving(&fleet, 1), (18_000.0, 1800, 1800, 90));
    assert_eq!(driving(&fleet, 2), (0.0, 0, 3600, 90));
    assert_eq!(of(&fleet, "truck", 3), None);
    let stays = |fleet: &Fleet, hour| {
        of(fleet, "depot", hour).map(|row| (row.entries(), row.exits(), row.stay_s()))
    };
    assert_eq!(
        [1, 2].map(|hour| stays(&fleet, hour)),
        [Some((1, 0, 2100)), Some((0, 0, 3600))]
    );
    fleet.send("truck", &drive(91..151));
    fleet.settle();
    assert_eq!(driving(&fleet, 2), (18_000.0, 1800, 1800, 150));
    assert_eq!(
        [1, 2].map(|hour| stays(&fleet, hour)),
        [Some((1, 1, 660)), None]
    );
}

#[test]
fn the_sum_of_the_periods_stays_when_their_length_changes() {
    let quarters = log::HistoryRules {
        period_ms: HOUR_MS / 4,
        ..DEFAULT_RULES
    };
    for (before, after) in [(quarters, DEFAULT_RULES), (DEFAULT_RULES, quarters)] {
        let mut fleet = begun(before, &[]);
        send_at(&mut fleet, 70, &drive(60..61));
        fleet.settle();
        fleet.set_rules(Some(after));
        fleet.send("truck", &drive(40..41));
        fleet.settle();
        let first_hour = fleet
            .figures()
            .into_values()
            .filter(|row| row.starts_ms < START_MS + HOUR_MS);
        assert_eq!(
            first_hour.map(|row| row.distance_m()).sum::<f64>().round(),
            36_000.0
        );
    }
}

#[test]
fn a_day_is_deleted_after_keep_and_its_held_back_positions_earlier() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("yard", (0, 1), "")]);
    send_at(&mut fleet, 1, &[fix(1, 20.0)]);
    fleet.now_ms += 2 * HOUR_MS;
    fleet.settle();
    let midnight_ms = (START_MS / DAY_MS + 1) * DAY_MS;
    let mut points_after = |after_ms: i64| {
        let expired = fleet.shards[0]
            .state
            .history_days()
            .expired(&DEFAULT_RULES, midnight_ms + after_ms);
        expired.map(|expired| fleet.apply(0, Body::ChangeHistory(expired)));
        fleet.points("truck").len()
    };
    let days = [9 * DAY_MS - 1, 9 * DAY_MS, 30 * DAY_MS - 1, 30 * DAY_MS];
    assert_eq!(days.map(&mut points_after), [2, 1, 1, 0]);
    assert!(fleet.shards[0].store.state.keys().all(|key| key[0] < b'x'));
    assert_eq!(
        fleet.shards[0].state.history().unwrap().complete_since_ms,
        Some(midnight_ms)
    );
}

#[test]
fn no_row_names_a_device_after_its_erasure() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("depot", (40, 70), "")]);
    fleet.send("other", &drive(0..1));
    send_at(&mut fleet, 60, &drive(60..61));
    fleet.cross("truck");
    send_at(&mut fleet, 200, &drive(1..60));
    fleet.settle();
    let rows_of = |fleet: &Fleet, name: &[u8]| {
        let has = |bytes: &[u8]| bytes.windows(name.len()).any(|part| part == name);
        let rows = fleet.shards.iter().flat_map(|shard| &shard.store.state);
        rows.filter(|(key, value)| key[0] == b'x' && (has(key) || has(value)))
            .count()
    };
    let others = rows_of(&fleet, b"other");
    assert!(rows_of(&fleet, b"truck") > 10);
    fleet.erase("truck");
    assert_eq!(
        (rows_of(&fleet, b"truck"), rows_of(&fleet, b"other")),
        (0, others)
    );
}

#[test]
fn events_from_before_the_history_are_taken_over() {
    let mut fleet = Fleet::new(START_MS, None);
    fleet.put_fences(&[fence("gate", (10, 12), "")]);
    send_at(&mut fleet, 50, &drive(0..50));
    fleet.set_rules(Some(DEFAULT_RULES));
    send_at(&mut fleet, 70, &drive(50..70));
    let end = fleet.shards[0].state.history().unwrap().import_end;
    let records = fleet.shards[0].store.events.range(..end);
    let events: Vec<_> = records
        .map(|(_, record)| log::Event::decode(&record[..]).unwrap())
        .collect();
    let import = Body::ChangeHistory(EventImport::default().command(
        (0..end, events.iter()),
        meridian_shard::DeviceKeys::BY_NAME,
        0,
    ));
    assert_eq!(fleet.apply(0, import.clone()), Reply::Done);
    assert_eq!(fleet.apply(0, import), Reply::Stale);
    fleet.settle();
    assert_eq!(visits(&fleet), ["10 Enter gate", "13 Exit gate"]);
    let stored = fleet
        .points("truck")
        .into_iter()
        .filter_map(|point| point.event("truck"));
    let sent = fleet
        .events
        .iter()
        .filter(|event| matches!(event, event::Body::Position(_)));
    assert!(stored.map(event::Body::Position).eq(sent.cloned()));
    assert_eq!(
        fleet.figures()[&("truck".to_owned(), START_MS)]
            .distance_m()
            .round(),
        36_000.0
    );
}

/// Counts how often a store is asked.
pub(super) struct CountedRows<'a>(pub(super) &'a MemoryStore, pub(super) Cell<usize>);

impl Rows for CountedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.1.update(|count| count + 1);
        self.0.get(key)
    }

    fn scan_range(
        &self,
        keys: std::ops::Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        self.1.update(|count| count + 1);
        self.0.scan_range(keys, is_reverse, visit);
    }

    fn scan_ranges(&self, ranges: &[std::ops::Range<Vec<u8>>], visit: &mut RangesVisitor<'_>) {
        self.1.update(|count| count + 1);
        self.0.scan_ranges(ranges, visit);
    }
}

#[test]
fn the_place_of_a_silent_device_is_found_without_reading_the_days_of_its_silence() {
    let mut fleet = begun(DEFAULT_RULES, &[]);
    send_at(&mut fleet, 9, &drive(1..10));
    let back = 20 * 24 * 60;
    send_at(&mut fleet, back, &[fix(back, 6000.0)]);
    fleet.settle();
    let store = &fleet.shards[fleet.home_of("truck")].store;
    let reads = [5, 19, 25].map(|days| {
        let rows = CountedRows(store, Cell::new(0));
        let history = HistoryReader(vec![ShardRows {
            name: "hel",
            rows: &rows,
        }]);
        let found = history
            .of_device("truck")
            .last_accepted(START_MS + days * DAY_MS);
        let minute = if days < 20 { 9 } else { back };
        assert_eq!(found.unwrap().fix.ts_ms, START_MS + 60_000 * minute);
        rows.1.get()
    });
    assert_eq!(reads[0], reads[1]);
    assert!(reads[2] < reads[0], "{reads:?}");
}

#[test]
fn a_search_by_place_leaves_out_a_device_that_was_there_at_another_time_of_the_hour() {
    let mut fleet = begun(DEFAULT_RULES, &[]);
    send_at(&mut fleet, 70, &drive(1..70));
    fleet.settle();
    let lat_e7 = f64::from(fix(20, 12_000.0).at.lat_e7());
    let is_found = |minute: i64| {
        let at_ms = START_MS + 60_000 * minute;
        let spot = [[25e7, lat_e7, 25e7, lat_e7]];
        fleet
            .history()
            .closed_devices_near(
                &meridian_geo_engine::KeySelection::ALL,
                at_ms..=at_ms,
                &spot,
            )
            .contains("truck")
    };
    assert_eq!([5, 20, 40].map(is_found), [false, true, false]);
}

/// The wall clocks have jumped forward, as when a suspended machine wakes up.
#[test]
fn present_positions_are_judged_and_repaired_while_the_time_of_the_log_lags() {
    let mut fleet = begun(DEFAULT_RULES, &[fence("gate", (10, 12), "")]);
    let settings = log::Settings {
        max_future_ms: 120_000,
        ..*fleet.shards[0].state.settings()
    };
    fleet.apply(0, Body::Settings(settings));
    fleet.lag_ms = 40 * 60_000;
    fleet.send("truck", &drive(40..41));
    assert_eq!(fleet.points("truck").len(), 2);
    fleet.send("truck", &drive(1..40));
    fleet.repair_once();
    assert_eq!(visits(&fleet), ["10 Enter gate", "13 Exit gate"]);
    fleet.send("truck", &drive(43..44));
    assert_eq!(fleet.points("truck").len(), 41, "it is in the future");
}
