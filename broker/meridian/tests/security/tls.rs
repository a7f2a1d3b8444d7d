//! TLS: the certificates with which clients may connect, and certificates that change while the
//! broker runs.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use rcgen::{
    CertificateParams, CertificateRevocationListParams, DnType, DnValue, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};

use super::access::REVOKED;
use crate::support::client::{Client, Login, Received, WAIT};
use crate::support::websocket::{BINARY, masked, upgrade_request};
use crate::support::{Broker, free_port};

/// An authority that signs the server and its clients.
pub(crate) struct Authority {
    folder: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

/// Chain and key, PEM.
#[derive(Clone)]
pub(crate) struct Pair {
    cert: String,
    key: String,
}

impl Pair {
    fn self_signed(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        Pair {
            cert: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }
    fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from_pem_slice(self.cert.as_bytes()).unwrap()]
    }
    fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap()
    }
}

impl Authority {
    pub(crate) fn new() -> Self {
        Self::named("authority")
    }

    pub(crate) fn named(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let authority = Authority {
            folder: tempfile::tempdir().unwrap(),
            issuer: Issuer::new(params, key),
            certificate: certificate.der().clone(),
        };
        std::fs::write(authority.path("ca.pem"), certificate.pem()).unwrap();
        authority.put_server(&authority.server());
        authority
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// For a server other than the broker.
    pub(crate) fn server_config(&self) -> rustls::ServerConfig {
        let pair = self.server();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(pair.chain(), pair.private_key())
            .unwrap()
    }

    fn sign(&self, change: impl FnOnce(&mut CertificateParams)) -> Pair {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Pair {
            cert: params.signed_by(&key, &self.issuer).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }

    fn server(&self) -> Pair {
        self.sign(|params| {
            params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        })
    }

    fn put_server(&self, pair: &Pair) {
        std::fs::write(self.path("server.pem"), &pair.cert).unwrap();
        std::fs::write(self.path("server.key"), &pair.key).unwrap();
    }

    pub(crate) fn device(&self, name: &str, serial: u64) -> Pair {
        self.sign(|params| {
            params.serial_number = Some(SerialNumber::from(serial));
            params
                .distinguished_name
                .push(DnType::CommonName, DnValue::Utf8String(name.to_owned()));
        })
    }

    fn revoke(&self, serials: &[u64]) {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2025, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2025, 1, 1),
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from(serials.len() as u64 + 1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        std::fs::write(self.path("revoked.pem"), list.pem().unwrap()).unwrap();
    }

    /// A listener's section of the configuration.
    pub(crate) fn listener(&self, name: &str, port: u16, more: &str) -> String {
        let (cert, key) = (self.path("server.pem"), self.path("server.key"));
        format!(
            "[listeners.{name}]\nbind = \"127.0.0.1:{port}\"\ncert = {cert:?}\nkey = {key:?}\n{more}\n"
        )
    }

    fn client_of(
        &self,
        pair: Option<&Pair>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        match pair {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                let (chain, key) = (pair.chain(), pair.private_key());
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        }
    }

    pub(crate) fn client(&self, pair: Option<&Pair>) -> ClientConfig {
        self.client_of(pair, &[&rustls::version::TLS13])
    }
}

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

fn handshake(port: u16, config: ClientConfig) -> std::io::Result<TlsStream> {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port)))?;
    socket.set_read_timeout(Some(WAIT))?;
    let mut stream = StreamOwned::new(connection, socket);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    Ok(stream)
}

pub(crate) fn tls_client(
    port: u16,
    config: ClientConfig,
    version: Version,
) -> std::io::Result<Client> {
    let stream = handshake(port, config)?;
    let socket = stream.sock.try_clone()?;
    Ok(Client::over(socket, Box::new(stream), version))
}

/// The error with which the server refuses a client certificate. In TLS 1.3 it arrives after the
/// client has completed its handshake.
fn refusal(port: u16, config: ClientConfig) -> String {
    let answer = handshake(port, config).and_then(|mut stream| {
        stream.write_all(b"\xc0\0")?;
        let mut byte = [0];
        stream.read_exact(&mut byte)
    });
    answer.unwrap_err().to_string()
}

fn login(port: u16, config: ClientConfig, login: Login<'_>) -> (ReasonCode, Client) {
    let mut client = tls_client(port, config, Version::V5).unwrap();
    (client.login(login).reason, client)
}

