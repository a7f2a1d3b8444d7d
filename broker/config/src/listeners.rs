//! `[listeners]`: the addresses for clients, and the certificates of these addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use meridian_settings::Reader;

use super::address::{host_port_mistake, read_bind};
use super::coap::{self, CoapListeners};
use super::http_ingest::{self, HttpIngest};
use super::is_loopback;
use meridian_auth::tls::{AlpnProtocol, IdentityField, TlsFiles};
use meridian_core::geo::DeviceRegions;
use meridian_gateways::listener::AllowedOrigins;

/// The name of the listener for the API below `listeners`.
pub const API: &str = "http";
const API_PORT: u16 = 18083;
/// The keys of a listener with a certificate, except `bind` and `proxy_protocol`.
pub(super) const TLS_KEYS: [&str; 6] = [
    "cert",
    "key",
    "client_ca",
    "client_crl",
    "identity",
    "min_version",
];

/// `[listeners]`: addresses for clients. Without the section: TCP, WebSocket and HTTP on loopback.
#[derive(Debug, Clone, Default)]
pub struct Listeners {
    /// MQTT over TCP.
    pub tcp: Option<PlainListener>,
    /// MQTT over TLS.
    pub tls: Option<TlsListener>,
    /// MQTT over WebSocket, on any path.
    pub ws: Option<PlainListener>,
    /// MQTT over WebSocket over TLS.
    pub wss: Option<TlsListener>,
    /// MQTT over QUIC.
    pub quic: Option<TlsListener>,
    /// Address of the HTTP API and the dashboard.
    pub http: Option<SocketAddr>,
    /// The same listener with its certificate, if it has one.
    pub http_tls: Option<TlsListener>,
    /// HTTP for devices.
    pub http_ingest: Option<HttpIngest>,
    /// CoAP for devices.
    pub coap: CoapListeners,
    /// `advertise`: the address of an MQTT listener for clients, `host:port`, which other nodes may
    /// tell them. Default none.
    pub advertised: BTreeMap<&'static str, String>,
    /// `allowed_origins`: for `ws` and `wss`, the web pages that may connect without credentials,
    /// `https://host` each, or `*`. Pages of this machine are always allowed, and so are clients
    /// that are no web page. Default none.
    pub allowed_origins: BTreeMap<&'static str, AllowedOrigins>,
}

impl Listeners {
    /// Whether no client of another machine can reach a listener.
    pub(super) fn are_private(&self) -> bool {
        let plain = |plain: PlainListener| (plain.bind, plain.proxy_protocol);
        let secured = |tls: &TlsListener| (tls.bind, tls.proxy_protocol);
        let ingest = |ingest: &HttpIngest| (ingest.socket.bind(), ingest.socket.proxy_protocol());
        [
            self.tcp.map(plain),
            self.ws.map(plain),
            self.tls.as_ref().map(secured),
            self.wss.as_ref().map(secured),
            self.quic.as_ref().map(secured),
            self.http_ingest.as_ref().map(ingest),
        ]
        .into_iter()
        .flatten()
        .chain(self.coap.addresses().map(|(_, bind)| (bind, false)))
        // A proxy on this machine forwards clients from anywhere.
        .all(|(bind, proxied)| is_loopback(bind.ip()) && !proxied)
    }

    /// The listeners with a certificate, by name, with the protocol inside TLS.
    pub fn secured(&self) -> impl Iterator<Item = (&'static str, &TlsListener, AlpnProtocol)> {
        let ingest = self.http_ingest.as_ref();
        [
            ("tls", self.tls.as_ref(), AlpnProtocol::Mqtt),
            ("wss", self.wss.as_ref(), AlpnProtocol::WebSocket),
            ("quic", self.quic.as_ref(), AlpnProtocol::Mqtt),
            (API, self.http_tls.as_ref(), AlpnProtocol::Http1),
            (
                http_ingest::NAME,
                ingest.and_then(|ingest| ingest.socket.tls()),
                AlpnProtocol::Http,
            ),
            (coap::SECURED, self.coap.certificate(), AlpnProtocol::Coap),
        ]
        .into_iter()
        .filter_map(|(name, listener, protocol)| Some((name, listener?, protocol)))
    }
}

/// `[listeners.tcp]`, `[listeners.ws]`: a listener without a certificate.
#[derive(Debug, Clone, Copy)]
pub struct PlainListener {
    /// `bind`: address and port, such as `0.0.0.0:1883`.
    pub bind: SocketAddr,
    /// `proxy_protocol`: each connection begins with a PROXY header of version 1 or 2, which a load
    /// balancer writes; the address in it counts as the client's. Default false.
    pub proxy_protocol: bool,
}

