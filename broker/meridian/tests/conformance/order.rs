//! Packets of one connection take effect in the order in which they were sent.

use std::time::Duration;

use meridian_mqtt::packet::{Packet, QoS, Version};

use crate::conformance::player::{LIMITS, broker, unique};
use crate::support::Cluster;
use crate::support::client::{Client, Login, Received, WAIT, publication};

/// Rounds of each case: packets overtake each other only in some of them. With `MERIDIAN_LONG`,
/// there are twice as many.
const ROUNDS: usize = 3;
/// How long the test waits for messages that must not arrive.
const SILENCE: Duration = Duration::from_millis(150);

/// The retain flags of the messages that a client gets if it publishes and subscribes in one write.
fn publish_and_subscribe(port: u16, version: Version, qos: QoS, retain: bool) -> Vec<bool> {
    let topic = unique("order");
    let mut client = Client::tcp(port, version);
    client.login(Login::new(&topic));
    let mut publish = publication(&topic, "m", qos, 7);
    if let Packet::Publish(publish) = &mut publish {
        publish.retain = retain;
    }
    let subscribe = client.subscription(&[&topic], QoS::AtMostOnce);
    client.send_packets(&[publish, subscribe]).unwrap();
    let (mut flags, mut is_subscribed) = (Vec::new(), false);
    loop {
        let expects_more = !is_subscribed || retain && flags.is_empty();
        let wait = if expects_more { WAIT } else { SILENCE };
        let Received::Packet(packet) = client.receive(wait) else {
            assert!(is_subscribed, "no SUBACK came");
            return flags;
        };
        match *packet {
            Packet::Publish(publish) => flags.push(publish.retain),
            Packet::SubAck(_) => is_subscribed = true,
            _ => {}
        }
    }
}

fn a_later_subscription_does_not_get_a_message_as_new(ports: &[u16]) {
    let rounds = std::env::var_os("MERIDIAN_LONG").map_or(ROUNDS, |_| 2 * ROUNDS);
    for version in [Version::V5, Version::V311] {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for retain in [true, false] {
                for round in 0..rounds {
                    let port = ports[round % ports.len()];
                    let flags = publish_and_subscribe(port, version, qos, retain);
                    let retained: &[bool] = if retain { &[true] } else { &[] };
                    assert_eq!(flags, retained, "{version:?} {qos:?}, retain {retain}");
                }
            }
        }
    }
}

#[test]
fn a_message_published_before_subscribe_comes_as_a_retained_one_or_not_at_all() {
    a_later_subscription_does_not_get_a_message_as_new(&[broker().mqtt]);
}

#[test]
fn a_message_published_before_subscribe_is_not_delivered_as_new_on_any_node() {
    let cluster = Cluster::start(3, LIMITS);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
    a_later_subscription_does_not_get_a_message_as_new(&ports);
}