/// Libraries write further user names beside the certificate of `device-7`, as for other services.
fn other_names_prove_nothing(config: impl Fn() -> ClientConfig, port: u16) {
    let (yes, no) = (ReasonCode::Success, ReasonCode::NotAuthorized);
    for (name, password) in [
        ("device-7", ""),
        ("device-8", ""),
        ("device-8", "any"),
        ("?SDK=PythonV2&Version=1.28.2", ""),
        ("hub.azure-devices.net/device-8/?api-version=2021-04-12", ""),
    ] {
        let login_with = Login::with("y", name, password);
        let (reason, mut client) = login(port, config(), login_with);
        assert_eq!(reason, yes, "{name}");
        let asked = ["dev/device-7/#", "any/device-7/#", "any/device-8/#"];
        assert_eq!(
            client.subscribe(&asked, QoS::AtMostOnce),
            [yes, yes, no],
            "{name}"
        );
    }
}

#[test]
fn s27_the_common_name_is_the_user_and_nothing_overrides_it() {
    let authority = Authority::new();
    let acl = authority.path("acl.toml");
    std::fs::write(&acl, "[[rule]]\nusers = [\"device-7\"]\nsubscribe = [\"dev/%u/#\"]\n[[rule]]\nusers = [\"*\"]\nsubscribe = [\"any/%u/#\"]").unwrap();
    let (tls, wss) = (free_port(), free_port());
    let ca = format!("client_ca = {:?}", authority.path("ca.pem"));
    let _broker = Broker::start(&format!(
        "{}{}[auth]\nacl_file = {acl:?}\nallow_anonymous = false\n",
        authority.listener("tls", tls, &ca),
        authority.listener("wss", wss, &ca)
    ));
    let config = |pair: &Pair| authority.client(Some(pair));
    let device = authority.device("device-7", 7);
    let (reason, mut client) = login(tls, config(&device), Login::new("x"));
    assert_eq!(reason, ReasonCode::Success);
    let asked = ["dev/device-7/#", "any/device-7/#", "dev/+/#"];
    let (yes, no) = (ReasonCode::Success, ReasonCode::NotAuthorized);
    assert_eq!(client.subscribe(&asked, QoS::AtMostOnce), [yes, yes, no]);
    other_names_prove_nothing(|| config(&device), tls);
    // A name is not truncated, converted to lower case or used as a pattern.
    for name in ["device-70", "DEVICE-7", "a/b", "+"] {
        let (reason, mut client) = login(tls, config(&authority.device(name, 8)), Login::new("z"));
        assert_eq!(reason, yes);
        let asked = ["dev/device-7/#", "any/b/#", "any/+/#", "any/a/b/#"];
        assert_eq!(client.subscribe(&asked, QoS::AtMostOnce), [no; 4], "{name}");
    }
    for name in ["device-7\0.evil", ""] {
        assert!(
            refusal(tls, config(&authority.device(name, 9))).contains("AccessDenied"),
            "{name:?}"
        );
    }
    // Only the configured field names the user.
    let two_names = authority.sign(|params| {
        params
            .distinguished_name
            .push(DnType::CommonName, "device-8");
        params.subject_alt_names = vec![
            SanType::DnsName("device-7".try_into().unwrap()),
            SanType::URI("device-7".try_into().unwrap()),
        ];
    });
    let (_, mut client) = login(tls, config(&two_names), Login::new("san"));
    let asked = ["dev/device-7/#", "any/device-7/#", "any/device-8/#"];
    assert_eq!(client.subscribe(&asked, QoS::AtMostOnce), [no, no, yes]);
    // Certificates that are self-signed, of another authority or expired, and a client without any.
    let own = Pair::self_signed("device-7");
    assert!(refusal(tls, config(&own)).contains("alert"));
    let stranger = Authority::new().device("device-7", 7);
    assert!(refusal(tls, config(&stranger)).contains("alert"));
    let old = authority.sign(|params| {
        params.not_after = date_time_ymd(2020, 1, 1);
        params
            .distinguished_name
            .push(DnType::CommonName, "device-7");
    });
    assert!(refusal(tls, config(&old)).contains("CertificateExpired"));
    assert!(refusal(tls, authority.client(None)).contains("CertificateRequired"));
    assert!(refusal(wss, authority.client(None)).contains("CertificateRequired"));
}

