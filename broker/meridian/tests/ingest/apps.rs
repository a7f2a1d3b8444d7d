//! The protocols of tracking apps and of a Traccar server, as their sources have them.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Ingest, ago};

const FORM: [(&str, &str); 1] = [("Content-Type", "application/x-www-form-urlencoded")];
pub(super) const REGIONS: &str =
    "region = \"hel\"\n[listeners.http_ingest.regions]\n\"bus-*\" = \"oulu\"\n";

/// The last position of a device: its region, latitude and speed.
pub(super) fn position(ingest: &Ingest, device: &str) -> (String, f64, f64) {
    let found = ingest.broker.get(&format!("positions/{device}"));
    let number = |name: &str| found[name].as_f64().unwrap_or(f64::NAN);
    let region = found["region"].as_str().unwrap_or_default();
    (region.to_owned(), number("lat"), number("speed_mps"))
}

pub(super) fn at(region: &str, lat: f64, speed_mps: f64) -> (String, f64, f64) {
    (region.to_owned(), lat, speed_mps)
}

#[test]
fn osmand_and_all_versions_of_traccar_client_are_understood() {
    let ingest = Ingest::start(REGIONS);
    let now = ago(5);
    // OsmAnd has metres per second.
    let osmand = format!(
        "/osmand?id=bus-1&lat=60.1&lon=24.9&timestamp={now}000&accuracy=4&altitude=7&speed_mps=10&bearing=90"
    );
    let answer = ingest.send("GET", &osmand, &[], b"");
    assert_eq!((answer.status, &*answer.text), (200, ""));
    assert_eq!(position(&ingest, "bus-1"), at("oulu", 60.1, 10.0));
    // Traccar Client up to version 8 sends a POST without a body, to the address of a Traccar
    // server; version 9 JSON; version 10 a form, or JSON again.
    let parameters =
        format!("id=8&timestamp={now}&lat=60.2&lon=24.9&speed=19.438445&bearing=0.0&batt=77.0");
    let answer = ingest.send("POST", &format!("/?{parameters}"), &[], b"");
    assert_eq!(answer.status, 200, "{}", answer.text);
    assert_eq!(position(&ingest, "8"), at("hel", 60.2, 10.0));
    let location = json!({
        "timestamp": "2025-11-24T16:00:00.000Z", "is_moving": true, "odometer": 12, "event": "motionchange",
        "coords": { "latitude": 60.3, "longitude": 24.9, "accuracy": 5, "speed": 10, "heading": -1, "altitude": 5 },
        "battery": { "level": 0.79, "is_charging": false }, "activity": { "type": "still" }, "extras": {},
    });
    let body = json!({ "location": location, "device_id": "9" });
    assert_eq!(ingest.post("/osmand/turku", &body).status, 200);
    assert_eq!(position(&ingest, "9"), at("turku", 60.3, 10.0));
    let form = parameters.replace("id=8", "id=10") + "&charge=true&accuracy=3.79";
    let answer = ingest.send("POST", "/osmand", &FORM, form.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text);
    assert_eq!(position(&ingest, "10"), at("hel", 60.2, 10.0));
    let list = json!([
        { "id": "11", "timestamp": now - 300, "lat": 60.2, "lon": 24.9, "speed": 0 },
        { "id": "11", "timestamp": now, "lat": 60.21, "lon": 24.9, "speed": 19.438_445 },
    ]);
    assert_eq!(ingest.post("/osmand", &list).status, 200);
    assert_eq!(position(&ingest, "11"), at("hel", 60.21, 10.0));
}

