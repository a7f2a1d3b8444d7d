//! Messages that are more than a new position, and the time between them.

use std::sync::Arc;

use super::*;
use crate::alert::AlertFacts;
use crate::coordinate::Coordinate;
use crate::fence::Fence;
use crate::remembered::alarm_id;
use crate::status::Status;

const START_MS: i64 = 1_700_000_000_000;
const HOUR_S: i64 = 3_600;

/// `north_m` metres north of 60° N 25° E, `seconds` after the start.
fn fix(seconds: i64, north_m: f64) -> Fix {
    let at = Coordinate::from_degrees(60.0 + north_m / 111_195.08, 25.0).expect("a place");
    Fix::new(START_MS + seconds * 1_000, at)
}

fn with_alarm(fix: Fix, alarm: &str) -> Fix {
    Fix {
        alarm: Some(alarm.to_owned()),
        ..fix
    }
}

/// An engine with a circle of 100 m around 60° N 25° E.
fn engine(properties: &str) -> GeoEngine {
    let text = format!(
        r#"{{"type":"Feature","id":"yard","properties":{{"radius_m":100,{properties}}},
            "geometry":{{"type":"Point","coordinates":[25,60]}}}}"#
    );
    let mut engine = GeoEngine::new(Settings {
        min_distance_m: 50.0,
        max_silence_ms: Some(300_000),
        max_speed_mps: Some(100.0),
        max_future_ms: i64::MAX,
    });
    engine.count_every_message(Some(StopRules::default()));
    engine.infer_unseen(true);
    engine.use_long_ids(true);
    engine.set_fences(Arc::new(FenceIndex::new(vec![Arc::new(
        Fence::from_geojson(&text, 3).expect("a fence"),
    )])));
    engine
}

/// Sends a fix as a device does: the leader judges it first. Returns the alerts, each with its
/// seconds after the start.
fn send(engine: &mut GeoEngine, pending: &mut Option<Suppressed>, fix: &Fix) -> Vec<String> {
    let now_ms = fix.ts_ms.max(START_MS);
    match engine.admit("d", "r", fix, pending.as_ref(), now_ms) {
        Verdict::Suppress(suppressed) => {
            *pending = Some(suppressed);
            return Vec::new();
        }
        Verdict::Duplicate | Verdict::Reject(_) => return Vec::new(),
        Verdict::Log => {}
    }
    let seen = engine.observe("d", "r", fix, pending.take().as_ref(), false, now_ms);
    // The state survives a restart after each entry.
    engine.take_pages("d");
    let state = engine.device_state("d").expect("known");
    engine.restore_device("d", &state).expect("its own state");
    engine.check();
    let mut texts = Vec::new();
    for elapsed in seen.elapsed {
        texts.extend(texts_of(elapsed.ts_ms, &elapsed.alerts));
    }
    texts.extend(texts_of(fix.ts_ms, &seen.alerts));
    if let Some(remark) = seen.remark {
        texts.extend(texts_of(remark.ts_ms, &remark.alerts));
    }
    texts
}

fn texts_of(ts_ms: i64, alerts: &[AlertFacts]) -> Vec<String> {
    let seconds = (ts_ms - START_MS) / 1_000;
    let text = |alert: &AlertFacts| {
        let reason = alert.reason.as_deref().map(|reason| format!(" {reason}"));
        format!(
            "{seconds} {}{}",
            alert.kind.as_str(),
            reason.unwrap_or_default()
        )
    };
    alerts.iter().map(text).collect()
}

fn send_all(engine: &mut GeoEngine, fixes: impl IntoIterator<Item = Fix>) -> Vec<String> {
    let mut pending = None;
    let texts = fixes
        .into_iter()
        .flat_map(|fix| send(engine, &mut pending, &fix));
    let texts = texts.collect();
    if let Some(pending) = pending {
        engine.touch("d", &pending);
    }
    texts
}

/// The alerts that the clock raises until `seconds` after the start.
fn wait_until(engine: &mut GeoEngine, seconds: i64) -> Vec<String> {
    let now_ms = START_MS + seconds * 1_000;
    let elapsed = std::iter::from_fn(|| engine.next_elapsed(now_ms)).take(100);
    elapsed
        .flat_map(|elapsed| texts_of(elapsed.ts_ms, &elapsed.alerts))
        .collect()
}

