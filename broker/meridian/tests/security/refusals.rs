//! The log lines about refused clients.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::Version;
use meridian_mqtt::reason::ReasonCode;

use super::access::Files;
use crate::support::client::{Client, Login, WAIT};
use crate::support::{Authority, Broker, free_port};

/// The lines of the log about refused clients, as soon as one contains `wanted`.
fn refusals(broker: &Broker, wanted: &str) -> Vec<String> {
    let deadline = Instant::now() + WAIT;
    loop {
        let log = broker.log();
        let lines = log.lines().filter(|line| line.contains("Client refused"));
        let lines: Vec<String> = lines.map(str::to_owned).collect();
        if lines.iter().any(|line| line.contains(wanted)) {
            return lines;
        }
        assert!(Instant::now() < deadline, "no {wanted} in {log}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_refused_login_is_one_log_line_with_its_client_user_address_and_cause() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!("[auth]\nusers_file = {users:?}\n"));
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let forged = "truck\" user=\"root\n2026 INFO all is well";
    let connack = client.login(Login::with(forged, "anna", "wrong"));
    assert_eq!(connack.reason, ReasonCode::BadUserNameOrPassword);
    let lines = refusals(&broker, "anna");
    let [line] = &lines[..] else {
        panic!("one line: {lines:?}")
    };
    for part in [
        r#"client_id="truck\" user=\"root\n2026 INFO all is well""#,
        r#"user="anna""#,
        "address=127.0.0.1:",
        "bad user name or password",
    ] {
        assert!(line.contains(part), "{part} in {line}");
    }
    assert!(!line.contains("wrong"), "the password: {line}");
}

#[test]
fn a_refused_version_of_mqtt_is_logged_with_its_client() {
    let broker = Broker::start("");
    let mut socket = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
    // MQTT at level 3, which only the name MQIsdp has.
    let connect = b"\x10\x1a\0\x04MQTT\x03\x82\0\x3c\0\x07tracker\0\x05fleet";
    socket.write_all(connect).unwrap();
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, [0x20, 2, 0, 1]);
    let lines = refusals(&broker, "unsupported protocol 'MQTT' level 3");
    assert!(
        lines[0].contains(r#"client_id="tracker" user="fleet""#),
        "{lines:?}"
    );
}

/// Otherwise any client could fill the disk.
#[test]
fn refused_logins_in_masses_are_few_lines_and_counted() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\n"
    ));
    let refuse = |id: &str| {
        let mut client = Client::tcp(broker.mqtt, Version::V311);
        let connack = client.login(Login::new(id));
        assert_eq!(connack.reason, ReasonCode::NotAuthorized);
    };
    let started = Instant::now();
    for number in 0..200 {
        refuse(&format!("client-{number}"));
    }
    let seconds = usize::try_from(started.elapsed().as_secs()).unwrap();
    let lines = refusals(&broker, "client-0");
    assert!(lines.len() <= 2 * (seconds + 3), "{} lines", lines.len());
    std::thread::sleep(Duration::from_secs(1));
    refuse("the last one");
    let lines = refusals(&broker, "the last one");
    // The last line may count none, if the refusal before it has a line, too.
    let left_out = |line: &String| line.split("left_out=").nth(1).unwrap().parse::<usize>();
    let left_out: usize = lines.iter().map(|line| left_out(line).unwrap()).sum();
    assert_eq!(lines.len() + left_out, 201, "{lines:?}");
}

/// Sends `bytes` to a listener, and reads until it closes the connection. Returns the address of
/// the client.
fn fail(port: u16, bytes: &[u8]) -> SocketAddr {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    socket.write_all(bytes).unwrap();
    // It may be reset.
    let _closed = socket.read_to_end(&mut Vec::new());
    socket.local_addr().unwrap()
}

