//! Positions of the Home Assistant app, as its webhook gets them: `{"type":"update_location",
//! "data":{"gps":[60.17,24.94],…}}`. They have no time, so their arrival counts.

use meridian_geo_engine::parse_json;

use super::fix::{FixBuilder, IngestReport};
use crate::http::HttpProblem;

/// Fields of a position. Those of a `device_tracker` in Home Assistant have the same names.
const FIELDS: [(&str, &str); 6] = [
    ("gps_accuracy", "accuracy_m"),
    ("battery", "battery_pct"),
    ("battery_level", "battery_pct"),
    ("speed", "speed_mps"),
    ("course", "course_deg"),
    ("altitude", "alt_m"),
];

/// Reads the body of a request. `None` for messages that are about something else.
pub(super) fn from_json(
    body: &[u8],
    device: Option<&str>,
    now_ms: i64,
) -> Result<Option<IngestReport>, HttpProblem> {
    let body = parse_json(body).map_err(|error| {
        HttpProblem::invalid("/", format!("the body is not valid JSON: {error}"))
    })?;
    if body["encrypted"] == true {
        let detail = "the broker cannot read encrypted messages: let Home Assistant pass them on";
        return Err(HttpProblem::invalid("/encrypted", detail));
    }
    let data = match body["type"].as_str() {
        Some("update_location") => &body["data"],
        Some(_) => return Ok(None),
        None => &body,
    };
    let Some(fields) = data.as_object() else {
        return Err(HttpProblem::invalid("/data", "must be a JSON object"));
    };
    let device = device.ok_or_else(|| {
        let detail = "is missing: add ?id=NAME to the address";
        HttpProblem::invalid("id", detail)
    })?;
    let mut fix = FixBuilder::default();
    fix.set("ts", Some(now_ms.into()));
    let gps = &data["gps"];
    let axis = |index: usize, name: &str| gps.get(index).or_else(|| data.get(name));
    fix.set_place(axis(0, "latitude"), axis(1, "longitude"));
    for (name, value) in fields {
        match FIELDS.iter().find(|(theirs, _)| theirs == name) {
            Some((_, ours)) => fix.set(ours, Some(value.clone())),
            None if ["gps", "latitude", "longitude"].contains(&name.as_str()) => {}
            None => fix.add(name, value),
        }
    }
    Ok(Some(IngestReport {
        device: device.to_owned(),
        fix: fix.into_value(),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(body: &Value) -> Option<Option<Value>> {
        let read = from_json(body.to_string().as_bytes(), Some("phone"), 7).ok()?;
        Some(read.map(|report| report.fix))
    }

    #[test]
    fn a_position_is_read_as_the_app_and_as_home_assistant_write_it() {
        let fix = json!({
            "ts": 7, "lat": 60.17, "lon": 24.94, "accuracy_m": 12, "battery_pct": 80, "speed_mps": 4,
            "attrs": { "vertical_accuracy": 3 },
        });
        let app = json!({ "type": "update_location", "data": {
            "gps": [60.17, 24.94], "gps_accuracy": 12, "battery": 80, "speed": 4,
            "vertical_accuracy": 3,
        }});
        let tracker = json!({
            "latitude": 60.17, "longitude": 24.94, "gps_accuracy": 12, "battery_level": 80,
            "speed": 4, "vertical_accuracy": 3,
        });
        for body in [app, tracker] {
            assert_eq!(read(&body), Some(Some(fix.clone())), "{body}");
        }
    }

    #[test]
    fn a_zone_is_no_place_and_other_messages_are_passed_over() {
        let zone = json!({ "type": "update_location", "data": { "location_name": "home" } });
        let expected = json!({
            "ts": 7, "lat": null, "lon": null, "attrs": { "location_name": "home" },
        });
        assert_eq!(read(&zone), Some(Some(expected)));
        let other = json!({ "type": "update_sensor_states", "data": [] });
        assert_eq!(read(&other), Some(None));
        let encrypted = json!({ "type": "encrypted", "encrypted": true, "encrypted_data": "x" });
        assert_eq!(read(&encrypted), None);
        assert!(from_json(b"{}", None, 7).is_err());
    }
}
