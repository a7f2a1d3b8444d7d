//! A region that is in use gets a shard of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rumqttc::QoS;
use serde_json::Value;

use super::devices::{assert_reported_once, fix, messages, number, put_fence, topics_until};
use super::{
    BEFORE_MAX, CONFIG, Publisher, copies_are_equal, is_active, is_settled, join_all, put,
};
use crate::support::client::WAIT;
use crate::support::{Broker, Cluster, now_ms};
use crate::wire::{Receiver, Wire};

/// Publishes of one device after its region has moved to its own shard.
const AFTER: usize = 40;

/// Publishes a device's fixes through one node until told to stop. Returns their number.
fn drive(port: u16, device: usize, qos: QoS, start_ms: u64, go_on: &AtomicUsize) -> usize {
    let mut wire = Wire::connect(
        port,
        &format!("oulu.driver-{device}"),
        qos != QoS::ExactlyOnce,
    );
    let topic = format!("gps/oulu/d{device}/position");
    let mut sent = 0;
    while sent < go_on.load(Ordering::Acquire) {
        wire.publish(&topic, qos, &fix(sent, start_ms));
        sent += 1;
    }
    sent
}

/// Fails unless the subscriber of the devices' own messages got each once and in order.
fn assert_received_once(raw: &BTreeMap<String, Vec<Value>>, sent: &[usize]) {
    let numbers: Vec<(usize, usize)> = raw
        .values()
        .map(|got| {
            (
                got.len(),
                got.iter().map(number).collect::<BTreeSet<_>>().len(),
            )
        })
        .collect();
    assert!(
        numbers.iter().all(|(all, distinct)| all == distinct),
        "{numbers:?} of {sent:?}"
    );
    for (device, sent) in sent.iter().enumerate() {
        let got: Vec<usize> = raw[&format!("gps/oulu/d{device}/position")]
            .iter()
            .map(number)
            .collect();
        assert_eq!(got, (0..*sent).collect::<Vec<_>>(), "each once, in order");
    }
}

/// Fails unless each node has the three devices of the region and their retained messages once.
fn assert_moved_whole(cluster: &Cluster) {
    for node in &cluster.nodes {
        let mut reader = Wire::connect(node.mqtt, "reader", true);
        reader.subscribe("geo/oulu/+/position");
        let (mut count, deadline) = (0, Instant::now() + WAIT);
        while count < 3 && Instant::now() < deadline {
            count += reader.take_ready().len();
        }
        // A message that comes twice gets time to arrive.
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(count + reader.take_ready().len(), 3);
        let found = node.get("positions?near=25.0,60.0&limit=10");
        assert_eq!(found["data"].as_array().unwrap().len(), 3, "{found}");
    }
}

/// Starts a device at each node. Each publishes until it has sent the number of fixes in `ends`.
fn start_devices(cluster: &Cluster, ends: &[Arc<AtomicUsize>], start_ms: u64) -> Vec<Publisher> {
    let qos = [QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::AtLeastOnce];
    let start = |(device, (qos, end)): (usize, (QoS, &Arc<AtomicUsize>))| {
        let (port, end) = (cluster.nodes[device].mqtt, Arc::clone(end));
        std::thread::spawn(move || drive(port, device, qos, start_ms, &end))
    };
    qos.into_iter().zip(ends).enumerate().map(start).collect()
}

/// Checks that the session that was offline while the region moved is still in its old shard, with
/// its queued messages, and that a new session begins in the shard of the region.
fn assert_sessions_are_in_their_shards(node: &Broker) {
    let mut away = Wire::connect(node.mqtt, "oulu.away", false);
    assert!(away.session_present);
    let mut receiver = Receiver::default();
    receiver.take_until(&mut away, |got| got.len() >= 2);
    assert_eq!(receiver.got, ["before", "after"]);
    let _new = Wire::connect(node.mqtt, "oulu.new", false);
    let clients = node.get("clients");
    let home = |id: &str| {
        let mut clients = clients["data"].as_array().unwrap().iter();
        clients.find(|client| client["client_id"] == id).unwrap()["home"].clone()
    };
    assert_eq!(home("oulu.new"), "oulu");
    assert_ne!(home("oulu.away"), "oulu");
}