/// `[listeners.tls]`, `[listeners.wss]`, `[listeners.quic]`: a listener with a certificate.
/// `[listeners.http]` and `[listeners.http_ingest]` may have one.
#[derive(Debug, Clone)]
pub struct TlsListener {
    /// `bind`: address and port, such as `0.0.0.0:8883`.
    pub bind: SocketAddr,
    /// `cert`: PEM; the chain of certificates, leaf first. Only `http` and `http_ingest` work
    /// without one.
    pub cert: PathBuf,
    /// `key`: PEM; the private key.
    pub key: PathBuf,
    /// `client_ca`: PEM; with it, client certificates are required. Default none.
    pub client_ca: Option<PathBuf>,
    /// `client_crl`: PEM; revoked client certificates. Default none.
    pub client_crl: Option<PathBuf>,
    /// `identity`: the field of a client certificate that names the user: `cn`, `san_dns`,
    /// `san_uri` or `off`. Default cn.
    pub identity: IdentityField,
    /// `min_version`: `1.3` or `1.2`. Default 1.3.
    pub tls12: bool,
    /// `proxy_protocol`, before the handshake. Not for `http` and `quic`. Default false.
    pub proxy_protocol: bool,
}

impl TlsListener {
    /// The certificate files, with the protocol that is used inside TLS.
    #[must_use]
    pub fn files(&self, protocol: AlpnProtocol) -> TlsFiles {
        TlsFiles {
            cert: self.cert.clone(),
            key: self.key.clone(),
            client_ca: self.client_ca.clone(),
            client_crl: self.client_crl.clone(),
            identity: self.identity,
            tls12: self.tls12,
            protocol,
        }
    }
}

/// `regions`: the regions of devices in `[geo]`, if there are any.
pub(super) fn read(reader: &mut Reader, base: &Path, regions: Option<&DeviceRegions>) -> Listeners {
    suggest_all(reader);
    if !reader.has_section("listeners") {
        return defaults();
    }
    let http = read_api(reader, base);
    Listeners {
        advertised: read_advertised(reader),
        allowed_origins: read_allowed_origins(reader),
        tcp: read_plain(reader, "tcp", 1883),
        tls: read_secured(reader, base, "tls", 8883),
        ws: read_plain(reader, "ws", 8083),
        wss: read_secured(reader, base, "wss", 8084),
        quic: read_quic(reader, base),
        http: http.as_ref().map(|(bind, _)| *bind),
        http_tls: http.and_then(|(_, tls)| tls),
        http_ingest: http_ingest::read(reader, base, regions),
        coap: coap::read(reader, base),
    }
}

/// Lets mistakes in the name of a listener suggest the right one, which is absent then.
fn suggest_all(reader: &mut Reader) {
    for name in ["tcp", "ws", "coap", coap::SECURED] {
        reader.suggest(format!("listeners.{name}.bind"));
    }
    for name in ["tls", "wss", "quic", API, http_ingest::NAME] {
        for key in TLS_KEYS.into_iter().chain(["bind"]) {
            reader.suggest(format!("listeners.{name}.{key}"));
        }
    }
}

/// Reads the listener of the API, which has TLS if it has a certificate.
fn read_api(reader: &mut Reader, base: &Path) -> Option<(SocketAddr, Option<TlsListener>)> {
    let section = format!("listeners.{API}");
    if !reader.has_section(&section) {
        return None;
    }
    let mut keys = TLS_KEYS.iter();
    if !keys.any(|key| reader.is_given(&format!("{section}.{key}"))) {
        return Some((bind(reader, &section, API_PORT), None));
    }
    let listener = read_secured(reader, base, API, API_PORT)?;
    if listener.proxy_protocol {
        let detail = "is not supported for the HTTP API: remove the key";
        reader.mistake(&format!("{section}.proxy_protocol"), detail.to_owned());
    }
    Some((listener.bind, Some(listener)))
}

/// The listeners of a configuration without `[listeners]`.
fn defaults() -> Listeners {
    let plain = |port| PlainListener {
        bind: on_loopback(port),
        proxy_protocol: false,
    };
    Listeners {
        tcp: Some(plain(1883)),
        ws: Some(plain(8083)),
        http: Some(on_loopback(API_PORT)),
        ..Listeners::default()
    }
}

