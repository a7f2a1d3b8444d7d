//! Access during an overload, the reasons for refusals, and web pages that connect through another
//! user's browser.

use std::io::Read as _;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::access::{Files, REVOKED};
use crate::support::client::{Client, Login, Received, WAIT};
use crate::support::websocket::{BINARY, Socket, upgrade_request};
use crate::support::{Broker, free_port};

/// Without a free file the store cannot begin its next log, and the node would end. In other
/// brokers, access rules that cannot be read gave access to all clients (CVE-2017-7652).
#[test]
fn s14_s24_idle_sockets_leave_file_descriptors_for_the_store_and_the_access_rules() {
    let files = Files::new();
    let rules = |topic: &str| format!("[[rule]]\npublish = [\"{topic}\"]\n");
    let acl = files.write("acl.toml", &rules("t/#"));
    let limits = "[limits]\nmax_connections = 5000\nconnect_timeout = \"10m\"\n";
    let mut broker =
        Broker::start_with_files(300, &format!("{limits}[auth]\nacl_file = {acl:?}\n"));
    let warnings = broker.log();
    assert_eq!(
        warnings.matches("limits.max_connections exceeds").count(),
        1
    );
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let port = broker.mqtt;
    let _idle: Vec<TcpStream> = (0..500)
        .map_while(|_| TcpStream::connect(("127.0.0.1", port)).ok())
        .collect();
    // More than one log file of the store holds.
    let payload = "x".repeat(200_000);
    for number in 0..450 {
        let topic = format!("t/{}", number % 3);
        let reason = publisher.publish(&topic, &payload, QoS::AtLeastOnce);
        assert!(!reason.is_error(), "{number}: {reason:?}");
    }
    assert!(broker.metrics().contains("reason=\"full\""));
    files.write("acl.toml", &rules("t/0"));
    std::thread::sleep(REVOKED);
    let mut reason = |topic| publisher.publish(topic, "", QoS::AtLeastOnce);
    assert!(!reason("t/0").is_error());
    assert_eq!(reason("t/1"), ReasonCode::NotAuthorized);
    assert_eq!(
        broker.wait_for_end(Duration::from_secs(1)),
        None,
        "{}",
        broker.log()
    );
}

/// S42: these files have queued and retained messages.
#[test]
fn s42_no_other_user_of_the_machine_reads_what_is_stored() {
    let broker = Broker::start("");
    let data = broker.folder.path().join("data");
    let mode = std::fs::metadata(data).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

/// The limit counts sockets, so a connection is refused before its protocol is known.
#[test]
fn a_client_beyond_the_connection_limits_is_refused_with_a_reason() {
    for (limits, first, reason) in [
        ("max_connections = 2", 2, ReasonCode::ServerBusy),
        (
            "max_connections_per_address = 2",
            2,
            ReasonCode::QuotaExceeded,
        ),
        (
            "connection_rate_per_address = \"1/s\"",
            2,
            ReasonCode::ConnectionRateExceeded,
        ),
    ] {
        let broker = Broker::start(&format!("[limits]\n{limits}\n"));
        let started = Instant::now();
        let _seated: Vec<Client> = (0..first)
            .map(|number| {
                let mut client = Client::tcp(broker.mqtt, Version::V5);
                let login = client.login(Login::new(&format!("c{number}")));
                assert_eq!(login.reason, ReasonCode::Success, "{limits}");
                client
            })
            .collect();
        let mut further = 0;
        let mut refuse = |version| loop {
            let mut client = Client::tcp(broker.mqtt, version);
            let connack = client.login(Login::new("x"));
            if connack.reason != ReasonCode::Success {
                return (client, connack);
            }
            // The rate allows one more connection for each second that the test takes.
            further += 1;
            let is_rate = reason == ReasonCode::ConnectionRateExceeded;
            assert!(
                is_rate && further <= started.elapsed().as_secs(),
                "{limits}"
            );
        };
        let (mut refused, connack) = refuse(Version::V5);
        assert_eq!(connack.reason, reason, "{limits}");
        assert_eq!(refused.receive(WAIT), Received::Closed);
        let (_, connack) = refuse(Version::V311);
        assert_eq!(connack.reason.connack_v311(), Some(3), "{limits}");
    }
}

/// Each wrong password costs some hundredths of a second of processor time.
#[test]
fn password_guesses_from_one_address_do_not_block_logins_from_others() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!("[auth]\nusers_file = {users:?}\n"));
    let mut guessing: Vec<Client> = (0..300)
        .map(|number| {
            let mut client = Client::tcp_from(2, broker.mqtt, Version::V5);
            let guess = format!("guess-{number}");
            let login = Login::with(&guess, "anna", &guess).packet(Version::V5);
            client.send_packet(&login).unwrap();
            client
        })
        .collect();
    let mut anna = Client::tcp(broker.mqtt, Version::V5);
    let login = anna.login(Login::with("a", "anna", "pa"));
    assert_eq!(login.reason, ReasonCode::Success);
    let is_answered =
        |client: &mut Client| client.receive(Duration::from_millis(1)) != Received::Nothing;
    let answered = guessing
        .iter_mut()
        .rev()
        .filter_map(|client| is_answered(client).then_some(()));
    let answered = answered.count();
    assert!(
        answered < 200,
        "{answered} guesses were looked at before her"
    );
}