#[test]
fn s27_another_field_names_the_user_if_so_configured() {
    let authority = Authority::new();
    let tls = free_port();
    let more = format!(
        "client_ca = {:?}\nidentity = \"san_uri\"",
        authority.path("ca.pem")
    );
    let _broker = Broker::start(&format!(
        "{}[auth]\nbind_client_id = true\n",
        authority.listener("tls", tls, &more)
    ));
    let device = authority.sign(|params| {
        params
            .distinguished_name
            .push(DnType::CommonName, "another user");
        params.subject_alt_names = vec![SanType::URI("urn:dev:7".try_into().unwrap())];
    });
    let config = || authority.client(Some(&device));
    assert_eq!(
        login(tls, config(), Login::new("urn:dev:7")).0,
        ReasonCode::Success
    );
    assert_eq!(
        login(tls, config(), Login::new("another user")).0,
        ReasonCode::NotAuthorized
    );
    let without = authority.device("urn:dev:7", 1);
    assert!(refusal(tls, authority.client(Some(&without))).contains("AccessDenied"));
}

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
fn s28_only_tls_1_3_unless_1_2_is_configured_and_no_unencrypted_connections() {
    let authority = Authority::new();
    let (new, both) = (free_port(), free_port());
    let _broker = Broker::start(&format!(
        "{}{}",
        authority.listener("tls", new, ""),
        authority.listener("wss", both, "min_version = \"1.2\"")
    ));
    let old = || authority.client_of(None, &[&rustls::version::TLS12]);
    let refused = handshake(new, old()).unwrap_err().to_string();
    assert!(refused.contains("ProtocolVersion"), "{refused}");
    handshake(both, old()).unwrap();
    handshake(new, authority.client(None)).unwrap();
    let mut plain = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], new))).unwrap();
    plain
        .write_all(b"\x10\x0e\0\x04MQTT\x04\x02\0\x3c\0\x02me")
        .unwrap();
    plain.set_read_timeout(Some(WAIT)).unwrap();
    let mut answer = Vec::new();
    plain.read_to_end(&mut answer).unwrap();
    assert!(!answer.starts_with(&[0x20]), "no CONNACK: {answer:?}");
}

/// RFC 7301 §3.2.
#[test]
fn a_client_that_offers_other_protocols_only_is_refused_and_one_that_offers_none_is_welcome() {
    let authority = Authority::new();
    let (tls, wss) = (free_port(), free_port());
    let _broker = Broker::start(&format!(
        "{}{}",
        authority.listener("tls", tls, ""),
        authority.listener("wss", wss, "")
    ));
    let offering = |names: &[&str]| {
        let mut config = authority.client(None);
        config.alpn_protocols = names.iter().map(|name| name.as_bytes().to_vec()).collect();
        config
    };
    let chosen = |port, names: &[&str]| {
        let stream = handshake(port, offering(names)).map_err(|error| error.to_string())?;
        Ok::<_, String>(stream.conn.alpn_protocol().map(<[u8]>::to_vec))
    };
    assert_eq!(chosen(tls, &[]), Ok(None));
    assert_eq!(chosen(tls, &["h2", "mqtt"]), Ok(Some(b"mqtt".to_vec())));
    assert_eq!(
        chosen(tls, &["x-amzn-mqtt-ca"]),
        Ok(Some(b"x-amzn-mqtt-ca".to_vec()))
    );
    assert_eq!(
        chosen(wss, &["h2", "http/1.1"]),
        Ok(Some(b"http/1.1".to_vec()))
    );
    for (port, wrong) in [(tls, "http/1.1"), (wss, "h2")] {
        let refused = chosen(port, &[wrong]).unwrap_err();
        assert!(refused.contains("NoApplicationProtocol"), "{refused}");
    }
}

#[test]
fn behind_a_proxy_the_address_in_its_header_counts() {
    let port = free_port();
    let _broker = Broker::start(&format!(
        "[listeners.ws]\nbind = \"127.0.0.1:{port}\"\nproxy_protocol = true\n[limits]\nmax_connections_per_address = 1\n"
    ));
    let binary = |last: u8| {
        let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
        header.extend([192, 0, 2, last, 127, 0, 0, 1, 0xc0, 0, 0x22, 0xb3]);
        header
    };
    let text = |last: u8| {
        let line = format!("PROXY TCP4 192.0.2.{last} 127.0.0.1 49152 8883\r\n");
        line.into_bytes()
    };
    let arrive = |header: Vec<u8>| {
        let mut socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
        socket.set_nodelay(true).unwrap();
        // Byte by byte, and the end of the header together with the request.
        let (last, first) = header.split_last().unwrap();
        for byte in first {
            socket.write_all(&[*byte]).unwrap();
        }
        let request = upgrade_request("x", "mqtt", "");
        socket
            .write_all(&[&[*last], request.as_bytes()].concat())
            .unwrap();
        socket.set_read_timeout(Some(WAIT)).unwrap();
        let mut answer = [0; 12];
        let is_served = socket.read_exact(&mut answer).is_ok() && answer.ends_with(b"101");
        is_served.then_some(socket)
    };
    let connected = [arrive(binary(1)), arrive(text(2))];
    assert!(connected.iter().all(Option::is_some), "{connected:?}");
    for header in [text(1), binary(1), text(2), binary(2)] {
        assert!(
            arrive(header).is_none(),
            "its address has its one connection"
        );
    }
    assert!(arrive(text(3)).is_some());
    let mut bare = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
    bare.write_all(b"GET /mqtt HTTP/1.1\r\nHost: x\r\n\r\n")
        .unwrap();
    bare.set_read_timeout(Some(WAIT)).unwrap();
    assert!(
        !matches!(bare.read(&mut [0]), Ok(1..)),
        "a client without a header is not served"
    );
}
