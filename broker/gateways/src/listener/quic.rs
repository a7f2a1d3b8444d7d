//! MQTT over QUIC: the first stream of a connection carries the packets, as TLS over TCP would.
//!
//! `datagrams ─► quinn ─► **quic** ─► connection`. Certificates, slots and turns are those of the
//! other listeners.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use meridian_auth::peer::{AddressGroup, ClientOrigin, ListenerKind};
use meridian_auth::tls::{CertificateCheck, ListenerTls};
use meridian_core::broker::Broker;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    Connection, Endpoint, EndpointConfig, Incoming, RecvStream, SendStream, ServerConfig,
    TokioRuntime, TransportConfig, VarInt,
};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::connection_slots::ConnectionSlot;
use super::{
    AnyStream, Handshaken, Listener, PROBE_DELAY, SharedLimits, failed, handshake_deadline, refused,
};
use crate::connection;

/// Bytes that may be on their way in each direction. The client's system does not buffer them, so
/// they are in the memory of this process.
const WINDOW_BYTES: u32 = 256 << 10;
/// Silence, in milliseconds, after which a client that answers no probe is given up, as over TCP.
const SILENCE_MAX_MS: u32 = 120_000;
/// How long a client may take to confirm the last packet.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// All that is needed to serve the connections of one listener.
#[derive(Clone)]
struct QuicAcceptor {
    tls: Arc<ListenerTls>,
    shared_limits: SharedLimits,
    broker: Arc<Broker>,
    stop: watch::Receiver<bool>,
}

impl Listener {
    /// Binds `address` for datagrams, and serves the clients that connect with QUIC.
    ///
    /// # Errors
    /// The system's error, if the address cannot be bound.
    pub fn start_quic(
        address: SocketAddr,
        tls: Arc<ListenerTls>,
        shared_limits: SharedLimits,
        broker: Arc<Broker>,
    ) -> io::Result<Listener> {
        let endpoint = Endpoint::new(
            EndpointConfig::default(),
            Some(server_config(&tls)?.0),
            UdpSocket::bind(address)?,
            Arc::new(TokioRuntime),
        )?;
        let address = endpoint.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let acceptor = QuicAcceptor {
            tls,
            shared_limits,
            broker,
            stop: stopped,
        };
        let task = tokio::spawn(accept(endpoint, acceptor));
        Ok(Listener {
            address,
            task,
            stop,
        })
    }
}

/// The settings for the next connection, by the current certificate files. If clients need a
/// certificate, also returns the generation of the trust that checks it.
fn server_config(tls: &ListenerTls) -> io::Result<(ServerConfig, Option<u64>)> {
    let (config, generation) = tls.current();
    let crypto = QuicServerConfig::try_from(config);
    let mut config = ServerConfig::with_crypto(Arc::new(crypto.map_err(io::Error::other)?));
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(WINDOW_BYTES))
        .receive_window(VarInt::from_u32(WINDOW_BYTES))
        .send_window(WINDOW_BYTES.into())
        .keep_alive_interval(Some(PROBE_DELAY))
        .max_idle_timeout(Some(VarInt::from_u32(SILENCE_MAX_MS).into()));
    config.transport_config(Arc::new(transport));
    Ok((config, generation))
}

async fn accept(endpoint: Endpoint, acceptor: QuicAcceptor) {
    let mut stop = acceptor.stop.clone();
    loop {
        let incoming = tokio::select! {
            incoming = endpoint.accept() => incoming,
            _ = stop.changed() => None,
        };
        let Some(incoming) = incoming else { break };
        // The sender of a datagram can claim any address, and would use up the slots of that one.
        if !incoming.remote_address_validated() {
            let _asked_to_prove_it = incoming.retry();
            continue;
        }
        let (address, since) = (incoming.remote_address(), Instant::now());
        let slot = acceptor.shared_limits.slots.take().and_then(|mut slot| {
            slot.assign(address.ip(), since)?;
            Ok(slot)
        });
        match slot {
            Ok(slot) => {
                tokio::spawn(receive(incoming, slot, since, acceptor.clone()));
            }
            Err(limit) => {
                refused(&acceptor.broker, ListenerKind::Quic, address, limit);
                incoming.refuse();
            }
        }
    }
    // Existing connections go on.
    endpoint.set_server_config(None);
}

/// Takes a connection through its handshake, and serves MQTT on its first stream.
async fn receive(incoming: Incoming, slot: ConnectionSlot, since: Instant, acceptor: QuicAcceptor) {
    let mut stop = acceptor.stop.clone();
    let address = incoming.remote_address();
    let deadline = handshake_deadline(&acceptor.broker, since);
    let shaken = Box::pin(shake(incoming, deadline, &acceptor));
    let shaken = tokio::select! {
        shaken = tokio::time::timeout_at(deadline, shaken) => {
            shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        }
        _ = stop.changed() => return,
    };
    let (connection, handshaken) = match shaken {
        Ok(shaken) => shaken,
        Err(error) => {
            let from = (address, ListenerKind::Quic.name());
            return failed(&acceptor.broker, from, &error);
        }
    };
    let peer = Box::new(ClientOrigin {
        address,
        since,
        listener: ListenerKind::Quic,
        user: handshaken.user,
        certificate_check: handshaken.certificate_check,
        is_foreign_page: false,
    });
    connection::serve_boxed(handshaken.stream, peer, acceptor.broker).await;
    // The last packet may still be on its way, and would be lost with the connection.
    let _closed = tokio::time::timeout(LINGER_TIMEOUT, connection.closed()).await;
    connection.close(VarInt::from_u32(0), b"");
    drop(slot);
}

async fn shake(
    incoming: Incoming,
    deadline: tokio::time::Instant,
    acceptor: &QuicAcceptor,
) -> io::Result<(Connection, Handshaken)> {
    let origin = AddressGroup::of(incoming.remote_address().ip());
    let handshake = async {
        let (config, generation) = server_config(&acceptor.tls)?;
        Ok((incoming.accept_with(Arc::new(config))?.await?, generation))
    };
    let handshakes = &acceptor.shared_limits.handshakes;
    let (connection, generation) = handshakes.run(origin, deadline, handshake).await?;
    let (send, receive) = connection.accept_bi().await?;
    let certificates = certificates(&connection);
    let certificate_check = generation
        .map(|since| CertificateCheck::new(Arc::clone(&acceptor.tls), since, &certificates));
    let user = acceptor.tls.user(&certificates);
    let stream: AnyStream = Box::new(QuicStream {
        send,
        receive,
        certificates,
    });
    let handshaken = Handshaken {
        stream,
        user,
        certificate_check,
        is_foreign_page: false,
    };
    Ok((connection, handshaken))
}

/// The certificates that the client has shown, its own first.
fn certificates(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let identity = connection.peer_identity();
    let chain = identity.and_then(|identity| identity.downcast::<Vec<_>>().ok());
    chain.map_or_else(Vec::new, |chain| *chain)
}

/// Both directions of a stream.
struct QuicStream {
    send: SendStream,
    receive: RecvStream,
    certificates: Vec<CertificateDer<'static>>,
}

impl connection::ClientStream for QuicStream {
    fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }
}

impl AsyncRead for QuicStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), context, buffer)
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.send), context)
    }
}
