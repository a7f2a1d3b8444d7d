//! Many connections, many sessions, many subscriptions; and a few other clients, which must still
//! be served.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::access::Files;
use super::tls::tls_client;
use crate::support::client::{Client, Login, WAIT};
use crate::support::websocket::{BINARY, Socket, masked, upgrade_request};
use crate::support::{Authority, Broker, free_port};

/// Silent sockets are closed after 10 s: a client that is served well before that did not have to
/// wait for them.
const CONNECT_MAX: Duration = Duration::from_secs(5);

fn silent_sockets(port: u16, count: usize, first_bytes: &[u8]) -> Vec<TcpStream> {
    let socket = |_| {
        let mut socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
        socket.write_all(first_bytes).unwrap();
        socket
    };
    (0..count).map(socket).collect()
}

/// Stalls as many handshakes as a node protects, so that the next ones must compete.
fn take_protected_turns(tls: u16, authority: &Authority) -> Vec<TcpStream> {
    let sockets = silent_sockets(tls, 2048, &[0x16, 3, 1, 2]);
    // The listener accepts this client after the others.
    tls_client(tls, authority.client(None), Version::V5).unwrap();
    sockets
}

/// Whether the other side closes the socket within the time.
fn is_closed(socket: &mut TcpStream, wait: Duration) -> bool {
    socket.set_read_timeout(Some(wait)).unwrap();
    let mut rest = Vec::new();
    match socket.read_to_end(&mut rest) {
        Ok(_) => true,
        Err(error) => !matches!(
            error.kind(),
            std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
        ),
    }
}

fn upgrade(port: u16) -> String {
    let mut socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    let request = upgrade_request("x", "mqtt", "");
    socket.write_all(request.as_bytes()).unwrap();
    let mut answer = [0; 12];
    socket.read_exact(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn s14_silent_sockets_do_not_delay_a_new_client_from_the_same_address() {
    let authority = Authority::new();
    let (tls, ws) = (free_port(), free_port());
    let mut broker = Broker::start(&format!(
        "{}[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n",
        authority.listener("tls", tls, "")
    ));
    let _protected = take_protected_turns(tls, &authority);
    let started = Instant::now();
    let _silent = [
        silent_sockets(tls, 600, b""),
        silent_sockets(ws, 600, b""),
        silent_sockets(broker.mqtt, 600, b""),
    ];
    // S28: and incomplete handshakes, one of TLS and one of HTTP.
    let _half = [
        silent_sockets(tls, 400, &[0x16, 3, 1, 2]),
        silent_sockets(ws, 400, b"GET /mqtt HTTP/1.1\r\n"),
    ];
    let mut client = tls_client(tls, authority.client(None), Version::V5).unwrap();
    assert_eq!(
        client.login(Login::new("newcomer")).reason,
        ReasonCode::Success
    );
    assert_eq!(upgrade(ws), "HTTP/1.1 101");
    let mut plain = Client::tcp(broker.mqtt, Version::V5);
    assert_eq!(plain.login(Login::new("plain")).reason, ReasonCode::Success);
    assert!(started.elapsed() < CONNECT_MAX, "{:?}", started.elapsed());
    // These connections do not prevent the listeners from closing, or the broker from stopping.
    drop((client, plain));
    broker.signal("TERM");
    let asked = Instant::now();
    while TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], tls))).is_ok() {
        assert!(asked.elapsed() < CONNECT_MAX, "the listener is still open");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(broker.wait_for_end(3 * WAIT), Some(0), "{}", broker.log());
}

#[test]
fn s14_a_thousand_unfinished_tls_handshakes_do_not_delay_a_new_client() {
    let authority = Authority::new();
    let tls = free_port();
    let _broker = Broker::start(&authority.listener("tls", tls, ""));
    let _protected = take_protected_turns(tls, &authority);
    let started = Instant::now();
    let _half = silent_sockets(tls, 1000, &[0x16, 3, 1, 2]);
    let mut client = tls_client(tls, authority.client(None), Version::V5).unwrap();
    assert_eq!(
        client.login(Login::new("newcomer")).reason,
        ReasonCode::Success
    );
    assert!(started.elapsed() < CONNECT_MAX, "{:?}", started.elapsed());
}

