//! Messages to the other nodes, most of them without an answer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, notice, reply, request};
use meridian_raft::{PeerStatus, RequestError, Transport, long_copy};
use meridian_shard::log;
use parking_lot::RwLock;
use prost::Message as _;

use crate::router::RoutedMessage;
use crate::shards::CommandRefusal;

/// Interval between two checks whether a node that does not answer is there at all, and the silence
/// after which it counts as away.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Whether the last message of a peer arrived within the time `limit`.
#[must_use]
pub fn received_within(peer: &PeerStatus, limit: Duration) -> bool {
    peer.heard
        .is_some_and(|heard| runtime::since(heard) < limit)
}

/// The other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    transport: Transport,
    others: Arc<RwLock<Arc<[NodeId]>>>,
}

impl Peers {
    /// Creates an empty list of nodes, which `transport` reaches.
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        Peers {
            transport,
            others: Arc::new(RwLock::new(Arc::new([]))),
        }
    }

    /// Sets the other nodes.
    pub fn set(&self, others: Vec<NodeId>) {
        *self.others.write() = others.into();
    }

    /// Returns the other nodes.
    #[must_use]
    pub fn others(&self) -> Arc<[NodeId]> {
        Arc::clone(&self.others.read())
    }

    /// Sends a message that is in no log to the other nodes, for subscribers there that share no
    /// subscription.
    pub fn live(&self, message: &RoutedMessage, seen: Option<v1::Seen>) {
        let others = self.others();
        if others.is_empty() {
            return;
        }
        let notice = encode(notice::Body::Live(v1::Live {
            message: Some(message.to_message()),
            seen,
        }));
        for node in others.iter() {
            self.notify(*node, notice.clone());
        }
    }

    /// Sends a message for one session that is connected to `node`.
    pub fn deliver(&self, node: NodeId, client_id: &str, queued: log::QueuedMessage) {
        let notice = encode(notice::Body::Deliver(v1::Deliver {
            client_id: client_id.to_owned(),
            queued: Some(queued),
        }));
        self.notify(node, notice);
    }

    /// Sends a report on this node's state.
    pub fn vitals(&self, vitals: v1::Vitals) {
        let notice = encode(notice::Body::Vitals(vitals));
        for node in self.others().iter() {
            // A node that is away gets the next report when it is back.
            let _unsent = self.transport.notify(*node, notice.clone());
        }
    }

    /// Tells how many messages busy devices have published through this node.
    pub fn busy_devices(&self, busy: Vec<(String, u32)>) {
        let others = self.others();
        if busy.is_empty() || others.is_empty() {
            return;
        }
        let device = |(device, messages)| v1::BusyDevice { device, messages };
        let notice = encode(notice::Body::BusyDevices(v1::BusyDevices {
            devices: busy.into_iter().map(device).collect(),
        }));
        for node in others.iter() {
            // A node that is away has no connections that these devices could use.
            let _unsent = self.transport.notify(*node, notice.clone());
        }
    }

    /// Has a client disconnected, on whichever node it is.
    pub fn kick(&self, client_id: &str) {
        let notice = encode(notice::Body::Kick(v1::Kick {
            client_id: client_id.to_owned(),
        }));
        for node in self.others().iter() {
            self.notify(*node, notice.clone());
        }
    }

    /// Has `node` read all that a client has sent to it. Returns when that is done, or cannot be.
    pub async fn drain_connection(&self, node: NodeId, client_id: &str, timeout: Duration) {
        let body = request::Body::Hear(client_id.to_owned());
        let request = v1::Request { body: Some(body) }.encode_to_vec().into();
        let mut asked = pin!(self.transport.request(node, request, timeout));
        loop {
            match runtime::timeout(POLL_INTERVAL, &mut asked).await {
                Ok(Ok(_drained)) => return,
                Ok(Err(error)) => {
                    tracing::debug!(node = node.0, %error, "Could not read the last packets of a client's earlier connection");
                    return;
                }
                Err(_) => {
                    let peers = self.transport.peers();
                    let peer = peers.iter().find(|peer| peer.node == node);
                    if !peer.is_some_and(|peer| received_within(peer, SILENCE_TIMEOUT)) {
                        return;
                    }
                }
            }
        }
    }

    /// Sends a request to another node.
    ///
    /// # Errors
    /// [`CommandRefusal`] tells whether the node was certainly not reached, or may have been.
    pub async fn ask(
        &self,
        node: NodeId,
        request: request::Body,
        timeout: Duration,
    ) -> Result<reply::Body, CommandRefusal> {
        let request = v1::Request {
            body: Some(request),
        };
        let bytes = request.encoded_len();
        let request = long_copy(bytes, move || Bytes::from(request.encode_to_vec()));
        match self.transport.request(node, request, timeout).await {
            Ok(reply) => v1::Reply::decode(reply)
                .ok()
                .and_then(|reply| reply.body)
                .ok_or(CommandRefusal::Unknown),
            Err(RequestError::Unsent { .. }) => Err(CommandRefusal::Unavailable),
            Err(_) => Err(CommandRefusal::Unknown),
        }
    }

    fn notify(&self, node: NodeId, notice: Bytes) {
        if !self.transport.notify(node, notice) {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "peer_away")
                .increment(1);
        }
    }
}

fn encode(body: notice::Body) -> Bytes {
    v1::Notice { body: Some(body) }.encode_to_vec().into()
}
