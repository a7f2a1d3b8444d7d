//! The memory for subscribers that do not read.

use meridian_mqtt::packet::{QoS, Version};

use super::{clean, start, subscribed};
use crate::security::access::connected;
use crate::support::client::publication;

#[test]
fn the_memory_of_a_subscriber_that_did_not_read_goes_back_to_the_system() {
    let node = start("");
    let stuck = subscribed(&node, Version::V5, clean("stuck"), &["t"]);
    let before = node.resident();
    let mut publisher = connected(&node, Version::V5, clean("publisher"));
    let packets = vec![publication("t", &"x".repeat(4000), QoS::AtMostOnce, 0); 100];
    for _ in 0..140 {
        publisher.send_packets(&packets).unwrap();
    }
    node.until("the messages to wait", || {
        node.resident() > before + (40 << 20)
    });
    drop(stuck);
    node.until("the memory to be given back", || {
        node.resident() < before + (20 << 20)
    });
}