#[test]
fn s28_a_handshake_that_does_not_end_is_given_up() {
    let authority = Authority::new();
    let (tls, ws) = (free_port(), free_port());
    let broker = Broker::start(&format!(
        "{}[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n",
        authority.listener("tls", tls, "")
    ));
    let started = Instant::now();
    let mut half = silent_sockets(tls, 1, &[0x16, 3, 1, 2]);
    half.extend(silent_sockets(ws, 1, b"GET /mqtt HTTP/1.1\r\n"));
    half.extend([tls, ws, broker.mqtt].map(|port| silent_sockets(port, 1, b"").remove(0)));
    for socket in &mut half {
        assert!(is_closed(socket, 2 * WAIT));
    }
    assert!(
        started.elapsed() >= Duration::from_secs(9),
        "{:?}",
        started.elapsed()
    );
}

/// Begins `count` WebSocket handshakes, calls `pause` with their port, and expects all to succeed.
fn assert_paused_handshakes_succeed(count: usize, pause: impl FnOnce(u16)) {
    let ws = free_port();
    let _broker = Broker::start(&format!(
        "[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n[limits]\nconnect_timeout = \"60s\"\n"
    ));
    let request = upgrade_request("x", "mqtt", "");
    let (start, rest) = request.split_at(10);
    let sockets = silent_sockets(ws, count, start.as_bytes());
    pause(ws);
    for mut slow in sockets {
        slow.write_all(rest.as_bytes()).unwrap();
        slow.set_read_timeout(Some(WAIT)).unwrap();
        let mut answer = [0; 12];
        slow.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 101");
    }
}

/// On a slow network, a handshake alone can take more than the usual 10 s.
#[test]
fn a_handshake_may_take_as_long_as_the_connect_that_follows_it() {
    assert_paused_handshakes_succeed(1, |_| std::thread::sleep(Duration::from_secs(11)));
}

#[test]
fn the_slow_handshakes_of_a_crowd_do_not_expel_each_other() {
    assert_paused_handshakes_succeed(800, |ws| assert_eq!(upgrade(ws), "HTTP/1.1 101"));
}

#[test]
fn s14_the_connections_of_an_address_are_limited() {
    let broker = Broker::start("[limits]\nmax_connections_per_address = 5\n");
    let connected = |id: &str| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        assert_eq!(client.login(Login::new(id)).reason, ReasonCode::Success);
        client
    };
    let mut five: Vec<Client> = ["a", "b", "c", "d", "e"].map(connected).into();
    let mut sixth = silent_sockets(broker.mqtt, 1, b"");
    assert!(is_closed(&mut sixth[0], WAIT));
    // Another address of this machine has its own limit.
    let mut other = Client::tcp_from(2, broker.mqtt, Version::V5);
    assert_eq!(other.login(Login::new("other")).reason, ReasonCode::Success);
    // A closed connection makes room for another.
    drop(five.pop());
    let deadline = Instant::now() + WAIT;
    while is_closed(
        &mut silent_sockets(broker.mqtt, 1, b"")[0],
        Duration::from_millis(100),
    ) {
        assert!(Instant::now() < deadline, "the place was not given back");
    }
}

#[test]
fn s14_an_address_that_connects_too_fast_is_refused_and_may_come_later() {
    let broker = Broker::start(
        "[limits]\nconnection_rate_per_address = \"5/s\"\nconnect_timeout = \"10m\"\n",
    );
    let (mut open, deadline) = (silent_sockets(broker.mqtt, 40, b""), Instant::now() + WAIT);
    let is_open = |socket: &mut TcpStream| !is_closed(socket, Duration::from_millis(20));
    while open.len() > 20 {
        assert!(Instant::now() < deadline, "{} of 40 are open", open.len());
        open.retain_mut(is_open);
    }
    std::thread::sleep(Duration::from_secs(1));
    open.retain_mut(is_open);
    assert!(open.len() >= 10, "{} where 10 are free", open.len());
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    assert_eq!(
        client.login(Login::new("later")).reason,
        ReasonCode::Success
    );
}

#[test]
fn s13_connect_must_be_complete_in_time_even_if_it_arrives_byte_by_byte() {
    let broker = Broker::start("[limits]\nconnect_timeout = \"1s\"\n");
    let mut slow = silent_sockets(broker.mqtt, 1, b"");
    let connect = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04slow";
    let started = Instant::now();
    for byte in &connect[..connect.len() - 1] {
        std::thread::sleep(Duration::from_millis(120));
        if slow[0].write_all(&[*byte]).is_err() {
            break;
        }
    }
    assert!(is_closed(&mut slow[0], WAIT));
    assert!(started.elapsed() >= Duration::from_secs(1));
}

