//! `[listeners.coap]` and `[listeners.coaps]`: the listeners for devices over CoAP.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use meridian_settings::Reader;

use super::listeners::{TlsListener, bind, read_files};
use meridian_auth::tls::AlpnProtocol;
use meridian_gateways::ingest::DtlsFiles;

/// Its name below `listeners`.
pub(super) const SECURED: &str = "coaps";

/// The listeners for devices over CoAP.
#[derive(Debug, Clone, Default)]
pub struct CoapListeners {
    /// CoAP over UDP.
    pub plain: Option<PlainCoap>,
    /// CoAP over DTLS.
    pub secured: Option<SecuredCoap>,
}

/// `[listeners.coap]`: CoAP over UDP, for devices. Passwords are not encrypted.
#[derive(Debug, Clone, Copy)]
pub struct PlainCoap {
    /// `bind`: address and UDP port, such as `0.0.0.0:5683`.
    pub bind: SocketAddr,
}

/// `[listeners.coaps]`: CoAP over DTLS 1.2, for devices. It needs `psk_file`, a certificate, or
/// both.
#[derive(Debug, Clone)]
pub struct SecuredCoap {
    /// `bind`: address and UDP port, such as `0.0.0.0:5684`.
    pub bind: SocketAddr,
    /// - `cert`: PEM; the chain of certificates, leaf first. Default none: then all devices need a
    ///   key of `psk_file`.
    /// - `key`: PEM; the private key.
    /// - `client_ca`: PEM; with it, devices without a key of `psk_file` need a certificate. Default
    ///   none.
    /// - `client_crl`: PEM; revoked client certificates. Default none.
    /// - `identity`: the field of a client certificate that names the user: `cn`, `san_dns`,
    ///   `san_uri` or `off`. Default cn.
    pub certificate: Option<TlsListener>,
    /// `psk_file`: the keys of devices, a line `USER:KEY` each, with the key in hexadecimal.
    /// Default none.
    pub psk_file: Option<PathBuf>,
}

impl SecuredCoap {
    /// The files of the listener.
    #[must_use]
    pub fn files(&self) -> DtlsFiles {
        let certificate = self.certificate.as_ref();
        DtlsFiles {
            certificate: certificate.map(|certificate| certificate.files(AlpnProtocol::Coap)),
            keys: self.psk_file.clone(),
        }
    }
}

impl CoapListeners {
    /// The addresses, by the name of the listener.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let plain = self.plain.map(|plain| ("coap", plain.bind));
        let secured = self.secured.as_ref();
        let secured = secured.map(|secured| (SECURED, secured.bind));
        plain.into_iter().chain(secured)
    }

    /// The certificate of the listener with DTLS.
    pub(super) fn certificate(&self) -> Option<&TlsListener> {
        self.secured.as_ref()?.certificate.as_ref()
    }
}

pub(super) fn read(reader: &mut Reader, base: &Path) -> CoapListeners {
    let plain = reader.has_section("listeners.coap").then(|| PlainCoap {
        bind: bind(reader, "listeners.coap", 5683),
    });
    let secured = reader.has_section("listeners.coaps");
    CoapListeners {
        plain,
        secured: secured.then(|| read_secured(reader, base)),
    }
}

fn read_secured(reader: &mut Reader, base: &Path) -> SecuredCoap {
    let section = "listeners.coaps";
    let bind = bind(reader, section, 5684);
    let psk_file = reader.path(&format!("{section}.psk_file"), base);
    let keys = ["cert", "key", "client_ca", "client_crl"];
    let is_given = |key: &&str| reader.is_given(&format!("{section}.{key}"));
    let has_certificate = keys.iter().any(is_given);
    if !has_certificate && psk_file.is_none() {
        reader.mistake(
            section,
            "needs the keys of devices (psk_file), or a certificate (cert and key)".into(),
        );
    }
    let files = read_files(reader, base, section, has_certificate);
    SecuredCoap {
        bind,
        certificate: has_certificate.then_some(TlsListener {
            bind,
            tls12: true,
            proxy_protocol: false,
            ..files
        }),
        psk_file,
    }
}
