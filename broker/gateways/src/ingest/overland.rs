//! The protocol of Overland for iOS: `{"locations":[…]}` with a GeoJSON Feature for each position.
//!
//! The app keeps its positions until the answer is [`ANSWER`].

use meridian_geo_engine::parse_json;
use serde_json::{Map, Value};

use super::fix::{FixBuilder, IngestReport, name};
use crate::http::HttpProblem;

/// The answer by which the app deletes the positions that it has sent.
pub(super) const ANSWER: &str = r#"{"result":"ok"}"#;

/// Properties that name the device.
const DEVICE: [&str; 2] = ["device_id", "unique_id"];
/// Properties of a location that a fix has fields for. The app sends −1 for an unknown value.
const FIELDS: [(&str, &str); 5] = [
    ("timestamp", "ts"),
    ("speed", "speed_mps"),
    ("course", "course_deg"),
    ("horizontal_accuracy", "accuracy_m"),
    ("altitude", "alt_m"),
];

/// Reads the body of a request. `device` is the one that the address names, if it names one.
pub(super) fn from_json(
    body: &[u8],
    device: Option<&str>,
) -> Result<Vec<IngestReport>, HttpProblem> {
    let body = parse_json(body).map_err(|error| {
        HttpProblem::invalid("/", format!("the body is not valid JSON: {error}"))
    })?;
    let Some(locations) = body["locations"].as_array() else {
        let detail = "is missing: set the logging mode of the app to All Data or Only Latest";
        return Err(HttpProblem::invalid("/locations", detail));
    };
    let measured = locations.iter().filter(|location| is_measured(location));
    measured.map(|location| report(location, device)).collect()
}

/// Whether a location is a position. The app also notes trips, visits and its own actions, with the
/// place of an earlier position.
fn is_measured(location: &Value) -> bool {
    let properties = &location["properties"];
    properties["action"].is_null() && properties["type"].is_null()
}

fn report(location: &Value, device: Option<&str>) -> Result<IngestReport, HttpProblem> {
    let none = Map::new();
    let properties = location["properties"].as_object().unwrap_or(&none);
    let own = || DEVICE.iter().find_map(|key| name(properties.get(*key)?));
    let device = device.map(str::to_owned).or_else(own).ok_or_else(|| {
        let detail = "is missing: enter a device id in the settings of the app";
        HttpProblem::invalid("device_id", detail)
    })?;
    let mut fix = FixBuilder::default();
    let position = &location["geometry"]["coordinates"];
    fix.set_place(position.get(1), position.get(0));
    for (property, value) in properties {
        match FIELDS.iter().find(|(theirs, _)| theirs == property) {
            Some((_, ours)) => fix.set(ours, Some(value.clone())),
            None if property == "battery_level" => fix.set_battery_level(value),
            None if DEVICE.contains(&property.as_str()) => {}
            None => fix.add(property, value),
        }
    }
    Ok(IngestReport {
        device,
        fix: fix.into_value(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn location(coordinates: &Value, properties: &Value) -> Value {
        json!({
            "type": "Feature", "properties": properties,
            "geometry": { "type": "Point", "coordinates": coordinates },
        })
    }

    fn read(locations: &[Value], device: Option<&str>) -> Option<Vec<(String, Value)>> {
        let body = json!({ "locations": locations, "current": {}, "trip": {} }).to_string();
        let reports = from_json(body.as_bytes(), device).ok()?.into_iter();
        Some(reports.map(|report| (report.device, report.fix)).collect())
    }

    #[test]
    fn each_location_is_a_fix_of_the_device_in_the_app_or_in_the_address() {
        let sent = json!({
            "timestamp": "2025-11-24T18:00:00+0200", "altitude": 12, "speed": 4, "course": 90,
            "horizontal_accuracy": 5, "vertical_accuracy": -1, "motion": ["driving"],
            "battery_state": "charging", "battery_level": 0.8, "device_id": "phone", "wifi": "",
        });
        let fix = json!({
            "ts": "2025-11-24T18:00:00+0200", "lat": 60.17, "lon": 24.94, "alt_m": 12,
            "speed_mps": 4, "course_deg": 90, "accuracy_m": 5, "battery_pct": 80.0,
            "attrs": { "vertical_accuracy": -1, "motion": ["driving"], "battery_state": "charging",
                       "wifi": "" },
        });
        let sent = [location(&json!([24.94, 60.17]), &sent)];
        for (named, device) in [(None, "phone"), (Some("bike-1"), "bike-1")] {
            let expected = vec![(device.to_owned(), fix.clone())];
            assert_eq!(read(&sent, named), Some(expected));
        }
    }

    #[test]
    fn notes_of_the_app_are_no_positions() {
        let at = json!([24.94, 60.17]);
        let noted = [json!({ "action": "visit" }), json!({ "type": "trip" })];
        let noted = noted.map(|properties| location(&at, &properties));
        assert_eq!(read(&noted, None), Some(Vec::new()));
        let unnamed = [location(&at, &json!({ "device_id": "" }))];
        assert_eq!(read(&unnamed, None), None);
        assert!(from_json(br#"{"_type":"location"}"#, None).is_err());
    }
}
