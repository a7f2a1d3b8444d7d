//! Fences from any GeoJSON, and positions on and around them.
//!
//! - The index finds the fences that contain a position, as each fence says it.
//! - No fence boundary is crossed within the safe radius.
//! - A leader that leaves out positions without effect raises the same alerts as one that logs all.
//!
//! Input: the number of positions, eight bytes for each, then the GeoJSON. The vertices of the
//! GeoJSON and positions beside them are added.

use std::sync::Arc;

use meridian_geo_engine::{
    Coordinate, DrivingRules, Fence, FenceIndex, Fix, GeoEngine, Settings, Suppressed, Verdict,
    distance_m, split_collection,
};
use serde_json::Value;

const PLACES_MAX: usize = 24;
const LAT_MAX: i32 = 900_000_000;
const LON_MAX: i32 = 1_800_000_000;

/// Maps any two numbers to a valid position.
fn place(lat: i32, lon: i32) -> Coordinate {
    let within = |value: i32, max: i32| {
        let span = i64::from(max) * 2 + 1;
        ((i64::from(value) + i64::from(max)).rem_euclid(span) - i64::from(max)) as i32
    };
    Coordinate::from_e7(within(lat, LAT_MAX), within(lon, LON_MAX)).expect("within bounds")
}

/// Adds the positions in `value`, and one beside each, at a distance of `offset` in 1e-7 degrees.
fn vertices(value: &Value, offset: (i32, i32), to: &mut Vec<Coordinate>) {
    match value {
        Value::Array(values) => {
            if let [Value::Number(lon), Value::Number(lat), ..] = &values[..]
                && let (Some(lon), Some(lat)) = (lon.as_f64(), lat.as_f64())
                && let Some(at) = Coordinate::from_degrees(lat, lon)
            {
                to.push(at);
                to.push(place(
                    at.lat_e7().wrapping_add(offset.0),
                    at.lon_e7().wrapping_add(offset.1),
                ));
            }
            for value in values.iter().take(PLACES_MAX) {
                vertices(value, offset, to);
            }
        }
        Value::Object(object) => object
            .values()
            .for_each(|value| vertices(value, offset, to)),
        _ => {}
    }
}

fn places(head: &[u8], text: &str) -> Vec<Coordinate> {
    let number = |bytes: &[u8]| i32::from_le_bytes(bytes.try_into().expect("four bytes"));
    let mut places: Vec<Coordinate> = head
        .as_chunks::<8>()
        .0
        .iter()
        .map(|pair| place(number(&pair[..4]), number(&pair[4..])))
        .collect();
    let offset = places
        .first()
        .map_or((1, 1), |at| (at.lat_e7() % 20_000, at.lon_e7() % 20_000));
    if let Ok(value) = serde_json::from_str(text) {
        vertices(&value, offset, &mut places);
    }
    places.truncate(PLACES_MAX);
    places
}

fn names(index: &FenceIndex, at: Coordinate) -> Vec<&str> {
    let containing = index.containing(at);
    assert_eq!(containing.omitted, 0);
    containing.fences.iter().map(|fence| fence.id()).collect()
}

fn check_places(index: &FenceIndex, places: &[Coordinate]) {
    for &at in places {
        let expected: Vec<&str> = index
            .iter()
            .filter(|fence| fence.contains(at))
            .map(|fence| fence.id())
            .collect();
        assert_eq!(names(index, at), expected, "{at:?}");
        let safe_m = index.safe_radius_m(at, 5_000.0);
        assert!((0.0..=5_000.0).contains(&safe_m));
        for &other in places {
            if distance_m(at, other) < safe_m {
                assert_eq!(names(index, other), expected, "{at:?} {other:?} {safe_m} m");
            }
        }
    }
}

