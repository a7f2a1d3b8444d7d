//! The protocol of OsmAnd, which Traccar Client and other apps and trackers speak, too.
//!
//! A report has parameters in the address or as a form: `id=7&lat=60.17&lon=24.94&speed=19.4`, with
//! the speed in knots. Traccar Client since version 9 sends JSON: either `{"device_id":…,
//! "location":{…}}` with speeds in metres per second, or a list of objects with the names of the
//! parameters. PhoneTrack sends the same parameters under shorter names, or the JSON of OwnTracks.

use meridian_geo_engine::{parse_iso8601_ms, parse_json};
use serde_json::{Map, Value};

use super::fix::{FixBuilder, IngestReport, from_knots, name, number, plain};
use super::opengts;
use crate::http::HttpProblem;

/// Parameters that name the device.
pub(super) const DEVICE: [&str; 3] = ["id", "deviceid", "device_id"];
/// Parameters that are about the request, and not about the device.
const OF_REQUEST: [&str; 3] = ["client_id", "password", "username"];

/// Reads the report in the parameters of a request. One without a time is of `now_ms`.
pub(super) fn from_parameters(
    parameters: impl IntoIterator<Item = (String, String)>,
    now_ms: i64,
) -> Result<IngestReport, HttpProblem> {
    let values = parameters.into_iter();
    let values = values.map(|(name, value)| (name, Value::String(value)));
    report(&values.collect(), None, now_ms)
}

/// Reads the reports in the JSON body of a request. `named` is the device in the address, for
/// reports that name none.
pub(super) fn from_json(
    body: &[u8],
    named: Option<&str>,
    now_ms: i64,
) -> Result<Vec<IngestReport>, HttpProblem> {
    let body = parse_json(body).map_err(|error| {
        HttpProblem::invalid("/", format!("the body is not valid JSON: {error}"))
    })?;
    let items = match body {
        Value::Array(items) => items,
        one => vec![one],
    };
    let mut reports = Vec::with_capacity(items.len());
    for item in items {
        let Value::Object(fields) = item else {
            return Err(HttpProblem::invalid("/", "a report must be a JSON object"));
        };
        match fields.get("location") {
            Some(Value::Object(location)) => reports.push(located(&fields, location, named)?),
            Some(Value::Array(locations)) => {
                for location in locations.iter().filter_map(Value::as_object) {
                    reports.push(located(&fields, location, named)?);
                }
            }
            // The broker reads the JSON of OwnTracks itself.
            _ if fields.contains_key("_type") => reports.push(IngestReport {
                device: device(&fields, named)?,
                fix: Value::Object(fields),
            }),
            _ => reports.push(report(&fields, named, now_ms)?),
        }
    }
    Ok(reports)
}

fn report(
    values: &Map<String, Value>,
    named: Option<&str>,
    now_ms: i64,
) -> Result<IngestReport, HttpProblem> {
    let mut fix = FixBuilder::default();
    fix.set("ts", Some(now_ms.into()));
    let has_sentence = opengts::is_spoken(values);
    if has_sentence {
        opengts::read(values, &mut fix);
    }
    let is_metric = has_metric_speed(values);
    for (parameter, value) in values {
        let parameter = parameter.as_str();
        let is_of_sentence = has_sentence && opengts::PARAMETERS.contains(&parameter);
        if is_of_sentence || DEVICE.contains(&parameter) || OF_REQUEST.contains(&parameter) {
            continue;
        }
        match parameter {
            "location" => {
                let (lat, lon) = value.as_str().and_then(|text| text.split_once(',')).unzip();
                fix.set("lat", lat.map(|lat| number(&lat.into())));
                fix.set("lon", lon.map(|lon| number(&lon.into())));
            }
            "speed" if !is_metric => fix.set("speed_mps", Some(from_knots(value))),
            // An app without a time sends an empty one.
            "timestamp" => fix.set("ts", Some(time(value)).filter(|time| *time != "")),
            "alarm" => fix.set("alarm", Some(value.clone())),
            "ignition" => fix.set("ignition", Some(plain(value))),
            "valid" => fix.set("valid", Some(plain(value))),
            _ => match number_field(parameter) {
                Some(field) => fix.set(field, Some(number(value))),
                None => fix.add(parameter, &plain(value)),
            },
        }
    }
    Ok(IngestReport {
        device: device(values, named)?,
        fix: fix.into_value(),
    })
}

