//! Three real nodes on loopback: the guarantees for clients on any node.

mod administration;
mod failover;
mod quorum;
mod shared_subscriptions;
mod unlogged;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use meridian_mqtt::packet::{Packet, Version};
use meridian_mqtt::reason::ReasonCode;
use rumqttc::QoS;
use rumqttc::mqttbytes::v4::{Packet as WirePacket, Subscribe};

use crate::support::Cluster;
use crate::support::client::{Client, Login, Received, WAIT};
use crate::wire::{Receiver, Wire};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n";

/// The payloads of all messages up to `last`.
fn take_until(wire: &mut Wire, last: &str) -> Vec<String> {
    let mut got = Vec::new();
    while got.last().is_none_or(|payload| payload != last) {
        if let WirePacket::Publish(publish) = wire.receive() {
            if publish.qos == QoS::AtLeastOnce {
                let ack = rumqttc::mqttbytes::v4::PubAck::new(publish.pkid);
                wire.send(&WirePacket::PubAck(ack));
            }
            got.push(String::from_utf8(publish.payload.to_vec()).unwrap());
        }
    }
    got
}

#[test]
fn a_message_reaches_the_subscribers_of_every_node_once() {
    let cluster = Cluster::start(3, CONFIG);
    let mut receivers: Vec<(Wire, Receiver)> = cluster
        .nodes
        .iter()
        .enumerate()
        .map(|(at, node)| {
            let mut wire = Wire::connect(node.mqtt, &format!("subscriber-{at}"), true);
            wire.subscribe("t/#");
            (wire, Receiver::default())
        })
        .collect();
    let mut sent = Vec::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut publisher = Wire::connect(node.mqtt, &format!("publisher-{at}"), true);
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for topic in 0..8 {
                let payload = format!("{at} {qos:?} {topic}");
                publisher.publish(&format!("t/{topic}"), qos, &payload);
                sent.push(payload);
            }
        }
    }
    sent.sort();
    for (wire, receiver) in &mut receivers {
        receiver.take_until(wire, |got| got.len() >= sent.len());
        let mut got = receiver.got.clone();
        got.sort();
        assert_eq!(got, sent);
    }
    // At QoS 0 as well, though these messages are in no log.
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    let mut publish = rumqttc::mqttbytes::v4::Publish::new("t/0", QoS::AtMostOnce, "zero");
    publish.pkid = 0;
    publisher.send(&WirePacket::Publish(publish));
    for (wire, _) in &mut receivers {
        assert_eq!(take_until(wire, "zero"), ["zero"]);
    }
}

/// Proves [MQTT-3.1.4-2 v3.1.1].
#[test]
fn a_client_id_has_one_connection_in_the_whole_cluster_mqtt_3_1_4_3() {
    let cluster = Cluster::start(3, CONFIG);
    for clean in [true, false] {
        let mut first = Wire::connect(cluster.nodes[0].mqtt, "the-one", clean);
        let second = Wire::connect(cluster.nodes[2].mqtt, "the-one", clean);
        assert!(first.is_closed(), "clean session: {clean}");
        if !clean {
            cluster.until("node 2 to know that the client is on node 3", |cluster| {
                let clients = cluster.nodes[1].get("clients");
                let clients = clients["data"].as_array().unwrap();
                let of_it = clients
                    .iter()
                    .filter(|client| client["client_id"] == "the-one");
                of_it.map(|client| client["node"].as_u64()).eq([Some(3)])
            });
        }
        drop(second);
    }
}

/// P13. The time until the previous owner was told is printed, but not checked.
#[test]
#[allow(clippy::print_stdout, reason = "figures for runs by hand")]
fn concurrent_connects_with_one_client_id_leave_one_owner_and_disconnect_all_others() {
    const AT_ONCE: usize = 20;
    let (in_turn, claims) = std::env::var_os("MERIDIAN_LONG").map_or((40, 300), |_| (100, 1_000));
    let cluster = Cluster::start(3, CONFIG);
    let claim = |number: usize| {
        let mut client = Client::tcp(cluster.nodes[number % 3].mqtt, Version::V5);
        let login = Login {
            clean: number.is_multiple_of(2),
            expiry_s: 600,
            ..Login::new("the-one")
        };
        client.send_packet(&login.packet(Version::V5)).unwrap();
        let answer = client.receive(2 * WAIT);
        let is_in = matches!(&answer, Received::Packet(packet)
            if matches!(&**packet, Packet::ConnAck(connack) if !connack.reason.is_error()));
        assert!(is_in, "{number}: {answer:?}");
        client
    };
    let taken_over = Some(Some(ReasonCode::SessionTakenOver));
    let mut owner = claim(0);
    let mut waits = Vec::new();
    for number in 1..in_turn {
        let newer = claim(number);
        let started = Instant::now();
        assert_eq!(owner.wait_for_disconnect(WAIT), taken_over, "{number}");
        waits.push(started.elapsed());
        owner = newer;
    }
    waits.sort();
    let (middle, last) = (waits[waits.len() / 2], waits[waits.len() - 1]);
    println!("told after {middle:?} (p50), {last:?} at most");

    let numbers = AtomicUsize::new(0);
    let claim_some = || {
        let next = || Some(numbers.fetch_add(1, Ordering::Relaxed)).filter(|at| *at < claims);
        std::iter::from_fn(next).map(claim).collect::<Vec<_>>()
    };
    let claimants: Vec<Client> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(claim_some)).collect();
        let claimants = threads.into_iter().map(|thread| thread.join().unwrap());
        claimants.flatten().collect()
    });
    assert_eq!(owner.wait_for_disconnect(WAIT), taken_over);
    let ends = claimants
        .into_iter()
        .map(|mut of| of.wait_for_disconnect(WAIT));
    let (taken_over, others): (Vec<_>, Vec<_>) = ends.partition(|end| *end == taken_over);
    assert_eq!((taken_over.len(), others), (claims - 1, vec![None]));
}

