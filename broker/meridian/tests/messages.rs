//! Messages of real trackers that bring no new position, and the time between them, over MQTT.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_mqtt::packet::{Disconnect, Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::{Value, json};

use crate::support::Broker;
use crate::support::client::{Client, Login, WAIT, publication};

fn now_s() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_secs()
}

fn client(broker: &Broker, id: &str) -> Client {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    client.login(Login::new(id));
    client
}

fn send(client: &mut Client, device: &str, message: &Value) {
    let topic = format!("gps/hel/{device}/position");
    let answer = client.publish(&topic, &message.to_string(), QoS::AtLeastOnce);
    assert!(!answer.is_error(), "{message}: {answer:?}");
}

fn watch(broker: &Broker, filter: &str) -> Client {
    let mut watcher = client(broker, "watcher");
    watcher.subscribe(&[filter], QoS::AtLeastOnce);
    watcher
}

/// The events that arrive until `count` are there, and a second longer.
fn events(watcher: &mut Client, count: usize) -> Vec<Value> {
    let events = watcher.messages_at_least(count, Duration::from_secs(1));
    let parse = |(_, payload): (String, String)| serde_json::from_str(&payload).expect("JSON");
    events.into_iter().map(parse).collect()
}

#[test]
fn an_sos_reaches_the_dispatcher_whatever_its_place_and_time_are_worth() {
    let broker = Broker::start("");
    let mut watcher = watch(&broker, "geo/+/+/alert/alarm");
    let mut tracker = client(&broker, "gateway");
    let t = now_s();
    let (lat, lon) = (60.17, 24.94);
    let messages = BTreeMap::from([
        ("again", json!({"ts": t - 100, "lat": lat, "lon": lon})),
        ("older", json!({"ts": t - 160, "lat": lat, "lon": lon})),
        ("zero", json!({"ts": t, "lat": 0, "lon": 0})),
        ("placeless", json!({"ts": t})),
        ("null", json!({"ts": t, "lat": null, "lon": null})),
        ("timeless", json!({"lat": lat, "lon": lon})),
        ("fast-clock", json!({"ts": t + 600, "lat": lat, "lon": lon})),
        ("mast", json!({"ts": t, "lat": 60.45, "lon": lon})),
    ]);
    for (device, message) in &messages {
        let first = json!({"ts": t - 100, "lat": lat, "lon": lon});
        send(&mut tracker, device, &first);
        let mut sos = message.clone();
        sos["alarm"] = "sos".into();
        send(&mut tracker, device, &sos);
        send(&mut tracker, device, &sos);
    }
    // This one has never had a position.
    send(
        &mut tracker,
        "new",
        &json!({"ts": t, "lat": 0, "lon": 0, "alarm": "sos"}),
    );
    let alarms = events(&mut watcher, messages.len() + 1);
    let mut devices: Vec<&str> = alarms
        .iter()
        .filter_map(|of| of["device"].as_str())
        .collect();
    devices.sort_unstable();
    let mut expected: Vec<&str> = messages.keys().copied().chain(["new"]).collect();
    expected.sort_unstable();
    assert_eq!(devices, expected);
    for alarm in alarms.iter().filter(|alarm| alarm["device"] != "new") {
        assert_eq!(alarm["reason"], "sos");
        assert_eq!(alarm["position"]["lat"], lat, "{alarm}");
    }
    let explained = broker.get("devices/zero/explain");
    assert!(explained.to_string().contains("no_fix"), "{explained}");
}

