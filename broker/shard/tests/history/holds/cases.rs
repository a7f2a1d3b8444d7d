//! Single situations of a device that keeps its positions.

use meridian_geo_engine::{Coordinate, Fix};
use meridian_shard::log;

use super::{DEVICE, Incident, Journey, circle};
use crate::support::{START_MS, entry};

fn fix(after_s: i64, north_m: i64) -> Fix {
    let at = Coordinate::from_degrees(60.0 + north_m as f64 / 111_195.0, 25.0);
    Fix::new(START_MS + after_s * 1000, at.unwrap())
}

/// 20 m in every 10 s.
fn walk(until_s: i64) -> Vec<Fix> {
    (0..=until_s / 10).map(|at| fix(at * 10, at * 20)).collect()
}

fn change(after_s: i64, fences: &[(String, String)]) -> (i64, Incident) {
    (START_MS + after_s * 1000, Incident::Fences(fences.to_vec()))
}

fn alerts(journey: &Journey) -> Vec<String> {
    let alerts = journey.fleet.alerts(DEVICE).into_iter();
    alerts
        .map(|it| format!("{} {}", (it.ts_ms - START_MS) / 1000, it.r#type))
        .collect()
}

fn answer(journey: &mut Journey, fix: &Fix) -> String {
    journey.measure(fix);
    let quiet = journey.quiet.as_ref().map(|(_, quiet)| *quiet);
    quiet.unwrap_or_default().to_string()
}

#[test]
fn the_quiet_ends_before_a_fence_can_raise_an_alert() {
    for (north_m, more, expected) in [
        (9000, "", "1980,300"),
        (650, "", "445,300"),
        (50, r#","dwell_s":40"#, "148,40"),
        (50, r#","min_samples":2"#, "0,0"),
        (50, r#","speed_limit_mps":9"#, "0,0"),
    ] {
        let fences = [circle("yard", &fix(0, north_m), 200, more)];
        let mut journey = Journey::begin(START_MS, &fences, 900);
        assert_eq!(answer(&mut journey, &fix(0, 0)), expected, "{more}");
    }
}

#[test]
fn the_settings_limit_the_quiet() {
    let answer_with = |change: fn(&mut log::Settings)| {
        let mut journey = Journey::begin(START_MS, &[], 300);
        journey.configure(change);
        answer(
            &mut journey,
            &Fix {
                battery_pct: Some(21.0),
                ..fix(0, 0)
            },
        )
    };
    assert_eq!(
        answer_with(|it| it.offline_after_silence_ms = Some(60_000)),
        "1980,30"
    );
    assert_eq!(
        answer_with(|it| it.inactive_after_ms = Some(40_000)),
        "1980,20"
    );
    assert_eq!(answer_with(|it| it.proximity_m = Some(10.0)), "0,0");
    assert_eq!(
        answer_with(|it| it.driving.get_or_insert_default().speed_limit_mps = Some(30.0)),
        "0,0"
    );
    assert_eq!(
        answer_with(|it| it.driving.get_or_insert_default().low_battery_pct = Some(20.0)),
        "0,0"
    );
    // A member cannot read log format 7.
    assert_eq!(answer_with(|it| it.infers_unseen = false), "0,0");
}

#[test]
fn the_quiet_ends_before_towing_and_before_a_departure() {
    let mut journey = Journey::begin(START_MS, &[], 300);
    for (after_s, is_on, expected) in [
        (0, true, "1980,300"),
        (10, false, "297,290"),
        (300, false, "99,300"),
    ] {
        let fix = Fix {
            ignition: Some(is_on),
            ..fix(after_s, 0)
        };
        assert_eq!(answer(&mut journey, &fix), expected);
    }
}

#[test]
fn a_device_that_sets_off_during_a_hold_has_not_stopped_and_is_not_offline() {
    let mut journey = Journey::begin(START_MS, &[], 300);
    journey.configure(|it| it.offline_after_silence_ms = Some(600_000));
    let mut fixes = walk(290);
    fixes[0].speed_mps = Some(0.0);
    fixes.iter().for_each(|fix| journey.measure(fix));
    // The message waits for a new leader.
    journey.tick_until(START_MS + 325_000);
    journey.send();
    assert_eq!((journey.messages.len(), alerts(&journey)), (2, vec![]));
}

#[test]
fn a_fence_counts_only_for_the_kept_positions_of_its_time() {
    let behind = circle("behind", &fix(0, 0), 90, "");
    let ahead = circle("ahead", &fix(0, 300), 70, "");
    let incidents = [
        change(65, &[behind, ahead]),
        change(155, &[]),
        (START_MS + 200_000, Incident::Failover),
    ];
    let [whole, obeying] =
        [0, 300].map(|hold_s| Journey::begin(START_MS, &[], hold_s).drive(&walk(290), &incidents));
    obeying.assert_same_as(&whole, "a walk");
    assert_eq!(obeying.messages.len(), 2);
    assert_eq!(
        alerts(&obeying)[..2],
        ["120 geofenceEnter", "155 geofenceExit"]
    );
    let mut keys = obeying.fleet.shards[0].store.state.keys();
    assert!(
        !keys.any(|key| key.starts_with(b"v/")),
        "former fences are left"
    );
}

#[test]
fn a_device_that_sends_nothing_more_is_reviewed_when_its_hold_ends() {
    let yard = circle("yard", &fix(0, 0), 90, r#","announce":true,"dwell_s":100"#);
    let journey = Journey::begin(START_MS, &[], 300).drive(&walk(0), &[change(20, &[yard])]);
    assert_eq!(alerts(&journey), ["20 geofenceEnter", "100 geofenceDwell"]);
}

#[test]
fn a_change_just_after_kept_positions_comes_after_the_silence_before_it() {
    let yard = circle("yard", &fix(0, 0), 90, r#","dwell_s":30"#);
    let incidents = [change(200, &[yard]), change(305, &[])];
    let journey = Journey::begin(START_MS, &[], 300).drive(&walk(10), &incidents);
    assert!(alerts(&journey).contains(&"40 geofenceDwell".to_owned()));
}

#[test]
fn a_change_has_its_real_time_although_the_clock_of_the_log_is_behind() {
    let mut journey = Journey::begin(START_MS, &[], 300);
    journey.measure(&fix(0, 0));
    let (id, feature_json) = circle("behind", &fix(0, 100), 50, "");
    let put = log::PutFences {
        revision: 2,
        upserts: vec![log::FenceRecord {
            id,
            feature_json,
            rev: 2,
            extended: true,
        }],
        ..Default::default()
    };
    let change = log::Entry {
        lag_ms: 100_000,
        ..entry(START_MS, None, log::command::Body::PutFences(put))
    };
    let shard = &mut journey.fleet.shards[0];
    shard.state.apply(change, &mut shard.store, &mut Vec::new());
    assert_eq!(shard.state.fences().len(), 1);
    walk(300)[1..].iter().for_each(|fix| journey.measure(fix));
    assert_eq!((journey.messages.len(), alerts(&journey)), (2, vec![]));
}

#[test]
fn a_shard_that_does_not_know_the_time_of_a_change_still_reviews_the_device() {
    let mut journey = Journey::begin(START_MS, &[circle("yard", &fix(0, 0), 90, "")], 300);
    journey.measure(&fix(0, 0));
    journey.tick_until(START_MS + 20_000);
    journey.fleet.put_fences(&[]);
    journey.fleet.cross(DEVICE);
    journey.fleet.send(DEVICE, &[fix(10, 20)]);
    assert_eq!(alerts(&journey), ["0 geofenceEnter", "0 geofenceExit"]);
}

#[test]
fn a_device_gets_no_hold_while_a_job_asks_for_it() {
    let watch = |journey: &mut Journey| {
        let shard = &mut journey.fleet.shards[0];
        shard
            .admission
            .watch(&shard.state, DEVICE, journey.fleet.now_ms)
    };
    let mut journey = Journey::begin(START_MS, &[], 60);
    journey.measure(&fix(0, 0));
    assert!(watch(&mut journey));
    assert_eq!(answer(&mut journey, &fix(60, 200)), "0,0");
    assert!(!watch(&mut journey));
    assert_eq!(answer(&mut journey, &fix(170, 400)), "0,0");
    assert_eq!(answer(&mut journey, &fix(180, 600)), "1980,60");
}
