//! Retained messages that a subscription is still owed stay in its session.

use std::collections::BTreeSet;

use meridian_mqtt::packet::{QoS, Version};

use super::{NOTES, clean, number, persistent, resume, start, subscribed, take};
use crate::security::access::connected;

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