#[test]
fn a_report_without_a_position_is_accepted_and_its_reason_published() {
    let ingest = Ingest::start("");
    let mut watcher = ingest.watcher("geo/+/+/rejected");
    // The heartbeat of a phone that finds no position. The app would send it again for ever.
    let answer = ingest.send(
        "POST",
        "/osmand",
        &FORM,
        b"id=7&timestamp=1764000000&batt=5",
    );
    assert_eq!(answer.status, 200, "{}", answer.text);
    let (topic, report) = watcher.messages_until(1).remove(0);
    assert_eq!(topic, "geo/default/7/rejected");
    assert!(report.contains(r#""reason":"no_fix""#), "{report}");
}

#[test]
fn positions_of_apps_are_read_or_refused_where_devices_send_other_payloads() {
    let ingest =
        Ingest::start("[geo]\ninput = []\nprotobuf_input = [\"gps/{region}/{device}/position\"]\n");
    let report = format!(
        "/?id=7&lat=60.1&lon=24.9&speed_mps=10&timestamp={}",
        ago(60)
    );
    assert_eq!(ingest.send("GET", &report, &[], b"").status, 200);
    assert_eq!(position(&ingest, "7"), at("default", 60.1, 10.0));
    drop(ingest);
    let ingest = Ingest::start(
        "[geo]\ninput = []\n[geo.payloads.acme]\ninput = [\"gps/{region}/{device}/position\"]\n\
         [geo.payloads.acme.fields]\nts = \"/time\"\nlat = \"/pos/0\"\nlon = \"/pos/1\"\n",
    );
    let refused = ingest.send("GET", &report, &[], b"");
    assert_eq!(refused.status, 404, "{}", refused.text);
    assert!(refused.text.contains("geo.payloads"), "{}", refused.text);
    let own = json!({ "time": ago(60), "pos": [60.1, 24.9] });
    assert_eq!(ingest.post("/gps/hel/7", &own).status, 200);
}

#[test]
fn an_sos_with_the_last_known_position_raises_one_alarm() {
    let ingest = Ingest::start("");
    let mut watcher = ingest.watcher("geo/+/+/alert/alarm");
    let report = format!("id=7&lat=60.1&lon=24.9&timestamp={}", ago(60));
    let sos = format!("{report}&alarm=sos");
    for body in [&report, &sos, &sos] {
        assert_eq!(ingest.send("POST", "/", &FORM, body.as_bytes()).status, 200);
    }
    let alarms = watcher.messages_at_least(1, Duration::from_secs(1));
    let [(_, alarm)] = &alarms[..] else {
        panic!("one alarm was to come: {alarms:?}")
    };
    assert!(alarm.contains("\"reason\":\"sos\""), "{alarm}");
}

#[test]
fn owntracks_gets_an_empty_list_and_its_message_goes_on_unchanged() {
    let ingest = Ingest::start(REGIONS);
    let mut watcher = ingest.watcher("gps/#");
    let json = ("Content-Type", "application/json; charset=utf-8");
    let phone = [json, ("X-Limit-U", "jane"), ("X-Limit-D", "phone")];
    let now = ago(5);
    let location = format!(
        r#"{{"_type":"location","tid":"JJ","t":"u","tst":{now},"lat":60.1,"lon":24.9,"vel":36,"cog":0,"topic":"owntracks/http/JJ"}}"#
    );
    for path in ["/owntracks", "/pub"] {
        let answer = ingest.send("POST", path, &phone, location.as_bytes());
        assert_eq!((answer.status, &*answer.text), (200, "[]"));
        assert_eq!(answer.headers["content-type"], "application/json");
    }
    assert_eq!(position(&ingest, "jane-phone"), at("hel", 60.1, 10.0));
    let topic = "gps/hel/jane-phone/position".to_owned();
    assert_eq!(watcher.messages_until(1), [(topic, location)]);
    for other in ["", r#"{"_type":"waypoints","waypoints":[]}"#] {
        let answer = ingest.send("POST", "/owntracks", &phone, other.as_bytes());
        assert_eq!((answer.status, &*answer.text), (200, "[]"), "{other}");
    }
    let encrypted = br#"{"_type":"encrypted","data":"x"}"#;
    let answer = ingest.send("POST", "/owntracks", &phone, encrypted);
    assert_eq!(
        (answer.status, &answer.json()["field"]),
        (422, &json!("/_type"))
    );
}

#[test]
fn a_traccar_server_forwards_its_positions() {
    let ingest = Ingest::start(REGIONS);
    let mut watcher = ingest.watcher("geo/oulu/bus-7/position");
    let time = "2025-11-24T16:00:00.000+00:00";
    let body = json!({
        "position": {
            "id": 1, "attributes": { "batteryLevel": 77, "ignition": true, "sat": 9, "motion": true },
            "deviceId": 3, "protocol": "teltonika", "serverTime": time, "deviceTime": time, "fixTime": time,
            "valid": true, "latitude": 60.1, "longitude": 24.9, "altitude": 0.0, "speed": 19.438_445,
            "course": 90.0, "address": null, "accuracy": 0.0, "network": null, "geofenceIds": null,
        },
        "device": { "id": 3, "attributes": {}, "name": "Bus 7", "uniqueId": "bus-7", "status": "online" },
    });
    let answer = ingest.post("/traccar", &body);
    assert_eq!((answer.status, &*answer.text), (200, ""));
    let (_, reported) = watcher.messages_until(1).remove(0);
    let reported: Value = serde_json::from_str(&reported).unwrap();
    assert_eq!(reported["ts"], 1_764_000_000_000_i64);
    assert_eq!(reported["speed_mps"], 10.0);
    assert_eq!(reported["ignition"], true);
    assert_eq!(reported["attrs"], json!({ "motion": true, "sat": 9 }));
}