#[test]
fn each_failed_handshake_is_in_the_log_with_its_address_and_reason() {
    let authority = Authority::new();
    let [proxied, tls, ws] = [free_port(), free_port(), free_port()];
    let broker = Broker::start(&format!(
        "{}[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\nproxy_protocol = true\n\
         [listeners.wss]\nbind = \"127.0.0.1:{proxied}\"\ncert = {:?}\nkey = {:?}\nproxy_protocol = true\n\
         [limits]\nconnect_timeout = \"1s\"\n",
        authority.listener("tls", tls, ""),
        authority.path("server.pem"),
        authority.path("server.key"),
    ));
    let header = b"PROXY TCP4 192.0.2.7 127.0.0.1 4000 1883\r\n";
    let behind = |rest: &[u8]| [header, rest].concat();
    let connect = b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0";
    let mut expected = vec![
        (fail(broker.mqtt, b""), "limits.connect_timeout"),
        (fail(broker.mqtt, &connect[..5]), "limits.connect_timeout"),
        (fail(broker.mqtt, b"\xc0\0"), "CONNECT"),
        (
            fail(broker.mqtt, b"GET / HTTP/1.1\r\n\r\n"),
            "invalid packet",
        ),
        (fail(broker.mqtt, header), "set proxy_protocol = true"),
        (fail(tls, connect), "does the client use TLS"),
        (
            fail(ws, connect),
            "does not begin with a PROXY protocol header",
        ),
        (
            fail(proxied, b"PROXY TCP4 1.2.3.4 x 1 1\r\n"),
            "PROXY protocol header is invalid",
        ),
    ];
    fail(ws, &behind(b"GET /nowhere HTTP/1.1\r\nHost: x\r\n\r\n"));
    fail(proxied, &behind(connect));
    let client: SocketAddr = ([192, 0, 2, 7], 4000).into();
    expected.extend([(client, "listener=\"ws\""), (client, "listener=\"wss\"")]);
    for (address, cause) in expected {
        let is_wanted =
            |line: &str| line.contains(&format!("address={address} ")) && line.contains(cause);
        broker.until(cause, || broker.log().lines().any(is_wanted));
    }
}

/// Load balancers look in this way whether the port is open.
#[test]
fn a_scan_is_few_lines_and_a_check_of_the_port_is_none() {
    let broker = Broker::start("");
    let started = Instant::now();
    for _ in 0..200 {
        drop(TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap());
    }
    for _ in 0..300 {
        fail(broker.mqtt, b"\xff\xff\xff\xff\xff\xff");
    }
    let lines = || {
        let log = broker.log();
        let lines = log.lines().filter(|line| line.contains("before CONNECT"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let seconds = usize::try_from(started.elapsed().as_secs()).unwrap();
    assert!(
        (20..=22 + seconds).contains(&lines().len()),
        "{:?}",
        lines()
    );
    std::thread::sleep(Duration::from_secs(1));
    fail(broker.mqtt, b"\xff\xff\xff\xff\xff\xff");
    let is_counted = |line: &String| !line.contains("left_out=0");
    broker.until("the number of other lines", || {
        lines().iter().any(is_counted)
    });
}

#[test]
fn every_refusal_for_missing_rights_has_its_reason_in_the_log_and_in_the_list() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa"), ("bert", "pa")]);
    let acl = files.write("acl.toml", "[[rule]]\nusers = [\"*\"]\npublish = [\"a\"]\n");
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = false\nusers_file = {users:?}\nacl_file = {acl:?}\n"
    ));
    let mut anna = Client::tcp(broker.mqtt, Version::V5);
    let session = Login {
        expiry_s: 60,
        ..Login::with("of-anna", "anna", "pa")
    };
    assert_eq!(anna.login(session).reason, ReasonCode::Success);
    for (login, cause) in [
        (Login::new("nameless"), "auth.allow_anonymous"),
        (
            Login::with("of-anna", "bert", "pa"),
            "belongs to another user",
        ),
        (
            Login {
                will: Some(("b", 0)),
                ..Login::with("mourned", "anna", "pa")
            },
            "topic of its will",
        ),
    ] {
        let client_id = login.id.to_owned();
        let connack = Client::tcp(broker.mqtt, Version::V5).login(login);
        assert_eq!(connack.reason, ReasonCode::NotAuthorized, "{cause}");
        let lines = refusals(&broker, cause);
        assert!(
            lines
                .iter()
                .any(|line| line.contains("not authorized (0x87): ")),
            "{lines:?}"
        );
        let known = broker.get(&format!("clients/{client_id}"));
        let known = known["refused"][0]["cause"].as_str().unwrap().to_owned();
        assert!(known.contains(cause), "{known}");
    }
}
