//! Finds members whose addresses have changed at those that `cluster.seeds` names.
//!
//! The cluster tells its nodes where the others are; that needs a leader. If all addresses change
//! at once, there is none until the nodes have found each other.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::call::call_address;
use meridian_proto::NodeId;
use tokio::sync::watch;

use super::other_nodes::OtherNodes;
use super::requests::StatusCall;

/// Interval between two rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node may take to say its number.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

async fn find_members(others: &OtherNodes) {
    let peers = others.groups.transport.peers();
    let lost = peers.iter().filter(|peer| !peer.connected);
    if lost.clone().next().is_none() {
        return;
    }
    // Nodes may have exchanged their addresses, so an address counts only with a connection.
    let is_in_use = |seed: &&String| {
        peers
            .iter()
            .any(|peer| peer.connected && peer.addr == **seed)
    };
    for seed in others.seeds.iter().filter(|seed| !is_in_use(seed)) {
        let status = call_address(&others.groups.transport, seed, StatusCall, ANSWER_TIMEOUT).await;
        let id = status.ok().and_then(|status| status.id());
        let has_moved = |id: &NodeId| {
            let mut lost = lost.clone();
            lost.any(|peer| peer.node == *id && peer.addr != *seed)
        };
        if let Some(id) = id.filter(has_moved) {
            tracing::info!(node = id.0, seed, "The address of a node has changed");
            others.groups.transport.set_peer(id, seed);
        }
    }
}

/// Looks again and again, until `stop` is set.
pub async fn run(others: Arc<OtherNodes>, mut stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        find_members(&others).await;
        tokio::select! {
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}
