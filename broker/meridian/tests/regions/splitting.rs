//! A shard is split while devices publish, and its leader dies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_mqtt::packet::{self as mqtt, Version};
use meridian_mqtt::reason::ReasonCode;

use super::devices::{assert_reported_once, fix, messages, put_fence, topics_until};
use super::{BEFORE_MAX, CONFIG, Publisher, copies_are_equal, is_settled, join_all, state_of};
use crate::support::client::{Client, Login, Received, publication};
use crate::support::{Broker, Cluster, now_ms};
use crate::wire::Wire;

/// Devices of each publisher while a shard is split.
const DEVICES: usize = 8;

/// How long a client waits for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// A publisher that reconnects as often as necessary.
struct Steady {
    port: u16,
    id: String,
    client: Option<Client>,
}

impl Steady {
    fn connect(&self) -> Option<Client> {
        let mut client = Client::try_tcp(self.port, Version::V5).ok()?;
        client
            .send_packet(&Login::new(&self.id).packet(Version::V5))
            .ok()?;
        match client.receive(ANSWER_TIMEOUT) {
            Received::Packet(packet) => {
                let is_in = matches!(&*packet, mqtt::Packet::ConnAck(ack) if ack.reason == ReasonCode::Success);
                is_in.then_some(client)
            }
            Received::Closed | Received::Nothing => None,
        }
    }

    fn try_publish(&mut self, publication: &mqtt::Packet) -> bool {
        let Some(client) = &mut self.client else {
            return false;
        };
        if client.send_packet(publication).is_err() {
            return false;
        }
        match client.receive(ANSWER_TIMEOUT) {
            Received::Packet(packet) => {
                matches!(&*packet, mqtt::Packet::PubAck(ack) if ack.reason == ReasonCode::Success)
            }
            Received::Closed | Received::Nothing => false,
        }
    }

    /// Returns when the message is acknowledged.
    fn publish(&mut self, topic: &str, payload: &str) {
        let publication = publication(topic, payload, mqtt::QoS::AtLeastOnce, 1);
        while !self.try_publish(&publication) {
            std::thread::sleep(Duration::from_millis(20));
            self.client = self.connect();
        }
    }
}

/// Starts two publishers, each of several devices, at two nodes.
fn start_steady_publishers(
    nodes: [&Broker; 2],
    start_ms: u64,
    is_publishing: &Arc<AtomicBool>,
) -> Vec<Publisher> {
    let start = |(driver, node): (usize, &Broker)| {
        let is_publishing = Arc::clone(is_publishing);
        let mut publisher = Steady {
            port: node.mqtt,
            id: format!("driver-{driver}"),
            client: None,
        };
        std::thread::spawn(move || {
            let mut sent = 0;
            while is_publishing.load(Ordering::Acquire) && sent < BEFORE_MAX {
                for device in 0..DEVICES {
                    let topic = format!("gps/hel/{driver}-{device}/position");
                    publisher.publish(&topic, &fix(sent, start_ms));
                }
                sent += 1;
            }
            sent
        })
    };
    nodes.into_iter().enumerate().map(start).collect()
}

#[test]
fn a_shard_is_split_under_load_while_its_leader_dies_and_no_alert_is_lost_or_repeated() {
    let mut cluster = Cluster::start(3, CONFIG);
    put_fence(&cluster.nodes[0]);
    let leader = cluster.leader("hel", 0);
    let staying: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let mut live = Wire::connect(cluster.nodes[staying[0]].mqtt, "live", true);
    live.subscribe("geo/hel/#");
    let start_ms = now_ms() - 10_000 * BEFORE_MAX as u64;
    let is_publishing = Arc::new(AtomicBool::new(true));
    let nodes = [staying[0], staying[1]].map(|at| &cluster.nodes[at]);
    let publishers = start_steady_publishers(nodes, start_ms, &is_publishing);
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(
        cluster.nodes[staying[0]].post("shards/default-0/split"),
        409
    );
    assert_eq!(cluster.nodes[staying[0]].post("shards/hel/split"), 202);
    assert_eq!(
        cluster.nodes[staying[1]].post("shards/hel/split"),
        202,
        "again"
    );
    cluster.nodes[leader].kill();
    cluster.until("the part to have a shard of its own", |cluster| {
        let mut staying = staying.iter().map(|at| &cluster.nodes[*at]);
        staying.all(|node| state_of(node, "hel#8")["state"] == "active")
    });
    std::thread::sleep(Duration::from_millis(500));
    is_publishing.store(false, Ordering::Release);
    let sent = join_all(publishers);

    let wanted: usize = sent.iter().map(|sent| 2 * sent * DEVICES).sum();
    let derived = topics_until(&mut live, |got| messages(got) >= wanted);
    let devices = sent.iter().enumerate().flat_map(|(driver, sent)| {
        (0..DEVICES).map(move |device| (format!("hel/{driver}-{device}"), *sent))
    });
    let shards = assert_reported_once(&derived, devices, start_ms);
    assert_eq!(Vec::from_iter(shards), ["hel", "hel#8"]);
    cluster.nodes[leader].restart();
    cluster.wait_for_all_replicas();
    cluster.until("what moved to be dropped where it was", |cluster| {
        is_settled(cluster, "hel#8")
    });
    for shard in ["meta", "hel", "hel%238"] {
        assert!(copies_are_equal(&cluster.nodes[0], shard), "{shard}");
    }
    let found = cluster.nodes[0].get("positions?near=25.0,60.0&limit=100");
    assert_eq!(found["data"].as_array().unwrap().len(), 2 * DEVICES);
}