#[test]
fn a_region_that_is_in_use_moves_under_publishing_without_loss_or_repetition() {
    let cluster = Cluster::start(3, CONFIG);
    put_fence(&cluster.nodes[0]);
    let mut live = Wire::connect(cluster.nodes[2].mqtt, "live", true);
    live.subscribe("geo/#");
    let mut queued = Wire::connect(cluster.nodes[1].mqtt, "queued", false);
    queued.subscribe("gps/+/+/position");
    // Offline while the region moves: its messages wait in its queue, in the shard where the
    // session began.
    let mut away = Wire::connect(cluster.nodes[0].mqtt, "oulu.away", false);
    away.subscribe("cmd/oulu/away/#");
    drop(away);
    let start_ms = now_ms() - 10_000 * (BEFORE_MAX + AFTER) as u64;
    let ends: Vec<Arc<AtomicUsize>> = (0..3)
        .map(|_| Arc::new(AtomicUsize::new(BEFORE_MAX)))
        .collect();
    let devices = start_devices(&cluster, &ends, start_ms);
    // Creates data that must move: positions, fence states, retained messages.
    cluster.until("a position of each device", |cluster| {
        let url = |device| cluster.nodes[0].api(&format!("positions/d{device}"));
        (0..3).all(|device| ureq::get(url(device)).call().is_ok())
    });
    std::thread::sleep(Duration::from_millis(500));
    let mut commander = Wire::connect(cluster.nodes[1].mqtt, "commander", true);
    commander.publish("cmd/oulu/away/x", QoS::AtLeastOnce, "before");
    assert_eq!(put(&cluster.nodes[1], "regions/oulu", ""), 202);
    cluster.until("all nodes to send the region to its shard", |cluster| {
        is_active(cluster, "oulu")
    });
    assert_eq!(
        put(&cluster.nodes[2], "regions/oulu", ""),
        200,
        "said again"
    );
    commander.publish("cmd/oulu/away/x", QoS::AtLeastOnce, "after");
    // Each device publishes some more fixes.
    let last = known(&cluster, start_ms);
    for (end, last) in ends.iter().zip(last) {
        end.store(last + AFTER, Ordering::Release);
    }
    let sent = join_all(devices);

    let raw = topics_until(&mut queued, |got| messages(got) >= sent.iter().sum());
    assert_received_once(&raw, &sent);
    let wanted: usize = sent.iter().map(|sent| 2 * sent).sum();
    let derived = topics_until(&mut live, |got| messages(got) >= wanted);
    let devices = sent.iter().enumerate();
    let devices = devices.map(|(device, sent)| (format!("oulu/d{device}"), *sent));
    let shards = assert_reported_once(&derived, devices, start_ms);
    assert!(shards.contains("oulu") && shards.len() > 1, "{shards:?}");

    assert_sessions_are_in_their_shards(&cluster.nodes[2]);
    cluster.until("the old shards to have dropped the region", |cluster| {
        is_settled(cluster, "oulu")
    });
    assert_moved_whole(&cluster);
    for shard in ["meta", "oulu", "default-0", "default-1", "hel"] {
        assert!(copies_are_equal(&cluster.nodes[0], shard), "{shard}");
    }
}

/// Number of fixes of each device that the cluster knows by now; the publisher is at most a few
/// ahead.
fn known(cluster: &Cluster, start_ms: u64) -> Vec<usize> {
    let known = |device: usize| {
        let position = cluster.nodes[0].get(&format!("positions/d{device}"));
        usize::try_from((position["ts"].as_u64().unwrap() - start_ms) / 10_000).unwrap()
    };
    (0..3).map(known).collect()
}
