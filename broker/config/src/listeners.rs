//! `[listeners]`: the addresses for clients, and the certificates of these addresses.

use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_auth::peer::ListenerKind::{
    self, Api, Coap, HttpIngest, Quic, SecureCoap, SecureWebSocket, Tcp, Tls, WebSocket,
};
use meridian_auth::tls::{IdentityField, ListenerTlsFiles};
use meridian_core::geo::DeviceRegions;
use meridian_gateways::listener::AllowedOrigins;
use meridian_settings::{Key, SettingsReader, keys};

use crate::address::{host_port_mistake, read_bind};
use crate::geo::RegionKeys;

/// The listeners of a configuration without `[listeners]`.
pub(super) const DEFAULT_LISTENERS: [ListenerKind; 3] = [Tcp, WebSocket, Api];

fn default_port(kind: ListenerKind) -> u16 {
    match kind {
        Tcp => 1883,
        WebSocket => 8083,
        Tls => 8883,
        SecureWebSocket => 8084,
        Quic => 14567,
        HttpIngest => 8085,
        Coap => 5683,
        SecureCoap => 5684,
        Api => 18083,
    }
}

keys! {
    /// `[listeners.KIND]`
    #[derive(Debug, Clone)]
    pub struct ListenerConfig(listener: ListenerKind) {
        /// Its kind.
        kind: ListenerKind = Key::composed(|_, _| listener),
        /// The address and the port on which it listens.
        bind: SocketAddr =
            Key::parsed("`IP:port`", read_bind).or(format!("127.0.0.1:{}", default_port(kind))),
        /// Its address for clients, which other nodes may tell them.
        advertise: Option<String> = Key::parsed("`host:port`", advertised_address)
            .only_if(matches!(kind, Tcp | WebSocket | Tls | SecureWebSocket | Quic)),
        /// Each connection begins with a PROXY header of version 1 or 2, which a load balancer
        /// writes before any handshake. The address in it counts as the client's.
        proxy_protocol: bool =
            Key::boolean().or(false).only_if(kind != Api && !kind.has_datagrams()),
        /// Web pages, `https://host` each, or `*`. For `ws` and `wss`: those that may connect
        /// without credentials, beside pages of this machine and clients that are no web page. For
        /// `http`: those that may call the API from their own origin (CORS).
        allowed_origins: AllowedOrigins = Key::list("origins", &[])
            .collected(AllowedOrigins::add)
            .only_if(matches!(kind, WebSocket | SecureWebSocket | Api)),
        /// Its certificate, if it has one.
        tls: Option<ListenerTlsFiles> = Key::composed(|reader, section| read_tls(reader, section, kind))
            .only_if(!matches!(kind, Tcp | WebSocket | Coap)),
        /// The keys of devices, a line `USER:KEY` each, with the key in hexadecimal. The listener
        /// needs this file, a certificate, or both.
        psk_file: Option<PathBuf> = Key::path().only_if(kind == SecureCoap),
        /// The regions of devices, if they differ from those in `[geo]`.
        regions: Option<DeviceRegions> = Key::composed(|reader, section| {
            RegionKeys::read(reader, section, "`geo.region`", "`geo.regions`").given()
        })
        .only_if(kind == HttpIngest),
    }
}

keys! {
    /// The keys of a listener that may have a certificate.
    struct CertificateKeys(kind: ListenerKind) {
        /// PEM; the chain of certificates, leaf first. `tls`, `wss` and `quic` require it.
        cert: Option<PathBuf> = Key::path(),
        /// PEM; the private key.
        key: Option<PathBuf> = Key::path(),
        /// PEM; with it, clients need a certificate of this authority, except devices with a key of
        /// `psk_file`.
        client_ca: Option<PathBuf> = Key::path(),
        /// PEM; revoked client certificates.
        client_crl: Option<PathBuf> = Key::path(),
        /// The field of a client certificate that names the user.
        identity: IdentityField =
            Key::parsed("`cn`, `san_dns`, `san_uri`, `off`", IdentityField::named).or("cn"),
        /// The oldest version of TLS that it accepts.
        min_version: String =
            Key::parsed("`1.3`, `1.2`", tls_version).or("1.3").only_if(kind != SecureCoap),
    }
}

impl ListenerConfig {
    /// The path of its section.
    #[must_use]
    pub fn section(&self) -> String {
        section_of(self.kind)
    }

