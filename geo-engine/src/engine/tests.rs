use super::*;
use crate::alert::AlertKind;
use crate::coordinate::Coordinate;
use crate::fence::Fence;
use crate::movement::RejectReason;

const START_MS: i64 = 1_700_000_000_000;

fn settings() -> Settings {
    Settings {
        min_distance_m: 50.0,
        max_silence_ms: Some(300_000),
        max_speed_mps: Some(100.0),
        max_future_ms: 120_000,
    }
}

/// `north_m` metres north of 60° N 25° E, `seconds` after the start.
fn fix(seconds: i64, north_m: f64) -> Fix {
    let at = Coordinate::from_degrees(60.0 + north_m / 111_195.08, 25.0).expect("a place");
    Fix::new(START_MS + seconds * 1_000, at)
}

fn engine(properties: &str) -> GeoEngine {
    let text = format!(
        r#"{{"type":"Feature","id":"yard","properties":{{"radius_m":100,{properties}}},
            "geometry":{{"type":"Point","coordinates":[25,60]}}}}"#
    );
    let mut engine = GeoEngine::new(Settings {
        max_silence_ms: None,
        ..settings()
    });
    engine.set_fences(Arc::new(FenceIndex::new(vec![Arc::new(
        Fence::from_geojson(&text, 3).expect("a fence"),
    )])));
    engine
}

fn observe(engine: &mut GeoEngine, fix: &Fix) -> Observation {
    engine.observe("d", "r", fix, None, false, fix.ts_ms)
}

fn kinds(observation: &Observation) -> Vec<&'static str> {
    observation
        .alerts
        .iter()
        .map(|alert| alert.kind.as_str())
        .collect()
}