/// The field of a fix for a parameter that is a number: under the names of Traccar, and those of
/// PhoneTrack and GPSLogger.
fn number_field(parameter: &str) -> Option<&'static str> {
    Some(match parameter {
        "lat" => "lat",
        "lon" => "lon",
        "speed" | "speed_mps" | "spd" => "speed_mps",
        "bearing" | "heading" | "dir" => "course_deg",
        "altitude" | "alt" => "alt_m",
        "accuracy" | "acc" => "accuracy_m",
        "batt" | "bat" => "battery_pct",
        "odometer" => "odometer_m",
        _ => return None,
    })
}

/// Whether `speed` is in metres per second, as PhoneTrack has it. Its reports have a parameter for
/// the version of the app, and other names than Traccar for the accuracy and the battery.
fn has_metric_speed(values: &Map<String, Value>) -> bool {
    let has = |name: &str| values.contains_key(name);
    has("useragent") || has("acc") && has("bat")
}

/// A time. A text without an offset, such as `2025-11-24 16:00:00`, is in UTC. Traccar reads it in
/// the time zone of its server, which is UTC on most servers.
fn time(timestamp: &Value) -> Value {
    let in_utc = timestamp.as_str().map(|text| format!("{}Z", text.trim()));
    let in_utc = in_utc.filter(|text| parse_iso8601_ms(text).is_some());
    in_utc.map_or_else(|| timestamp.clone(), Value::String)
}

/// Reads a `location` of the library that Traccar Client 9 uses. It sends −1 for an unknown value,
/// which a fix may have, too.
fn located(
    fields: &Map<String, Value>,
    location: &Map<String, Value>,
    named: Option<&str>,
) -> Result<IngestReport, HttpProblem> {
    let mut fix = FixBuilder::default();
    fix.set("ts", location.get("timestamp").map(time));
    let coordinates = |name: &str| location.get("coords")?.get(name);
    fix.set_place(coordinates("latitude"), coordinates("longitude"));
    for (theirs, ours) in [
        ("speed", "speed_mps"),
        ("heading", "course_deg"),
        ("accuracy", "accuracy_m"),
        ("altitude", "alt_m"),
    ] {
        fix.set(ours, coordinates(theirs).cloned());
    }
    fix.set("odometer_m", location.get("odometer").cloned());
    if let Some(battery) = location.get("battery") {
        fix.set_battery_level(&battery["level"]);
        fix.add("charge", &battery["is_charging"]);
    }
    let extras = location.get("extras").and_then(Value::as_object);
    for (key, value) in extras
        .into_iter()
        .flatten()
        .filter(|(key, _)| *key != "alarm")
    {
        fix.add(key, value);
    }
    let alarm = |of: &Map<String, Value>| of.get("alarm").cloned();
    fix.set("alarm", alarm(location).or_else(|| alarm(extras?)));
    for (theirs, ours) in [
        ("event", "event"),
        ("is_moving", "motion"),
        ("mock", "mock"),
    ] {
        fix.add(ours, location.get(theirs).unwrap_or(&Value::Null));
    }
    if let Some(activity) = location.get("activity") {
        fix.add("activity", &activity["type"]);
    }
    Ok(IngestReport {
        device: device(fields, named)?,
        fix: fix.into_value(),
    })
}

