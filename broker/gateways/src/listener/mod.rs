//! Turns sockets into byte streams: TCP, TLS, WebSocket and QUIC. `datagrams` serves those without
//! streams.
//!
//! `socket ─► **listener** ─► connection`, or `ingest` for HTTP. Each socket needs a slot. A
//! handshake needs a turn once its first byte has come, and has a time limit. A client that does
//! not finish its handshake therefore keeps no other client out, and delays neither other clients
//! nor the shutdown.

mod accept_queue;
mod connection_slots;
mod datagrams;
mod handshakes;
mod origins;
mod proxy;
mod quic;
mod rejected;
mod shortage;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use accept_queue::{AcceptQueue, BACKLOG, give_way};
use connection_slots::ConnectionSlot;
pub use connection_slots::{AddressLimits, ConnectionLimits, ConnectionSlots, LimitReached};
use handshakes::Handshakes;
use meridian_auth::peer::{AddressGroup, ClientOrigin, ListenerKind};
use meridian_auth::tls::{CertificateCheck, ListenerTls, RecordSocket};
use meridian_base::client_trace::TracedClient;
use meridian_core::broker::Broker;
use meridian_mqtt::text::Text;
pub use origins::{AllowedOrigins, is_loopback_name};
use rejected::RejectedClients;
use shortage::{SpareDescriptor, WithoutDescriptor};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::server::TlsStream;

use crate::connection::{self, NothingSent};
use crate::ingest::{self, Ingest};

/// Time limit from the accepted socket to the beginning of MQTT. See [`handshake_deadline`].
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after the kernel has refused to accept a connection, for example because no descriptor is
/// free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Silence after which the kernel probes the peer. Clients may have no keep alive, and a dead peer
/// must not hold its connection all the same.
const PROBE_DELAY: Duration = Duration::from_secs(60);
/// Interval between two probes without an answer.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Probes without an answer, after which the connection is over.
const PROBES_MAX: u32 = 4;

/// The protocols below MQTT.
#[derive(Clone)]
pub enum ListenerTransport {
    /// Nothing: plain TCP.
    Tcp,
    /// TLS.
    Tls(Arc<ListenerTls>),
    /// WebSocket, with the origins of allowed web pages.
    WebSocket(Arc<AllowedOrigins>),
    /// WebSocket over TLS.
    SecureWebSocket(Arc<ListenerTls>, Arc<AllowedOrigins>),
    /// HTTP for devices, with or without TLS.
    HttpIngest(Option<Arc<ListenerTls>>, Arc<Ingest>),
}

impl ListenerTransport {
    fn kind(&self) -> ListenerKind {
        match self {
            ListenerTransport::Tcp => ListenerKind::Tcp,
            ListenerTransport::Tls(_) => ListenerKind::Tls,
            ListenerTransport::WebSocket(_) => ListenerKind::WebSocket,
            ListenerTransport::SecureWebSocket(..) => ListenerKind::SecureWebSocket,
            ListenerTransport::HttpIngest(..) => ListenerKind::HttpIngest,
        }
    }
}

/// Limits that all listeners of a node share.
#[derive(Clone)]
pub struct SharedLimits {
    slots: Arc<ConnectionSlots>,
    handshakes: Arc<Handshakes>,
    rejected: RejectedClients,
    without_descriptor: WithoutDescriptor,
}

impl SharedLimits {
    /// Creates them with these limits.
    #[must_use]
    pub fn new(limits: ConnectionLimits) -> Self {
        SharedLimits {
            slots: ConnectionSlots::new(limits),
            handshakes: Arc::default(),
            rejected: RejectedClients::default(),
            without_descriptor: WithoutDescriptor::default(),
        }
    }
}

/// One listener's transport, with all that is needed to serve its connections.
#[derive(Clone)]
struct Acceptor {
    transport: ListenerTransport,
    /// Each connection begins with a PROXY header.
    proxy_protocol: bool,
    shared_limits: SharedLimits,
    broker: Arc<Broker>,
    stop: watch::Receiver<bool>,
}

