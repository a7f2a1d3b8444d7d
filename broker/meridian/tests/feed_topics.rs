//! Feeds that people have, on their own topics and with their own JSON: trackers without a region,
//! phones of several persons, and gateways that report all vehicles on one topic.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_chaos_tests::shim::Slot;
use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::{Value, json};

use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, now_ms};

const FEEDS: &str = r#"
[sharding]
regions = ["hel", "oulu"]
[geo]
input = ["owntracks/{user}/{device}"]
region = "hel"
[geo.regions]
"23*" = "oulu"
[geo.payloads.teltonika]
input = ["{device}/data"]
[geo.payloads.teltonika.fields]
ts = "/state/reported/ts"
lat = "/state/reported/latlng"
lon = "/state/reported/latlng"
speed_mps = "/state/reported/sp km/h"
[geo.payloads.teslamate]
input = ["teslamate/{region}/{device}/location"]
[geo.payloads.teslamate.fields]
lat = "/latitude"
lon = "/longitude"
[geo.payloads.ais]
input = ["ais/data"]
[geo.payloads.ais.fields]
device = "/mmsi"
ts = "/rxuxtime"
lat = "/lat"
lon = "/lon"
"#;

fn connected(broker: &Broker, id: &str) -> Client {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    assert_eq!(client.login(Login::new(id)).reason, ReasonCode::Success);
    client
}

fn publish(client: &mut Client, topic: &str, payload: &Value) {
    let answer = client.publish(topic, &payload.to_string(), QoS::AtLeastOnce);
    assert_eq!(answer, ReasonCode::Success, "{topic}");
}

/// Region and latitude of a device.
fn place(broker: &Broker, device: &str) -> (String, f64) {
    let found = broker.get(&format!("positions/{device}"));
    let region = found["region"].as_str().unwrap_or_default();
    (region.to_owned(), found["lat"].as_f64().unwrap_or(f64::NAN))
}

fn ship(mmsi: u32, lat: f64) -> Value {
    json!({ "class": "AIS", "type": 1, "mmsi": mmsi, "rxuxtime": now_ms() / 1000 - 5, "lat": lat, "lon": 24.94 })
}

#[test]
fn each_feed_gives_the_position_of_its_device() {
    let broker = Broker::start(FEEDS);
    let mut watcher = connected(&broker, "watcher");
    watcher.subscribe(&["ais/#", "352093080000001/#"], QoS::AtLeastOnce);
    let mut client = connected(&broker, "client");
    let now = now_ms() - 5000;
    let reported = json!({ "ts": now, "latlng": "60.170000,24.940000", "alt": 12, "ang": 90, "sat": 9, "sp": 36, "evt": 0 });
    let teltonika = json!({ "state": { "reported": reported } });
    publish(&mut client, "352093080000001/data", &teltonika);
    assert_eq!(place(&broker, "352093080000001"), ("hel".into(), 60.17));
    let speed = &broker.get("positions/352093080000001")["speed_mps"];
    assert_eq!(speed.as_f64(), Some(10.0));
    let teslamate = json!({ "latitude": 60.18, "longitude": 24.94 });
    publish(&mut client, "teslamate/cars/1/location", &teslamate);
    assert_eq!(place(&broker, "1"), ("cars".into(), 60.18));
    // In two shards, and acknowledged when both are there.
    let ships = json!([ship(230_000_001, 60.1), ship(311_000_002, 60.2)]);
    publish(&mut client, "ais/data", &ships);
    assert_eq!(place(&broker, "230000001"), ("oulu".into(), 60.1));
    assert_eq!(place(&broker, "311000002"), ("hel".into(), 60.2));
    // Subscribers get each message once, as it came.
    let expected = [
        ("352093080000001/data".to_owned(), teltonika.to_string()),
        ("ais/data".to_owned(), ships.to_string()),
    ];
    assert_eq!(
        watcher.messages_at_least(2, Duration::from_millis(300)),
        expected
    );
}

