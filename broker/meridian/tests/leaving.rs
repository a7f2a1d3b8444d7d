//! Clients that send DISCONNECT, do not wait for the server to close, and reconnect at once.

use std::time::Duration;

use meridian_mqtt::packet::{Disconnect, Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

/// Ends the session, and deletes its will.
fn disconnect() -> Packet {
    Packet::Disconnect(Disconnect {
        reason: ReasonCode::Success,
        session_expiry_s: Some(0),
        reason_string: None,
        user: Vec::new(),
        server_reference: None,
    })
}

fn listener(port: u16) -> Client {
    let mut listener = Client::tcp(port, Version::V5);
    listener.login(Login::new("listener"));
    listener.subscribe(&["will/#"], QoS::AtLeastOnce);
    listener
}

fn persistent_login() -> Login<'static> {
    Login {
        clean: false,
        expiry_s: 300,
        will: Some(("will/rover", 0)),
        ..Login::new("rover")
    }
}

/// The client reconnects to any node, though only the previous node has received the DISCONNECT.
/// Proves [MQTT-3.14.4-3] [MQTT-3.2.2-3].
#[test]
fn a_disconnect_ends_the_session_also_if_the_client_reconnects_to_another_node() {
    let cluster = Cluster::start(3, "[sharding]\ndefault_shards = 2\n");
    let mut listener = listener(cluster.nodes[0].mqtt);
    for turn in 0..90 {
        // The client reconnects to the next node, to the previous one, and to the same one.
        let node = [0, 1, 0, 2, 2][turn % 5];
        let mut client = Client::tcp(cluster.nodes[node].mqtt, Version::V5);
        let accepted = client.login(persistent_login());
        assert!(
            !accepted.session_present,
            "turn {turn}: the session had ended"
        );
        client.send_packet(&disconnect()).unwrap();
    }
    assert_eq!(listener.messages(Duration::from_secs(1)), [], "no will");
}

/// A client that closes with unread messages resets the connection: the broker may notice that when
/// it writes. Proves [MQTT-3.14.4-3].
#[test]
fn a_disconnect_is_handled_even_if_the_connection_is_reset_right_after_it() {
    let broker = Broker::start("[limits]\npublish_rate = \"off\"\n");
    let mut listener = listener(broker.mqtt);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let payload = "x".repeat(2000);
    for turn in 0..40 {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let accepted = client.login(persistent_login());
        assert!(
            !accepted.session_present,
            "turn {turn}: the session had ended"
        );
        client.subscribe(&["flood"], QoS::AtMostOnce);
        for _ in 0..50 {
            publisher.send("flood", &payload).unwrap();
        }
        client.send_packet(&disconnect()).unwrap();
        drop(client);
        publisher.publish("flood", &payload, QoS::AtLeastOnce);
    }
    assert_eq!(listener.messages(Duration::from_secs(1)), [], "no will");
}
