//! The broker's topics: the payloads of devices, the alerts about devices that connect and
//! disconnect, and `$SYS`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_mqtt::packet::{MessageProperties, Packet, PublishProperties, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::v1::{EnrichedPosition, Position, PositionBatch};
use prost::Message as _;
use serde_json::{Value, json};

use crate::support::client::{Client, Login, Received, WAIT, publication};
use crate::support::{Broker, Cluster};

fn connected(port: u16, version: Version, id: &str) -> Client {
    let mut client = Client::tcp(port, version);
    assert_eq!(client.login(Login::new(id)).reason, ReasonCode::Success);
    client
}

fn position(ts_ms: i64, lat_deg: f64) -> Position {
    Position {
        ts_ms,
        lat_deg,
        lon_deg: 24.94,
        battery_pct: Some(77.0),
        ..Default::default()
    }
}

/// Publishes bytes at QoS 1, and waits for the acknowledgement.
fn publish(client: &mut Client, topic: &str, payload: &[u8], content_type: Option<&str>) {
    let mut packet = publication(topic, "", QoS::AtLeastOnce, 9);
    let Packet::Publish(publish) = &mut packet else {
        unreachable!("it is a PUBLISH")
    };
    publish.payload = Bytes::copy_from_slice(payload);
    publish.properties = PublishProperties(content_type.map(|name| {
        Box::new(MessageProperties {
            content_type: Some(name.try_into().unwrap()),
            ..Default::default()
        })
    }));
    client.send_packet(&packet).unwrap();
    match client.receive(WAIT) {
        Received::Packet(packet) => assert!(matches!(*packet, Packet::PubAck(_)), "{packet:?}"),
        other => panic!("no PUBACK: {other:?}"),
    }
}

fn events(client: &mut Client, count: usize) -> Vec<(String, Value)> {
    let messages = client.messages_until(count).into_iter();
    let read =
        |(topic, payload): (String, String)| (topic, serde_json::from_str(&payload).unwrap());
    messages.map(read).collect()
}

#[test]
fn fixes_may_come_in_protobuf_by_content_type_or_by_input() {
    let broker = Broker::start("[geo]\nprotobuf_input = [\"tracker/{region}/{device}/fix\"]\n");
    let mut consumer = connected(broker.mqtt, Version::V5, "consumer");
    consumer.subscribe(&["geo/#"], QoS::AtLeastOnce);
    let mut device = connected(broker.mqtt, Version::V5, "device");
    let protobuf = Some("application/x-protobuf");

    let one = position(1_764_000_000_123, 60.17).encode_to_vec();
    publish(&mut device, "gps/hel/a/position", &one, protobuf);
    let (topic, event) = events(&mut consumer, 1).remove(0);
    assert_eq!(topic, "geo/hel/a/position");
    let fields = ["ts", "lat", "lon", "battery_pct"].map(|name| event[name].clone());
    let expected = [
        json!(1_764_000_000_123_i64),
        json!(60.17),
        json!(24.94),
        json!(77),
    ];
    for (found, expected) in fields.iter().zip(&expected) {
        assert_eq!(found.as_f64(), expected.as_f64(), "{event}");
    }

    let batch = PositionBatch {
        positions: vec![
            position(1_764_000_060_000, 60.18),
            position(1_764_000_120_000, 60.19),
        ],
    };
    let batch = batch.encode_to_vec();
    publish(&mut device, "gps/hel/a/position", &batch, protobuf);
    let lats = events(&mut consumer, 2).into_iter();
    let lats: Vec<_> = lats.map(|(_, event)| event["lat"].as_f64()).collect();
    assert_eq!(lats, [Some(60.18), Some(60.19)]);

    let mut old = connected(broker.mqtt, Version::V311, "old");
    publish(&mut old, "tracker/hel/b/fix", &one, None);
    assert_eq!(events(&mut consumer, 1)[0].0, "geo/hel/b/position");

    let json = br#"{"ts":1764000000,"lat":60.17,"lon":24.94}"#;
    publish(
        &mut device,
        "tracker/hel/c/fix",
        json,
        Some("application/json"),
    );
    assert_eq!(events(&mut consumer, 1)[0].0, "geo/hel/c/position");
    publish(&mut device, "gps/hel/d/position", json, protobuf);
    let (topic, event) = events(&mut consumer, 1).remove(0);
    assert_eq!(topic, "geo/hel/d/rejected");
    assert_eq!(event["reason"], "malformed", "{event}");

    let message = json!({
        "topic": "gps/hel/e/position", "payload_base64": STANDARD.encode(&one), "content_type": protobuf, "qos": 1,
    });
    let answer = ureq::post(broker.api("publish")).send(message.to_string());
    assert_eq!(answer.unwrap().status(), 204);
    assert_eq!(events(&mut consumer, 1)[0].0, "geo/hel/e/position");
}