#[test]
fn an_sos_in_a_long_message_is_raised_though_an_earlier_one_had_the_same_positions() {
    let broker = Broker::start("");
    let mut watcher = watch(&broker, "geo/+/+/alert/alarm");
    let mut tracker = client(&broker, "gateway");
    let start_s = now_s() - 1_000;
    let first = json!({"ts": start_s, "lat": 60.17, "lon": 24.94});
    send(&mut tracker, "truck", &first);
    let in_garage =
        |step| json!({"ts": start_s + step, "lat": null, "lon": null, "ignition": true});
    let mut records = Vec::from_iter((1..=80).map(in_garage));
    records[60]["alarm"] = "sos".into();
    let (quiet, calling) = records.split_at(40);
    for message in [quiet, calling, calling] {
        send(&mut tracker, "truck", &json!(message));
    }
    let alarms = events(&mut watcher, 1);
    assert!(
        alarms.len() == 1 && alarms[0]["reason"] == "sos",
        "{alarms:?}"
    );
}

#[test]
fn messages_without_an_answer_may_be_sent_again_in_any_number() {
    let broker = Broker::start("[limits]\ndevice_rate = \"off\"\npublish_rate = \"off\"\n");
    let mut watcher = watch(&broker, "geo/+/+/position");
    let start_s = now_s() - 3_000;
    let fix = |step: u64| json!({"ts": start_s + 10 * step, "lat": 60.0 + 0.001 * step as f64, "lon": 24.94});
    let single = |step| {
        let payload = fix(step).to_string();
        publication(
            "gps/hel/truck/position",
            &payload,
            QoS::AtLeastOnce,
            step as u16 + 1,
        )
    };
    let mut packets: Vec<Packet> = (0..200).map(single).collect();
    let batch: Vec<Value> = (0..300).map(fix).collect();
    let batch = json!(batch).to_string();
    packets.push(publication(
        "gps/hel/bus/position",
        &batch,
        QoS::AtLeastOnce,
        1000,
    ));
    for _ in 0..2 {
        Client::deliver(broker.mqtt, Login::new("gateway"), &packets);
    }
    let positions = events(&mut watcher, 500);
    let of = |device: &str| positions.iter().filter(|of| of["device"] == device).count();
    assert_eq!((of("truck"), of("bus")), (200, 300));
}

#[test]
fn a_lorry_that_is_switched_off_inside_a_fence_is_inside() {
    let broker = Broker::start("");
    for (id, properties) in [
        ("dwell", json!({"radius_m": "300", "dwell_s": 5})),
        ("confirm", json!({"radius_m": 300, "confirm_s": 5})),
        ("samples", json!({"radius_m": 300, "min_samples": 2})),
    ] {
        let fence = json!({
            "type": "Feature", "id": id, "properties": properties,
            "geometry": {"type": "Point", "coordinates": [24.94, 60.17]},
        });
        let path = broker.api(&format!("fences/{id}"));
        ureq::put(path)
            .send(fence.to_string().as_str())
            .expect("taken");
    }
    let mut watcher = watch(&broker, "geo/+/lorry/alert/#");
    let mut lorry = client(&broker, "lorry");
    let t = now_s();
    send(
        &mut lorry,
        "lorry",
        &json!({"ts": t - 10, "lat": 60.175, "lon": 24.94}),
    );
    send(
        &mut lorry,
        "lorry",
        &json!({"ts": t, "lat": 60.17, "lon": 24.94}),
    );
    let alerts = events(&mut watcher, 4);
    let mut seen: Vec<(String, u64)> = alerts
        .iter()
        .map(|alert| {
            let fence = alert["fence"]["id"].as_str().unwrap_or("-");
            let kind = alert["type"].as_str().expect("a type");
            (
                format!("{fence} {kind}"),
                alert["ts"].as_u64().expect("a time") / 1000 - t,
            )
        })
        .collect();
    seen.sort_unstable();
    let expected = [
        ("confirm geofenceEnter", 5),
        ("dwell geofenceDwell", 5),
        ("dwell geofenceEnter", 0),
        ("samples geofenceEnter", 10),
    ];
    let expected = expected.map(|(alert, ts)| (alert.to_owned(), ts));
    assert_eq!(seen, expected);
}