    /// Whether clients of other machines can reach it. A proxy on this machine forwards clients
    /// from anywhere.
    pub(super) fn is_open(&self) -> bool {
        !self.bind.ip().is_loopback() || self.proxy_protocol
    }
}

/// The listeners of a node, in the order of [`ListenerKind::ALL`].
#[derive(Debug, Clone)]
pub struct Listeners(Vec<ListenerConfig>);

impl Listeners {
    pub(super) fn read(reader: &mut SettingsReader) -> Self {
        let mut listeners = Vec::new();
        for kind in ListenerKind::ALL {
            let section = section_of(kind);
            let is_default = !reader.has_section("listeners") && DEFAULT_LISTENERS.contains(&kind);
            if is_default || reader.has_section(&section) {
                let listener = ListenerConfig::read(reader, &section, kind);
                check(reader, &listener);
                listeners.push(listener);
            } else {
                reader.suggest(|reader| ListenerConfig::read(reader, &section, kind));
            }
        }
        Listeners(listeners)
    }

    /// The listener of `kind`, if the node has one.
    #[must_use]
    pub fn get(&self, kind: ListenerKind) -> Option<&ListenerConfig> {
        self.0.iter().find(|listener| listener.kind == kind)
    }

    /// All listeners except that of the API.
    pub fn for_clients(&self) -> impl Iterator<Item = &ListenerConfig> {
        self.0.iter().filter(|listener| listener.kind != Api)
    }

    /// The listeners with a certificate, and their files.
    pub fn secured(&self) -> impl Iterator<Item = (&ListenerConfig, &ListenerTlsFiles)> {
        let listeners = self.0.iter();
        listeners.filter_map(|listener| Some((listener, listener.tls.as_ref()?)))
    }
}

fn section_of(kind: ListenerKind) -> String {
    format!("listeners.{}", kind.name())
}

fn check(reader: &mut SettingsReader, listener: &ListenerConfig) {
    let section = listener.section();
    let detail = match listener.kind {
        Api => "is not supported for the HTTP API: remove the key",
        Quic => "is not supported: PROXY headers precede TCP connections only",
        SecureCoap if listener.tls.is_none() && listener.psk_file.is_none() => {
            let detail = "needs the keys of devices (psk_file), or a certificate (cert and key)";
            return reader.mistake(&section, detail.to_owned());
        }
        _ => return,
    };
    // Read only if it is given, to say more than that the key is unknown.
    let key = format!("{section}.proxy_protocol");
    if reader.is_given(&key) && reader.boolean(&key, false) {
        reader.mistake(&key, detail.to_owned());
    }
}

fn read_tls(
    reader: &mut SettingsReader,
    section: &str,
    kind: ListenerKind,
) -> Option<ListenerTlsFiles> {
    let keys = CertificateKeys::read(reader, section, kind);
    let is_given = |name: &str| reader.is_given(&format!("{section}.{name}"));
    let has_files = ["cert", "key", "client_ca", "client_crl"].map(is_given);
    let has_options = is_given("identity") || is_given("min_version");
    let is_secured = match kind {
        Tls | SecureWebSocket | Quic => true,
        SecureCoap => has_files.contains(&true),
        _ => has_files.contains(&true) || has_options,
    };
    if !is_secured {
        return None;
    }
    for key in ["cert", "key"].map(|name| format!("{section}.{name}")) {
        if !reader.is_given(&key) {
            let detail = "is missing: TLS requires the path of a PEM file";
            reader.mistake(&key, detail.to_owned());
        }
    }
    if keys.client_crl.is_some() && keys.client_ca.is_none() {
        let key = format!("{section}.client_crl");
        reader.mistake(&key, "requires client_ca".to_owned());
    }
    Some(ListenerTlsFiles {
        cert: keys.cert.unwrap_or_default(),
        key: keys.key.unwrap_or_default(),
        client_ca: keys.client_ca,
        client_crl: keys.client_crl,
        identity: keys.identity,
        tls12: keys.min_version == "1.2" || kind == SecureCoap,
        listener: kind,
    })
}

fn tls_version(text: &str) -> Result<String, String> {
    match text {
        "1.3" | "1.2" => Ok(text.to_owned()),
        _ => Err(format!(
            "unsupported TLS version `{text}`: write 1.3 or 1.2"
        )),
    }
}

/// A name or a number, and a port, as in a Server Reference (5.0 §4.11).
fn advertised_address(text: &str) -> Result<String, String> {
    host_port_mistake(text, "mqtt-1.example.com:1883").map_or_else(|| Ok(text.to_owned()), Err)
}
