//! Inputs with other topics and other JSON.

use std::path::Path;

use bytes::Bytes;
use meridian_core::geo::*;
use meridian_core::router::{Owner, RoutedMessage};
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use serde_json::{Value, json};

use crate::Config;

const RECEIVED_MS: i64 = 1_797_932_000_123;

fn inputs(text: &str) -> GeoInputs {
    let config = Config::parse(text, Path::new(""), []).unwrap();
    GeoInputs::new(config.geo.inputs, config.geo.regions)
}

fn message(topic: &'static str, payload: impl ToString) -> RoutedMessage {
    RoutedMessage {
        topic: TopicName::from_static(topic),
        payload: Bytes::from(payload.to_string()),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: PublishProperties::default(),
        publisher: Text::from_static("truck"),
        owner: Owner::default(),
        received_ms: RECEIVED_MS,
    }
}

/// Each device with its payload.
fn reports(inputs: &GeoInputs, message: &RoutedMessage) -> Vec<(String, Value)> {
    let reports = inputs.reports(message).into_iter();
    let read = |report: DeviceReport| {
        let payload = serde_json::from_slice(&report.payload).unwrap();
        (report.device.unwrap_or_default(), payload)
    };
    reports.map(read).collect()
}

#[test]
fn payloads_of_another_shape_are_read_as_the_configuration_says() {
    let text = r#"
        [geo.payloads.acme]
        input = ["acme/{region}/{device}"]
        [geo.payloads.acme.fields]
        list = "/reports"
        ts = "/time"
        lat = "/pos/0 * 1e-7"
        lon = "/pos/1 * 1e-7"
        speed_mps = "/v km/h"
    "#;
    let inputs = inputs(text);
    let decode = |topic, payload: &str| {
        let decoded = inputs.decode(&message(topic, payload));
        decoded.unwrap().remove(0).unwrap()
    };
    let ours = r#"{"ts":1764000000,"lat":60.17,"lon":24.94,"speed_mps":10}"#;
    let theirs = r#"{"reports":[{"time":1764000000,"pos":[601700000,249400000],"v":36}]}"#;
    assert_eq!(
        decode("acme/hel/truck", theirs),
        decode("gps/hel/truck/position", ours)
    );
}

/// All vehicles on one topic, with the JSON that the programs send.
#[test]
fn a_message_about_several_devices_is_a_report_of_each() {
    let inputs = inputs(
        r#"
        [geo.payloads.every]
        input = ["{device}/data"]
        [geo.payloads.every.fields]
        lat = "/latlng"
        lon = "/latlng"
        [geo.payloads.ships]
        input = ["ais/data"]
        [geo.payloads.ships.fields]
        device = "/mmsi"
        ts = "/rxuxtime"
        course_deg = "/course"
        lat = "/lat"
        lon = "/lon"
        [geo.payloads.traccar]
        input = ["positions"]
        [geo.payloads.traccar.fields]
        device = "/device/uniqueId"
        ts = "/position/fixTime"
        lat = "/position/latitude"
        lon = "/position/longitude"
        speed_mps = "/position/speed knots"
    "#,
    );
    let ship = |mmsi: u32, lat: f64| {
        json!({
            "class": "AIS", "device": "AIS-catcher", "rxtime": "20261222120000", "rxuxtime": 1_797_932_000, "channel": "A",
            "type": 1, "mmsi": mmsi, "status": 0, "speed": 0.1, "lon": 24.94, "lat": lat, "course": 360.0, "heading": 511,
        })
    };
    let fix = |lat: f64| json!({ "ts": 1_797_932_000, "lat": lat, "lon": 24.94 });
    let name = json!({ "class": "AIS", "type": 5, "mmsi": 230_000_001, "shipname": "AURORA", "rxuxtime": 1_797_932_000 });
    let ships = json!([
        ship(230_000_002, 60.5),
        ship(230_000_001, 60.1),
        &name,
        ship(230_000_002, 60.6)
    ]);
    assert_eq!(
        reports(&inputs, &message("ais/data", ships)),
        [
            ("230000001".to_owned(), fix(60.1)),
            ("230000002".to_owned(), json!([fix(60.5), fix(60.6)])),
        ]
    );
    assert!(reports(&inputs, &message("ais/data", name)).is_empty());
    let forwarded = json!({
        "position": {
            "id": 9, "attributes": { "batteryLevel": 77 }, "deviceId": 3, "protocol": "teltonika",
            "serverTime": "2026-12-22T12:00:05.000+00:00", "deviceTime": "2026-12-22T12:00:01.000+00:00",
            "fixTime": "2026-12-22T12:00:00.000+00:00", "outdated": false, "valid": true, "latitude": 60.17,
            "longitude": 24.94, "altitude": 12.0, "speed": 0.0, "course": 90.0, "address": null, "accuracy": 0.0,
        },
        "device": { "id": 3, "name": "Truck 7", "uniqueId": "352093081234567", "status": "online" },
    });
    let fix = json!({ "ts": "2026-12-22T12:00:00.000+00:00", "lat": 60.17, "lon": 24.94, "speed_mps": 0.0 });
    let device = "352093081234567".to_owned();
    assert_eq!(
        reports(&inputs, &message("positions", forwarded)),
        [(device, fix)]
    );
}

#[test]
fn the_user_is_a_part_of_the_devices_name_and_other_messages_of_the_app_are_no_reports() {
    let both = inputs("[geo]\ninput = [\"owntracks/{user}/{device}\"]\n");
    let location = json!({ "_type": "location", "tid": "ne", "tst": 1_797_932_000, "lat": 60.17, "lon": 24.94 });
    for (topic, device) in [
        ("owntracks/jane/phone", "jane-phone"),
        ("owntracks/bob/phone", "bob-phone"),
    ] {
        let message = message(topic, &location);
        let expected = [(device.to_owned(), location.clone())];
        assert_eq!(reports(&both, &message), expected);
    }
    let lwt = json!({ "_type": "lwt", "tst": 1_797_932_000 });
    for other in [lwt.to_string(), String::new()] {
        assert!(reports(&both, &message("owntracks/jane/phone", other)).is_empty());
    }
    assert!(!both.is_feed(&TopicName::from_static("owntracks/jane/phone/event")));
    let positions = TopicName::from_static("gps/hel/jane-phone/position");
    assert_eq!(both.input(&positions), Some(("hel", "jane-phone")));
    // An existing configuration keeps its meaning.
    let by_region =
        inputs("[geo]\ninput = [\"owntracks/{region}/{device}\", \"+/{user}/{device}\"]\n");
    let topic = TopicName::from_static("owntracks/jane/phone");
    assert_eq!(by_region.input(&topic), Some(("jane", "phone")));
    assert!(!by_region.is_feed(&topic));
}