#[test]
fn a_tracker_that_says_goodbye_is_not_offline() {
    let broker = Broker::start("[geo]\noffline_grace = \"1s\"\n");
    let mut watcher = watch(&broker, "geo/+/+/alert/deviceOffline");
    for device in ["sleeper", "lost"] {
        let mut tracker = client(&broker, device);
        send(
            &mut tracker,
            device,
            &json!({"ts": now_s(), "lat": 60.17, "lon": 24.94}),
        );
        if device == "sleeper" {
            let goodbye = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
            tracker.send_packet(&goodbye).expect("sent");
        }
    }
    let offline = events(&mut watcher, 1);
    let devices: Vec<&str> = offline
        .iter()
        .filter_map(|of| of["device"].as_str())
        .collect();
    assert_eq!(devices, ["lost"]);
}

#[test]
fn a_tracker_that_says_goodbye_just_before_a_restart_is_not_offline() {
    let mut broker = Broker::start("[geo]\noffline_grace = \"1s\"\n");
    let fix = json!({"ts": now_s(), "lat": 60.17, "lon": 24.94});
    let [mut sleeper, lost] = ["sleeper", "lost"].map(|device| {
        let mut tracker = client(&broker, device);
        send(&mut tracker, device, &fix);
        tracker
    });
    let goodbye = Packet::Disconnect(Disconnect::new(ReasonCode::Success));
    sleeper.send_packet(&goodbye).expect("sent");
    assert!(sleeper.wait_for_disconnect(WAIT).is_some());
    // The stop would wait for open sockets.
    drop((sleeper, lost));
    broker.terminate();
    assert!(broker.wait_until_stopped().success());
    broker.restart();
    broker.wait_until_ready();
    assert_eq!(offline_with(&broker, "lost"), ["lost"]);
}

#[test]
fn a_tracker_that_returns_without_a_place_is_not_offline() {
    // The grace outlasts a slow reconnect.
    let broker = Broker::start("[geo]\noffline_grace = \"3s\"\n");
    let fix = json!({"ts": now_s() - 10, "lat": 60.17, "lon": 24.94});
    let [_former, lost] = ["garage", "lost"].map(|device| {
        let mut tracker = client(&broker, device);
        send(&mut tracker, device, &fix);
        tracker
    });
    let mut again = client(&broker, "garage");
    let placeless = json!({"ts": now_s(), "lat": null, "lon": null});
    send(&mut again, "garage", &placeless);
    drop(lost);
    assert_eq!(offline_with(&broker, "lost"), ["lost"]);
}

/// The devices that have gone offline until `last` has.
fn offline_with(broker: &Broker, last: &str) -> Vec<String> {
    let offline = || {
        let alerts = broker.get("alerts?type=deviceOffline");
        let alerts = alerts["data"].as_array().expect("a list").iter();
        Vec::from_iter(alerts.map(|it| it["device"].as_str().expect("a name").to_owned()))
    };
    broker.until("the alert", || offline().iter().any(|it| it == last));
    offline()
}

#[test]
fn a_day_with_a_long_silence_has_two_trips() {
    let broker = Broker::start("[limits]\ndevice_rate = \"off\"\n");
    let mut truck = client(&broker, "truck");
    let start_s = now_s() - 13 * 3600;
    let mut drive = |from_s: u64, from_lat: f64| {
        for step in 0..40_u64 {
            let lat = from_lat + 0.003 * step as f64;
            send(
                &mut truck,
                "truck",
                &json!({"ts": from_s + 30 * step, "lat": lat, "lon": 24.94}),
            );
        }
    };
    drive(start_s, 60.0);
    // It begins 550 m away.
    drive(start_s + 1200 + 11 * 3600, 60.122);
    let trips = broker.get(&format!("devices/truck/trips?since={start_s}"));
    let trips = trips["data"].as_array().expect("a list").clone();
    assert_eq!(trips.len(), 2, "{trips:?}");
    let stop_s = trips[0]["stop_s"].as_u64().expect("a stop");
    assert!(
        (11 * 3600 - 400..=11 * 3600 + 60).contains(&stop_s),
        "{trips:?}"
    );
}