/// The answer to a CONNECT (3.1.1) from a page with `origin`, if there is one, that addresses the
/// broker as `host`.
fn from_page(port: u16, origin: Option<&str>, host: &str, user: Option<(&str, &str)>) -> u8 {
    let origin = origin.map_or(String::new(), |origin| format!("Origin: {origin}\r\n"));
    let (mut socket, head) = Socket::open(port, &upgrade_request(host, "mqtt", &origin));
    assert!(head.starts_with("HTTP/1.1 101"));
    let mut connect = bytes::BytesMut::new();
    let login = Login {
        user,
        ..Login::new("page")
    };
    let packet = login.packet(Version::V311);
    meridian_mqtt::codec::encode(&packet, Version::V311, 1000, &mut connect).unwrap();
    socket.frame(BINARY, &connect);
    let mut answer = [0; 6];
    socket.0.read_exact(&mut answer).unwrap();
    assert_eq!(answer[..5], [0x82, 4, 0x20, 2, 0]);
    answer[5]
}

/// S39: any page in a browser on this machine can connect to loopback, too.
#[test]
fn a_web_page_of_another_origin_must_log_in() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let ws = free_port();
    let _broker = Broker::start(&format!(
        "[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\nallowed_origins = [\"https://app.example\"]\n\
         [auth]\nallow_anonymous = true\nusers_file = {users:?}\n"
    ));
    let here = format!("127.0.0.1:{ws}");
    let rebound = format!("evil.example:{ws}");
    let evil = format!("http://{rebound}");
    for (origin, host, code) in [
        (None, &here, 0),
        (Some("http://localhost:18083"), &here, 0),
        (Some("https://app.example"), &here, 0),
        (Some("https://evil.example"), &here, 5),
        (Some("null"), &here, 5),
        // The page's own name resolves to this address.
        (Some(&evil), &rebound, 5),
    ] {
        assert_eq!(from_page(ws, origin, host, None), code, "{origin:?}");
    }
    let anna = Some(("anna", "pa"));
    assert_eq!(from_page(ws, Some("https://evil.example"), &here, anna), 0);
}

/// While the server does not read from a client, the client does not count as silent.
#[test]
fn s18_a_reader_that_pauses_longer_than_its_keep_alive_is_not_taken_for_dead() {
    let broker = Broker::start("");
    let mut slow = Client::tcp(broker.mqtt, Version::V5);
    slow.login(Login {
        keep_alive_s: 2,
        ..Login::new("slow")
    });
    slow.subscribe(&["much"], QoS::AtMostOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let payload = "x".repeat(200_000);
    for _ in 0..200 {
        publisher.send("much", &payload).unwrap();
    }
    // The client is busy and sends pings, but the server does not read them.
    for _ in 0..8 {
        std::thread::sleep(Duration::from_secs(1));
        slow.send_packet(&Packet::PingReq).unwrap();
    }
    let (mut messages, mut pings) = (0, 0);
    let mut last_ping = Instant::now();
    while messages < 200 {
        match slow.receive(WAIT) {
            Received::Packet(packet) if matches!(*packet, Packet::Publish(_)) => messages += 1,
            Received::Packet(packet) if *packet == Packet::PingResp => pings += 1,
            other => panic!("after {messages} messages and {pings} pings: {other:?}"),
        }
        if last_ping.elapsed() > Duration::from_millis(500) {
            slow.send_packet(&Packet::PingReq).unwrap();
            last_ping = Instant::now();
        }
    }
    // Now the client itself is silent.
    let reason = slow.wait_for_disconnect(Duration::from_secs(10));
    assert_eq!(reason, Some(Some(ReasonCode::KeepAliveTimeout)));
}