#[test]
fn a_visit_begins_and_ends_with_min_samples_in_a_row() {
    let mut engine = engine(r#""min_samples":2,"name":"The yard""#);
    let mut seen = Vec::new();
    for (step, north_m) in [0.0, 200.0, 10.0, 20.0, 200.0, 30.0, 200.0, 210.0]
        .into_iter()
        .enumerate()
    {
        let observation = observe(&mut engine, &fix(step as i64 * 10, north_m));
        seen.extend(observation.alerts.iter().map(|alert| (step, alert.kind)));
    }
    assert_eq!(
        seen,
        [(3, AlertKind::GeofenceEnter), (7, AlertKind::GeofenceExit)]
    );
}

#[test]
fn outliers_are_kept_in_the_state_until_the_next_accepted_fix() {
    let mut engine = engine(r#""name":"The yard""#);
    observe(&mut engine, &fix(0, 500.0));
    let outliers = [fix(1, 50_000.0), fix(2, 50_010.0)];
    engine.set_outliers("d", outliers.to_vec());
    let state = engine.device_state("d").expect("known");
    engine
        .restore_device("d", &state)
        .expect("what was written");
    assert_eq!(engine.outliers("d"), outliers);
    assert_eq!(engine.device_state("d"), Some(state));
    // Without an entry, the other replicas would keep the outliers.
    let next = fix(10, 500.0);
    assert_eq!(engine.admit("d", "r", &next, None, i64::MAX), Verdict::Log);
    observe(&mut engine, &next);
    assert!(engine.outliers("d").is_empty());
}

#[test]
fn a_visit_ends_beyond_the_hysteresis() {
    let mut engine = engine(r#""hysteresis_m":20"#);
    assert_eq!(
        kinds(&observe(&mut engine, &fix(0, 90.0))),
        ["geofenceEnter"]
    );
    assert_eq!(kinds(&observe(&mut engine, &fix(10, 115.0))), [""; 0]);
    assert_eq!(
        engine.admit("d", "r", &fix(20, 119.0), None, i64::MAX),
        Verdict::Suppress(Suppressed {
            count: 1,
            last: fix(20, 119.0),
            distance_m: distance_m(fix(10, 115.0).at, fix(20, 119.0).at),
            ids: Vec::new(),
        })
    );
    let exit = observe(&mut engine, &fix(30, 121.0));
    assert_eq!(kinds(&exit), ["geofenceExit"]);
    assert_eq!(exit.alerts[0].dwell_ms, Some(30_000));
    assert_eq!(exit.alerts[0].previous, Some(fix(10, 115.0)));
    assert_eq!(
        exit.alerts[0].fence.as_ref().map(|fence| fence.rev),
        Some(3)
    );
}

#[test]
fn speeding_is_reported_once_until_it_ends() {
    let mut engine = engine(r#""speed_limit_mps":10"#);
    let mut reported = Vec::new();
    for (step, speed) in [5.0, 12.0, 13.0, 9.0, 11.0].into_iter().enumerate() {
        let fix = Fix {
            speed_mps: Some(speed),
            ..fix(step as i64, 0.0)
        };
        let must_log = step == 0 || engine.admit("d", "r", &fix, None, fix.ts_ms) == Verdict::Log;
        let alerts = observe(&mut engine, &fix).alerts;
        assert!(alerts.is_empty() || must_log, "step {step}");
        reported.extend(
            alerts
                .iter()
                .filter(|alert| alert.kind == AlertKind::DeviceOverspeed)
                .map(|alert| alert.value_mps),
        );
    }
    assert_eq!(reported, [Some(12.0), Some(11.0)]);
}

#[test]
fn an_overspeed_in_a_fence_is_reported_after_its_minimum_duration_and_at_its_end() {
    let mut engine = engine(r#""speed_limit_mps":10,"speed_limit_after_s":5"#);
    let mut reported = Vec::new();
    // A short excess, a long one, and one that ends with the exit.
    let speeds = [5, 12, 9, 12, 20, 13, 12, 8, 11, 11, 15];
    for (step, speed) in (0..).zip(speeds) {
        let north_m = if step == 10 { 200.0 } else { 0.0 };
        let fix = Fix {
            speed_mps: Some(f64::from(speed)),
            ..fix(step * 5, north_m)
        };
        let must_log = step == 0 || engine.admit("d", "r", &fix, None, fix.ts_ms) == Verdict::Log;
        let alerts = observe(&mut engine, &fix).alerts;
        assert!(alerts.is_empty() || must_log, "step {step}");
        let state = engine.device_state("d").expect("known");
        engine
            .restore_device("d", &state)
            .expect("what was written");
        let of_speed = alerts.iter().filter(|alert| alert.limit_mps.is_some());
        reported.extend(of_speed.map(|alert| {
            let fence = alert.fence.as_ref().map(|fence| fence.id.to_string());
            assert_eq!(fence.as_deref(), Some("yard"));
            (step, alert.kind.as_str(), alert.value_mps, alert.dwell_ms)
        }));
    }
    assert_eq!(
        reported,
        [
            (4, "deviceOverspeed", Some(20.0), Some(5_000)),
            (7, "deviceOverspeedEnd", Some(20.0), Some(20_000)),
            (9, "deviceOverspeed", Some(11.0), Some(5_000)),
            (10, "deviceOverspeedEnd", Some(11.0), Some(10_000)),
        ]
    );
}

#[test]
fn small_movements_add_up() {
    let mut engine = GeoEngine::new(settings());
    observe(&mut engine, &fix(0, 0.0));
    let mut pending: Option<Suppressed> = None;
    for step in 1..=5 {
        let Verdict::Suppress(suppressed) = engine.admit(
            "d",
            "r",
            &fix(step, step as f64 * 9.9),
            pending.as_ref(),
            i64::MAX,
        ) else {
            panic!("{step}: below the threshold");
        };
        pending = Some(suppressed);
    }
    assert_eq!(
        engine.admit("d", "r", &fix(6, 50.5), pending.as_ref(), i64::MAX),
        Verdict::Log
    );
    let report = engine
        .observe("d", "r", &fix(6, 50.5), pending.as_ref(), false, i64::MAX)
        .report
        .expect("reported");
    assert_eq!(report.suppressed, 5);
    assert!((report.odometer_calc_m - 50.5).abs() < 0.05, "{report:?}");
    assert!((report.distance_m.expect("not the first") - 50.5).abs() < 0.05);
}

#[test]
fn a_device_that_stands_still_is_reported_at_the_maximum_interval() {
    let mut engine = GeoEngine::new(settings());
    observe(&mut engine, &fix(0, 0.0));
    assert!(matches!(
        engine.admit("d", "r", &fix(299, 0.0), None, i64::MAX),
        Verdict::Suppress(_)
    ));
    assert_eq!(
        engine.admit("d", "r", &fix(300, 0.0), None, i64::MAX),
        Verdict::Log
    );
    assert!(observe(&mut engine, &fix(300, 0.0)).report.is_some());
}

#[test]
fn outliers_and_future_fixes_are_rejected_by_admit_and_by_observe() {
    let mut engine = GeoEngine::new(settings());
    observe(&mut engine, &fix(0, 0.0));
    let outlier = fix(1, 101.0);
    assert_eq!(
        engine.admit("d", "r", &outlier, None, i64::MAX),
        Verdict::Reject(RejectReason::Outlier)
    );
    assert_eq!(
        observe(&mut engine, &outlier).class,
        Class::Rejected(RejectReason::Outlier)
    );
    let future = fix(121, 0.0);
    assert_eq!(
        engine.admit("d", "r", &future, None, START_MS),
        Verdict::Reject(RejectReason::Future)
    );
    assert_eq!(
        engine
            .observe("d", "r", &future, None, false, START_MS)
            .class,
        Class::Rejected(RejectReason::Future)
    );
    assert_eq!(
        engine.positions().get("d").map(|located| located.fix),
        Some(fix(0, 0.0))
    );
}

#[test]
fn a_resend_is_no_late_fix() {
    let mut engine = GeoEngine::new(settings());
    for step in 0..3 {
        observe(&mut engine, &fix(step * 60, step as f64 * 100.0));
    }
    let again = fix(60, 100.0);
    assert_eq!(
        engine.observe("d", "r", &again, None, true, i64::MAX).class,
        Class::Duplicate
    );
    assert_eq!(
        engine
            .observe("d", "r", &again, None, false, i64::MAX)
            .class,
        Class::Late
    );
    assert_eq!(
        engine
            .observe("d", "r", &fix(30, 0.0), None, true, i64::MAX)
            .class,
        Class::Late
    );
}

#[test]
fn a_part_of_a_large_message_is_remembered_until_many_messages_have_followed() {
    let mut engine = GeoEngine::new(settings());
    observe(&mut engine, &fix(0, 0.0));
    assert!(!engine.has_received("d", 7));
    engine.receive("d", Some(7));
    let state = engine.device_state("d").expect("known");
    let mut restored = GeoEngine::new(settings());
    restored
        .restore_device("d", &state)
        .expect("what was written");
    assert_eq!(restored.device_state("d"), Some(state));
    (0..31).for_each(|_| restored.receive("d", None));
    assert!(restored.has_received("d", 7));
    restored.receive("d", None);
    assert!(!restored.has_received("d", 7));
}

#[test]
fn a_parked_device_enters_a_new_fence_at_its_next_fix() {
    let mut engine = engine(r#""dwell_s":600"#);
    let fences = Arc::clone(engine.fences());
    engine.set_fences(Arc::default());
    observe(&mut engine, &fix(0, 0.0));
    assert!(matches!(
        engine.admit("d", "r", &fix(10, 0.0), None, i64::MAX),
        Verdict::Suppress(_)
    ));
    engine.set_fences(fences);
    assert_eq!(
        engine.admit("d", "r", &fix(20, 0.0), None, i64::MAX),
        Verdict::Log
    );
    assert_eq!(
        kinds(&observe(&mut engine, &fix(20, 0.0))),
        ["geofenceEnter"]
    );
    observe(&mut engine, &fix(330, 0.0));
    assert_eq!(
        engine.admit("d", "r", &fix(620, 0.0), None, i64::MAX),
        Verdict::Log
    );
    assert_eq!(
        kinds(&observe(&mut engine, &fix(620, 0.0))),
        ["geofenceDwell"]
    );
}

#[test]
fn an_alarm_is_reported_when_it_changes() {
    let mut engine = GeoEngine::new(settings());
    let alarm = |seconds, alarm: Option<&str>| Fix {
        alarm: alarm.map(str::to_owned),
        ..fix(seconds, 0.0)
    };
    assert_eq!(
        kinds(&observe(&mut engine, &alarm(0, Some("sos")))),
        ["alarm"]
    );
    assert!(matches!(
        engine.admit("d", "r", &alarm(1, Some("sos")), None, i64::MAX),
        Verdict::Suppress(_)
    ));
    assert_eq!(
        engine.admit("d", "r", &alarm(2, None), None, i64::MAX),
        Verdict::Log
    );
    observe(&mut engine, &alarm(2, None));
    let reported = observe(&mut engine, &alarm(3, Some("sos")));
    assert_eq!(
        (kinds(&reported), reported.report.is_some()),
        (vec!["alarm"], true)
    );
}

#[test]
fn a_state_of_another_version_is_refused() {
    let mut engine = GeoEngine::new(settings());
    assert_eq!(
        engine.restore_device("d", &[200, 0]),
        Err(StateError::UnknownVersion(200))
    );
    assert_eq!(engine.restore_device("d", &[]), Err(StateError::Malformed));
    observe(&mut engine, &fix(0, 0.0));
    let mut state = engine.device_state("d").expect("known");
    state.push(0);
    assert_eq!(
        engine.restore_device("d", &state),
        Err(StateError::Malformed)
    );
}

/// An engine without fences, with all rules about driving.
fn strict_engine() -> GeoEngine {
    let mut engine = GeoEngine::new(settings());
    engine.set_driving_rules(DrivingRules {
        speed_limit_mps: Some(20.0),
        speeding_ms: 30_000,
        low_battery_pct: Some(20.0),
        ignition: true,
    });
    engine
}

#[test]
fn an_overspeed_counts_after_it_has_lasted_and_has_an_end() {
    let mut engine = strict_engine();
    let mut seen = Vec::new();
    for (seconds, speed) in [
        (0, 25.0),
        (10, 15.0),
        (20, 25.0),
        (40, 30.0),
        (50, 26.0),
        (60, 25.0),
        (70, 10.0),
    ] {
        let fix = Fix {
            speed_mps: Some(speed),
            ..fix(seconds, 0.0)
        };
        let verdict = engine.admit("d", "r", &fix, None, fix.ts_ms);
        // The state survives a restart.
        if let Some(state) = engine.device_state("d") {
            engine.restore_device("d", &state).expect("its own state");
        }
        let alerts = observe(&mut engine, &fix).alerts;
        assert!(alerts.is_empty() || verdict == Verdict::Log, "{seconds}");
        let alerts = alerts.into_iter();
        seen.extend(alerts.map(|alert| (seconds, alert.kind, alert.value_mps, alert.dwell_ms)));
    }
    assert_eq!(
        seen,
        [
            (50, AlertKind::DeviceOverspeed, Some(26.0), Some(30_000)),
            (70, AlertKind::DeviceOverspeedEnd, Some(30.0), Some(50_000)),
        ]
    );
}

#[test]
fn a_low_battery_and_the_ignition_are_reported_once() {
    let mut engine = strict_engine();
    let mut seen = Vec::new();
    for (step, battery, ignition) in [
        (0, 30.0, Some(true)),
        (1, 19.0, None),
        (2, 21.0, Some(true)),
        (3, 18.0, Some(false)),
        (4, 25.0, None),
        (5, 19.0, Some(true)),
    ] {
        let fix = Fix {
            battery_pct: Some(battery),
            ignition,
            ..fix(step, 0.0)
        };
        let seen_now = observe(&mut engine, &fix);
        seen.extend(kinds(&seen_now).into_iter().map(|kind| (step, kind)));
    }
    assert_eq!(
        seen,
        [
            (1, "alarm"),
            (3, "ignitionOff"),
            (5, "alarm"),
            (5, "ignitionOn")
        ]
    );
}