/// Moves one device from place to place. It rests at each, which gives the leader positions to
/// leave out.
fn check_suppression(index: &Arc<FenceIndex>, places: &[Coordinate]) {
    let engine = || {
        let mut engine = GeoEngine::new(Settings {
            min_distance_m: 50.0,
            max_silence_ms: Some(3_600_000),
            max_speed_mps: None,
            max_future_ms: 0,
        });
        engine.set_fences(Arc::clone(index));
        engine.set_driving_rules(DrivingRules {
            speed_limit_mps: Some(5.0),
            speeding_ms: 30_000,
            low_battery_pct: Some(20.0),
            ignition: true,
        });
        engine
    };
    let (mut whole, mut sparse) = (engine(), engine());
    let (mut whole_alerts, mut sparse_alerts) = (Vec::new(), Vec::new());
    let mut pending: Option<Suppressed> = None;
    let mut ts_ms = 1_700_000_000_000;
    for &at in places {
        let beside = place(at.lat_e7().saturating_add(7), at.lon_e7());
        for at in [at, at, beside, at] {
            ts_ms += 20_000;
            let step = (ts_ms / 20_000) as u32;
            let fix = Fix {
                speed_mps: Some(f64::from(at.lat_e7().unsigned_abs() % 3 * 4)),
                battery_pct: (step.is_multiple_of(2))
                    .then(|| f64::from(at.lon_e7().unsigned_abs() % 40)),
                accuracy_m: Some(f64::from(step % 3) * 40.0),
                ignition: (step.is_multiple_of(5)).then_some(step.is_multiple_of(10)),
                ..Fix::new(ts_ms, at)
            };
            let alerts = whole.observe("d", "r", &fix, None, false, ts_ms).alerts;
            whole_alerts.extend(alerts.into_iter().map(|alert| (ts_ms, alert)));
            match sparse.admit("d", "r", &fix, pending.as_ref(), ts_ms) {
                Verdict::Log => {
                    let pending = pending.take();
                    let seen = sparse.observe("d", "r", &fix, pending.as_ref(), false, ts_ms);
                    sparse_alerts.extend(seen.alerts.into_iter().map(|alert| (ts_ms, alert)));
                }
                Verdict::Suppress(suppressed) => pending = Some(suppressed),
                Verdict::Duplicate => panic!("each fix is later than the one before"),
                Verdict::Reject(reason) => panic!("{reason}"),
            }
        }
    }
    assert_eq!(whole_alerts, sparse_alerts);
}

/// Also reports devices that pass the fence between two fixes, and gives some fences a schedule and
/// a speed limit.
fn with_crossings(feature: &str) -> String {
    let mut feature: Value = serde_json::from_str(feature).expect("it was read before");
    if feature["properties"].is_object() {
        feature["properties"]["crossed_within_m"] = 50_000.into();
        feature["properties"]["max_accuracy_m"] = 50.into();
        if feature["properties"]["name"].is_string() {
            // The fixes begin at 22:13:20.
            feature["properties"]["schedule"] =
                serde_json::json!({ "hours": ["22:14-22:16", "22:18-22:25"] });
            feature["properties"]["speed_limit_mps"] = 5.into();
            feature["properties"]["speed_limit_after_s"] = 30.into();
        }
    }
    feature.to_string()
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let Some((&count, rest)) = data.split_first() else {
        return;
    };
    let Some((head, text)) = rest.split_at_checked(usize::from(count % 9) * 8) else {
        return;
    };
    let Ok(text) = std::str::from_utf8(text) else {
        return;
    };
    let texts = match Fence::from_geojson(text, 1) {
        Ok(_) => vec![text.to_owned()],
        Err(error) => {
            assert!(
                error.pointer.is_empty() || error.pointer.starts_with('/'),
                "{error}"
            );
            match split_collection(text) {
                Ok(features) => features.into_iter().map(|(_, text)| text).collect(),
                Err(error) => {
                    assert!(
                        error.pointer.is_empty() || error.pointer.starts_with('/'),
                        "{error}"
                    );
                    return;
                }
            }
        }
    };
    let fences: Vec<Arc<Fence>> = texts
        .iter()
        .take(16)
        .map(|text| {
            let fence = Fence::from_geojson(&with_crossings(text), 1);
            Arc::new(fence.expect("it was read before"))
        })
        .collect();
    for fence in &fences {
        assert!(!fence.id().is_empty() && !fence.id().contains('\0'));
        let _any = fence.concerns("r", "d");
        let _long = fence.concerns("us-east", &"a".repeat(200));
    }
    let places = places(head, text);
    let index = Arc::new(FenceIndex::new(fences));
    check_places(&index, &places);
    check_suppression(&index, &places);
}
