//! TLS: the certificates, versions and protocols with which clients may connect.

mod changes;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use rcgen::{DnType, SanType, date_time_ymd};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::support::client::{Client, Login, WAIT};
use crate::support::websocket::upgrade_request;
use crate::support::{Authority, Broker, Pair, free_port};

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

pub(crate) fn handshake(port: u16, config: ClientConfig) -> std::io::Result<TlsStream> {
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
