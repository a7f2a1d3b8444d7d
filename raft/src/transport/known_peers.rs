//! The peers of this node: their addresses, and the state of their connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::NodeId;

use super::peer::{Peer, PeerAddress};
use super::{Link, Transport};
use crate::runtime;

/// The status of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The id of the peer.
    pub node: NodeId,
    /// The address that this node dials.
    pub addr: String,
    /// Whether this node has a connection to the peer now.
    pub connected: bool,
    /// Whether the peer has a connection to this node now. Each node sends its requests over its
    /// own connection, so two nodes need both.
    pub calls: bool,
    /// The reason why the last attempt to connect to the peer failed, if it did.
    pub failure: Option<String>,
    /// Time of the last message from the peer, on a connection of either direction.
    pub heard: Option<Instant>,
}

impl Transport {
    /// Adds a peer, or changes its address. Takes precedence over the address in a group's
    /// membership.
    pub fn set_peer(&self, node: NodeId, addr: &str) {
        let given = true;
        self.add_peer(node.0, addr, given);
    }

    /// Adds a peer with its address from a group's membership.
    pub(crate) fn learn_peer(&self, node: u64, addr: &str) {
        let given = false;
        if !addr.is_empty() {
            self.add_peer(node, addr, given);
        }
    }

    fn add_peer(&self, node: u64, addr: &str, given: bool) {
        let alone = self.shared.local_addr.is_none();
        if node == self.shared.own.node || node == 0 || alone || self.shared.ended.is_cancelled() {
            return;
        }
        let address = PeerAddress {
            addr: addr.to_owned(),
            given,
        };
        let mut peers = self.shared.peers.write();
        if let Some(peer) = peers.get(&node) {
            peer.address.send_if_modified(|known| {
                if known.given && !given {
                    return false;
                }
                let moved = known.addr != address.addr;
                *known = address;
                moved
            });
            return;
        }
        let peer = Arc::new(Peer::new(node, address, self.shared.ended.child_token()));
        peers.insert(node, Arc::clone(&peer));
        let own = self.shared.own.clone();
        self.shared
            .tasks
            .spawn(peer.keep(own, self.shared.tls.clone()));
    }

    /// Ends the connection to a peer and stops dialling it. A group that still has the peer as a
    /// member adds it again.
    pub fn forget_peer(&self, node: NodeId) {
        if let Some(peer) = self.shared.peers.write().remove(&node.0) {
            peer.forgotten.cancel();
        }
    }

    pub(super) fn peer(&self, node: u64) -> Option<Arc<Peer>> {
        self.shared.peers.read().get(&node).cloned()
    }

    /// The known peers, by id.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        if let Some(stand_in) = &self.shared.stand_in {
            return stand_in.peers();
        }
        let callers = self.shared.callers.lock();
        let mut peers: Vec<_> = self
            .shared
            .peers
            .read()
            .values()
            .map(|peer| PeerStatus {
                node: NodeId(peer.node),
                addr: peer.address.borrow().addr.clone(),
                connected: peer.link().is_some(),
                calls: callers.contains_key(&peer.node),
                failure: peer.failure(),
                heard: peer.last_received.get().max(
                    callers
                        .get(&peer.node)
                        .and_then(|caller| caller.last_received.get()),
                ),
            })
            .collect();
        peers.sort_by_key(|peer| peer.node);
        peers
    }

    /// Whether a message from `node` has arrived within `lately`.
    pub(crate) fn has_received_from(&self, node: u64, lately: Duration) -> bool {
        let is_recent = |heard: Instant| runtime::Instant(heard).elapsed() < lately;
        let mut peers = self.peers().into_iter();
        peers.any(|peer| peer.node == NodeId(node) && peer.heard.is_some_and(is_recent))
    }

    /// The connection to a peer, if there is one or will be within `timeout`.
    pub(crate) async fn link(&self, node: u64, timeout: Duration) -> Option<Arc<Link>> {
        if let Some(stand_in) = &self.shared.stand_in {
            return Some(self.simulated_link(stand_in, node));
        }
        let peer = self.peer(node)?;
        tokio::time::timeout(timeout, peer.link_or_dialled())
            .await
            .ok()?
    }
}
