//! The way between the socket and one client: its datagrams, encrypted or not.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;

use super::dtls::{Association, AssociationEnd};

/// Time limit of a DTLS handshake. A round trip over a satellite or a busy cell takes seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which lost parts of a handshake are looked for.
const HANDSHAKE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct Wire {
    pub(crate) socket: Arc<UdpSocket>,
    pub(crate) address: SocketAddr,
    pub(crate) received: mpsc::Receiver<Vec<u8>>,
    /// `None` without DTLS.
    pub(crate) association: Option<Association>,
}

impl Wire {
    /// Does the handshake, if there is one. Returns the messages that came with its end.
    pub(super) async fn shake_hands(&mut self) -> Result<Vec<Vec<u8>>, AssociationEnd> {
        let until = runtime::now() + HANDSHAKE_TIMEOUT;
        let mut early = Vec::new();
        loop {
            let Some(association) = &mut self.association else {
                return Ok(early);
            };
            if association.is_established() {
                return Ok(early);
            }
            let messages = tokio::select! {
                datagram = self.received.recv() => association.receive(datagram.ok_or_else(gone)?),
                () = runtime::sleep(HANDSHAKE_POLL_INTERVAL) => association.advance(),
            };
            // An alert may be among them, also after a failure.
            self.flush().await;
            early.extend(messages?);
            if runtime::now() > until {
                return Err(AssociationEnd("the handshake took too long".to_owned()));
            }
        }
    }

    /// The next messages of the client.
    pub(super) async fn receive(&mut self) -> Result<Vec<Vec<u8>>, AssociationEnd> {
        let datagram = self.received.recv().await.ok_or_else(gone)?;
        match &mut self.association {
            None => Ok(vec![datagram]),
            Some(association) => association.receive(datagram),
        }
    }

    /// Sends messages to the client.
    pub(super) async fn send(&mut self, messages: Vec<Vec<u8>>) -> Result<(), AssociationEnd> {
        match &mut self.association {
            None => {
                for message in messages {
                    send(&self.socket, self.address, &message).await;
                }
            }
            Some(association) => {
                for message in messages {
                    association.send(&message)?;
                }
                self.flush().await;
            }
        }
        Ok(())
    }

    /// Tells the client that nothing follows.
    pub(super) async fn close(&mut self) {
        if let Some(association) = &mut self.association {
            association.close();
            self.flush().await;
        }
    }

    async fn flush(&mut self) {
        if let Some(association) = &mut self.association {
            for datagram in std::mem::take(association.output()) {
                send(&self.socket, self.address, &datagram).await;
            }
        }
    }
}

async fn send(socket: &UdpSocket, address: SocketAddr, datagram: &[u8]) {
    // It counts as lost on its way: the client asks again.
    if let Err(error) = socket.send_to(datagram, address).await {
        tracing::debug!(%address, %error, "Could not send a datagram");
    }
}

fn gone() -> AssociationEnd {
    AssociationEnd("the listener has ended".to_owned())
}
