//! Devices over HTTP/1.1 and HTTP/2: messages and fixes, also in the formats of common tracking
//! apps. Devices over CoAP are in `coap`, and use the same login and publisher.
//!
//! `listener ─► **connection ─► login ─► format ─► publisher** ─► the log`. A request is one
//! publication at QoS 1: status 200 means what PUBACK means. Users, access rules and limits are
//! those of MQTT. `backend` is the only part that knows the rest of the broker.

mod backend;
mod body;
mod coap;
mod connection;
mod deadline;
mod fix;
mod home_assistant;
mod login;
mod native;
mod opengts;
mod osmand;
mod overland;
mod owntracks;
mod publisher;
mod routes;
mod sender;
mod traccar;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use backend::IngestBackend;
pub use coap::{Coap, Dtls, DtlsFiles};
pub(crate) use coap::{Greeting, Wire, serve as serve_coap};
pub(crate) use connection::serve;
use deadline::Deadlines;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use meridian_core::broker::Broker;
use meridian_core::geo::DeviceRegions;
use meridian_thread_safe::ThreadSafe;
use publisher::IngestPublisher;

/// How soon a client should send a message again that the broker could not take.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Options of the listener.
#[derive(Debug, Clone)]
pub struct IngestOptions {
    /// The regions of devices whose apps name none.
    pub regions: DeviceRegions,
}

/// Serves the connections of the listener.
#[derive(ThreadSafe)]
pub struct Ingest {
    router: Router,
    http: auto::Builder<TokioExecutor>,
    deadlines: Deadlines,
}

impl Ingest {
    /// Publishes to `broker`.
    #[must_use]
    pub fn new(options: &IngestOptions, broker: Arc<Broker>) -> Self {
        let backend = IngestBackend::new(broker);
        let deadlines = Deadlines {
            head: backend.connect_timeout(),
            // An MQTT client may be silent for one and a half times its keep alive [MQTT-3.1.2-22].
            idle: backend.keep_alive_max() + backend.keep_alive_max() / 2,
        };
        Ingest {
            router: routes::router(Arc::new(IngestPublisher::new(
                backend,
                options.regions.clone(),
            ))),
            http: connection::builder(),
            deadlines,
        }
    }
}
