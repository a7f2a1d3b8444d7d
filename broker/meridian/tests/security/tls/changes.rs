//! Certificates that are revoked or replaced while the broker runs.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant, SystemTime};

use meridian_chaos_tests::shim::Slot;
use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use rcgen::SanType;
use rustls::ClientConfig;

use super::{TlsStream, handshake, login, refusal, tls_client};
use crate::security::access::REVOKED;
use crate::support::client::{Login, Received, WAIT};
use crate::support::websocket::{BINARY, masked, upgrade_request};
use crate::support::{Authority, Broker, Pair, free_port};

#[test]
fn s27_a_revoked_certificate_is_refused_as_soon_as_the_list_says_so() {
    let authority = Authority::new();
    authority.revoke(&[1]);
    let tls = free_port();
    let more = format!(
        "client_ca = {:?}\nclient_crl = {:?}",
        authority.path("ca.pem"),
        authority.path("revoked.pem")
    );
    let _broker = Broker::start(&authority.listener("tls", tls, &more));
    let (first, second) = (authority.device("first", 1), authority.device("second", 2));
    let config = |pair: &Pair| authority.client(Some(pair));
    assert!(refusal(tls, config(&first)).contains("CertificateRevoked"));
    assert_eq!(
        login(tls, config(&second), Login::new("second")).0,
        ReasonCode::Success
    );
    authority.revoke(&[1, 2]);
    let deadline = Instant::now() + WAIT;
    while !refusal(tls, config(&second)).contains("CertificateRevoked") {
        assert!(Instant::now() < deadline, "the list was not read again");
    }
}

/// A device over WebSocket: sends CONNECT in one frame, and then reads until the other side closes.
struct OverWebSocket(TlsStream);

impl OverWebSocket {
    fn connected(port: u16, config: ClientConfig) -> Self {
        let mut stream = handshake(port, config).unwrap();
        let request = upgrade_request("x", "mqtt", "");
        stream.write_all(request.as_bytes()).unwrap();
        let mut device = OverWebSocket(stream);
        let mut seen = Vec::new();
        while !seen.ends_with(b"\r\n\r\n") {
            assert!(device.read(&mut seen), "{seen:?}");
        }
        let connect = b"\x10\x0f\0\x04MQTT\x05\x02\0\x3c\0\0\x02ws";
        device.0.write_all(&masked(BINARY, connect)).unwrap();
        seen.clear();
        // The CONNACK: success, and no session.
        while !seen
            .windows(4)
            .any(|bytes| bytes[0] == 0x20 && bytes[2..] == [0, 0])
        {
            assert!(device.read(&mut seen), "{seen:?}");
        }
        device
    }

    fn read(&mut self, seen: &mut Vec<u8>) -> bool {
        let mut bytes = [0; 1024];
        let read = self.0.read(&mut bytes).unwrap_or(0);
        seen.extend_from_slice(&bytes[..read]);
        read > 0
    }

    /// All bytes up to the end of the connection.
    fn read_until_closed(mut self, wait: Duration) -> Vec<u8> {
        self.0.sock.set_read_timeout(Some(wait)).unwrap();
        let mut seen = Vec::new();
        while self.read(&mut seen) {}
        seen
    }
}

