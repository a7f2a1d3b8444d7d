//! The number of messages that a subscriber gets before it acknowledges one.

use meridian_mqtt::packet::{Packet, Publish, Version};

use super::{
    NOTES, ack_of, clean, hold, next_packet, note, persistent, publish, start, subscribed,
};
use crate::support::client::{Client, Login};

/// Receives `count` messages, and all further ones up to the answer to a ping. Acknowledges none.
fn window(client: &mut Client, count: usize) -> Vec<Publish> {
    let mut messages: Vec<Publish> = (0..count).map(|_| hold(client)).collect();
    client.send_packet(&Packet::PingReq).unwrap();
    while let Packet::Publish(message) = next_packet(client) {
        messages.push(message);
    }
    messages
}

/// Acknowledges such a window in one write. Returns its size.
fn take_window(client: &mut Client, count: usize) -> usize {
    let acks: Vec<Packet> = window(client, count)
        .iter()
        .map(ack_of)
        .map(Packet::PubAck)
        .collect();
    client.send_packets(&acks).unwrap();
    acks.len()
}

#[test]
fn a_client_gets_its_receive_maximum_up_to_4096() {
    let node = start("");
    let cases = [
        (persistent("small"), 3, 3),
        (persistent("wide"), 500, 500),
        (clean("widest"), u16::MAX, 4096),
    ];
    let clients = cases.map(|(login, receive_maximum, expected)| {
        let login = Login {
            receive_maximum,
            ..login
        };
        (subscribed(&node, Version::V5, login, &[NOTES]), expected)
    });
    publish(&node, note, 0..4200);
    for (mut client, expected) in clients {
        assert_eq!(window(&mut client, expected).len(), expected);
    }
}

#[test]
fn without_a_receive_maximum_the_window_begins_at_32_and_grows() {
    let node = start("");
    let clients = [(Version::V311, "old"), (Version::V5, "new")].map(|(version, id)| {
        let login = Login {
            receive_maximum: 0,
            ..persistent(id)
        };
        subscribed(&node, version, login, &[NOTES])
    });
    publish(&node, note, 0..100 * 32);
    for mut client in clients {
        assert_eq!(take_window(&mut client, 32), 32);
        // On a busy machine, many rounds may be too slow for the window to grow.
        assert!((1..100).any(|_| take_window(&mut client, 32) > 32));
    }
}

#[test]
fn an_explicit_max_inflight_is_a_fixed_limit() {
    let node = start("max_inflight = 32\n");
    let clients = [(Version::V311, "old"), (Version::V5, "new")]
        .map(|(version, id)| subscribed(&node, version, persistent(id), &[NOTES]));
    publish(&node, note, 0..10 * 32);
    for mut client in clients {
        for _ in 0..10 {
            assert_eq!(take_window(&mut client, 32), 32);
        }
    }
}