pub(super) fn read_plain(reader: &mut Reader, name: &str, port: u16) -> Option<PlainListener> {
    let section = format!("listeners.{name}");
    reader.has_section(&section).then(|| PlainListener {
        bind: bind(reader, &section, port),
        proxy_protocol: reader.boolean(&format!("{section}.proxy_protocol"), false),
    })
}

pub(super) fn read_secured(
    reader: &mut Reader,
    base: &Path,
    name: &str,
    port: u16,
) -> Option<TlsListener> {
    let section = format!("listeners.{name}");
    if !reader.has_section(&section) {
        return None;
    }
    let files = read_files(reader, base, &section, true);
    let tls12 = reader.parsed(&format!("{section}.min_version"), |text| match text {
        "1.3" => Ok(false),
        "1.2" => Ok(true),
        other => Err(format!(
            "unsupported TLS version `{other}`: write 1.3 or 1.2"
        )),
    });
    Some(TlsListener {
        bind: bind(reader, &section, port),
        tls12: tls12.unwrap_or(false),
        proxy_protocol: reader.boolean(&format!("{section}.proxy_protocol"), false),
        ..files
    })
}

/// Reads the certificate of a listener, and the authority of its clients. `is_needed`: whether
/// there must be a certificate.
pub(super) fn read_files(
    reader: &mut Reader,
    base: &Path,
    section: &str,
    is_needed: bool,
) -> TlsListener {
    let mut file = |key: &str, is_needed: bool| {
        let key = format!("{section}.{key}");
        if is_needed && !reader.is_given(&key) {
            reader.mistake(
                &key,
                "is missing: TLS requires the path of a PEM file".into(),
            );
        }
        reader.path(&key, base)
    };
    let (cert, key, client_ca, client_crl) = (
        file("cert", is_needed),
        file("key", is_needed),
        file("client_ca", false),
        file("client_crl", false),
    );
    if client_crl.is_some() && client_ca.is_none() {
        reader.mistake(
            &format!("{section}.client_crl"),
            "requires client_ca".into(),
        );
    }
    let identity = reader.parsed(&format!("{section}.identity"), IdentityField::named);
    TlsListener {
        bind: on_loopback(0),
        cert: cert.unwrap_or_default(),
        key: key.unwrap_or_default(),
        client_ca,
        client_crl,
        identity: identity.unwrap_or(IdentityField::CommonName),
        tls12: false,
        proxy_protocol: false,
    }
}

fn read_quic(reader: &mut Reader, base: &Path) -> Option<TlsListener> {
    let quic = read_secured(reader, base, "quic", 14567)?;
    if quic.proxy_protocol {
        let detail = "is not supported: PROXY headers precede TCP connections only";
        reader.mistake("listeners.quic.proxy_protocol", detail.into());
    }
    Some(quic)
}

fn read_advertised(reader: &mut Reader) -> BTreeMap<&'static str, String> {
    let mut advertised = BTreeMap::new();
    for name in ["tcp", "tls", "ws", "wss", "quic"] {
        let section = format!("listeners.{name}");
        let address = reader
            .has_section(&section)
            .then(|| reader.parsed(&format!("{section}.advertise"), advertised_address));
        if let Some(address) = address.flatten() {
            advertised.insert(name, address);
        }
    }
    advertised
}

/// A name or a number, and a port, as in a Server Reference (5.0 §4.11).
fn advertised_address(text: &str) -> Result<String, String> {
    match host_port_mistake(text, "mqtt-1.example.com:1883") {
        None => Ok(text.to_owned()),
        Some(mistake) => Err(mistake),
    }
}

fn read_allowed_origins(reader: &mut Reader) -> BTreeMap<&'static str, AllowedOrigins> {
    let mut allowed_origins = BTreeMap::new();
    for name in ["ws", "wss"] {
        if reader.has_section(&format!("listeners.{name}")) {
            allowed_origins.insert(name, read_origins(reader, name));
        }
    }
    allowed_origins
}

fn read_origins(reader: &mut Reader, listener: &str) -> AllowedOrigins {
    let key = format!("listeners.{listener}.allowed_origins");
    let mut origins = AllowedOrigins::default();
    for (at, origin) in reader.text_list(&key, &[]).iter().enumerate() {
        if let Err(detail) = origins.add(origin) {
            reader.mistake(&format!("{key}[{at}]"), detail);
        }
    }
    origins
}

/// Reads the address of a listener. Default: `port` on loopback.
pub(super) fn bind(reader: &mut Reader, section: &str, port: u16) -> SocketAddr {
    reader
        .parsed(&format!("{section}.bind"), read_bind)
        .unwrap_or_else(|| on_loopback(port))
}

fn on_loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}