#[test]
fn an_alarm_counts_whatever_the_place_and_time_beside_it_are_worth() {
    let nowhere = Coordinate::from_e7(0, 0).expect("a place");
    for (name, message) in [
        ("the same fix again", fix(100, 500.0)),
        ("older than the newest fix", fix(50, 500.0)),
        ("older, from another place", fix(50, 3_000.0)),
        ("0/0", Fix::new(START_MS + 130_000, nowhere)),
        ("a radio mast", fix(130, 30_000.0)),
        ("in order", fix(130, 600.0)),
    ] {
        let mut engine = engine(r#""name":"The yard""#);
        send_all(&mut engine, [fix(0, 500.0), fix(100, 500.0)]);
        let place = engine.last_fix("d").expect("known").at;
        let message = with_alarm(message, "sos");
        let alerts = send_all(&mut engine, [message.clone()]);
        assert_eq!(alerts.len(), 1, "{name}: {alerts:?}");
        assert!(alerts[0].ends_with(" alarm sos"), "{name}: {alerts:?}");
        let again = [message, fix(160, 600.0)];
        assert_eq!(send_all(&mut engine, again), [""; 0], "{name}, sent again");
        if name != "in order" {
            assert!(engine.odometer_m("d") < Some(150.0), "{name}");
            assert_eq!(place, fix(0, 500.0).at);
        }
    }
}

#[test]
fn an_alarm_counts_without_any_place_and_before_the_first_one() {
    let status = |ts_ms: Option<i64>| Status {
        ts_ms,
        alarm: Some("sos".to_owned()),
        ..Status::default()
    };
    for has_place in [true, false] {
        for ts_ms in [None, Some(START_MS + 5_000)] {
            let mut engine = engine(r#""name":"The yard""#);
            if has_place {
                send_all(&mut engine, [fix(0, 500.0)]);
            }
            let now_ms = START_MS + 9_000;
            let id = ts_ms.map(|ts_ms| alarm_id(ts_ms, "sos"));
            assert!(engine.is_news("d", &status(ts_ms), now_ms));
            let remark = engine
                .hear("d", "r", &status(ts_ms), id, now_ms)
                .expect("heard");
            assert_eq!(remark.alerts.len(), 1);
            assert_eq!(remark.ts_ms, ts_ms.unwrap_or(now_ms));
            assert_eq!(remark.last.is_some(), has_place);
            let state = engine.device_state("d").expect("known");
            engine.restore_device("d", &state).expect("its own state");
            assert_eq!(engine.device_state("d"), Some(state));
            let again = engine.hear("d", "r", &status(ts_ms), id, now_ms);
            assert!(
                again.is_none_or(|again| again.alerts.is_empty()),
                "sent again"
            );
            engine.check();
            // The first position of the device does not raise it again.
            let first = with_alarm(fix(20, 500.0), "sos");
            assert_eq!(send_all(&mut engine, [first]), [""; 0]);
        }
    }
}

#[test]
fn a_car_below_ground_stays_where_it_is() {
    let nowhere = |seconds| Fix {
        at: Coordinate::from_e7(0, 0).expect("a place"),
        ..fix(seconds, 0.0)
    };
    let mut engine = engine(r#""name":"The yard""#);
    let mut messages = vec![fix(0, 500.0), fix(30, 0.0)];
    messages.extend((2..22).map(|step| nowhere(step * 30)));
    messages.extend((22..30).map(|step| fix(step * 30, 0.0)));
    let alerts = send_all(&mut engine, messages);
    assert_eq!(alerts, ["30 geofenceEnter", "660 deviceStopped"]);
    let odometer_m = engine.odometer_m("d").expect("known");
    assert!((odometer_m - 500.0).abs() < 1.0, "{odometer_m}");
}

#[test]
fn ignition_and_battery_count_by_their_own_time() {
    let mut engine = engine(r#""name":"The yard""#);
    engine.set_driving_rules(DrivingRules {
        low_battery_pct: Some(20.0),
        ignition: true,
        ..DrivingRules::default()
    });
    let says = |fix: Fix, ignition: bool, battery_pct: f64| Fix {
        ignition: Some(ignition),
        battery_pct: Some(battery_pct),
        ..fix
    };
    let here = fix(60, 500.0);
    let alerts = send_all(
        &mut engine,
        [
            says(fix(0, 500.0), true, 80.0),
            here.clone(),
            // The place is repeated, the statement is new.
            says(here.clone(), false, 80.0),
            says(here.clone(), false, 10.0),
            // A late message does not turn the ignition on again.
            says(fix(30, 500.0), true, 10.0),
        ],
    );
    assert_eq!(alerts, ["60 ignitionOff", "60 alarm lowBattery"]);
    let last = engine.last_fix("d").expect("known");
    assert_eq!((last.ignition, last.at), (Some(false), here.at));
}

#[test]
fn a_trip_ends_in_a_long_silence() {
    let drive = |from_s: i64, from_m: f64| {
        let steps = (0..40).map(move |step| (from_s + step * 30, from_m + step as f64 * 400.0));
        steps.map(|(seconds, north_m)| fix(seconds, north_m))
    };
    let first = drive(0, 1_000.0);
    let second = drive(12 * HOUR_S, 17_150.0);
    let mut at_once = engine(r#""name":"The yard""#);
    let expected = [
        format!("{} deviceStopped", 39 * 30 + 300),
        format!("{} deviceMoving", 12 * HOUR_S),
    ];
    assert_eq!(
        send_all(&mut at_once, first.clone().chain(second.clone())),
        expected
    );
    // The clock raises the same alert before the device is heard again.
    let mut live = engine(r#""name":"The yard""#);
    assert_eq!(send_all(&mut live, first), [""; 0]);
    assert_eq!(wait_until(&mut live, 39 * 30 + HOUR_S - 1), [""; 0]);
    assert_eq!(wait_until(&mut live, 39 * 30 + HOUR_S), expected[..1]);
    assert_eq!(send_all(&mut live, second), expected[1..]);
}

#[test]
fn a_vehicle_that_is_switched_off_inside_a_fence_is_inside() {
    for (properties, expected) in [
        (
            r#""dwell_s":60"#,
            vec!["30 geofenceEnter", "90 geofenceDwell"],
        ),
        (r#""confirm_s":60"#, vec!["90 geofenceEnter"]),
        (r#""min_samples":3"#, vec!["90 geofenceEnter"]),
        (
            r#""min_samples":2,"confirm_s":40,"dwell_s":30"#,
            vec!["70 geofenceEnter", "100 geofenceDwell"],
        ),
    ] {
        let arrival = [fix(0, 500.0), fix(30, 0.0)];
        let mut live = engine(properties);
        let mut alerts = send_all(&mut live, arrival.clone());
        alerts.extend(wait_until(&mut live, 200));
        assert_eq!(alerts, expected, "{properties}");
        assert_eq!(wait_until(&mut live, 299), [""; 0], "{properties}: once");
        // A message much later finds the same alerts, at the same times.
        let mut later = engine(properties);
        let mut alerts = send_all(&mut later, arrival.into_iter().chain([fix(280, 0.0)]));
        alerts.retain(|alert| !alert.ends_with("deviceStopped"));
        assert_eq!(alerts, expected, "{properties}, later");
    }
}

#[test]
fn the_hours_of_a_fence_end_the_visit_of_a_silent_device() {
    // The start is a Tuesday, 22:13:20 UTC.
    let mut engine = engine(r#""schedule":{"hours":["20:00-23:00"]}"#);
    let arrival = [fix(0, 500.0), fix(60, 0.0)];
    assert_eq!(send_all(&mut engine, arrival), ["60 geofenceEnter"]);
    let alerts = wait_until(&mut engine, 4 * HOUR_S);
    let exit = "2800 geofenceExit schedule_ended".to_owned();
    assert!(alerts.contains(&exit), "{alerts:?}");
    // The last position is within the hours, but a review must not begin the visit again.
    assert!(!engine.needs_review("d"));
    engine.review("d");
    assert!(engine.view("d").expect("known").fences.is_empty());
}

#[test]
fn a_device_enters_a_fence_whose_hours_begin_during_the_review_of_another_change() {
    let mut engine = engine(r#""schedule":{"hours":["22:14-23:00"]}"#);
    send_all(&mut engine, [fix(35, 0.0)]);
    engine.set_fence_change(Some(crate::PendingFenceChange::default()));
    assert_eq!(send_all(&mut engine, [fix(45, 0.0)]), ["45 geofenceEnter"]);
}

#[test]
fn a_device_enters_a_fence_by_a_jump_during_the_review_of_another_change() {
    let mut engine = engine(r#""name":"Yard""#);
    send_all(&mut engine, [fix(1, 50_000.0)]);
    engine.set_fence_change(Some(crate::PendingFenceChange::default()));
    let arrived = fix(5, 0.0);
    let mut jump = Some(Suppressed {
        count: 0,
        last: Fix::new(arrived.ts_ms - 1, arrived.at),
        distance_m: 0.0,
        ids: Vec::new(),
    });
    assert_eq!(send(&mut engine, &mut jump, &arrived), ["5 geofenceEnter"]);
}

/// Otherwise a replica that was restored meanwhile would raise the alert earlier than the others.
#[test]
fn a_shorter_dwell_time_counts_at_once_for_a_silent_device() {
    let mut changed = engine(r#""dwell_s":7200"#);
    send_all(&mut changed, [fix(0, 500.0), fix(60, 0.0)]);
    changed.set_fences(Arc::clone(engine(r#""dwell_s":1200"#).fences()));
    changed.check();
    let alerts = wait_until(&mut changed, HOUR_S);
    let dwell = "1260 geofenceDwell".to_owned();
    assert!(alerts.contains(&dwell), "{alerts:?}");
}

#[test]
fn new_hours_count_at_once_for_a_silent_device_however_many_fences_get_them() {
    for others in [0, 100] {
        let mut changed = engine(r#""schedule":{"hours":["12:00-13:00"]}"#);
        send_all(&mut changed, [fix(0, 0.0), fix(100, 0.0)]);
        wait_until(&mut changed, 1000);
        let fence = |number: i32| {
            // The fence of the device is the last one.
            let lon = 25 + others - number;
            let text = format!(
                r#"{{"type":"Feature","id":"{number:03}","geometry":{{"type":"Point",
                "coordinates":[{lon},60]}},
                "properties":{{"radius_m":100,"schedule":{{"hours":["23:00-23:50"]}}}}}}"#
            );
            Arc::new(Fence::from_geojson(&text, 4).expect("a fence"))
        };
        changed.set_fences(Arc::new(FenceIndex::new((0..=others).map(fence).collect())));
        changed.check();
        assert_eq!(wait_until(&mut changed, HOUR_S), ["2800 geofenceEnter"]);
    }
}

#[test]
fn a_fix_soon_after_the_dwell_time_decides_itself() {
    let mut engine = engine(r#""dwell_s":60"#);
    let fixes = [fix(0, 0.0), fix(30, 0.0), fix(65, 0.0)];
    assert_eq!(
        send_all(&mut engine, fixes),
        ["0 geofenceEnter", "65 geofenceDwell"]
    );
}

#[test]
fn time_stands_still_without_max_silence() {
    let mut engine = engine(r#""dwell_s":60"#);
    engine.set_settings(Settings {
        max_silence_ms: None,
        ..engine.settings.clone()
    });
    let fixes = [fix(0, 0.0), fix(30, 0.0)];
    assert_eq!(send_all(&mut engine, fixes), ["0 geofenceEnter"]);
    assert_eq!(wait_until(&mut engine, 100_000), [""; 0]);
    assert_eq!(
        send_all(&mut engine, [fix(900, 0.0)]),
        ["900 geofenceDwell", "900 deviceStopped"]
    );
}

#[test]
fn a_place_within_the_error_is_no_movement() {
    let mut engine = engine(r#""name":"The yard""#);
    let phone = |seconds, north_m, accuracy_m| Fix {
        accuracy_m: Some(accuracy_m),
        ..fix(seconds, north_m)
    };
    let mut fixes: Vec<Fix> = (0..11).map(|step| phone(step * 60, 0.0, 12.0)).collect();
    fixes.push(phone(660, 1_250.0, 1_500.0));
    fixes.extend((12..20).map(|step| phone(step * 60, 5.0, 12.0)));
    let alerts = send_all(&mut engine, fixes);
    assert_eq!(alerts, ["0 geofenceEnter", "300 deviceStopped"]);
    assert_eq!(engine.odometer_m("d"), Some(0.0));
    let shown = engine.positions().get("d").expect("known");
    assert_eq!(shown.fix.at, fix(0, 0.0).at);
}

#[test]
fn the_fixes_of_a_parked_car_add_no_distance() {
    for says_so in [true, false] {
        let mut engine = engine(r#""name":"The yard""#);
        let fixes = (0..2_880).map(|step| Fix {
            speed_mps: says_so.then_some(0.0),
            ignition: says_so.then_some(false),
            ..fix(
                step * 10,
                f64::from([0, 4, -4, 3, -2, 1][step as usize % 6]),
            )
        });
        send_all(&mut engine, fixes);
        assert_eq!(engine.odometer_m("d"), Some(0.0), "{says_so}");
    }
}

#[test]
fn the_distance_and_the_time_of_a_stop_can_be_set() {
    // A ship that swings on its anchor chain.
    let swings = || {
        let place = |step: i64| f64::from([0, 150, 20, 130][step as usize / 15 % 4]);
        (0..720).map(move |step| fix(step * 60, place(step)))
    };
    let mut engine = engine(r#""name":"The yard""#);
    let kinds = |alerts: &[String]| {
        alerts
            .iter()
            .filter(|alert| alert.contains("device"))
            .count()
    };
    assert!(kinds(&send_all(&mut engine, swings())) > 80);
    let mut engine = self::engine(r#""name":"The yard""#);
    engine.count_every_message(Some(StopRules {
        radius_m: 300.0,
        after_ms: 1_800_000,
    }));
    let alerts = send_all(&mut engine, swings());
    assert_eq!(kinds(&alerts), 1, "{alerts:?}");
}

#[test]
fn any_message_with_an_alarm_raises_it_once() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut engine = engine(r#""name":"The yard""#);
        let mut messages: Vec<Fix> = (0..20)
            .map(|step| {
                let mut message = fix(step * 30, 400.0 * step as f64);
                match random.u8(0..6) {
                    0 => message.at = Coordinate::from_e7(0, 0).expect("a place"),
                    1 => message.at = fix(0, 90_000.0).at,
                    2 => message.accuracy_m = Some(f64::from(random.u16(1..3_000))),
                    3 => message.ts_ms = START_MS,
                    _ => {}
                }
                if random.u8(0..3) == 0 {
                    message.alarm = Some(format!("alarm-{step}"));
                }
                message
            })
            .collect();
        random.shuffle(&mut messages);
        // Some are sent again, at any time after the first.
        for _ in 0..10 {
            let from = random.usize(0..messages.len());
            let again = messages[from].clone();
            let to = random.usize(from + 1..=messages.len());
            messages.insert(to, again);
        }
        let alerts = send_all(&mut engine, messages.clone());
        let mut raised: Vec<&str> = alerts
            .iter()
            .filter_map(|alert| alert.split_once(" alarm "))
            .map(|(_, alarm)| alarm)
            .collect();
        raised.sort_unstable();
        let mut expected: Vec<&str> = messages
            .iter()
            .filter_map(|message| message.alarm.as_deref())
            .collect();
        expected.sort_unstable();
        expected.dedup();
        assert_eq!(raised, expected, "seed {seed}");
    }
}

#[test]
fn a_call_for_help_after_a_pause_is_a_new_alarm() {
    for (alarm, pause_s, infers, expected) in [
        ("sos", HOUR_S, true, 8),
        ("door, Panic", 301, true, 8),
        ("sos", 120, true, 1),
        ("powerCut", HOUR_S, true, 1),
        ("sos", HOUR_S, false, 1),
    ] {
        let mut engine = engine(r#""name":"The yard""#);
        engine.infer_unseen(infers);
        // Each message comes twice.
        let fixes = (0..16).map(|at| with_alarm(fix(at / 2 * pause_s, 500.0), alarm));
        let alerts = send_all(&mut engine, fixes);
        let alarms = alerts.iter().filter(|text| text.contains("alarm"));
        assert_eq!(alarms.count(), expected, "{alarm} {pause_s} {infers}");
    }
}