#[test]
fn phones_with_equal_names_are_devices_of_their_users_and_can_be_forgotten() {
    let broker = Broker::start(FEEDS);
    let mut rejected = connected(&broker, "watcher");
    rejected.subscribe(&["geo/+/+/rejected"], QoS::AtLeastOnce);
    let mut client = connected(&broker, "phones");
    let location = |lat: f64| {
        let now = now_ms() / 1000 - 5;
        json!({ "_type": "location", "tid": "ne", "t": "u", "tst": now, "lat": lat, "lon": 24.94, "acc": 12 }).to_string()
    };
    for (user, lat) in [("jane", 60.1), ("bob", 61.5)] {
        let topic = format!("owntracks/{user}/phone");
        // The apps let the broker retain their messages.
        let answer = client.retain(&topic, &location(lat), QoS::AtLeastOnce);
        assert_eq!(answer, ReasonCode::Success);
        assert_eq!(
            place(&broker, &format!("{user}-phone")),
            ("hel".into(), lat)
        );
    }
    let lwt = json!({ "_type": "lwt", "tst": now_ms() / 1000 });
    publish(&mut client, "owntracks/jane/phone", &lwt);
    let rejected = rejected.messages(Duration::from_millis(300));
    assert!(rejected.is_empty(), "{rejected:?}");
    let deleted = ureq::delete(broker.api("devices/jane-phone")).call();
    assert_eq!(deleted.unwrap().status(), 200);
    let mut late = connected(&broker, "late");
    late.subscribe(&["owntracks/#"], QoS::AtLeastOnce);
    let retained = late.messages_at_least(1, Duration::from_millis(300));
    let topics: Vec<&str> = retained.iter().map(|(topic, _)| &**topic).collect();
    assert_eq!(topics, ["owntracks/bob/phone"]);
}

/// A gateway sends many messages without waiting for an answer. On a cluster, other nodes lead the
/// shards of some ships.
#[test]
fn the_messages_of_a_gateway_are_judged_in_their_order_on_all_nodes() {
    const MESSAGES: u32 = 100;
    let cluster = Cluster::start(3, FEEDS);
    let mut reported = connected(&cluster.nodes[1], "watcher");
    reported.subscribe(&["geo/+/+/position"], QoS::AtLeastOnce);
    let mut gateway = connected(&cluster.nodes[0], "gateway");
    let begun = now_ms() / 1000 - 3600;
    let message = |number: u32| {
        let at = |mmsi: u32| {
            json!({ "mmsi": mmsi, "rxuxtime": begun + u64::from(number) * 10, "lat": 60.0 + f64::from(number) * 0.001,
                    "lon": 24.94 })
        };
        json!([at(230_000_001), at(311_000_002)]).to_string()
    };
    let packets: Vec<_> = (0..MESSAGES)
        .map(|number| {
            let id = u16::try_from(number + 1).unwrap();
            crate::support::client::publication("ais/data", &message(number), QoS::AtLeastOnce, id)
        })
        .collect();
    for packets in packets.chunks(20) {
        gateway.send_packets(packets).unwrap();
        let answers = gateway.answers(packets.len());
        assert!(answers.iter().all(|answer| *answer == ReasonCode::Success));
    }
    let mut last: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (topic, position) in reported.messages_until(2 * MESSAGES as usize) {
        let position: Value = serde_json::from_str(&position).unwrap();
        assert_eq!(position["late"], false, "{topic}: {position}");
        last.entry(topic)
            .or_default()
            .push(position["ts"].as_u64().unwrap());
    }
    let topics: Vec<&String> = last.keys().collect();
    assert_eq!(
        topics,
        ["geo/hel/311000002/position", "geo/oulu/230000001/position"]
    );
    assert!(last.values().all(|times| times.is_sorted()));
}

#[test]
fn a_node_with_a_slow_clock_takes_present_positions_from_the_api() {
    let mut cluster = Cluster::start(3, FEEDS);
    let faults = cluster.nodes[0].restart_with_faults();
    cluster.wait_for_all_replicas();
    faults.set(Slot::ClockMs, -600_000).unwrap();
    let node = &cluster.nodes[0];
    // The node has to hear the clocks of both other nodes first.
    node.until("a position to be stored", || {
        let fix = json!({ "mmsi": 7, "rxuxtime": now_ms() / 1000, "lat": 60.1, "lon": 24.9 });
        let body = json!({ "topic": "ais/data", "qos": 1, "payload": fix.to_string() });
        let request = ureq::post(node.api("publish")).content_type("application/json");
        request.send(body.to_string()).is_ok() && ureq::get(node.api("positions/7")).call().is_ok()
    });
}
