//! Messages of clients. A sink gets those of its topics from every node, also with QoS 0.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS, Version};
use serde_json::Value;

use super::postgres::Postgres;
use super::{events_of_file, meridian, wait_for_sinks};
use crate::support::client::{Client, Login, publication};
use crate::support::{Broker, Cluster, free_port};

const TOPIC: &str = "can/hel/truck-7/engine/rpm";
/// All messages of a device are in one shard, so they keep their order.
const SHARDING: &str =
    "[sharding]\nroots = [\"gps\", \"geo\", \"cmd\", \"can\"]\nregions = [\"hel\"]\n";
const AUDIT: &str =
    "[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\ntopics = [\"can/+/+/engine/#\"]\n";

fn payload(number: u64) -> String {
    format!("{{\"n\":{number}}}")
}

fn connected(port: u16) -> Client {
    let mut client = Client::tcp(port, Version::V5);
    let connack = client.login(Login::new("truck-7"));
    assert!(!connack.reason.is_error(), "{connack:?}");
    client
}

/// Publishes these numbers at QoS 0, except for the last one. Its acknowledgement shows that the
/// others are in the log, too.
fn publish(client: &mut Client, numbers: Range<u64>) {
    let last = numbers.end - 1;
    for number in numbers.start..last {
        client.send(TOPIC, &payload(number)).unwrap();
    }
    let reason = client.publish(TOPIC, &payload(last), QoS::AtLeastOnce);
    assert!(!reason.is_error(), "{reason:?}");
}

/// The events of a node's file, in the order of the log.
fn audited(node: &Broker) -> Vec<Value> {
    let mut events: Vec<Value> = events_of_file(node).into_values().collect();
    events.sort_by_key(|event| event["offset"].as_u64());
    events
}

fn number(event: &Value) -> u64 {
    event["payload_json"]["n"].as_u64().unwrap()
}

#[test]
fn messages_are_written_once_and_in_order_while_the_leader_is_killed() {
    let postgres = Postgres::start();
    let url = postgres.url();
    let history = format!(
        "[sinks.history]\ntype = \"timescale\"\nurl = \"{url}\"\ntimeout = \"2s\"\ntopics = [\"can/#\"]\n"
    );
    let mut cluster = Cluster::start(3, &format!("{SHARDING}{AUDIT}{history}"));
    let victim = cluster.leader("hel", 0);
    let survivor = (victim + 1) % 3;
    let port = cluster.nodes[survivor].mqtt;
    publish(&mut connected(port), 0..100);
    let packet = |id: u16| {
        let number = u64::from(id) + 99;
        publication(TOPIC, &payload(number), QoS::AtLeastOnce, id)
    };
    let packets: Vec<Packet> = (1..=300).map(packet).collect();
    std::thread::scope(|scope| {
        let delivery = scope.spawn(|| Client::deliver(port, Login::new("truck-7"), &packets));
        std::thread::sleep(Duration::from_millis(20));
        cluster.nodes[victim].kill();
        delivery.join().unwrap();
    });
    cluster.until("another leader", |cluster| {
        let leader = cluster.leader_of("hel", survivor);
        leader.is_some_and(|leader| leader != victim)
    });
    publish(&mut connected(port), 400..500);
    cluster.nodes[victim].restart();
    cluster.wait_for_all_replicas();
    cluster.until("all messages in all destinations", |cluster| {
        let sinks = cluster.nodes.iter().map(|node| node.get("sinks"));
        let sinks: Vec<Value> = sinks.collect();
        let mut all = sinks.iter().flat_map(|of| of["data"].as_array().unwrap());
        let mut files = sinks.iter().map(|of| &of["data"][0]["cursors"]);
        all.all(|sink| sink["lag_events"] == 0)
            && files.all(|cursors| *cursors == sinks[survivor]["data"][0]["cursors"])
    });
    let events = audited(&cluster.nodes[survivor]);
    let mut seen = BTreeSet::new();
    let first_arrivals = events.iter().map(number);
    let first_arrivals = first_arrivals.filter(|number| seen.insert(*number));
    assert_eq!(
        first_arrivals.collect::<Vec<_>>(),
        (0..500).collect::<Vec<_>>()
    );
    // The table is the event log exactly, with the device that the file's sink knows.
    let id = |event: &Value| format!("{}|{}", event["event_id"].as_str().unwrap(), number(event));
    let rows = "select event_id, payload_json->>'n' from meridian_messages order by \"offset\"";
    let rows = postgres.query(rows);
    assert_eq!(
        rows.lines().collect::<Vec<_>>(),
        events.iter().map(id).collect::<Vec<_>>()
    );
    assert!(events.iter().all(|event| event["device"] == "truck-7"));
    assert!(events.iter().all(|event| event["client_id"] == "truck-7"));
}

