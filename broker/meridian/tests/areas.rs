//! Geo-subscriptions on the real binary: the devices in an area, over MQTT and as server-sent
//! events.

pub(crate) mod expected;
pub(crate) mod replay;
mod shared;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::{Value, json};

use crate::support::client::{Client, Login, Received, WAIT};
use crate::support::{Broker, Cluster, input_topic, publish_all};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n";
const BOX: &str = "$geo/bbox/24.9,60.1,25.0,60.2/geo/+/+/position";

/// Publishes positions, each a quarter of an hour after the one before.
struct Fleet {
    client: Client,
    ts_s: i64,
}

impl Fleet {
    fn connect(broker: &Broker) -> Fleet {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        assert_eq!(
            client.login(Login::new("fleet")).reason,
            ReasonCode::Success
        );
        Fleet {
            client,
            ts_s: 1_700_000_000,
        }
    }

    fn report(&mut self, device: &str, lon: f64) {
        self.ts_s += 900;
        let fix = json!({ "ts": self.ts_s, "lat": 60.15, "lon": lon }).to_string();
        let topic = input_topic("hel", device);
        let answer = self.client.publish(&topic, &fix, QoS::AtLeastOnce);
        assert!(!answer.is_error(), "{answer:?}");
    }
}

/// Connects to a node, which may just be losing a leader.
fn connect(port: u16, version: Version, id: &str) -> Client {
    let deadline = Instant::now() + 2 * WAIT;
    // It only listens, for as long as the test takes.
    let login = Login {
        keep_alive_s: 0,
        ..Login::new(id)
    };
    loop {
        let mut client = Client::tcp(port, version);
        let reason = client.login(login).reason;
        if reason == ReasonCode::Success {
            return client;
        }
        assert!(Instant::now() < deadline, "{id} was refused: {reason:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn text(value: &Value) -> String {
    value.as_str().expect("a text").to_owned()
}

/// The next change: device, kind and longitude.
fn change(client: &mut Client) -> (String, String, f64) {
    let (topic, payload) = client.messages_until(1).remove(0);
    let payload: Value = serde_json::from_str(&payload).unwrap();
    let device = text(&payload["device"]);
    assert_eq!(topic, format!("geo/hel/{device}/position"));
    (
        device,
        text(&payload["change"]),
        payload["lon"].as_f64().unwrap(),
    )
}

#[test]
fn a_subscriber_gets_the_devices_in_a_box_their_movements_and_a_notice_when_one_leaves() {
    let broker = Broker::start(CONFIG);
    let mut fleet = Fleet::connect(&broker);
    fleet.report("parked", 24.95);
    fleet.report("bus", 25.5);
    let mut subscribers = [(Version::V311, "old"), (Version::V5, "new")].map(|(version, id)| {
        let mut client = connect(broker.mqtt, version, id);
        // The positions of an area always come at QoS 0.
        let granted = client.subscribe(&[BOX], QoS::AtLeastOnce);
        assert_eq!(granted, [ReasonCode::Success]);
        client
    });
    let mut expect = |device: &str, kind: &str, lon: f64| {
        for subscriber in &mut subscribers {
            let expected = (device.to_owned(), kind.to_owned(), lon);
            assert_eq!(change(subscriber), expected);
        }
    };
    expect("parked", "present", 24.95);
    for (lon, kind) in [(24.91, "entered"), (24.93, "moved"), (25.3, "left")] {
        fleet.report("bus", lon);
        expect("bus", kind, lon);
    }
    // Another viewport has what is there now.
    let [_, subscriber] = &mut subscribers;
    subscriber.subscribe(&["$geo/circle/25.3,60.15,1000/geo/hel/#"], QoS::AtMostOnce);
    let expected = ("bus".to_owned(), "present".to_owned(), 25.3);
    assert_eq!(change(subscriber), expected);
}

#[test]
fn a_subscription_to_a_fence_follows_the_fence() {
    let broker = Broker::start(CONFIG);
    let put_fence = |lon: f64| {
        let fence = json!({
            "type": "Feature", "properties": { "radius_m": 500 },
            "geometry": { "type": "Point", "coordinates": [lon, 60.15] },
        });
        let request = ureq::put(broker.api("fences/yard%2F1"));
        let request = request.header("Content-Type", "application/json");
        assert!(
            request
                .send(fence.to_string())
                .unwrap()
                .status()
                .is_success()
        );
    };
    put_fence(24.95);
    let mut fleet = Fleet::connect(&broker);
    fleet.report("parked", 24.95);
    fleet.report("other", 24.99);
    let mut client = connect(broker.mqtt, Version::V5, "client");
    client.subscribe(&["$geo/fence/yard%2F1/#"], QoS::AtMostOnce);
    let expected = |device: &str, kind: &str, lon| (device.to_owned(), kind.to_owned(), lon);
    assert_eq!(change(&mut client), expected("parked", "present", 24.95));
    put_fence(24.99);
    let mut changes = [change(&mut client), change(&mut client)];
    changes.sort_by(|a, b| a.0.cmp(&b.0));
    let other = expected("other", "entered", 24.99);
    assert_eq!(changes, [other, expected("parked", "left", 24.95)]);
}

#[test]
fn an_area_has_only_positions_that_the_client_may_read() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("acl.toml");
    let rule = "[[rule]]\npublish = [\"gps/#\"]\nsubscribe = [\"geo/hel/+/position\"]\n";
    std::fs::write(&rules, rule).unwrap();
    let auth = format!("[auth]\nallow_anonymous = true\nacl_file = {rules:?}\n");
    let broker = Broker::start(&format!("{CONFIG}{auth}"));
    let mut client = connect(broker.mqtt, Version::V5, "client");
    let filters = ["#", "geo/hel/#", "geo/liv/#"].map(|of| format!("$geo/bbox/24,60,25,61/{of}"));
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    let refused = ReasonCode::NotAuthorized;
    let answers = client.subscribe(&filters, QoS::AtMostOnce);
    assert_eq!(answers, [refused, ReasonCode::Success, refused]);
    Fleet::connect(&broker).report("bus", 24.95);
    assert_eq!(change(&mut client).0, "bus");
}

#[test]
fn an_invalid_area_is_refused_with_an_explanation() {
    let broker = Broker::start(CONFIG);
    let mut client = connect(broker.mqtt, Version::V5, "client");
    for (filter, code, word) in [
        (
            "$geo/bbox/24,61,25,60/#",
            ReasonCode::TopicFilterInvalid,
            "south",
        ),
        (
            "$geo/fence/nowhere/#",
            ReasonCode::TopicFilterInvalid,
            "no fence nowhere",
        ),
        (
            "$share/g/$geo/bbox/24,60,25/#",
            ReasonCode::TopicFilterInvalid,
            "4 numbers",
        ),
    ] {
        let subscribe = client.subscription(&[filter], QoS::AtMostOnce);
        client.send_packet(&subscribe).unwrap();
        let Received::Packet(packet) = client.receive(WAIT) else {
            panic!("no SUBACK for {filter}");
        };
        let suback = match *packet {
            Packet::SubAck(suback) => suback,
            other => panic!("no SUBACK for {filter}: {other:?}"),
        };
        assert_eq!(suback.reasons, [code], "{filter}");
        let explanation = suback.reason_string.expect("a reason");
        assert!(explanation.contains(word), "{explanation}");
    }
}

/// A stream of server-sent events.
struct Stream {
    lines: Lines<Box<dyn BufRead>>,
    /// The last id.
    seen: Option<String>,
}

impl Stream {
    /// `seen`: the last id of an earlier stream.
    fn open(broker: &Broker, query: &str, seen: Option<&str>) -> Stream {
        let mut request = ureq::get(broker.api(&format!("positions/stream?{query}")));
        if let Some(seen) = seen {
            request = request.header("Last-Event-ID", seen);
        }
        let body = request.call().unwrap().into_body();
        let reader: Box<dyn BufRead> = Box::new(BufReader::new(body.into_reader()));
        Stream {
            lines: reader.lines(),
            seen: None,
        }
    }

    /// The rest of the next line that begins with `field`.
    fn next(&mut self, field: &str) -> String {
        let deadline = Instant::now() + 2 * WAIT;
        loop {
            // There is a line at least every 15 s.
            assert!(Instant::now() < deadline, "waited in vain for {field:?}");
            let line = self.lines.next().expect("the stream goes on").unwrap();
            if let Some(id) = line.strip_prefix("id: ") {
                self.seen = Some(id.to_owned());
            }
            if let Some(value) = line.strip_prefix(field) {
                return value.to_owned();
            }
        }
    }

    fn data(&mut self) -> Value {
        serde_json::from_str(&self.next("data: ")).unwrap()
    }

    /// The next change: device and kind.
    fn change(&mut self) -> (String, String) {
        let data = self.data();
        (text(&data["device"]), text(&data["change"]))
    }
}

#[test]
fn an_event_stream_has_the_same_changes_and_resumes_after_the_last_event_id() {
    let broker = Broker::start(CONFIG);
    let mut fleet = Fleet::connect(&broker);
    fleet.report("parked", 24.95);
    fleet.report("bus", 24.96);
    let change = |device: &str, kind: &str| (device.to_owned(), kind.to_owned());
    let query = "bbox=24.9,60.1,25,60.2";

    let mut stream = Stream::open(&broker, query, None);
    assert_eq!(stream.data(), json!({ "keep": [] }));
    let mut found = [stream.change(), stream.change()];
    found.sort();
    assert_eq!(
        found,
        [change("bus", "present"), change("parked", "present")]
    );
    let seen = stream.next("id: ");
    drop(stream);

    fleet.report("bus", 24.97);
    let mut stream = Stream::open(&broker, query, Some(&seen));
    assert_eq!(stream.data(), json!({ "keep": ["hel/parked"] }));
    assert_eq!(stream.change(), change("bus", "present"));
    fleet.report("bus", 25.5);
    assert_eq!(stream.change(), change("bus", "left"));
}

/// The longitude of each device that a subscriber knows.
type Devices = BTreeMap<String, f64>;

/// Takes changes until the subscriber knows exactly `expected`.
fn follow(client: &mut Client, devices: &mut Devices, expected: &Devices) {
    while devices != expected {
        let (device, kind, lon) = change(client);
        match kind.as_str() {
            "left" => devices.remove(&device),
            _ => devices.insert(device, lon),
        };
    }
}

#[test]
fn the_devices_in_an_area_are_right_on_every_node_after_the_loss_of_the_leader() {
    const ROUNDS: u32 = 40;
    const DEVICES: u32 = 6;
    let mut cluster = Cluster::start(3, CONFIG);
    let leader = cluster.leader("hel", 0);
    // Devices go through the area and leave it again.
    let lon = |device: u32, round: u32| match (device + round) % 3 {
        0 => 25.5,
        _ => f64::from(24_910 + device + 2 * round) / 1000.0,
    };
    let message = |round: u32, device: u32| {
        let ts_s = 1_700_000_000 + 900 * i64::from(round);
        let fix = json!({ "ts": ts_s, "lat": 60.15, "lon": lon(device, round) });
        (input_topic("hel", &format!("d{device}")), fix.to_string())
    };
    let rounds = (0..=ROUNDS).flat_map(|round| (0..DEVICES).map(move |device| (round, device)));
    let messages: Vec<_> = rounds
        .map(|(round, device)| message(round, device))
        .collect();
    let last = (0..DEVICES).map(|device| (format!("d{device}"), lon(device, ROUNDS)));
    let expected: Devices = last.filter(|(_, lon)| *lon < 25.0).collect();
    assert!(!expected.is_empty() && expected.len() < DEVICES as usize);

    let mut subscribers: Vec<(Client, Devices)> = (cluster.nodes.iter().enumerate())
        .map(|(at, node)| {
            let mut client = connect(node.mqtt, Version::V5, &format!("subscriber-{at}"));
            client.subscribe(&[BOX], QoS::AtMostOnce);
            (client, Devices::new())
        })
        .collect();
    let living: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let ports: Vec<u16> = living.iter().map(|at| cluster.nodes[*at].mqtt).collect();
    let (sent, half) = (Arc::new(AtomicUsize::new(0)), messages.len() / 2);
    let publisher = std::thread::spawn({
        let (sent, all, ports) = (Arc::clone(&sent), messages.len(), ports.clone());
        move || {
            let allowed = Arc::new(AtomicUsize::new(all));
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(publish_all("fleet", messages, &ports, sent, allowed));
        }
    });
    while sent.load(Ordering::Relaxed) < half && !publisher.is_finished() {
        std::thread::sleep(Duration::from_millis(1));
    }
    cluster.nodes[leader].kill();
    publisher.join().unwrap();

    for at in living {
        let (client, devices) = &mut subscribers[at];
        follow(client, devices, &expected);
    }
    // The client of the lost node begins anew on another one.
    let mut client = connect(ports[0], Version::V5, "subscriber-again");
    client.subscribe(&[BOX], QoS::AtMostOnce);
    follow(&mut client, &mut Devices::new(), &expected);
}