impl Acceptor {
    /// Sends a rejected client the reason, if the transport carries MQTT from the first byte on.
    fn reply_rejected(&self, stream: TcpStream, limit: LimitReached) {
        if matches!(self.transport, ListenerTransport::Tcp) {
            let references = &self.broker.references;
            // The limits of an address are the same on all nodes, and so are the slow logs.
            let instead = || match limit {
                LimitReached::Total => references.servers_instead(None, ListenerKind::Tcp),
                LimitReached::Address | LimitReached::AddressRate | LimitReached::Overload => None,
            };
            self.shared_limits.rejected.reply(stream, limit, instead);
        }
    }
}

/// A listener that accepts clients.
pub struct Listener {
    /// The address on which it listens, with the port that the system chose if 0 was configured.
    pub address: SocketAddr,
    task: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Listener {
    /// Binds `address` and serves the clients that connect.
    ///
    /// # Errors
    /// The system's error, if the address cannot be bound.
    pub fn start(
        address: SocketAddr,
        transport: ListenerTransport,
        proxy_protocol: bool,
        shared_limits: SharedLimits,
        broker: Arc<Broker>,
    ) -> io::Result<Listener> {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let acceptor = Acceptor {
            transport,
            proxy_protocol,
            shared_limits,
            broker,
            stop: stopped,
        };
        let task = tokio::spawn(accept(listener, acceptor));
        Ok(Listener {
            address,
            task,
            stop,
        })
    }

    /// Accepts no more clients. Existing connections go on; handshakes are given up.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "A listener failed");
        }
    }
}

async fn accept(listener: TcpListener, acceptor: Acceptor) {
    let mut stop = acceptor.stop.clone();
    let mut spare = SpareDescriptor::new(acceptor.shared_limits.without_descriptor.clone());
    let mut queue = AcceptQueue::default();
    loop {
        let accepted = tokio::select! {
            accepted = queue.accept(&listener) => accepted,
            _ = stop.changed() => return,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !SpareDescriptor::is_needed(&error) {
                    tracing::warn!(%error, "Could not accept a connection");
                } else if spare.close_next(&listener) {
                    continue;
                }
                tokio::select! {
                    () = tokio::time::sleep(ACCEPT_RETRY_DELAY) => continue,
                    _ = stop.changed() => return,
                }
            }
        };
        spare.renew();
        let since = Instant::now();
        let publish_wait = acceptor.broker.shards.full_queue_wait();
        let slot = queue.admit(publish_wait.is_some(), since).and_then(|()| {
            let mut slot = acceptor.shared_limits.slots.take()?;
            if !acceptor.proxy_protocol {
                slot.assign(address.ip(), since)?;
            }
            Ok(slot)
        });
        let slot = match slot {
            Ok(slot) => slot,
            Err(limit) => {
                refused(&acceptor.broker, acceptor.transport.kind(), address, limit);
                // Behind a proxy, the PROXY header would have to be read first.
                if !acceptor.proxy_protocol {
                    acceptor.reply_rejected(stream, limit);
                }
                continue;
            }
        };
        if let Err(error) = prepare(&stream) {
            tracing::debug!(%error, "A connection was closed at once");
            continue;
        }
        let accepted = AcceptedSocket {
            stream,
            address,
            slot,
            since,
        };
        tokio::spawn(receive(accepted, acceptor.clone()));
        give_way(publish_wait).await;
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let probes = socket2::TcpKeepalive::new()
        .with_time(PROBE_DELAY)
        .with_interval(PROBE_INTERVAL)
        .with_retries(PROBES_MAX);
    socket2::SockRef::from(stream).set_tcp_keepalive(&probes)
}

