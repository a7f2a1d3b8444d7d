//! Shared subscriptions whose members are connected to different nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rumqttc::QoS;
use rumqttc::mqttbytes::v4::Packet as WirePacket;

use super::CONFIG;
use crate::support::Cluster;
use crate::wire::{Receiver, Wire};

#[test]
fn each_message_goes_to_one_member_of_a_shared_subscription_on_any_node() {
    let cluster = Cluster::start(3, CONFIG);
    let mut members: Vec<Wire> = cluster
        .nodes
        .iter()
        .enumerate()
        .map(|(at, node)| {
            let mut wire = Wire::connect(node.mqtt, &format!("member-{at}"), true);
            wire.subscribe("$share/g/s/#");
            wire
        })
        .collect();
    cluster.until("every node to know of all members", |cluster| {
        cluster.nodes.iter().all(|node| {
            let clients = node.get("clients");
            let is_member = |client: &&serde_json::Value| {
                let filters = client["subscriptions"].as_array().unwrap();
                filters.iter().any(|filter| filter == "$share/g/s/#")
            };
            let clients = clients["data"].as_array().unwrap();
            clients.iter().filter(is_member).count() == 3
        })
    });
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    let payloads = (0..300).map(|number| number.to_string());
    publisher.publish_all("s/a", QoS::AtLeastOnce, payloads);
    let mut got: BTreeMap<String, usize> = BTreeMap::new();
    let deadline = Instant::now() + Duration::from_secs(30);
    while got.len() < 300 && Instant::now() < deadline {
        for (at, member) in members.iter_mut().enumerate() {
            for payload in member.take_ready() {
                assert_eq!(
                    got.insert(payload.clone(), at),
                    None,
                    "{payload} came twice"
                );
            }
        }
    }
    assert_eq!(got.len(), 300);
    for at in 0..3 {
        let count = got.values().filter(|member| **member == at).count();
        assert!(count > 50, "member {at} got {count} of 300");
    }
}

#[test]
fn unacknowledged_messages_go_to_another_group_member_when_the_node_of_a_member_dies() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut mute = Wire::connect(cluster.nodes[0].mqtt, "mute", true);
    mute.subscribe("$share/g/s/#");
    let mut other_member = Wire::connect(cluster.nodes[1].mqtt, "heir", true);
    other_member.subscribe("$share/g/s/#");
    let mut publisher = Wire::connect(cluster.nodes[2].mqtt, "publisher", true);
    let payloads = || (0..100).map(|number| number.to_string());
    publisher.publish_all("s/a", QoS::AtLeastOnce, payloads());
    assert!(matches!(mute.receive(), WirePacket::Publish(_)));
    cluster.nodes[0].kill();
    let mut receiver = Receiver::default();
    receiver.take_until(&mut other_member, |got| got.len() >= 100);
    let got: BTreeSet<String> = receiver.got.into_iter().collect();
    assert_eq!(got, payloads().collect(), "each once");
}

/// The messages of one event for this client exceed one log entry, and the node that hands them
/// over dies meanwhile.
#[test]
fn a_client_that_was_away_gets_a_message_once_for_each_of_its_hundreds_of_shared_subscriptions() {
    const GROUPS: usize = 300;
    let mut cluster = Cluster::start(3, CONFIG);
    let mut subscriber = Wire::connect(cluster.nodes[0].mqtt, "member-of-all", false);
    for group in 0..GROUPS {
        subscriber.subscribe(&format!("$share/{group}/cmd/hel/d/big"));
    }
    drop(subscriber);
    let payloads: Vec<String> = (0..3).map(|at| at.to_string().repeat(50_000)).collect();
    let leader = cluster.leader("hel", 0);
    let port = cluster.nodes[(leader + 1) % 3].mqtt;
    let mut publisher = Wire::connect(port, "publisher", true);
    publisher.publish_all("cmd/hel/d/big", QoS::AtLeastOnce, payloads.clone());
    cluster.nodes[leader].kill();
    let mut subscriber = Wire::connect(port, "member-of-all", false);
    assert!(subscriber.session_present);
    let mut receiver = Receiver::default();
    receiver.take_until(&mut subscriber, |got| got.len() >= 3 * GROUPS);
    let end = "the end".to_owned();
    publisher.publish_all("cmd/hel/d/big", QoS::AtLeastOnce, [end.clone()]);
    receiver.take_until(&mut subscriber, |got| got.len() >= 4 * GROUPS);
    for payload in payloads.iter().chain([&end]) {
        let count = receiver.got.iter().filter(|got| *got == payload).count();
        assert_eq!(count, GROUPS, "{}", &payload[..1]);
    }
}
