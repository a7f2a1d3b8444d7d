//! The JSON of programs that people have, as their sources and manuals show it.

use serde_json::json;

use super::super::{Fix, FixError, decode_mapped};
use super::*;

const RECEIVED_MS: i64 = 1_797_932_000_123;

fn map(fields: &[(&str, &str)]) -> Result<FieldMap, (String, String)> {
    let texts = fields
        .iter()
        .map(|(field, place)| ((*field).to_owned(), (*place).to_owned()));
    FieldMap::new(texts.collect())
}

fn read(fields: &[(&str, &str)], payload: &Value) -> Vec<Result<Fix, FixError>> {
    let fields = map(fields).expect("a mapping");
    decode_mapped(payload.to_string().as_bytes(), &fields, RECEIVED_MS).expect("a payload")
}

/// Time, latitude and longitude.
fn place(fix: &Result<Fix, FixError>) -> (i64, f64, f64) {
    let fix = fix.as_ref().expect("a fix");
    let degrees = |e7: i32| f64::from(e7) / 1e7;
    (
        fix.ts_ms,
        degrees(fix.at.lat_e7()),
        degrees(fix.at.lon_e7()),
    )
}

#[test]
fn a_text_with_both_coordinates_begins_with_the_latitude_unless_parts_are_given() {
    let teltonika = json!({ "state": { "reported": {
        "ts": 1_797_932_000_000_i64, "latlng": "60.170000,24.940000", "alt": 12, "ang": 90, "sat": 9, "sp": 36, "evt": 0,
    } } });
    let fields = [
        ("ts", "/state/reported/ts"),
        ("lat", "/state/reported/latlng"),
        ("lon", "/state/reported/latlng"),
        ("speed_mps", "/state/reported/sp km/h"),
    ];
    let fixes = read(&fields, &teltonika);
    assert_eq!(place(&fixes[0]), (1_797_932_000_000, 60.17, 24.94));
    assert_eq!(fixes[0].as_ref().expect("a fix").speed_mps, Some(10.0));
    let parts = [
        ("lat", "/at part 2"),
        ("lon", "/at part 1"),
        ("speed_mps", "/at part 3 km/h"),
    ];
    for text in [
        "24.94,60.17,36",
        "24.94 60.17\t36",
        "(24.94, 60.17, 36)",
        " 24,94; 60,17 ;36",
        "24.94°, 60.17°, 36",
    ] {
        let fixes = read(&parts, &json!({ "at": text }));
        assert_eq!(place(&fixes[0]), (RECEIVED_MS, 60.17, 24.94), "{text}");
        let speed = fixes[0].as_ref().expect("a fix").speed_mps;
        assert_eq!(speed, Some(10.0), "{text}");
    }
    for wrong in [json!("60.17"), json!([60.17, 24.94]), json!("north")] {
        let fixes = read(
            &[("lat", "/at"), ("lon", "/at")],
            &json!({ "at": wrong.clone() }),
        );
        assert!(fixes[0].is_err(), "{wrong}");
    }
}

#[test]
fn a_message_without_a_time_counts_with_its_arrival() {
    let teslamate = json!({ "latitude": 60.17, "longitude": 24.94 });
    let places = [("lat", "/latitude"), ("lon", "/longitude")];
    let written = [places[0], places[1], ("ts", "received")];
    for fields in [&places[..], &written] {
        let fixes = read(fields, &teslamate);
        assert_eq!(place(&fixes[0]), (RECEIVED_MS, 60.17, 24.94));
    }
    let with_time = [places[0], places[1], ("ts", "/time")];
    let missing = read(&with_time, &teslamate).remove(0).unwrap_err();
    assert_eq!(missing.to_string(), "missing: ts");
}

#[test]
fn the_payload_names_the_device_also_for_a_list() {
    let devices = |fields: &[(&str, &str)], payload: Value| {
        let fields = map(fields).expect("a mapping");
        let fixes = fields.fixes(payload.to_string().as_bytes(), RECEIVED_MS);
        let fixes = fixes.expect("a payload").into_iter();
        fixes
            .map(|fix| fix.device.as_deref().map(str::to_owned))
            .collect::<Vec<_>>()
    };
    let named = |names: &[&str]| {
        let names = names.iter().map(|name| Some((*name).to_owned()));
        names.collect::<Vec<_>>()
    };
    let ais = [("device", "/mmsi"), ("lat", "/lat"), ("lon", "/lon")];
    let ship = |mmsi: u32| json!({ "mmsi": mmsi, "lat": 60.17, "lon": 24.94 });
    assert_eq!(devices(&ais, ship(230_000_001)), named(&["230000001"]));
    assert_eq!(
        devices(&ais, json!([ship(230_000_001), ship(230_000_002)])),
        named(&["230000001", "230000002"])
    );
    assert_eq!(devices(&ais, json!({ "mmsi": null, "lat": 1 })), [None]);
    let listed = [("list", "/reports"), ais[0], ais[1], ais[2]];
    let reports = json!({ "mmsi": "a", "reports": [{ "lat": 1 }, { "lat": 2, "mmsi": "b" }] });
    assert_eq!(devices(&listed, reports), named(&["a", "b"]));
    let reports = json!({ "mmsi": "a".repeat(257), "reports": [0, { "mmsi": "b" }] });
    assert_eq!(devices(&listed, reports), [None, Some("b".to_owned())]);
}

#[test]
fn placeholders_for_unknown_values_count_as_unknown() {
    let fields = [
        ("lat", "/lat"),
        ("lon", "/lon"),
        ("speed_mps", "/speed knots"),
        ("course_deg", "/course"),
        ("alarm", "/alarm"),
        ("battery_pct", "/battery"),
    ];
    let ship = json!({
        "lat": 60.17, "lon": 24.94, "speed": 102.3, "course": 511, "alarm": "None", "battery": "unavailable",
    });
    let fix = read(&fields, &ship).remove(0).expect("a fix");
    assert_eq!((fix.speed_mps, fix.course_deg), (None, None));
    assert_eq!((fix.alarm, fix.battery_pct), (None, None));
    let unknown = json!({ "lat": "unknown", "lon": "unknown" });
    let error = read(&fields, &unknown).remove(0).unwrap_err();
    assert_eq!(error.to_string(), "missing: lat");
}

#[test]
fn a_mistake_names_its_field_and_what_to_write() {
    let both = [("lat", "/p"), ("lon", "/p")];
    for (fields, field, expected) in [
        (
            vec![("lat", "/lat")],
            "lon",
            "write where the payload has it",
        ),
        (
            vec![("lat", "lat"), ("lon", "/lon")],
            "lat",
            "must begin with a JSON pointer such as /data/lat",
        ),
        (
            vec![("ts", "arrival"), both[0], both[1]],
            "ts",
            "or be `received` for the time of arrival",
        ),
        (
            vec![("lat", "/p part 1"), both[1]],
            "lon",
            "such as `part 1`",
        ),
        (
            vec![("lat", "/p part 0"), both[1]],
            "lat",
            "numbered from 1",
        ),
        (
            vec![("speed_mps", "/v kph"), both[0], both[1]],
            "speed_mps",
            "unknown unit `kph`; the units are km/h",
        ),
        (
            vec![("imei", "/imei"), both[0], both[1]],
            "imei",
            "the fields are list, device, ts",
        ),
    ] {
        let (found, detail) = map(&fields).unwrap_err();
        assert_eq!(found, field, "{detail}");
        assert!(detail.contains(expected), "{detail}");
    }
}