/// Records that there is no room for a client of the listener `kind`.
fn refused(broker: &Broker, kind: ListenerKind, address: SocketAddr, reached: LimitReached) {
    metrics::counter!("meridian_connections_refused_total", "reason" => reached.reason())
        .increment(1);
    let (subject, limit) = (unnamed(address), reached.limit());
    broker.limit_log.refused(limit, subject, kind.name());
    let traces = &broker.client_traces;
    traces.note(subject, "refused", || limit.cause().to_owned());
}

/// Records in the traces of this address how far a connection has come.
fn trace(acceptor: &Acceptor, address: SocketAddr, event: &'static str) {
    let listener = || format!("listener {}", acceptor.transport.kind().name());
    let traces = &acceptor.broker.client_traces;
    traces.note(unnamed(address), event, listener);
}

/// A client that has not named itself yet.
fn unnamed(address: SocketAddr) -> TracedClient<'static> {
    TracedClient {
        address,
        client_id: "",
        user: "",
    }
}

/// A socket that has a slot.
struct AcceptedSocket {
    stream: TcpStream,
    address: SocketAddr,
    slot: ConnectionSlot,
    since: Instant,
}

type AnyStream = Box<dyn connection::ClientStream>;

/// The result of a handshake.
struct Handshaken {
    stream: AnyStream,
    /// The user that the client's certificate names.
    user: Option<Text>,
    /// The check that the client's certificate has passed.
    certificate_check: Option<CertificateCheck>,
    /// See [`ClientOrigin::is_foreign_page`].
    is_foreign_page: bool,
}

/// Takes an accepted socket through its handshake, and then serves HTTP or hands MQTT to a task.
async fn receive(mut accepted: AcceptedSocket, acceptor: Acceptor) {
    let mut stop = acceptor.stop.clone();
    let deadline = handshake_deadline(&acceptor.broker, accepted.since);
    if acceptor.proxy_protocol {
        let read = proxy::read(&mut accepted.stream, accepted.address);
        let address = tokio::select! {
            read = tokio::time::timeout_at(deadline, read) => read.unwrap_or_else(|_| Err(proxy::timed_out())),
            _ = stop.changed() => return,
        };
        accepted.address = match address {
            Ok(address) => address,
            Err(error) => {
                let from = (accepted.address, acceptor.transport.kind().name());
                return failed(&acceptor.broker, from, &error);
            }
        };
        if let Err(limit) = accepted.slot.assign(accepted.address.ip(), accepted.since) {
            refused(
                &acceptor.broker,
                acceptor.transport.kind(),
                accepted.address,
                limit,
            );
            return acceptor.reply_rejected(accepted.stream, limit);
        }
    }
    let mut peer = Box::new(ClientOrigin {
        address: accepted.address,
        since: accepted.since,
        listener: acceptor.transport.kind(),
        user: None,
        certificate_check: None,
        is_foreign_page: false,
    });
    trace(&acceptor, accepted.address, "accepted");
    if matches!(acceptor.transport, ListenerTransport::Tcp) {
        connection::spawn((accepted.stream, peer), acceptor.broker, accepted.slot);
    } else {
        let handshake = Box::pin(take_turn(
            accepted.stream,
            accepted.address,
            deadline,
            &acceptor,
        ));
        let handshaken = tokio::select! {
            handshaken = tokio::time::timeout_at(deadline, handshake) => handshaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
            _ = stop.changed() => return,
        };
        match handshaken {
            Ok(handshaken) => {
                trace(&acceptor, accepted.address, "handshake done");
                peer.user = handshaken.user;
                peer.certificate_check = handshaken.certificate_check;
                peer.is_foreign_page = handshaken.is_foreign_page;
                if let ListenerTransport::HttpIngest(_, ingest) = acceptor.transport {
                    // Boxed, because MQTT handshakes need no room for it.
                    Box::pin(ingest::serve(handshaken.stream, *peer, ingest, stop)).await;
                    drop(accepted.slot);
                } else {
                    // A new task, so that an idle connection holds no room for its handshake.
                    connection::spawn((handshaken.stream, peer), acceptor.broker, accepted.slot);
                }
            }
            Err(error) => {
                let from = (accepted.address, peer.listener.name());
                failed(&acceptor.broker, from, &error);
            }
        }
    }
}

