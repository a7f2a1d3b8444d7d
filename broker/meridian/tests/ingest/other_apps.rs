//! Apps and servers that send positions in formats of their own, and names with any letters.

use serde_json::{Value, json};

use super::apps::{REGIONS, at, position};
use super::{Ingest, ago, fix};

const JSON: (&str, &str) = ("Content-Type", "application/json");

/// The position of a device, with all its fields.
fn found(ingest: &Ingest, device: &str) -> Value {
    ingest.broker.get(&format!("positions/{device}"))
}

#[test]
fn overland_deletes_its_positions_when_they_are_stored() {
    let ingest = Ingest::start(REGIONS);
    let location = |timestamp: &str, lat: f64| {
        json!({
            "type": "Feature", "geometry": { "type": "Point", "coordinates": [24.94, lat] },
            "properties": {
                "timestamp": timestamp, "speed": 4, "course": -1, "altitude": 7,
                "horizontal_accuracy": 5, "motion": ["driving"], "battery_state": "unplugged",
                "battery_level": 0.8, "device_id": "phone", "wifi": "",
            },
        })
    };
    let locations = [
        location("2025-11-24T18:00:00+0200", 60.17),
        location("2025-11-24T18:00:10+0200", 60.1702),
    ];
    let body = json!({ "locations": locations, "current": locations[1] });
    for path in ["/overland", "/overland", "/overland/turku?id=tablet"] {
        let answer = ingest.post(path, &body);
        assert_eq!(
            (answer.status, answer.json()),
            (200, json!({ "result": "ok" }))
        );
        assert_eq!(answer.headers["content-type"], "application/json");
    }
    assert_eq!(position(&ingest, "phone"), at("hel", 60.1702, 4.0));
    assert_eq!(position(&ingest, "tablet"), at("turku", 60.1702, 4.0));
    assert_eq!(found(&ingest, "phone")["battery_pct"], 80.0);
}

#[test]
fn phonetrack_has_metres_per_second_and_numbers_as_texts() {
    let ingest = Ingest::start(REGIONS);
    let now = ago(5);
    let own = format!(
        "lat=60.17&lon=24.94&timestamp={now}&speed=4.2&bearing=90&acc=5&alt=12&bat=80&sat=9"
    );
    let parameters = format!("/osmand?id=pt-1&{own}&useragent=PhoneTrack%2F1.0");
    assert_eq!(ingest.send("GET", &parameters, &[], b"").status, 200);
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let answer = ingest.send("POST", "/osmand?id=pt-2", &form, own.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text);
    let texts = json!({
        "_type": "location", "acc": "5", "alt": "12", "batt": "80", "lat": "60.17", "lon": "24.94",
        "tst": now, "vel": 15, "tid": "SM-G973F (PhoneTrack/Android)",
    });
    assert_eq!(ingest.post("/osmand?id=pt-3", &texts).status, 200);
    assert_eq!(ingest.post("/owntracks?d=pt-4", &texts).status, 200);
    for (device, speed_mps) in [
        ("pt-1", 4.2),
        ("pt-2", 4.2),
        ("pt-3", 15.0 / 3.6),
        ("pt-4", 15.0 / 3.6),
    ] {
        let found = found(&ingest, device);
        let values = ["lat", "accuracy_m", "alt_m", "battery_pct"].map(|name| found[name].as_f64());
        assert_eq!(values, [60.17, 5.0, 12.0, 80.0].map(Some), "{found}");
        let speed = found["speed_mps"].as_f64().unwrap_or_default();
        assert!((speed - speed_mps).abs() < 1e-6, "{found}");
    }
}