/// The device that a report names, or else `named`. OpenGTS has a parameter of its own for it.
fn device(values: &Map<String, Value>, named: Option<&str>) -> Result<String, HttpProblem> {
    let names = DEVICE
        .iter()
        .chain(opengts::is_spoken(values).then_some(&"dev"));
    let own = { names }.find_map(|key| name(values.get(*key)?));
    let detail = "is missing: enter the device identifier in the app";
    own.or_else(|| named.map(str::to_owned))
        .ok_or_else(|| HttpProblem::invalid("id", detail))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW_MS: i64 = 1_764_000_000_999;

    fn read(query: &str) -> IngestReport {
        let parameters = form_urlencoded::parse(query.as_bytes()).into_owned();
        from_parameters(parameters, NOW_MS).expect("a report")
    }

    fn read_json(body: &Value) -> Vec<IngestReport> {
        from_json(body.to_string().as_bytes(), None, NOW_MS).expect("reports")
    }

    #[test]
    fn parameters_become_fields_and_other_ones_attributes() {
        let report = read(
            "id=0042&lat=60.17&lon=24.94&timestamp=1764000000&speed=19.438445&bearing=90&altitude=5.5\
             &accuracy=3.79&batt=77&charge=true&hdop=1.2&ignition=false&driverUniqueId=007\
             &username=anna&password=secret&client_id=c",
        );
        let expected = json!({
            "ts": "1764000000", "lat": 60.17, "lon": 24.94, "speed_mps": 10.0, "course_deg": 90.0,
            "alt_m": 5.5, "accuracy_m": 3.79, "battery_pct": 77.0, "ignition": false,
            "attrs": { "charge": true, "hdop": 1.2, "driverUniqueId": "007" },
        });
        assert_eq!((&*report.device, report.fix), ("0042", expected));
        let report = read("deviceid=7&location=60.0,30.0&speed_mps=5");
        let expected = json!({ "ts": NOW_MS, "lat": 60.0, "lon": 30.0, "speed_mps": 5.0 });
        assert_eq!((&*report.device, report.fix), ("7", expected));
        let without_device = [("lat".to_owned(), "1".to_owned())];
        assert!(from_parameters(without_device, NOW_MS).is_err());
    }

    #[test]
    fn phonetrack_and_gpslogger_have_other_names_and_units() {
        let expected = json!({
            "ts": "1764000000", "lat": 60.17, "lon": 24.94, "speed_mps": 4.2, "course_deg": 90.0,
            "alt_m": 12.0, "accuracy_m": 5.0, "battery_pct": 80.0, "attrs": { "sat": 9 },
        });
        let place = "id=7&timestamp=1764000000&lat=60.17&lon=24.94&alt=12&acc=5&sat=9";
        for own in [
            "speed=4.2&bearing=90&bat=80",
            "spd=4.2&dir=90&batt=80",
            "speed_mps=4.2&heading=90&batt=80",
        ] {
            assert_eq!(read(&format!("{place}&{own}")).fix, expected, "{own}");
        }
        let named = read("id=7&speed=4.2&useragent=PhoneTrack");
        assert_eq!(named.fix["speed_mps"], 4.2);
        let in_knots = read("id=7&speed=4.2&acc=5&batt=80");
        assert_eq!(in_knots.fix["speed_mps"], 2.160_667);
        // PhoneTrack sends empty values for those that it does not know.
        let unknown = read("id=7&timestamp=&lat=60.17&lon=24.94&speed_mps=");
        assert_eq!(unknown.fix["ts"], NOW_MS);
    }

    #[test]
    fn a_report_in_json_may_leave_its_device_to_the_address() {
        let read = |body: &Value, named| {
            let reports = from_json(body.to_string().as_bytes(), named, NOW_MS).ok()?;
            reports.into_iter().next()
        };
        let own_tracks = json!({ "_type": "location", "tst": 5, "lat": "60.17", "lon": "24.94" });
        let report = read(&own_tracks, Some("phone")).expect("a report");
        assert_eq!((&*report.device, report.fix), ("phone", own_tracks.clone()));
        assert_eq!(read(&own_tracks, None), None);
        let own = json!({ "id": "7", "lat": 60.17, "lon": 24.94 });
        assert_eq!(read(&own, Some("phone")).expect("a report").device, "7");
    }

    #[test]
    fn a_sentence_of_opengts_is_a_fix() {
        let report = read(
            "acct=jane&dev=7&batt=77&code=0xF020&alt=12.5\
             &gprmc=$GPRMC,160000,A,6010.20000,N,2456.40000,E,19.438445,90.0,241125,,*1C",
        );
        let expected = json!({
            "ts": "2025-11-24T16:00:00Z", "lat": 60.17, "lon": 24.94, "speed_mps": 10.0,
            "course_deg": 90.0, "alt_m": 12.5, "battery_pct": 77.0,
        });
        assert_eq!((&*report.device, report.fix), ("7", expected));
    }

    #[test]
    fn a_time_without_an_offset_is_in_utc() {
        for (sent, expected) in [
            ("2025-11-24+16:00:00", "2025-11-24 16:00:00Z"),
            ("2025-11-24T16:00:00.5", "2025-11-24T16:00:00.5Z"),
            ("2025-11-24T16:00:00Z", "2025-11-24T16:00:00Z"),
            ("2025-11-24T18:00:00%2B02:00", "2025-11-24T18:00:00+02:00"),
            ("1764000000", "1764000000"),
            ("yesterday", "yesterday"),
        ] {
            let report = read(&format!("id=7&timestamp={sent}"));
            assert_eq!(report.fix["ts"], expected, "{sent}");
        }
        let location = json!({ "timestamp": "2025-11-24T16:00:00" });
        let reports = read_json(&json!({ "id": "7", "location": location }));
        assert_eq!(reports[0].fix["ts"], "2025-11-24T16:00:00Z");
    }

    #[test]
    fn a_long_number_in_json_keeps_its_digits() {
        let body = br#"{"id":"7","lat":60.17,"lon":24.94,"iccid":89445012345678901234}"#;
        let reports = from_json(body, None, NOW_MS).expect("a report");
        assert_eq!(reports[0].fix["attrs"]["iccid"], "89445012345678901234");
    }

    #[test]
    fn both_json_forms_of_traccar_client_are_read() {
        let reports = read_json(&json!([
            { "id": "42", "lat": 60.17, "lon": 24.94, "timestamp": 1_764_000_000, "speed": 19.438_445,
              "batt": 77, "charge": false, "battery_temp": 31.5 },
            { "id": 42, "timestamp": 1_764_000_300 },
        ]));
        let expected = json!({
            "ts": 1_764_000_000, "lat": 60.17, "lon": 24.94, "speed_mps": 10.0, "battery_pct": 77,
            "attrs": { "charge": false, "battery_temp": 31.5 },
        });
        assert_eq!(reports[0].fix, expected);
        assert_eq!(reports[1].device, "42");
        let located = json!({
            "device_id": "42",
            "location": {
                "timestamp": "2025-11-24T16:00:00.000Z",
                "coords": { "latitude": 60.17, "longitude": 24.94, "speed": 10, "heading": -1,
                            "accuracy": 5, "altitude": 7 },
                "is_moving": true, "odometer": 1200, "event": "motionchange",
                "battery": { "level": 0.5, "is_charging": true },
                "activity": { "type": "in_vehicle" }, "extras": { "alarm": "sos" },
            },
        });
        let expected = json!({
            "ts": "2025-11-24T16:00:00.000Z", "lat": 60.17, "lon": 24.94, "speed_mps": 10,
            "course_deg": -1, "accuracy_m": 5, "alt_m": 7, "odometer_m": 1200, "battery_pct": 50.0,
            "alarm": "sos",
            "attrs": { "charge": true, "event": "motionchange", "motion": true,
                       "activity": "in_vehicle" },
        });
        assert_eq!(read_json(&located)[0].fix, expected);
        for wrong in ["", "[1]", "{\"lat\":1}"] {
            assert!(
                from_json(wrong.as_bytes(), None, NOW_MS).is_err(),
                "{wrong}"
            );
        }
    }
}
