//! Messages that are in no log go only to the nodes that may want them.

use std::cell::RefCell;

use meridian_mqtt::packet::{QoS, Version};

use super::CONFIG;
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

fn connect(node: &Broker, id: &str) -> Client {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new(id));
    client
}

fn relayed(node: &Broker) -> u64 {
    let metrics = node.metrics();
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("meridian_messages_relayed_total "));
    count.unwrap().parse().unwrap()
}

#[test]
fn a_node_gets_the_first_message_after_suback_and_none_below_other_levels() {
    let cluster = Cluster::start(3, CONFIG);
    let mut publisher = connect(&cluster.nodes[0], "publisher");
    let mut subscriber = connect(&cluster.nodes[1], "subscriber");
    subscriber.subscribe(&["cmd/#"], QoS::AtMostOnce);
    let clients = RefCell::new((&mut publisher, &mut subscriber));
    // A node whose report is late on a busy machine gets all messages, so this may take attempts.
    cluster.until("one of 101 messages to go to one node", |cluster| {
        let (publisher, subscriber) = &mut *clients.borrow_mut();
        let before = relayed(&cluster.nodes[0]);
        (0..100).for_each(|_| publisher.send("geo/unwanted", "x").unwrap());
        publisher.send("cmd/wanted", "x").unwrap();
        assert_eq!(subscriber.messages_until(1)[0].0, "cmd/wanted");
        relayed(&cluster.nodes[0]) == before + 1
    });
    for level in 0..30 {
        let topic = format!("level-{level}/first");
        subscriber.subscribe(&[&topic], QoS::AtMostOnce);
        publisher.send(&topic, "x").unwrap();
        assert_eq!(subscriber.messages_until(1)[0].0, topic);
    }
}