/// When the handshake of a socket is given up that was accepted at `since`. The time limit for the
/// CONNECT includes the handshake: an operator raises it for clients on slow networks.
fn handshake_deadline(broker: &Broker, since: Instant) -> tokio::time::Instant {
    let longest = HANDSHAKE_TIMEOUT.max(broker.session_limits.connect_timeout);
    (since + longest).into()
}

fn failed(broker: &Broker, from: (SocketAddr, &'static str), error: &io::Error) {
    metrics::counter!("meridian_handshakes_failed_total").increment(1);
    connection::handshake_failed(broker, from, error);
}

/// Does the handshake once it has a turn. A client that sends nothing needs none.
async fn take_turn(
    stream: TcpStream,
    address: SocketAddr,
    deadline: tokio::time::Instant,
    acceptor: &Acceptor,
) -> io::Result<Handshaken> {
    if stream.peek(&mut [0]).await? == 0 {
        return Err(NothingSent.into());
    }
    let origin = AddressGroup::of(address.ip());
    let handshakes = &acceptor.shared_limits.handshakes;
    let handshake = Box::pin(shake(stream, acceptor));
    handshakes.run(origin, deadline, handshake).await
}

async fn shake(stream: TcpStream, acceptor: &Acceptor) -> io::Result<Handshaken> {
    let packet_bytes_max = acceptor.broker.session_limits.max_packet;
    let is_local = stream.local_addr()?.ip().to_canonical().is_loopback();
    let bare = |stream| Handshaken {
        stream,
        user: None,
        certificate_check: None,
        is_foreign_page: false,
    };
    Ok(match &acceptor.transport {
        ListenerTransport::Tcp | ListenerTransport::HttpIngest(None, _) => bare(Box::new(stream)),
        ListenerTransport::WebSocket(origins) => {
            let (stream, page) = meridian_websocket::accept(stream, packet_bytes_max).await?;
            Handshaken {
                is_foreign_page: page.is_some_and(|page| origins.is_foreign(&page, is_local)),
                ..bare(Box::new(stream))
            }
        }
        ListenerTransport::Tls(tls) | ListenerTransport::HttpIngest(Some(tls), _) => {
            let (stream, user, certificate_check) = secure(stream, tls).await?;
            Handshaken {
                user,
                certificate_check,
                ..bare(Box::new(stream))
            }
        }
        ListenerTransport::SecureWebSocket(tls, origins) => {
            let (stream, user, certificate_check) = secure(stream, tls).await?;
            let (stream, page) = meridian_websocket::accept(stream, packet_bytes_max).await?;
            Handshaken {
                user,
                certificate_check,
                is_foreign_page: page.is_some_and(|page| origins.is_foreign(&page, is_local)),
                ..bare(Box::new(stream))
            }
        }
    })
}

async fn secure(
    stream: TcpStream,
    tls: &Arc<ListenerTls>,
) -> io::Result<(
    TlsStream<RecordSocket>,
    Option<Text>,
    Option<CertificateCheck>,
)> {
    let (stream, generation) = tls.accept(stream).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let user = tls.user(certificates);
    let certificate_check = generation
        .map(|generation| CertificateCheck::new(Arc::clone(tls), generation, certificates));
    Ok((stream, user, certificate_check))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_peer_that_answers_no_probe_for_two_minutes_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let _client = TcpStream::connect(address).await.expect("connects");
        let (stream, _) = listener.accept().await.expect("accepts");
        prepare(&stream).expect("prepared");
        let socket = socket2::SockRef::from(&stream);
        assert!(socket.keepalive().expect("an option"));
        let first = socket.tcp_keepalive_time().expect("an option");
        let interval = socket.tcp_keepalive_interval().expect("an option");
        let probes = socket.tcp_keepalive_retries().expect("an option");
        assert_eq!(first + probes * interval, Duration::from_secs(120));
    }
}