#[test]
fn gpslogger_speaks_opengts_and_sends_json_without_a_content_type() {
    let ingest = Ingest::start(REGIONS);
    let sentence = "$GPRMC,160000,A,6010.20000,N,2456.40000,E,19.438445,90.000000,241125,,*1C";
    let path = format!(
        "/gprmc/Data?id=bus-1&dev=bus-1&acct=bus-1&batt=77&code=0xF020&alt=12.0&gprmc={sentence}"
    );
    let answer = ingest.send("GET", &path, &[], b"");
    assert_eq!(answer.status, 200, "{}", answer.text);
    assert_eq!(position(&ingest, "bus-1"), at("oulu", 60.17, 10.0));
    let body = format!(
        r#"{{"id":"gl","lat":"60.17","lon":"24.94","timestamp":"{}","speed_mps":"10","accuracy":0}}"#,
        ago(5)
    );
    let answer = ingest.send("POST", "/osmand", &[], body.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text);
    assert_eq!(position(&ingest, "gl"), at("hel", 60.17, 10.0));
    assert_eq!(found(&ingest, "gl")["accuracy_m"], Value::Null);
}

#[test]
fn home_assistant_passes_the_positions_of_its_app_on() {
    let ingest = Ingest::start(REGIONS);
    let data = json!({ "gps": [60.17, 24.94], "gps_accuracy": 12, "battery": 80, "speed": 4 });
    let update = json!({ "type": "update_location", "data": data });
    let other = json!({ "type": "update_sensor_states", "data": [] });
    for body in [update, other] {
        let answer = ingest.post("/homeassistant?id=phone", &body);
        assert_eq!((answer.status, answer.json()), (200, json!({})));
    }
    assert_eq!(position(&ingest, "phone"), at("hel", 60.17, 4.0));
}

#[test]
fn devices_whose_names_differ_in_an_umlaut_are_different_ones() {
    let ingest = Ingest::start(REGIONS);
    let location =
        |lat: f64| json!({ "_type": "location", "tst": ago(5), "lat": lat, "lon": 24.9 });
    for (name, lat) in [("Büro", 60.1), ("Küche", 60.2)] {
        let headers = [JSON, ("X-Limit-U", "jane"), ("X-Limit-D", name)];
        let body = location(lat).to_string();
        let answer = ingest.send("POST", "/owntracks", &headers, body.as_bytes());
        assert_eq!(answer.status, 200, "{}", answer.text);
    }
    assert_eq!(found(&ingest, "jane-B%C3%BCro")["lat"], 60.1);
    assert_eq!(found(&ingest, "jane-K%C3%BCche")["lat"], 60.2);
    // In another encoding, both would be `B�ro`.
    let body = location(60.1);
    for path in [
        "/owntracks?u=jane&d=B%FCro",
        "/osmand?id=B%F6ro&lat=60.1&lon=24.9",
    ] {
        let answer = ingest.post(path, &body);
        assert_eq!(
            (answer.status, &answer.json()["field"]),
            (422, &json!("device")),
            "{path}"
        );
    }
}

#[test]
fn a_message_without_a_place_is_accepted_and_the_last_place_stays() {
    let ingest = Ingest::start(REGIONS);
    let mut watcher = ingest.watcher("geo/+/+/rejected");
    let before = fix(60, 60.15);
    assert_eq!(ingest.post("/gps/hel/7", &before).status, 200);
    let mut reason = || {
        let (_, report) = watcher.messages_until(1).remove(0);
        let report: Value = serde_json::from_str(&report).unwrap();
        report["reason"].as_str().unwrap_or_default().to_owned()
    };
    let sos = json!({ "ts": ago(5), "lat": null, "lon": null, "alarm": "sos" });
    let expected = json!({ "fixes": 0, "unreadable": ["no_fix"] });
    assert_eq!(ingest.post("/gps/hel/7", &sos).json(), expected);
    assert_eq!(reason(), "no_fix");
    let time = "2025-11-24T16:00:00.000+00:00";
    for changes in [
        json!({ "valid": false }),
        json!({ "fixTime": "1970-01-01T00:00:00.000+00:00" }),
    ] {
        let mut position = json!({
            "valid": true, "outdated": false, "serverTime": time, "deviceTime": time, "fixTime": time,
            "latitude": 0.0, "longitude": 0.0, "speed": 0.0, "attributes": { "alarm": "sos" },
        });
        position
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        let body = json!({ "position": position, "device": { "uniqueId": "7" } });
        assert_eq!(ingest.post("/traccar", &body).status, 200);
        assert_eq!(reason(), "no_fix", "{changes}");
    }
    assert_eq!(found(&ingest, "7")["lat"], before["lat"]);
    drop(ingest);
}
