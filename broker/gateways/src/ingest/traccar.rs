//! Positions that a Traccar server forwards with `forward.type = json`: `{"position":{…},
//! "device":{…}}`, with the speed in knots.
//!
//! Traccar makes a position of every message of a tracker. If the tracker does not know its place,
//! Traccar repeats the last known one with its old `fixTime` (`outdated`), or has `valid: false` or
//! a time before 2000. The statements of such a message count at the time of the message.

use meridian_geo_engine::{parse_iso8601_ms, parse_json};
use serde_json::{Map, Value};

use super::fix::{FixBuilder, IngestReport, from_knots, name};
use crate::http::HttpProblem;

/// Attributes of a position that a fix has fields for.
const FIELDS: [(&str, &str); 4] = [
    ("batteryLevel", "battery_pct"),
    ("ignition", "ignition"),
    ("odometer", "odometer_m"),
    ("alarm", "alarm"),
];
/// 2000-01-01. Receivers that have never seen a satellite begin in 1970 or 1980.
const TS_MS_MIN: i64 = 946_684_800_000;

/// Reads the body of a request.
pub(super) fn from_json(body: &[u8]) -> Result<Vec<IngestReport>, HttpProblem> {
    let body = parse_json(body).map_err(|error| {
        HttpProblem::invalid("/", format!("the body is not valid JSON: {error}"))
    })?;
    let Some(position) = body["position"].as_object() else {
        let detail = "is missing: set forward.type to json in the configuration of Traccar";
        return Err(HttpProblem::invalid("/position", detail));
    };
    let device = name(&body["device"]["uniqueId"]);
    let device = device.ok_or_else(|| HttpProblem::invalid("/device/uniqueId", "is missing"))?;
    let report = |fix: FixBuilder| IngestReport {
        device: device.clone(),
        fix: fix.into_value(),
    };
    Ok(fixes(position).into_iter().map(report).collect())
}

/// The fix of a position. One with a repeated place becomes two messages: the old fix, which the
/// broker may have missed, and the statements without a place.
fn fixes(position: &Map<String, Value>) -> Vec<FixBuilder> {
    let is = |name: &str, value: bool| position.get(name) == Some(&Value::Bool(value));
    let time = |name: &&str| position.get(*name).filter(|time| is_plausible(time));
    let is_known = !is("valid", false) && time(&"fixTime").is_some();
    if is_known && !is("outdated", true) {
        let mut fix = located(position);
        describe(position, &mut fix);
        return vec![fix];
    }
    let mut status = FixBuilder::default();
    let own_time = ["deviceTime", "serverTime"].iter().find_map(time);
    status.set("ts", own_time.cloned());
    status.set_place(None, None);
    describe(position, &mut status);
    let last = is_known.then(|| located(position));
    last.into_iter().chain([status]).collect()
}

/// Whether a time, as a text or in milliseconds, can be that of a message.
fn is_plausible(time: &Value) -> bool {
    let ms = time.as_i64().or_else(|| parse_iso8601_ms(time.as_str()?));
    ms.is_some_and(|ms| ms >= TS_MS_MIN)
}

fn located(position: &Map<String, Value>) -> FixBuilder {
    let mut fix = FixBuilder::default();
    for (theirs, ours) in [
        ("fixTime", "ts"),
        ("latitude", "lat"),
        ("longitude", "lon"),
        ("course", "course_deg"),
        ("altitude", "alt_m"),
        ("accuracy", "accuracy_m"),
    ] {
        fix.set(ours, position.get(theirs).cloned());
    }
    fix.set("speed_mps", position.get("speed").map(from_knots));
    fix
}

/// Adds the attributes, which are about the vehicle and not about its place.
fn describe(position: &Map<String, Value>, fix: &mut FixBuilder) {
    let attributes = position.get("attributes").and_then(Value::as_object);
    for (attribute, value) in attributes.into_iter().flatten() {
        match FIELDS.iter().find(|(theirs, _)| theirs == attribute) {
            Some((_, ours)) => fix.set(ours, Some(value.clone())),
            None => fix.add(attribute, value),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn forwarded(changes: &Value) -> Vec<Value> {
        let mut position = json!({
            "id": 9, "deviceId": 3, "protocol": "teltonika", "valid": true, "outdated": false,
            "serverTime": "2025-11-24T16:00:05.000+00:00",
            "deviceTime": "2025-11-24T16:00:01.000+00:00",
            "fixTime": "2025-11-24T16:00:00.000+00:00",
            "latitude": 60.17, "longitude": 24.94, "altitude": 12.0, "speed": 19.438_445,
            "course": 90.0, "accuracy": 4.0, "address": null,
            "attributes": { "batteryLevel": 77, "ignition": true, "odometer": 1200, "sat": 9,
                            "alarm": "sos" },
        });
        for (name, value) in changes.as_object().expect("an object") {
            position[name] = value.clone();
        }
        let device = json!({ "id": 3, "name": "Truck 7", "uniqueId": "352093081234567" });
        let body = json!({ "position": position, "device": device }).to_string();
        let reports = from_json(body.as_bytes()).expect("reports").into_iter();
        let fix = |report: IngestReport| {
            assert_eq!(report.device, "352093081234567");
            report.fix
        };
        reports.map(fix).collect()
    }

    #[test]
    fn a_forwarded_position_is_a_fix_of_the_device_with_the_unique_id() {
        let fix = json!({
            "ts": "2025-11-24T16:00:00.000+00:00", "lat": 60.17, "lon": 24.94, "speed_mps": 10.0,
            "course_deg": 90.0, "alt_m": 12.0, "accuracy_m": 4.0, "battery_pct": 77,
            "ignition": true, "odometer_m": 1200, "alarm": "sos", "attrs": { "sat": 9 },
        });
        assert_eq!(forwarded(&json!({})), [fix]);
    }

    #[test]
    fn the_statements_of_a_message_without_a_place_have_the_time_of_the_message() {
        let status = |ts: &str| {
            json!({
                "ts": ts, "lat": null, "lon": null, "battery_pct": 77, "ignition": true,
                "odometer_m": 1200, "alarm": "sos", "attrs": { "sat": 9 },
            })
        };
        let by_device = "2025-11-24T16:00:01.000+00:00";
        let by_server = "2025-11-24T16:00:05.000+00:00";
        let never = "1970-01-01T00:00:00.000+00:00";
        for (changes, ts) in [
            (json!({ "valid": false }), by_device),
            (json!({ "fixTime": never, "deviceTime": never }), by_server),
            (json!({ "fixTime": 315_964_800_000_i64 }), by_device),
            (
                json!({ "fixTime": "1980-01-06T00:00:00.000+0000", "outdated": true }),
                by_device,
            ),
            (json!({ "fixTime": null, "deviceTime": null }), by_server),
        ] {
            assert_eq!(forwarded(&changes), [status(ts)], "{changes}");
        }
        let place = json!({
            "ts": "2025-11-24T16:00:00.000+00:00", "lat": 60.17, "lon": 24.94, "speed_mps": 10.0,
            "course_deg": 90.0, "alt_m": 12.0, "accuracy_m": 4.0,
        });
        let repeated = forwarded(&json!({ "outdated": true }));
        assert_eq!(repeated, [place, status(by_device)]);
    }

    #[test]
    fn a_body_without_a_position_or_a_device_is_refused() {
        for wrong in [
            "",
            "[]",
            "{}",
            r#"{"position":{}}"#,
            r#"{"position":{},"device":{}}"#,
        ] {
            assert!(from_json(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
