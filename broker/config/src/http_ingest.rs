//! `[listeners.http_ingest]`: the listener for devices over HTTP.

use std::net::SocketAddr;
use std::path::Path;

use meridian_settings::Reader;

use super::geo::read_device_regions;
use super::listeners::{PlainListener, TLS_KEYS, TlsListener, read_plain, read_secured};
use meridian_core::geo::DeviceRegions;
use meridian_gateways::ingest::IngestOptions;

/// Its name below `listeners`.
pub(super) const NAME: &str = "http_ingest";
/// Its default port.
const PORT: u16 = 8085;

/// `[listeners.http_ingest]`: HTTP/1.1 and HTTP/2 for devices.
#[derive(Debug, Clone)]
pub struct HttpIngest {
    /// The address, and the certificate if there is one.
    pub socket: IngestSocket,
    /// - `region`: the region of devices whose app names none. Default `geo.region`, or else
    ///   `default`.
    /// - `regions`: regions by device id, such as `"bus-*" = "hel"`. The longest pattern that
    ///   matches counts. Default `geo.regions`.
    pub options: IngestOptions,
}

/// The address of the listener, with or without TLS.
#[derive(Debug, Clone)]
pub enum IngestSocket {
    /// HTTP.
    Plain(PlainListener),
    /// HTTPS.
    Secured(TlsListener),
}

impl IngestSocket {
    /// Address and port.
    #[must_use]
    pub fn bind(&self) -> SocketAddr {
        match self {
            IngestSocket::Plain(plain) => plain.bind,
            IngestSocket::Secured(secured) => secured.bind,
        }
    }

    /// Whether each connection begins with a PROXY header.
    #[must_use]
    pub fn proxy_protocol(&self) -> bool {
        match self {
            IngestSocket::Plain(plain) => plain.proxy_protocol,
            IngestSocket::Secured(secured) => secured.proxy_protocol,
        }
    }

    /// The listener with its certificate, if it has one.
    #[must_use]
    pub fn tls(&self) -> Option<&TlsListener> {
        match self {
            IngestSocket::Plain(_) => None,
            IngestSocket::Secured(secured) => Some(secured),
        }
    }
}

/// `regions`: those in `[geo]`, if there are any.
pub(super) fn read(
    reader: &mut Reader,
    base: &Path,
    regions: Option<&DeviceRegions>,
) -> Option<HttpIngest> {
    let is_given = |key: &&str| reader.is_given(&format!("listeners.{NAME}.{key}"));
    let is_secured = TLS_KEYS.iter().any(is_given);
    let socket = if is_secured {
        IngestSocket::Secured(read_secured(reader, base, NAME, PORT)?)
    } else {
        IngestSocket::Plain(read_plain(reader, NAME, PORT)?)
    };
    let own = read_device_regions(reader, &format!("listeners.{NAME}"));
    let regions = own.or_else(|| regions.cloned()).unwrap_or_default();
    Some(HttpIngest {
        socket,
        options: IngestOptions { regions },
    })
}