#[test]
fn the_sink_of_one_node_gets_messages_from_another_one_also_those_that_it_missed() {
    let mut cluster = Cluster::start(3, SHARDING);
    let file = cluster.nodes[0].folder.path().join("meridian.toml");
    let mut file = std::fs::File::options().append(true).open(file).unwrap();
    file.write_all(AUDIT.as_bytes()).unwrap();
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    let mut client = connected(cluster.nodes[1].mqtt);
    // The other nodes learn of the sink a moment after its node has started.
    let deadline = Instant::now() + Duration::from_secs(60);
    while cluster.nodes[0].get("sinks")["data"][0]["written"] == 0 {
        assert!(Instant::now() < deadline, "{}", cluster.nodes[0].log());
        client.send(TOPIC, &payload(0)).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.nodes[0].kill();
    cluster.until("a leader among the others", |cluster| {
        cluster
            .leader_of("hel", 1)
            .is_some_and(|leader| leader != 0)
    });
    publish(&mut connected(cluster.nodes[1].mqtt), 1..50);
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    cluster.until("the missed messages in the file", |cluster| {
        let sink = cluster.nodes[0].get("sinks")["data"][0].clone();
        sink["lag_events"] == 0 && sink["written"].as_u64() >= Some(49)
    });
    let numbers = audited(&cluster.nodes[0])
        .iter()
        .map(number)
        .collect::<Vec<_>>();
    let missed = numbers.into_iter().filter(|number| *number > 0);
    assert_eq!(missed.collect::<Vec<_>>(), (1..50).collect::<Vec<_>>());
}

#[test]
fn a_forgotten_device_has_no_messages_in_the_log() {
    let broker = Broker::start(AUDIT);
    let mut client = connected(broker.mqtt);
    for device in ["truck-7", "truck-8"] {
        let topic = format!("can/hel/{device}/engine/rpm");
        client.publish(&topic, "900", QoS::AtLeastOnce);
    }
    wait_for_sinks(&broker, &["audit"]);
    let (done, _, why) = meridian(&["device", "forget", "truck-7"], &broker);
    assert_eq!(done, Some(0), "{why}");
    let (done, _, why) = meridian(&["sink", "replay", "audit", "--from", "0"], &broker);
    assert_eq!(done, Some(0), "{why}");
    let deadline = Instant::now() + Duration::from_secs(30);
    while broker.get("sinks")["data"][0]["replay"]["state"] != "done" {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    let text = std::fs::read_to_string(broker.folder.path().join("events.ndjson")).unwrap();
    let count = |device: &str| text.matches(&format!("\"device\":\"{device}\"")).count();
    assert_eq!((count("truck-7"), count("truck-8")), (1, 2));
}

#[test]
fn a_region_is_not_removed_before_a_sink_has_written_its_messages() {
    let broker = Broker::start(&format!("{SHARDING}{AUDIT}"));
    for command in [["region", "add", "olu"], ["sink", "pause", "audit"]] {
        let (code, _, stderr) = meridian(&command, &broker);
        assert_eq!(code, Some(0), "{stderr}");
    }
    let mut client = connected(broker.mqtt);
    let reason = client.publish("can/olu/truck-7/engine/rpm", &payload(1), QoS::AtLeastOnce);
    assert!(!reason.is_error(), "{reason:?}");
    let (code, _, stderr) = meridian(&["region", "rm", "olu"], &broker);
    assert!(code == Some(1) && stderr.contains("sink list"), "{stderr}");
    assert_eq!(meridian(&["sink", "resume", "audit"], &broker).0, Some(0));
    wait_for_sinks(&broker, &["audit"]);
    assert_eq!(Vec::from_iter(audited(&broker).iter().map(number)), [1]);
    // The node reports the cursors of its sinks once a second.
    let deadline = Instant::now() + Duration::from_secs(60);
    while meridian(&["region", "rm", "olu"], &broker).0 != Some(0) {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_region_with_unwritten_messages_is_not_removed_when_its_leader_is_lost() {
    let url = format!("http://127.0.0.1:{}/events", free_port());
    let hook = format!("[sinks.hook]\ntype = \"webhook\"\nurl = {url:?}\ntopics = [\"can/#\"]\n");
    let mut cluster = Cluster::start(3, &format!("{SHARDING}{hook}"));
    let (code, _, stderr) = meridian(&["region", "add", "olu"], &cluster.nodes[0]);
    assert_eq!(code, Some(0), "{stderr}");
    cluster.wait_for_all_replicas();
    for node in &cluster.nodes {
        node.until("the region to be settled", || {
            let regions = node.get("regions");
            let mut all = regions["data"].as_array().unwrap().iter();
            all.any(|it| it["region"] == "olu" && it["settled"] == true)
        });
    }
    let lost = cluster.leader("olu", 0);
    let other = (lost + 1) % 3;
    let mut client = connected(cluster.nodes[other].mqtt);
    let reason = client.publish("can/olu/truck-7/engine/rpm", &payload(1), QoS::AtLeastOnce);
    assert!(!reason.is_error(), "{reason:?}");
    let is_refused = |node: &Broker| {
        meridian(&["region", "rm", "olu"], node)
            .2
            .contains("sink list")
    };
    assert!(is_refused(&cluster.nodes[other]));
    cluster.nodes[lost].kill();
    assert!(is_refused(&cluster.nodes[other]));
}