/// Takes the next `copies` of a position in JSON, and as many in protobuf. Returns the id of the
/// event; it is empty if the messages tell that the retained position is gone.
fn position_in_both_forms(client: &mut Client, copies: usize) -> String {
    let (mut in_json, mut in_protobuf) = (Vec::new(), Vec::new());
    for publish in client.publications_until(2 * copies) {
        let is_gone = publish.payload.is_empty();
        match publish.topic.unwrap().as_str() {
            "geo/hel/bus/position" if is_gone => in_json.push(String::new()),
            "geo/hel/bus/position" => {
                let event: Value = serde_json::from_slice(&publish.payload).unwrap();
                in_json.push(event["event_id"].as_str().unwrap().to_owned());
            }
            "$protobuf/geo/hel/bus/position" => {
                let event = EnrichedPosition::decode(publish.payload).unwrap();
                in_protobuf.push(event.event_id);
            }
            other => panic!("{other}"),
        }
    }
    assert_eq!(in_json, vec![in_json[0].clone(); copies]);
    assert_eq!(in_json, in_protobuf);
    in_json.remove(0)
}

#[test]
fn clients_of_both_versions_get_positions_in_protobuf_by_topic() {
    let broker = Broker::start("[sharding]\nregions = [\"hel\"]\n");
    let mut device = connected(broker.mqtt, Version::V5, "device");
    let mut hours = 0_i32;
    let mut report = || {
        hours += 1;
        let lat = 60.0 + f64::from(hours) / 100.0;
        let fix = json!({ "ts": 1_764_000_000 + 3600 * hours, "lat": lat, "lon": 24.94 });
        let fix = fix.to_string();
        publish(&mut device, "gps/hel/bus/position", fix.as_bytes(), None);
    };
    let connect = |(version, id)| {
        let mut client = Client::tcp(broker.mqtt, version);
        let login = Login {
            clean: false,
            expiry_s: 3600,
            ..Login::new(id)
        };
        assert_eq!(client.login(login).reason, ReasonCode::Success);
        client
    };
    report();
    for (version, id) in [(Version::V311, "old"), (Version::V5, "new")] {
        let mut client = connect((version, id));
        let shared = ["geo", "$protobuf/geo"].map(|of| format!("$share/{id}/{of}/hel/+/position"));
        let filters = [
            "geo/+/+/position",
            "$protobuf/geo/+/+/position",
            shared[0].as_str(),
            shared[1].as_str(),
            "$protobuf/gps/#",
        ];
        let answers = client.subscribe(&filters, QoS::AtLeastOnce);
        let refused: Vec<bool> = answers.iter().map(|reason| reason.is_error()).collect();
        assert_eq!(refused, [false, false, false, false, true]);
        // The retained position does not come to shared subscriptions.
        let retained = position_in_both_forms(&mut client, 1);
        report();
        let live = position_in_both_forms(&mut client, 2);
        drop(client);
        report();
        let mut client = connect((version, id));
        let queued = position_in_both_forms(&mut client, 2);
        assert!(retained != live && live != queued);
        drop(client);
    }
    // Nothing of a deleted device is left in the queues.
    report();
    ureq::delete(broker.api("devices/bus")).call().unwrap();
    let mut client = connect((Version::V5, "new"));
    assert_eq!(position_in_both_forms(&mut client, 2), "");
}

