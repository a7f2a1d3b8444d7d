//! The listeners for CoAP: datagrams of many clients on one socket.
//!
//! `socket ─► **datagrams** ─► ingest`. Each address has a task of its own. With DTLS, a client
//! gets one, and a slot, when it has proved that it receives at its address. Without, addresses may
//! be forged, so these clients have places of their own, and take no slot from others.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use meridian_auth::peer::ListenerKind;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use super::connection_slots::ConnectionSlot;
use super::{Listener, SharedLimits, refused, unnamed};
use crate::ingest::{Coap, Dtls, Greeting, Wire, serve_coap};

/// Clients without DTLS that are served at the same time.
const PLAIN_CLIENTS_MAX: usize = 65_536;
/// Datagrams of one client that wait for its task. Others are lost, and sent again.
const WAITING_MAX: usize = 64;
/// Largest datagram, bytes.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// Buffer of the kernel for received datagrams, bytes, for moments in which many devices wake.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

impl Listener {
    /// Binds `address` and serves the devices that send CoAP there, with DTLS if there is `dtls`.
    ///
    /// # Errors
    /// The system's error, if the address cannot be bound.
    pub fn start_coap(
        address: SocketAddr,
        dtls: Option<Arc<Dtls>>,
        shared_limits: SharedLimits,
        coap: Arc<Coap>,
    ) -> io::Result<Listener> {
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        // The system may allow less, which is enough in most moments.
        let resized = socket2::SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
        if let Err(error) = resized {
            tracing::debug!(%error, "Could not enlarge the buffer of a socket");
        }
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        let address = socket.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let clients = Clients {
            socket,
            dtls,
            shared_limits,
            coap,
            stop: stopped,
            known: HashMap::new(),
            sweep_above: 0,
        };
        Ok(Listener {
            address,
            task: tokio::spawn(clients.run()),
            stop,
        })
    }
}

/// The clients of one socket.
struct Clients {
    socket: Arc<UdpSocket>,
    dtls: Option<Arc<Dtls>>,
    shared_limits: SharedLimits,
    coap: Arc<Coap>,
    stop: watch::Receiver<bool>,
    known: HashMap<SocketAddr, ClientTask>,
    /// Number of clients above which those that have ended are removed.
    sweep_above: usize,
}

/// A client with a task, which may have ended.
struct ClientTask {
    datagrams: mpsc::Sender<Vec<u8>>,
    /// With DTLS, the message that its association began with.
    hello: Vec<u8>,
}

impl Clients {
    async fn run(mut self) {
        let mut stop = self.stop.clone();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let received = tokio::select! {
                received = self.socket.recv_from(&mut buffer) => received,
                _ = stop.changed() => return,
            };
            match received {
                Ok((bytes, from)) => {
                    // All clients depend on this task: a datagram that meets a defect must end only
                    // its own client, as a connection does.
                    let received = AssertUnwindSafe(self.receive(from, &buffer[..bytes]));
                    if received.catch_unwind().await.is_err() {
                        tracing::error!(address = %from, "A defect of the broker: dropped a datagram and its client");
                        self.known.remove(&from);
                    }
                }
                // Such as the report that an earlier datagram did not arrive.
                Err(error) => tracing::debug!(%error, "Could not receive a datagram"),
            }
        }
    }

    async fn receive(&mut self, from: SocketAddr, datagram: &[u8]) {
        let Some(dtls) = self.dtls.clone() else {
            if !self.pass_on(from, datagram) {
                self.admit(from, None, Vec::new());
                self.pass_on(from, datagram);
            }
            return;
        };
        // A device that was restarted begins anew from the same address (RFC 6347 §4.2.8).
        match dtls.cookies.greet(from, datagram) {
            None => {
                self.pass_on(from, datagram);
            }
            Some(Greeting::Verify(answer)) => {
                // It counts as lost: the client sends its message again.
                if let Err(error) = self.socket.send_to(&answer, from).await {
                    tracing::debug!(address = %from, %error, "Could not send a datagram");
                }
            }
            Some(Greeting::Verified(hello)) => {
                let known = self.known.get(&from);
                let is_repeated = known.is_some_and(|known| known.hello == hello);
                if !is_repeated || !self.pass_on(from, datagram) {
                    self.admit(from, Some(dtls), hello);
                    self.pass_on(from, datagram);
                }
            }
        }
    }

    /// Gives a datagram to the client's task. Returns whether there is one.
    fn pass_on(&self, from: SocketAddr, datagram: &[u8]) -> bool {
        let Some(known) = self.known.get(&from) else {
            return false;
        };
        let sent = known.datagrams.try_send(datagram.to_vec());
        !matches!(sent, Err(mpsc::error::TrySendError::Closed(_)))
    }

    /// Starts a task for a client, if there is room for it.
    fn admit(&mut self, from: SocketAddr, dtls: Option<Arc<Dtls>>, hello: Vec<u8>) {
        if self.known.len() >= self.sweep_above {
            self.known.retain(|_, known| !known.datagrams.is_closed());
            self.sweep_above = (2 * self.known.len()).max(1024);
        }
        // The slot of an earlier association is free again once its task has ended.
        self.known.remove(&from);
        let slot = match &dtls {
            Some(_) => self.take_slot(from).map(Some),
            None if !self.coap.has_memory() => self.refuse(from, Limit::Memory),
            None if self.is_full() => self.refuse(from, Limit::CoapClients),
            None => Some(None),
        };
        let Some(slot) = slot else { return };
        let association = match dtls.as_ref().map(|dtls| dtls.accept(hello.clone())) {
            None => None,
            Some(Ok(association)) => Some(association),
            Some(Err(error)) => {
                tracing::warn!(%error, "Could not begin a DTLS association");
                return;
            }
        };
        let (datagrams, received) = mpsc::channel(WAITING_MAX);
        let wire = Wire {
            socket: Arc::clone(&self.socket),
            address: from,
            received,
            association,
        };
        let served = serve_coap(wire, dtls, Arc::clone(&self.coap), self.stop.clone());
        runtime::spawn(async move {
            served.await;
            drop::<Option<ConnectionSlot>>(slot);
        });
        self.known.insert(from, ClientTask { datagrams, hello });
    }

    /// Reports that a client without DTLS gets no task.
    fn refuse<T>(&self, from: SocketAddr, limit: Limit) -> Option<T> {
        metrics::counter!("meridian_connections_refused_total", "reason" => "full").increment(1);
        let limit_log = &self.coap.broker().limit_log;
        limit_log.refused(limit, unnamed(from), ListenerKind::Coap.name());
        None
    }

    /// Whether there is no room for another client without DTLS.
    fn is_full(&mut self) -> bool {
        if self.known.len() >= PLAIN_CLIENTS_MAX {
            self.known.retain(|_, known| !known.datagrams.is_closed());
        }
        self.known.len() >= PLAIN_CLIENTS_MAX
    }

    fn take_slot(&self, from: SocketAddr) -> Option<ConnectionSlot> {
        let slot = self.shared_limits.slots.take().and_then(|mut slot| {
            slot.assign(from.ip(), runtime::now())?;
            Ok(slot)
        });
        let broker = self.coap.broker();
        slot.map_err(|limit| refused(broker, ListenerKind::SecureCoap, from, limit))
            .ok()
    }
}
