//! MQTT in WebSocket (§6).

use std::io::Read as _;

use crate::support::websocket::{BINARY, Socket, upgrade_request};
use crate::support::{Broker, free_port};

/// Upgrades, and returns the subprotocol that the server chose.
fn open(port: u16, offered: &str) -> (Socket, Option<String>) {
    let (socket, head) = Socket::open(port, &upgrade_request("x", offered, ""));
    let chosen = head.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        (name.eq_ignore_ascii_case("sec-websocket-protocol")).then(|| value.to_owned())
    });
    let chosen = head.starts_with("HTTP/1.1 101").then_some(chosen).flatten();
    (socket, chosen)
}

fn start() -> (Broker, u16) {
    let ws = free_port();
    let broker = Broker::start(&format!("[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n"));
    (broker, ws)
}

const CONNECT: &[u8] = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01w";

/// Proves [MQTT-6.0.0-4] [MQTT-6.0.0-4 v3.1.1].
#[test]
fn the_subprotocol_is_mqtt_or_the_handshake_fails() {
    let (_broker, port) = start();
    for (offered, chosen) in [
        ("mqtt", Some("mqtt")),
        ("chat, mqtt", Some("mqtt")),
        ("mqttv3.1, mqtt", Some("mqtt")),
        // Clients of MQTT 3.1.
        ("mqttv3.1", Some("mqttv3.1")),
        ("chat", None),
    ] {
        let (_, got) = open(port, offered);
        assert_eq!(got.as_deref(), chosen, "{offered}");
    }
}

/// Proves [MQTT-6.0.0-2] [MQTT-6.0.0-1] [MQTT-6.0.0-2 v3.1.1] [MQTT-6.0.0-1 v3.1.1].
#[test]
fn packets_may_span_websocket_frames_and_a_text_frame_ends_the_connection() {
    let (_broker, port) = start();
    let (mut socket, _) = open(port, "mqtt");
    // A packet in three frames, with an empty frame among them; then one message in fragments; then
    // many packets in one frame.
    socket.frame(BINARY, &CONNECT[..3]);
    socket.frame(BINARY, &[]);
    socket.frame(BINARY, &CONNECT[3..9]);
    socket.frame(0x02, &CONNECT[9..11]);
    socket.frame(0x80, &CONNECT[11..]);
    assert_eq!(socket.bytes(4), [0x20, 2, 0, 0]);
    socket.frame(BINARY, &[0xc0, 0, 0xc0, 0, 0xc0]);
    socket.frame(BINARY, &[0]);
    assert_eq!(socket.bytes(6), [0xd0, 0, 0xd0, 0, 0xd0, 0]);
    // A ping of WebSocket is answered, and is no MQTT packet.
    socket.frame(0x89, b"x");
    let mut pong = [0; 3];
    socket.0.read_exact(&mut pong).unwrap();
    assert_eq!(&pong, b"\x8a\x01x");
    socket.frame(0x81, &[0xc0, 0]);
    assert!(socket.is_closed());
}
