//! Retained messages that a subscription is still owed stay in its session.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_mqtt::packet::{Packet, QoS, RetainHandling, Version};

use super::{
    CONFIG, NOTES, ack_of, clean, hold, number, persistent, resume, start, subscribed, take,
    wait_for_client,
};
use crate::security::access::connected;
use crate::support::Cluster;
use crate::support::client::{Login, Received};

#[test]
fn owed_retained_messages_come_after_a_reconnect_and_after_a_kill() {
    // More than the queue of an offline client holds.
    const COUNT: usize = 2500;
    let mut node = start("");
    let mut publisher = connected(&node, Version::V5, clean("publisher"));
    for from in (0..COUNT).step_by(500) {
        for number in from..from + 500 {
            let topic = format!("gps/{}/d{number}/note", ["hel", "tku"][number % 2]);
            publisher.send_retained(&topic, &number.to_string(), QoS::AtLeastOnce);
        }
        assert!(
            publisher
                .answers(500)
                .iter()
                .all(|reason| !reason.is_error())
        );
    }
    let mut client = subscribed(&node, Version::V5, persistent("reader"), &[NOTES]);
    let mut got = BTreeSet::from_iter(take(&mut client, 150));
    drop(client);
    let mut client = resume(&node, Version::V5, "reader");
    got.extend(take(&mut client, 150));
    node.kill_and_restart();
    let mut client = resume(&node, Version::V5, "reader");
    while got.len() < COUNT {
        let message = client.publications_until(1).remove(0);
        assert!(message.retain, "{message:?}");
        got.insert(number(&message));
    }
}

#[test]
fn the_retained_messages_of_a_region_that_was_out_of_reach_come_on_a_later_connection() {
    let config = format!("replication = 1\n{CONFIG}");
    let mut cluster = Cluster::with_roles(&["share", "sessions"], &config);
    for group in ["meta", "default-0"] {
        cluster.until("the light node to lead the sessions", |cluster| {
            cluster.nodes[1].post(&format!("shards/{group}/move/1/2"));
            (0..2).all(|of| cluster.leader_of(group, of) == Some(1))
        });
    }
    cluster.wait_for_all_replicas();
    let [region, light] = &mut cluster.nodes[..] else {
        unreachable!("two nodes were started");
    };
    let mut publisher = connected(light, Version::V5, clean("publisher"));
    publisher.send_retained("gps/hel/d7/note", "7", QoS::AtLeastOnce);
    assert!(!publisher.answers(1)[0].is_error());
    // From now on, the light node knows that the message is older than a new subscription.
    let mut watcher = subscribed(light, Version::V5, clean("watcher"), &[NOTES]);
    assert_eq!(take(&mut watcher, 1), [7]);
    region.kill();
    drop(subscribed(
        light,
        Version::V5,
        persistent("reader"),
        &[NOTES],
    ));
    wait_for_client(light, "reader", "connected", false);
    wait_for_client(light, "reader", "queued_messages", 0);
    region.restart();
    assert_eq!(take(&mut resume(light, Version::V5, "reader"), 1), [7]);
}

#[test]
fn retained_messages_wait_for_bytes_in_the_queue() {
    const COUNT: usize = 80;
    let node = start("max_queued_bytes = \"1MB\"\n");
    let mut publisher = connected(&node, Version::V5, clean("publisher"));
    for number in 0..COUNT {
        let topic = format!("gps/hel/d{number}/note");
        publisher.retain(&topic, &"x".repeat(32 << 10), QoS::AtLeastOnce);
    }
    let mut client = subscribed(&node, Version::V5, persistent("reader"), &[NOTES]);
    let mut held = vec![hold(&mut client)];
    while let Received::Packet(packet) = client.receive(Duration::from_millis(500)) {
        if let Packet::Publish(message) = *packet {
            held.push(message);
        }
    }
    for message in &held {
        let ack = Packet::PubAck(ack_of(message));
        client.send_packet(&ack).unwrap();
    }
    let rest = client.publications_until(COUNT - held.len());
    let topics = BTreeSet::from_iter(held.iter().chain(&rest).map(super::topic));
    assert_eq!(topics.len(), COUNT);
}

#[test]
fn a_clean_session_that_renews_its_subscription_gets_the_rest_of_its_retained_messages() {
    const COUNT: usize = 500;
    let node = start("");
    let mut publisher = connected(&node, Version::V5, clean("publisher"));
    for number in 0..COUNT {
        publisher.send_retained(&format!("kept/{number}"), "x", QoS::AtLeastOnce);
    }
    publisher.answers(COUNT);
    let slow = Login {
        receive_maximum: 3,
        ..clean("reader")
    };
    let mut client = connected(&node, Version::V5, slow);
    let packets = [(); 2].map(|()| {
        let mut packet = client.subscription(&["kept/#"], QoS::AtLeastOnce);
        if let Packet::Subscribe(subscribe) = &mut packet {
            subscribe.filters[0].retain_handling = RetainHandling::SendIfNew;
        }
        packet
    });
    client.send_packets(&packets).unwrap();
    let messages = client.messages_at_least(COUNT, Duration::from_millis(100));
    assert_eq!(messages.len(), COUNT);
}

#[test]
fn retained_messages_from_another_node_wait_for_bytes_in_the_queue() {
    let config = format!("{CONFIG}max_queued_bytes = \"100KB\"\n");
    let cluster = Cluster::with_roles(&["share", "share", "share", "sessions"], &config);
    cluster.lead(&[("meta", 0), ("default-0", 0), ("hel", 1), ("tku", 2)]);
    let mut publisher = connected(&cluster.nodes[0], Version::V5, clean("publisher"));
    for n in 0..40 {
        let topic = format!("gps/hel/d{n:02}/note");
        publisher.retain(&topic, &format!("{n:<16000}"), QoS::AtLeastOnce);
    }
    let mut client = subscribed(
        &cluster.nodes[3],
        Version::V5,
        persistent("reader"),
        &[NOTES],
    );
    for expected in 0..40 {
        assert_eq!(take(&mut client, 1), [expected]);
    }
}