#[test]
fn s27_a_revoked_certificate_loses_its_connections_and_no_other_does() {
    let authority = Authority::new();
    authority.revoke(&[1]);
    let (tls, wss) = (free_port(), free_port());
    let more = format!(
        "client_ca = {:?}\nclient_crl = {:?}",
        authority.path("ca.pem"),
        authority.path("revoked.pem")
    );
    let broker = Broker::start(&format!(
        "{}{}",
        authority.listener("tls", tls, &more),
        authority.listener("wss", wss, &more)
    ));
    // The DER encoding of the serial number 200 begins with a zero.
    let (second, third) = (
        authority.device("second", 2),
        authority.device("third", 200),
    );
    let config = |pair: &Pair| authority.client(Some(pair));
    let resuming = config(&second);
    let (reason, mut v5) = login(tls, resuming.clone(), Login::new("v5"));
    assert_eq!(reason, ReasonCode::Success);
    let mut v3 = tls_client(tls, config(&second), Version::V311).unwrap();
    assert_eq!(v3.login(Login::new("v3")).reason, ReasonCode::Success);
    let over_websocket = OverWebSocket::connected(wss, config(&second));
    let (reason, mut stays) = login(tls, config(&third), Login::new("stays"));
    assert_eq!(reason, ReasonCode::Success);
    // A connection without a CONNECT is checked when that arrives.
    let mut late = tls_client(tls, config(&second), Version::V5).unwrap();
    assert_eq!(connected(&broker), ["stays", "v3", "v5", "ws"]);

    authority.revoke(&[1, 2]);
    let not_authorized = Some(Some(ReasonCode::NotAuthorized));
    assert_eq!(v5.wait_for_disconnect(REVOKED), not_authorized);
    assert_eq!(v3.wait_for_disconnect(REVOKED), Some(None));
    let last = over_websocket.read_until_closed(REVOKED);
    assert!(
        last.windows(3)
            .any(|bytes| bytes[0] == 0xe0 && bytes[2] == 0x87),
        "{last:?}"
    );
    let refused = late.login(Login::new("late"));
    assert_eq!(refused.reason, ReasonCode::NotAuthorized);
    // An earlier TLS session cannot be resumed.
    assert!(refusal(tls, resuming).contains("CertificateRevoked"));
    assert_eq!(
        stays.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
    assert_eq!(connected(&broker), ["stays"]);
    // A list without new entries causes no check of the connections; one with new entries does, at
    // once if a reload is requested.
    authority.revoke(&[2]);
    std::thread::sleep(REVOKED);
    assert_eq!(
        stays.subscribe(&["b"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
    authority.revoke(&[200]);
    let outcome = |name: &str| {
        let what = format!("certificates of listeners.{name}");
        serde_json::json!({"what": what, "result": "done", "error": null})
    };
    assert_eq!(reloaded(&broker), [outcome("tls"), outcome("wss")]);
    assert_eq!(stays.wait_for_disconnect(REVOKED), not_authorized);
}

/// Has all watched files read again. Returns the results of the certificates.
fn reloaded(broker: &Broker) -> Vec<serde_json::Value> {
    let reply = broker.reload();
    let all = reply["data"].as_array().unwrap().iter();
    let is_of_certificates = |outcome: &&serde_json::Value| {
        let what = outcome["what"].as_str().unwrap();
        what.starts_with("certificates")
    };
    all.filter(is_of_certificates).cloned().collect()
}

#[test]
fn s27_clients_are_disconnected_when_the_authority_of_their_certificate_is_removed() {
    let (first, second) = (Authority::new(), Authority::named("another"));
    let own = |authority: &Authority| std::fs::read_to_string(authority.path("ca.pem")).unwrap();
    let all = own(&first) + &own(&second);
    let ca = first.path("clients.pem");
    std::fs::write(&ca, &all).unwrap();
    let tls = free_port();
    let broker = Broker::start(&first.listener("tls", tls, &format!("client_ca = {ca:?}")));
    // The server's certificate is from the first authority, even if the client's is from the
    // second.
    let config = |pair: &Pair| first.client(Some(pair));
    let (_, mut stays) = login(tls, config(&first.device("a", 1)), Login::new("a"));
    let (reason, mut goes) = login(tls, config(&second.device("b", 1)), Login::new("b"));
    assert_eq!(reason, ReasonCode::Success);
    assert_eq!(connected(&broker), ["a", "b"]);
    std::fs::write(&ca, own(&first)).unwrap();
    assert_eq!(
        goes.wait_for_disconnect(REVOKED),
        Some(Some(ReasonCode::NotAuthorized))
    );
    assert_eq!(
        stays.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
    assert!(refusal(tls, config(&second.device("b", 2))).contains("alert"));
    // A file without a certificate changes nothing.
    std::fs::write(&ca, "nothing").unwrap();
    let result = &reloaded(&broker)[0];
    let why = result["error"].as_str().unwrap_or_default();
    assert!(
        result["result"] == "refused" && why.contains("clients.pem"),
        "{result}"
    );
    assert!(broker.log().contains("keeping the previous version"));
    assert_eq!(
        stays.subscribe(&["b"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
}

/// Each authority has its own serial numbers.
#[test]
fn s27_a_serial_number_revoked_by_one_authority_can_be_revoked_by_another() {
    let (first, second) = (Authority::new(), Authority::named("another"));
    let (ca, lists) = (first.path("clients.pem"), first.path("lists.pem"));
    let both = |name: &str| {
        let read = |authority: &Authority| std::fs::read(authority.path(name)).unwrap();
        [read(&first), read(&second)].concat()
    };
    first.revoke(&[2]);
    second.revoke(&[9]);
    std::fs::write(&ca, both("ca.pem")).unwrap();
    std::fs::write(&lists, both("revoked.pem")).unwrap();
    let tls = free_port();
    let more = format!("client_ca = {ca:?}\nclient_crl = {lists:?}");
    let broker = Broker::start(&first.listener("tls", tls, &more));
    let config = |pair: &Pair| first.client(Some(pair));
    let (_, mut stays) = login(tls, config(&first.device("a", 9)), Login::new("a"));
    let (reason, mut goes) = login(tls, config(&second.device("b", 2)), Login::new("b"));
    assert_eq!(reason, ReasonCode::Success);
    assert_eq!(connected(&broker), ["a", "b"]);
    second.revoke(&[9, 2]);
    std::fs::write(&lists, both("revoked.pem")).unwrap();
    assert_eq!(
        goes.wait_for_disconnect(REVOKED),
        Some(Some(ReasonCode::NotAuthorized))
    );
    assert_eq!(
        stays.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success]
    );
}

/// The ids of connected clients, as the API lists them.
fn connected(broker: &Broker) -> Vec<String> {
    let clients = broker.get("clients");
    let clients = clients["data"].as_array().unwrap().iter();
    let connected = clients.filter(|client| client["connected"] == true);
    let id = |client: &serde_json::Value| client["client_id"].as_str().unwrap().to_owned();
    connected.map(id).collect()
}

fn served(stream: &TlsStream) -> Vec<u8> {
    stream.conn.peer_certificates().unwrap()[0].to_vec()
}

#[test]
fn certificates_change_without_a_connection_being_lost_and_a_broken_pair_changes_nothing() {
    let authority = Authority::new();
    let tls = free_port();
    let broker = Broker::start(&authority.listener("tls", tls, ""));
    let of_now = || served(&handshake(tls, authority.client(None)).unwrap());
    let first = of_now();
    let (reason, mut old) = login(tls, authority.client(None), Login::new("old"));
    assert_eq!(reason, ReasonCode::Success);

    let days_left = || -> f64 {
        let url = format!("http://127.0.0.1:{}/metrics", broker.http);
        let mut answer = ureq::get(url).call().unwrap();
        let text = answer.body_mut().read_to_string().unwrap();
        let name = "meridian_certificate_expiry_seconds{listener=\"tls\"}";
        let left = text.lines().find_map(|line| line.strip_prefix(name));
        left.unwrap().trim().parse::<f64>().unwrap() / 86_400.0
    };
    assert!(days_left() > 11.0);
    let other = authority.sign(|params| {
        params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        params.not_after = (SystemTime::now() + Duration::from_secs(10 * 86_400)).into();
    });
    std::fs::write(authority.path("server.pem"), &other.cert).unwrap();
    broker.signal("HUP");
    let waits_for = |text: &str| {
        let deadline = Instant::now() + WAIT;
        while !broker.log().contains(text) {
            assert!(Instant::now() < deadline, "{text} in {}", broker.log());
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    waits_for("do not match");
    assert_eq!(of_now(), first);
    assert!(days_left() > 11.0);
    // With its key the certificate is a valid pair, and needs no signal.
    std::fs::write(authority.path("server.key"), &other.key).unwrap();
    let deadline = Instant::now() + WAIT;
    while of_now() == first {
        assert!(
            Instant::now() < deadline,
            "the new certificate is not served"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!((9.0..=10.0).contains(&days_left()));
    assert_eq!(
        old.subscribe(&["a"], QoS::AtMostOnce),
        [ReasonCode::Success],
        "existing connections stay"
    );
    assert_eq!(old.receive(Duration::from_millis(200)), Received::Nothing);
}

#[test]
fn s27_a_list_that_is_appended_to_an_older_one_counts() {
    let (authority, tls) = (Authority::new(), free_port());
    let (ca, list) = (authority.path("ca.pem"), authority.path("revoked.pem"));
    let lists = [&[1][..], &[1, 2]].map(|serials| {
        authority.revoke(serials);
        std::fs::read(&list).unwrap()
    });
    std::fs::write(&list, lists.concat()).unwrap();
    let more = format!("client_ca = {ca:?}\nclient_crl = {list:?}");
    let _broker = Broker::start(&authority.listener("tls", tls, &more));
    let revoked = authority.client(Some(&authority.device("second", 2)));
    assert!(refusal(tls, revoked).contains("CertificateRevoked"));
}

#[test]
fn s27_an_expired_certificate_loses_its_connection_and_resumes_no_session() {
    let (authority, tls) = (Authority::new(), free_port());
    let more = format!("client_ca = {:?}", authority.path("ca.pem"));
    let mut broker = Broker::start(&authority.listener("tls", tls, &more));
    let faults = broker.restart_with_faults();
    let signed = SystemTime::now();
    let pair = authority.sign(|params| {
        params.not_after = (signed + Duration::from_secs(3600)).into();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "brief");
    });
    let resuming = authority.client(Some(&pair));
    let (reason, mut brief) = login(tls, resuming.clone(), Login::new("brief"));
    assert_eq!(reason, ReasonCode::Success);
    let lasting = authority.client(Some(&authority.device("lasting", 2)));
    let (_, mut lasting) = login(tls, lasting, Login::new("lasting"));

    // The client is silent after this message, so only a timer can end its connection.
    let passed_ms = i64::try_from(signed.elapsed().unwrap().as_millis()).unwrap();
    faults.set(Slot::ClockMs, 3_599_000 - passed_ms).unwrap();
    brief.send("a", "").unwrap();
    let not_authorized = Some(Some(ReasonCode::NotAuthorized));
    assert_eq!(brief.wait_for_disconnect(WAIT), not_authorized);
    assert!(refusal(tls, resuming).contains("CertificateExpired"));
    let subscribed = lasting.subscribe(&["a"], QoS::AtMostOnce);
    assert_eq!(subscribed, [ReasonCode::Success]);
}