/// A client cannot send a ping in the middle of a large packet.
#[test]
fn a_packet_may_take_longer_than_the_keep_alive() {
    let broker = Broker::start("");
    // The keep alive is 2 s.
    let connect = b"\x10\x10\0\x04MQTT\x04\x02\0\x02\0\x04slow";
    let mut slow = silent_sockets(broker.mqtt, 1, connect).remove(0);
    slow.set_read_timeout(Some(WAIT)).unwrap();
    let mut answer = [0; 4];
    slow.read_exact(&mut answer).unwrap();
    assert_eq!(answer, [0x20, 2, 0, 0]);
    for byte in b"\x32\x0a\0\x01t\0\x01hello" {
        std::thread::sleep(Duration::from_millis(500));
        slow.write_all(&[*byte]).unwrap();
    }
    slow.read_exact(&mut answer).unwrap();
    assert_eq!(answer, [0x40, 2, 0, 1]);
}

#[test]
fn a_websocket_frame_may_take_longer_than_the_keep_alive() {
    let ws = free_port();
    let _broker = Broker::start(&format!("[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n"));
    let (mut slow, _) = Socket::open(ws, &upgrade_request("x", "mqtt", ""));
    // The keep alive is 2 s.
    slow.frame(BINARY, b"\x10\x10\0\x04MQTT\x04\x02\0\x02\0\x04slow");
    assert_eq!(slow.bytes(4), [0x20, 2, 0, 0]);
    for byte in masked(BINARY, b"\x32\x0a\0\x01t\0\x01hello") {
        std::thread::sleep(Duration::from_millis(500));
        slow.0.write_all(&[byte]).unwrap();
    }
    assert_eq!(slow.bytes(4), [0x40, 2, 0, 1]);
}

#[test]
fn s13_a_keep_alive_above_the_cap_is_lowered_and_held() {
    let broker = Broker::start("");
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let connack = client.login(Login {
        keep_alive_s: 65_535,
        ..Login::new("a")
    });
    assert_eq!(connack.properties.server_keep_alive_s, Some(300));
    let broker = Broker::start("[limits]\nmax_keep_alive = \"1s\"\n");
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let connack = client.login(Login {
        keep_alive_s: 65_535,
        ..Login::new("a")
    });
    assert_eq!(connack.properties.server_keep_alive_s, Some(1));
    assert_eq!(
        client.wait_for_disconnect(Duration::from_secs(6)),
        Some(Some(ReasonCode::KeepAliveTimeout))
    );
}

/// Many clients that ask for no keep alive never send PINGREQ, even if CONNACK sets one.
#[test]
fn a_client_without_a_keep_alive_stays_connected_in_both_versions() {
    let broker = Broker::start("[limits]\nmax_keep_alive = \"1s\"\n");
    for version in [Version::V5, Version::V311] {
        let mut client = Client::tcp(broker.mqtt, version);
        let connack = client.login(Login {
            keep_alive_s: 0,
            ..Login::new("silent")
        });
        assert_eq!(connack.properties.server_keep_alive_s, None);
        assert_eq!(
            client.wait_for_disconnect(Duration::from_secs(3)),
            None,
            "{version:?}"
        );
        client.publish("t", "m", QoS::AtLeastOnce);
    }
}

#[test]
fn s15_persistent_sessions_are_limited_by_time_by_user_and_in_total() {
    let files = Files::new();
    let users = files.users(&[("anna", "pw"), ("bert", "pw")]);
    let mut broker = Broker::start(&format!(
        "[auth]\nusers_file = {users:?}\n[limits]\nmax_sessions_per_user = 3\nmax_sessions = 5\nmax_connections = 100\n"
    ));
    let open = |broker: &Broker, id: &str, user, expiry_s| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let login = Login {
            expiry_s,
            clean: false,
            ..Login::with(id, user, "pw")
        };
        (client.login(login), client)
    };
    let (connack, _client) = open(&broker, "a0", "anna", u32::MAX);
    assert_eq!(connack.properties.session_expiry_s, Some(7 * 86_400));
    for id in ["a1", "a2"] {
        assert_eq!(
            open(&broker, id, "anna", u32::MAX).0.reason,
            ReasonCode::Success
        );
    }
    assert_eq!(
        open(&broker, "a3", "anna", u32::MAX).0.reason,
        ReasonCode::QuotaExceeded
    );
    assert_eq!(
        open(&broker, "a3", "anna", 0).0.reason,
        ReasonCode::Success,
        "one that ends with it may be"
    );
    let mut v3 = Client::tcp(broker.mqtt, Version::V311);
    let refused = v3.login(Login {
        clean: false,
        ..Login::with("a4", "anna", "pw")
    });
    assert_eq!(
        refused.reason,
        ReasonCode::ServerUnavailable,
        "what 3.1.1 has for it"
    );
    for (id, reason) in [
        ("b0", ReasonCode::Success),
        ("b1", ReasonCode::Success),
        ("b2", ReasonCode::QuotaExceeded),
    ] {
        assert_eq!(open(&broker, id, "bert", 60).0.reason, reason, "{id}");
    }
    // The owners are known after a kill, and a session that ends makes room.
    broker.kill_and_restart();
    assert_eq!(
        open(&broker, "a3", "anna", 60).0.reason,
        ReasonCode::QuotaExceeded
    );
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let again = client.login(Login {
        clean: true,
        ..Login::with("a0", "anna", "pw")
    });
    assert_eq!(again.reason, ReasonCode::Success);
    drop(client);
    assert_eq!(
        open(&broker, "a3", "anna", 60).0.reason,
        ReasonCode::Success
    );
}

