//! A region gets a shard of its own while clients publish and subscribe: no message is lost or
//! repeated.

mod devices;
pub(crate) mod fences;
mod moving;
mod removal;
mod restarting;
mod splitting;

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rumqttc::QoS;
use rumqttc::mqttbytes::v4::{Packet, Publish};
use serde_json::Value;

use crate::support::{Broker, Cluster};
use crate::wire::{Receiver, Wire};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n\
                      client_region = \"^(?<region>[a-z]+)[.]\"\n[limits]\nmax_queued = 60000\n";

/// Largest number of publishes while a test waits for a change of the regions, so that a failing
/// test ends.
const BEFORE_MAX: usize = 20_000;

fn put(broker: &Broker, path: &str, body: &str) -> u16 {
    let response = ureq::put(broker.api(path))
        .config()
        .http_status_as_error(false)
        .build()
        .header("Content-Type", "application/json")
        .send(body)
        .unwrap();
    response.status().as_u16()
}

fn state_of(broker: &Broker, region: &str) -> Value {
    let regions = broker.get("regions");
    let regions = regions["data"].as_array().unwrap();
    let found = regions.iter().find(|found| found["region"] == region);
    found.cloned().unwrap_or(Value::Null)
}

fn is_active(cluster: &Cluster, region: &str) -> bool {
    let mut nodes = cluster.nodes.iter();
    nodes.all(|node| state_of(node, region)["state"] == "active")
}

/// Whether all nodes have finished the last change of the region.
fn is_settled(cluster: &Cluster, region: &str) -> bool {
    let mut nodes = cluster.nodes.iter();
    nodes.all(|node| state_of(node, region)["settled"] == true)
}

fn copies_are_equal(broker: &Broker, shard: &str) -> bool {
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    loop {
        match ureq::post(broker.api(&format!("shards/{shard}/verify"))).send_empty() {
            Ok(mut answer) => {
                let text = answer.body_mut().read_to_string().unwrap();
                let compared: Value = serde_json::from_str(&text).unwrap();
                return compared["equal"] == true;
            }
            // The leadership of the shard is just being handed over.
            Err(ureq::Error::StatusCode(503)) if std::time::Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(100));
            }
            Err(error) => panic!("{shard}: {error}"),
        }
    }
}

/// A thread that publishes, and returns the number of its rounds.
type Publisher = JoinHandle<usize>;

fn join_all(publishers: Vec<Publisher>) -> Vec<usize> {
    let sent = publishers.into_iter().map(|one| one.join().unwrap());
    sent.collect()
}

#[test]
fn a_node_that_was_away_catches_up_and_a_restart_keeps_the_regions() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut live = Wire::connect(cluster.nodes[0].mqtt, "live", true);
    live.subscribe("gps/#");
    cluster.nodes[2].kill();
    assert_eq!(put(&cluster.nodes[0], "regions/oulu", ""), 202);
    cluster.until("the nodes that are there to serve the region", |cluster| {
        let mut nodes = cluster.nodes[..2].iter();
        nodes.all(|node| state_of(node, "oulu")["state"] == "active")
    });
    assert_ne!(
        state_of(&cluster.nodes[0], "oulu")["settled"],
        true,
        "one does not know yet"
    );
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    let payloads = |from: usize, to: usize| (from..to).map(|number| number.to_string());
    publisher.publish_all("gps/oulu/d/x", QoS::AtLeastOnce, payloads(0, 100));
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    cluster.until("the node to have caught up", |cluster| {
        is_active(cluster, "oulu") && state_of(&cluster.nodes[2], "oulu")["settled"] == true
    });
    let mut late = Wire::connect(cluster.nodes[2].mqtt, "late", true);
    late.subscribe("gps/oulu/+/x");
    for at in 0..3 {
        cluster.nodes[at].kill();
        cluster.nodes[at].restart();
        cluster.wait_for_all_replicas();
        assert!(is_active(&cluster, "oulu"));
        if at == 0 {
            // The subscriber reconnects.
            live = Wire::connect(cluster.nodes[0].mqtt, "live", true);
            live.subscribe("gps/#");
        }
        let mut publisher = Wire::connect(cluster.nodes[at].mqtt, "publisher", true);
        publisher.publish_all(
            "gps/oulu/d/x",
            QoS::AtLeastOnce,
            payloads(at * 10, at * 10 + 10),
        );
    }
    let mut receiver = Receiver::default();
    receiver.take_until(&mut live, |got| got.len() >= 30);
    assert_eq!(receiver.got, payloads(0, 30).collect::<Vec<_>>());
    assert!(copies_are_equal(&cluster.nodes[1], "oulu"));
}

#[test]
fn a_region_that_is_added_to_the_configuration_of_a_running_node_is_added_to_the_clusters_map() {
    let mut broker = Broker::start(CONFIG);
    let file = broker.folder.path().join("meridian.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert_eq!(state_of(&broker, "hel")["state"], "active");
    let mut live = Wire::connect(broker.mqtt, "live", true);
    live.subscribe("gps/oulu/#");
    let more = text.replace("[\"hel\"]", "[\"hel\", \"oulu\"]");
    std::fs::write(&file, &more).unwrap();
    broker.signal("HUP");
    let deadline = Instant::now() + Duration::from_secs(60);
    while state_of(&broker, "oulu")["settled"] != true {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut publish = Publish::new("gps/oulu/d/x", QoS::AtLeastOnce, "first");
    publish.pkid = 1;
    live.send(&Packet::Publish(publish));
    let mut got = Vec::new();
    while got.is_empty() {
        got = live.take_ready();
    }
    assert_eq!(got, ["first"]);
    assert_eq!(put(&broker, "regions/default-7", ""), 422);
    assert_eq!(put(&broker, "regions/a%2Fb", ""), 422);
    // The cluster keeps its regions when they are no longer in the file.
    std::fs::write(&file, text.replace("[\"hel\"]", "[\"tku\"]")).unwrap();
    broker.kill_and_restart();
    broker.until("the region of the new file to be added", || {
        state_of(&broker, "tku")["settled"] == true
    });
    let regions = broker.get("regions");
    let names: Vec<&str> = regions["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|region| region["region"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["hel", "oulu", "tku"]);
    let expected = "lacks regions of the cluster";
    assert!(broker.log().contains(expected), "{}", broker.log());
}
