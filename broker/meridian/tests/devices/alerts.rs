//! The alerts of a device when fences change, and those about its driving.

use std::time::Duration;

use meridian_mqtt::packet::QoS;
use serde_json::Value;

use super::{YARD, begun_s, client, delete, publish, put_fence};
use crate::support::client::WAIT;
use crate::support::{Broker, becomes_true};

#[test]
fn a_new_fence_around_a_parked_truck_raises_no_alert_until_the_fence_is_deleted() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    publish(&mut truck, "hel", "truck", 100, 60.15);
    let answer = put_fence(
        &broker,
        &YARD.replace("\"name\"", "\"dwell\":\"5s\",\"name\""),
    );
    let warning = answer["warnings"][0].as_str().expect("a warning");
    assert!(warning.contains("dwell_s"), "{warning}");
    let is_inside = || broker.get("devices/truck")["fences"][0] == "yard";
    assert!(
        becomes_true(WAIT, is_inside),
        "the truck is not in the yard"
    );
    publish(&mut truck, "hel", "truck", 50, 60.15);
    assert_eq!(watcher.messages(Duration::from_secs(1)), []);
    delete(&broker, "fences/yard");
    let messages = watcher.messages_until(1);
    let alert: Value = serde_json::from_str(&messages[0].1).expect("JSON");
    assert_eq!(
        (&alert["type"], &alert["reason"]),
        (&"geofenceExit".into(), &"fence_removed".into())
    );
    assert_eq!(alert["fence"]["name"], "The yard");
}

/// The truck has left, but the fence waits for a second fix to be sure.
#[test]
fn deleting_a_fence_confirms_an_unconfirmed_exit() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/+/yard"], QoS::AtLeastOnce);
    put_fence(
        &broker,
        &YARD.replace("\"name\"", "\"min_samples\":2,\"name\""),
    );
    for (ago_s, lat) in [(3000, 60.15), (2000, 60.15), (1000, 60.25)] {
        publish(&mut truck, "hel", "truck", ago_s, lat);
    }
    delete(&broker, "fences/yard");
    let messages = watcher.messages_until(2);
    let alerts = messages.iter().map(|(_, payload)| {
        let alert: Value = serde_json::from_str(payload).expect("JSON");
        (alert["type"].clone(), alert["reason"].clone())
    });
    let expected: [(Value, Value); 2] = [
        ("geofenceEnter".into(), Value::Null),
        ("geofenceExit".into(), "fence_removed".into()),
    ];
    assert!(alerts.eq(expected), "{messages:?}");
}

#[test]
fn a_trial_of_fences_changes_nothing_and_names_the_devices() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    publish(&mut truck, "hel", "truck", 100, 60.15);
    let collection = format!(r#"{{"type":"FeatureCollection","features":[{YARD}]}}"#);
    let mut answer = ureq::post(broker.api("fences?dry_run=true"))
        .send(&collection)
        .expect("an answer");
    let answer = answer.body_mut().read_to_string().expect("a body");
    let answer: Value = serde_json::from_str(&answer).expect("JSON");
    let device = &answer["dry_run"]["devices"][0];
    assert_eq!(
        (&device["device"], &device["enters"][0]),
        (&"truck".into(), &"yard".into()),
        "{answer}"
    );
    let fences = broker.get("fences");
    assert_eq!(fences["features"].as_array().map(Vec::len), Some(0));
    // Only lists of fences can be tried. The parameter must not be ignored.
    let refused = ureq::put(broker.api("fences/yard?dry_run=true"))
        .config()
        .http_status_as_error(false)
        .build()
        .send(YARD);
    assert_eq!(refused.expect("an answer").status(), 422);
    let fences = broker.get("fences");
    assert_eq!(fences["features"].as_array().map(Vec::len), Some(0));
}

#[test]
fn driving_rules_hold_in_any_place() {
    let broker = Broker::start(
        "[geo]\nspeed_limit = \"30km/h\"\nlow_battery = 20\nignition_alerts = true\n",
    );
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    let mut truck = client(broker.mqtt, "truck");
    for (ago_s, more) in [
        (100, r#""speed_kmh":25,"ignition":false"#),
        (90, r#""speed_kmh":50,"ignition":true"#),
        (80, r#""speed_kmh":20,"battery":12"#),
    ] {
        let ts = begun_s() - ago_s;
        let payload = format!(r#"{{"ts":{ts},"lat":60.1,"lon":24.95,{more}}}"#);
        let answer = truck.publish("gps/hel/truck/position", &payload, QoS::AtLeastOnce);
        assert!(!answer.is_error());
    }
    let messages = watcher.messages_until(4);
    let kinds: Vec<&str> = messages
        .iter()
        .filter_map(|(topic, _)| topic.split('/').nth(4))
        .collect();
    assert_eq!(
        kinds,
        [
            "deviceOverspeed",
            "ignitionOn",
            "alarm",
            "deviceOverspeedEnd"
        ]
    );
}

#[test]
fn trips_lie_between_stops() {
    let broker = Broker::start("[geo]\nmax_silence = \"off\"\n");
    let mut truck = client(broker.mqtt, "truck");
    // A kilometre a minute, seven minutes at the end, and on again.
    for (minute, lat) in [
        (0, 60.0),
        (1, 60.01),
        (2, 60.02),
        (5, 60.02),
        (9, 60.02),
        (10, 60.03),
        (11, 60.04),
    ] {
        publish(&mut truck, "hel", "truck", 3_600 - 60 * minute, lat);
    }
    let found = broker.get("devices/truck/trips");
    let trips = found["data"].as_array().expect("a list");
    assert_eq!(trips.len(), 2, "{found}");
    let kilometres = |trip: &Value| (trip["distance_m"].as_f64().unwrap() / 1000.0).round();
    assert_eq!(
        (kilometres(&trips[0]), &trips[0]["stop_s"]),
        (2.0, &420.into()),
        "{found}"
    );
    assert_eq!(
        (kilometres(&trips[1]), &trips[1]["end"]),
        (2.0, &Value::Null),
        "{found}"
    );
}

#[test]
fn a_fence_knows_the_offsets_of_its_time_zone() {
    let broker = Broker::start("");
    let scheduled = |zone: &str| {
        let schedule = format!(
            r#""schedule":{{"time_zone":"{zone}","hours":["Mon-Fri 07:00-18:00"]}},"name""#
        );
        YARD.replace("\"name\"", &schedule)
    };
    put_fence(&broker, &scheduled("Europe/Helsinki"));
    let offsets = &broker.get("fences/yard")["properties"]["schedule"]["utc_offsets"];
    let offsets = offsets.as_array().expect("a list");
    assert!(offsets.len() > 15, "{offsets:?}");
    let hours = |change: &Value| change[1].as_i64().map(|seconds| seconds / 3600);
    assert!(
        offsets
            .iter()
            .all(|change| matches!(hours(change), Some(2 | 3)))
    );
    let put = ureq::put(broker.api("fences/yard")).send(&scheduled("Europe/Helsinky"));
    let mut put = put.expect("an answer");
    let text = put.body_mut().read_to_string().expect("a body");
    assert!(text.contains("schedule.time_zone: expected"), "{text}");
}