/// The types of a device's alerts up to now.
fn alert_types(broker: &Broker, device: &str) -> Vec<String> {
    let alerts = broker.get("alerts");
    let alerts = alerts["data"].as_array().unwrap().iter();
    alerts
        .filter(|alert| alert["device"] == device)
        .map(|alert| alert["type"].as_str().unwrap().to_owned())
        .collect()
}

fn wait_for_alert_types(broker: &Broker, device: &str, expected: &[&str]) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while alert_types(broker, device) != expected {
        assert!(
            Instant::now() < deadline,
            "{:?}",
            alert_types(broker, device)
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn fix(ts_ms: i64) -> String {
    json!({"ts": ts_ms, "lat": 60.17, "lon": 24.94}).to_string()
}

#[test]
fn a_device_is_offline_after_its_connection_and_online_with_its_next_fix() {
    let mut broker = Broker::start("[geo]\noffline_grace = \"1s\"\n");
    let mut consumer = connected(broker.mqtt, Version::V5, "consumer");
    consumer.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    let topic = "gps/hel/bus-1/position";
    let mut first = connected(broker.mqtt, Version::V5, "first");
    first.publish(topic, &fix(1_764_000_000_000), QoS::AtLeastOnce);
    // Another connection that carries its fixes keeps the device online.
    let mut second = connected(broker.mqtt, Version::V5, "second");
    second.publish(topic, &fix(1_764_000_001_000), QoS::AtLeastOnce);
    drop(first);
    assert_eq!(consumer.messages(Duration::from_secs(5)), []);
    drop(second);
    let (on, offline) = events(&mut consumer, 1).remove(0);
    assert_eq!(on, "geo/hel/bus-1/alert/deviceOffline");
    assert_eq!(offline["reason"], "disconnected");
    assert_eq!(offline["position"]["ts"], 1_764_000_001_000_i64);
    let mut third = connected(broker.mqtt, Version::V5, "third");
    third.publish(topic, &fix(1_764_000_002_000), QoS::AtLeastOnce);
    let (on, _) = events(&mut consumer, 1).remove(0);
    assert_eq!(on, "geo/hel/bus-1/alert/deviceOnline");
    // Connections that end with the broker's process count as ended, too.
    broker.kill_and_restart();
    wait_for_alert_types(
        &broker,
        "bus-1",
        &["deviceOnline", "deviceOffline", "deviceOffline"],
    );
}

#[test]
fn a_device_that_sends_the_same_fix_again_and_again_is_not_silent() {
    let broker = Broker::start("[geo]\noffline_after = \"3s\"\n");
    let mut consumer = connected(broker.mqtt, Version::V5, "consumer");
    consumer.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    let mut parked = connected(broker.mqtt, Version::V5, "parked");
    for _ in 0..30 {
        let topic = "gps/hel/car/position";
        parked.publish(topic, &fix(1_764_000_000_000), QoS::AtLeastOnce);
        std::thread::sleep(Duration::from_millis(300));
    }
    assert_eq!(consumer.messages(Duration::from_millis(100)), []);
    let (on, offline) = events(&mut consumer, 1).remove(0);
    assert_eq!(on, "geo/hel/car/alert/deviceOffline");
    assert_eq!(offline["reason"], "silent");
}

#[test]
fn devices_of_a_node_that_dies_are_offline_unless_they_come_back() {
    let mut cluster = Cluster::start(3, "[geo]\noffline_grace = \"5s\"\n");
    let publish = |node: &Broker, device: &str, ts_ms: i64| {
        let mut client = connected(node.mqtt, Version::V5, &format!("{device}-{ts_ms}"));
        let topic = format!("gps/hel/{device}/position");
        assert_eq!(
            client.publish(&topic, &fix(ts_ms), QoS::AtLeastOnce),
            ReasonCode::Success
        );
        client
    };
    let _lost = ["gone", "back"].map(|device| publish(&cluster.nodes[2], device, 1_000));
    cluster.nodes[2].kill();
    // There may have to be an election first.
    std::thread::sleep(Duration::from_secs(4));
    cluster.nodes[0].wait_until_ready();
    let _back = publish(&cluster.nodes[0], "back", 1_010);
    wait_for_alert_types(&cluster.nodes[0], "gone", &["deviceOffline"]);
    assert_eq!(alert_types(&cluster.nodes[0], "back"), [""; 0]);
}

#[test]
fn the_sys_topics_are_those_of_mosquitto_and_have_current_counts() {
    let broker = Broker::start("");
    let mut observer = connected(broker.mqtt, Version::V5, "observer");
    observer.subscribe(&["$SYS/broker/#"], QoS::AtMostOnce);
    let first_values = observer
        .messages_at_least(1, Duration::from_secs(1))
        .into_iter();
    let first_values: BTreeMap<String, String> = first_values.collect();
    let numbers = [
        "clients/active",
        "clients/connected",
        "clients/disconnected",
        "clients/expired",
        "clients/inactive",
        "clients/maximum",
        "clients/total",
        "heap/current",
        "load/bytes/received/15min",
        "load/connections/1min",
        "load/messages/sent/5min",
        "load/publish/dropped/1min",
        "load/publish/received/1min",
        "load/sockets/1min",
        "messages/received",
        "messages/sent",
        "messages/stored",
        "publish/bytes/received",
        "publish/messages/dropped",
        "publish/messages/sent",
        "retained messages/count",
        "shared_subscriptions/count",
        "store/messages/bytes",
        "store/messages/count",
        "subscriptions/count",
    ];
    for name in numbers {
        let value = first_values.get(&format!("$SYS/broker/{name}"));
        let value = value.unwrap_or_else(|| panic!("{name} is not in {first_values:?}"));
        assert!(value.parse::<f64>().is_ok(), "{name}: {value}");
    }
    assert!(first_values["$SYS/broker/version"].starts_with("meridian version "));
    assert!(first_values["$SYS/broker/uptime"].ends_with(" seconds"));
    observer.subscribe(&["$share/g/nothing"], QoS::AtMostOnce);
    observer.publish("a", "12345", QoS::AtLeastOnce);
    observer.retain("kept", "678", QoS::AtLeastOnce);
    let next = observer.messages_until(first_values.len()).into_iter();
    let next: BTreeMap<String, String> = next.collect();
    let count = |name: &str| -> u64 { next[&format!("$SYS/broker/{name}")].parse().unwrap() };
    // CONNECT, and two each of SUBSCRIBE and PUBLISH.
    assert_eq!(count("messages/received"), 5);
    assert_eq!(count("publish/messages/received"), 2);
    assert_eq!(count("publish/bytes/received"), 8);
    assert_eq!(count("shared_subscriptions/count"), 1);
    assert_eq!(count("store/messages/count"), 1);
    for (earlier, name) in [
        ("clients/active", "clients/connected"),
        ("clients/inactive", "clients/disconnected"),
        ("messages/stored", "store/messages/count"),
    ] {
        assert_eq!(count(earlier), count(name), "{earlier}");
    }
    assert!(count("store/messages/bytes") > 3);
    assert!(count("bytes/received") > 40 && count("bytes/sent") > 1000);
    assert!(
        next["$SYS/broker/load/connections/1min"]
            .parse::<f64>()
            .unwrap()
            > 0.0
    );
}
