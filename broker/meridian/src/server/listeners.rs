//! Reads the certificates of the listeners, and opens the listeners by their kind.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use meridian_api::HttpServer;
use meridian_auth::certificates::Certificates;
use meridian_auth::peer::ListenerKind;
use meridian_auth::tls::{ListenerTls, ListenerTlsError};
use meridian_base::descriptors;
use meridian_base::startup::Startup;
use meridian_config::{Config, ListenerConfig};
use meridian_core::broker::Broker;
use meridian_core::limits::LimitsConfig;
use meridian_gateways::ingest::{Coap, Dtls, DtlsFiles, Ingest, IngestOptions};
use meridian_gateways::listener::{
    AddressLimits, ConnectionLimits, Listener, ListenerTransport, SharedLimits,
};

/// The system has refused the address of a listener.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot listen on {address}: {source}; {}", .listener.name(), next_step(.source))]
pub struct ListenError {
    listener: ListenerKind,
    address: SocketAddr,
    source: io::Error,
}

impl ListenError {
    fn new(listener: &ListenerConfig, source: io::Error) -> Self {
        ListenError {
            listener: listener.kind,
            address: listener.bind,
            source,
        }
    }
}

/// Helps an operator whose address the system has refused.
fn next_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need the capability CAP_NET_BIND_SERVICE"
        }
        io::ErrorKind::AddrNotAvailable => "this machine does not have the address",
        _ => "is another broker running there?",
    }
}

/// The certificates and keys of the listeners, read from their files.
pub(super) struct ListenerKeys {
    pub(super) tls: Vec<(ListenerKind, Arc<ListenerTls>)>,
    pub(super) dtls: Option<Arc<Dtls>>,
}

impl ListenerKeys {
    /// Also returns all certificates of the node, with those of the cluster.
    pub(super) fn load(config: &Config) -> Result<(Self, Certificates), ListenerTlsError> {
        let mut keys = ListenerKeys {
            tls: Vec::new(),
            dtls: None,
        };
        let mut certificates = Certificates::default();
        for (listener, files) in config.listeners.secured() {
            let tls = Arc::new(ListenerTls::load(files.clone())?);
            certificates.add_listener(listener.kind.name(), Arc::clone(&tls));
            keys.tls.push((listener.kind, tls));
        }
        let cluster = config.cluster.options.as_ref();
        if let Some((cert, _, authority)) = cluster.and_then(|cluster| cluster.tls.as_ref()) {
            certificates.add_cluster(cert, authority)?;
        }
        if let Some(listener) = config.listeners.get(ListenerKind::SecureCoap) {
            let files = DtlsFiles {
                certificate: listener.tls.clone(),
                keys: listener.psk_file.clone(),
            };
            keys.dtls = Some(Arc::new(Dtls::load(files, keys.tls_of(listener))?));
        }
        Ok((keys, certificates))
    }

    fn tls_of(&self, listener: &ListenerConfig) -> Option<Arc<ListenerTls>> {
        let found = self.tls.iter().find(|(kind, _)| *kind == listener.kind);
        found.map(|(_, tls)| Arc::clone(tls))
    }
}

/// Starts the listener of the API, if there is one. It has no routes yet.
pub(super) async fn start_http(
    config: &Config,
    keys: &ListenerKeys,
    startup: &Arc<Startup>,
) -> Result<Option<HttpServer>, ListenError> {
    let Some(listener) = config.listeners.get(ListenerKind::Api) else {
        return Ok(None);
    };
    let started = HttpServer::start(listener.bind, keys.tls_of(listener), Arc::clone(startup));
    let server = started.await;
    (server.map(Some)).map_err(|source| ListenError::new(listener, source))
}

/// The limits that the listeners for clients share. The process may open `files_max` files.
pub(super) fn shared_limits(limits: &LimitsConfig, files_max: u64) -> SharedLimits {
    let max = limits.max_connections_per_address;
    let rate = limits.connection_rate_per_address;
    let of_address = |max, rate| AddressLimits { max, rate };
    let (connections, sessions) = (limits.max_connections, limits.max_sessions);
    SharedLimits::new(ConnectionLimits {
        total_max: descriptors::connections_max(connections, sessions, files_max),
        elsewhere: of_address(max.elsewhere, rate.elsewhere),
        loopback: of_address(max.loopback, rate.loopback),
    })
}

/// Opens the listeners for clients.
pub(super) fn start_for_clients(
    config: &Config,
    keys: &ListenerKeys,
    limits: &SharedLimits,
    broker: &Arc<Broker>,
) -> Result<Vec<(ListenerKind, Listener)>, ListenError> {
    let (limits, broker) = (|| limits.clone(), || Arc::clone(broker));
    // Both listeners for CoAP share it.
    let mut shared_coap = None;
    let mut coap = || Arc::clone(shared_coap.get_or_insert_with(|| Arc::new(Coap::new(broker()))));
    let mut listeners = Vec::new();
    for listener in config.listeners.for_clients() {
        let (bind, proxied) = (listener.bind, listener.proxy_protocol);
        let over_tcp = |transport| Listener::start(bind, transport, proxied, limits(), broker());
        let tls = || (keys.tls_of(listener)).expect("the configuration requires a certificate");
        let origins = || Arc::new(listener.allowed_origins.clone());
        let started = match listener.kind {
            ListenerKind::Tcp => over_tcp(ListenerTransport::Tcp),
            ListenerKind::Tls => over_tcp(ListenerTransport::Tls(tls())),
            ListenerKind::WebSocket => over_tcp(ListenerTransport::WebSocket(origins())),
            ListenerKind::SecureWebSocket => {
                over_tcp(ListenerTransport::SecureWebSocket(tls(), origins()))
            }
            ListenerKind::HttpIngest => {
                let regions = config.regions_at(listener).clone();
                let ingest = Arc::new(Ingest::new(&IngestOptions { regions }, broker()));
                over_tcp(ListenerTransport::HttpIngest(keys.tls_of(listener), ingest))
            }
            ListenerKind::Quic => Listener::start_quic(bind, tls(), limits(), broker()),
            ListenerKind::Coap => Listener::start_coap(bind, None, limits(), coap()),
            ListenerKind::SecureCoap => {
                Listener::start_coap(bind, keys.dtls.clone(), limits(), coap())
            }
            ListenerKind::Api => continue,
        };
        let started = started.map_err(|source| ListenError::new(listener, source))?;
        listeners.push((listener.kind, started));
    }
    Ok(listeners)
}