/// Otherwise each new attempt waits behind two entries for every abandoned one.
#[test]
fn a_client_that_disconnects_before_its_connect_is_handled_writes_nothing_to_any_log() {
    const GIVEN_UP: usize = 300;
    let cluster = Cluster::start(3, CONFIG);
    let node = &cluster.nodes[0];
    let login = Login {
        clean: false,
        expiry_s: 600,
        ..Login::new("impatient")
    };
    let before = node.log_entries();
    for _ in 0..GIVEN_UP {
        let mut client = Client::tcp(node.mqtt, Version::V5);
        client.send_packet(&login.packet(Version::V5)).unwrap();
    }
    let mut patient = Client::tcp(node.mqtt, Version::V5);
    assert_eq!(patient.login(login).reason, ReasonCode::Success);
    let written = node.log_entries() - before;
    assert!(written < GIVEN_UP as f64, "{written}");
}

#[test]
fn a_pubrel_for_an_unknown_message_writes_nothing_to_the_log() {
    const UNKNOWN_IDS: u16 = 1_000;
    let cluster = Cluster::start(3, CONFIG);
    let node = &cluster.nodes[0];
    let mut client = Wire::connect(node.mqtt, "releaser", false);
    let before = node.log_entries();
    for pkid in 1..=UNKNOWN_IDS {
        let pubrel = rumqttc::mqttbytes::v4::PubRel::new(pkid);
        client.send(&WirePacket::PubRel(pubrel));
    }
    for _ in 0..UNKNOWN_IDS {
        assert!(matches!(client.receive(), WirePacket::PubComp(_)));
    }
    let after = node.log_entries();
    // Some entries are the nodes' own.
    assert!(after - before < 100.0, "{before} -> {after}");
    // Published one at a time, so that each has an entry of its own.
    for number in 0..150 {
        client.publish("t/a", QoS::ExactlyOnce, &number.to_string());
    }
    let published = node.log_entries();
    assert!(published - after >= 150.0, "{after} -> {published}");
}

/// One node leads the shard of the message, another one the home shard of the session, and the
/// client is connected to a third.
#[test]
fn a_message_published_right_after_suback_arrives() {
    let cluster = Cluster::start(3, CONFIG);
    let rounds = std::env::var_os("MERIDIAN_LONG").map_or(24, |_| 60);
    for round in 0..rounds {
        let port = |at: usize| cluster.nodes[(round + at) % 3].mqtt;
        let mut publisher = Wire::connect(port(1), "publisher", true);
        let (client, topic) = (format!("client-{round}"), format!("b/{round}"));
        let shares = round % 2 == 0;
        let mut wire = Wire::connect(port(0), &client, shares);
        let share = if shares { "$share/g/" } else { "" };
        wire.subscribe(&format!("{share}{topic}"));
        publisher.publish(&topic, QoS::AtLeastOnce, "x");
        assert!(matches!(wire.receive(), WirePacket::Publish(_)), "{round}");
    }
}

/// Most clients subscribe again whenever they connect. Messages that are acknowledged, but not in
/// the queue yet, must still arrive. Proves [MQTT-3.8.4-4] [MQTT-3.8.4-3 v3.1.1].
#[test]
fn a_client_that_subscribes_again_to_the_same_filter_misses_no_message() {
    let messages: usize = std::env::var_os("MERIDIAN_LONG").map_or(1_000, |_| 3_000);
    let cluster = Cluster::start(3, CONFIG);
    let port = |at: usize| cluster.nodes[at].mqtt;
    for clean in [true, false] {
        let topic = format!("again/{clean}");
        let mut wire = Wire::connect(port(0), &format!("again-{clean}"), clean);
        wire.subscribe(&topic);
        let payloads = (0..messages).map(|number| number.to_string());
        let mut receiver = Receiver::default();
        std::thread::scope(|scope| {
            let mut publisher = Wire::connect(port(1), "publisher", true);
            let published = scope.spawn({
                let (topic, payloads) = (&topic, payloads.clone());
                move || publisher.publish_all(topic, QoS::AtLeastOnce, payloads)
            });
            let mut subscribe = Subscribe::new(&topic, QoS::ExactlyOnce);
            subscribe.pkid = 1;
            let subscribe = WirePacket::Subscribe(subscribe);
            wire.send(&subscribe);
            while receiver.got.len() < messages {
                match wire.receive() {
                    // Subscribes again as soon as the SUBACK arrives, during the whole test.
                    WirePacket::SubAck(_) if !published.is_finished() => wire.send(&subscribe),
                    WirePacket::SubAck(_) => {}
                    packet => wire.send(&receiver.take(&packet)),
                }
            }
        });
        assert!(
            receiver.got.into_iter().eq(payloads),
            "clean session: {clean}"
        );
    }
}