#[test]
fn s16_a_flood_of_overlapping_filters_is_cut_off_and_matching_goes_on() {
    let broker = Broker::start("[limits]\nmax_subscriptions = 1000\n");
    let mut flood = Client::tcp(broker.mqtt, Version::V5);
    flood.login(Login::new("flood"));
    // 2,048 filters of eleven levels, each level a name or a wildcard: all of them match one topic.
    let filter = |bits: u32| {
        let levels: Vec<&str> = (0..11)
            .map(|at| if bits >> at & 1 == 1 { "+" } else { "a" })
            .collect();
        levels.join("/")
    };
    let filters: Vec<String> = (0..2048).map(filter).collect();
    let mut answers = Vec::new();
    for chunk in filters.chunks(512) {
        let chunk: Vec<&str> = chunk.iter().map(String::as_str).collect();
        answers.extend(flood.subscribe(&chunk, QoS::AtMostOnce));
    }
    let granted = answers
        .iter()
        .take_while(|reason| **reason == ReasonCode::Success)
        .count();
    assert_eq!(granted, 1000);
    assert!(
        answers[1000..]
            .iter()
            .all(|reason| *reason == ReasonCode::QuotaExceeded)
    );
    // The operator sees it, because programs often do not.
    let metrics = broker.metrics();
    for counted in [
        "meridian_subscriptions_refused_total{reason=\"quota\"} 1048",
        "meridian_limit_refusals_total{limit=\"max_subscriptions\"} 1048",
    ] {
        assert!(metrics.contains(counted), "{counted} in {metrics}");
    }
    let log = broker.log();
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("max_subscriptions"))
        .collect();
    assert!((1..20).contains(&lines.len()), "{lines:?}");
    assert!(lines[0].contains("client_id=\"flood\""), "{lines:?}");
    let refused = &broker.get("clients/flood")["refused"][0];
    assert_eq!(refused["times"], 1048, "{refused}");
    let mut writer = Client::tcp(broker.mqtt, Version::V5);
    writer.login(Login::new("writer"));
    for _ in 0..100 {
        assert!(
            !writer
                .publish("a/a/a/a/a/a/a/a/a/a/a", "", QoS::AtLeastOnce)
                .is_error()
        );
    }
    assert_eq!(
        flood.messages_at_least(100, Duration::from_secs(1)).len(),
        100,
        "one copy of each"
    );
}

/// Home Assistant has a subscription for each topic of each entity.
#[test]
fn a_program_with_thousands_of_subscriptions_works_with_the_defaults() {
    let broker = Broker::start("");
    for (version, expiry_s) in [(Version::V311, 0), (Version::V5, 3600)] {
        let mut home = Client::tcp(broker.mqtt, version);
        home.login(Login {
            expiry_s,
            ..Login::new("homeassistant")
        });
        let filters: Vec<String> = (0..5000).map(|at| format!("home/{at}/state")).collect();
        for chunk in filters.chunks(100) {
            let chunk: Vec<&str> = chunk.iter().map(String::as_str).collect();
            let granted = home.subscribe(&chunk, QoS::AtMostOnce);
            assert_eq!(granted, vec![ReasonCode::Success; chunk.len()]);
        }
        home.send("home/4999/state", "on").unwrap();
        let expected = ("home/4999/state".to_owned(), "on".to_owned());
        assert_eq!(home.messages_until(1), [expected]);
    }
}
