//! The other members: their addresses, and whether they are alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::peers::received_within;
use meridian_proto::NodeId;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;

use super::groups::LocalGroups;
use super::node_report::NodeReport;
use super::requests::ReportCall;

/// A node that was silent for this long has lost its clients: their sessions count as disconnected.
pub(super) const NODE_LOST_TIMEOUT: Duration = Duration::from_secs(6);
/// A node that was silent for this long does not count as connected, though its connection is open.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The other members, as this node knows them.
#[derive(ThreadSafe)]
pub struct OtherNodes {
    pub(super) groups: Arc<LocalGroups>,
    /// Addresses of other nodes in the configuration.
    pub(super) seeds: Vec<String>,
    /// The addresses that the transport was given.
    pub(super) known_addresses: Mutex<BTreeMap<NodeId, String>>,
}

impl OtherNodes {
    /// Tells the transport and the delivery about the other nodes.
    pub fn know_members(&self) {
        let nodes = self.groups.meta.lock().nodes().clone();
        for (id, node) in nodes.iter().filter(|(id, _)| **id != self.groups.id) {
            let previous = self
                .known_addresses
                .lock()
                .insert(*id, node.address.clone());
            // Each address is set only once: the node may have been found elsewhere since.
            if previous.as_ref() != Some(&node.address) {
                self.groups.transport.set_peer(*id, &node.address);
            }
        }
        for peer in self.groups.transport.peers() {
            if self.groups.meta.lock().is_removed(peer.node) {
                self.groups.transport.forget_peer(peer.node);
            }
        }
        self.groups.peers.set(
            nodes
                .into_keys()
                .filter(|id| *id != self.groups.id)
                .collect(),
        );
    }

    /// The addresses of the other members.
    pub(super) fn member_addresses(&self) -> BTreeSet<String> {
        let peers = self.groups.transport.peers().into_iter();
        let mut addresses: BTreeSet<String> = peers.map(|peer| peer.addr).collect();
        let meta = self.groups.meta.lock();
        let others = meta.nodes().iter().filter(|(id, _)| **id != self.groups.id);
        addresses.extend(others.map(|(_, node)| node.address.clone()));
        addresses
    }

    /// Whether `other` may be alive: a node that is only paused for some seconds is.
    pub async fn is_live(&self, other: NodeId) -> bool {
        self.live_peers().contains(&other) || self.connected_to(other).await.is_some()
    }

    /// Returns a node that is connected to `other`, if there is one: this node, or one of its live
    /// peers. The path from here to `other` may be cut while that node serves clients.
    pub async fn connected_to(&self, other: NodeId) -> Option<NodeId> {
        if other == self.groups.id || self.connected_peers().contains(&other) {
            return Some(self.groups.id);
        }
        let live = self.live_peers().into_iter().filter(|peer| *peer != other);
        let asked = live.map(|witness| async move {
            let report = self.report_of(witness).await?;
            report.connected_to.contains(&other).then_some(witness)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// Returns the nodes whose messages arrived lately.
    pub(super) fn live_peers(&self) -> Vec<NodeId> {
        let peers = self.groups.transport.peers();
        let live = peers
            .iter()
            .filter(|peer| received_within(peer, NODE_LOST_TIMEOUT));
        live.map(|peer| peer.node).collect()
    }

    /// Returns the nodes that this node is connected to. A process that ends is missing at once.
    pub(super) fn connected_peers(&self) -> Vec<NodeId> {
        let peers = self.groups.transport.peers().into_iter();
        let connected =
            peers.filter(|peer| peer.connected && received_within(peer, SILENCE_TIMEOUT));
        connected.map(|peer| peer.node).collect()
    }

    /// Returns the status of `other`; `None` if that node does not answer.
    pub(super) async fn report_of(&self, other: NodeId) -> Option<NodeReport> {
        let asked = self.groups.peers.call(other, ReportCall, STATUS_TIMEOUT);
        asked.await.ok()
    }
}
