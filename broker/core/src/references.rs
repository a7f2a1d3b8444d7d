//! Refers clients to other nodes, by the addresses that those advertise to clients.
//!
//! `meta group: nodes ─► **references** ─► CONNACK, DISCONNECT`. The format is that of the standard
//! (5.0 §4.11): references with a blank between, best first, each for the kind of listener that the
//! client uses. Only MQTT 5 clients are told, and none has to follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_auth::peer::ListenerKind;
use meridian_mqtt::text::Text;
use meridian_proto::NodeId;
use meridian_raft::{Space, SpaceLevel, Transport};
use meridian_shard::{MetaState, standby};
use parking_lot::Mutex;

use crate::peers::received_within;
use crate::router::{ShardIndex, text};
use crate::shards::Shards;

/// A node can be recommended if a message of it arrived within this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells clients whether to go to another node, and to which one.
pub struct References {
    pub id: NodeId,
    /// Whether clients are told the addresses of other nodes.
    pub is_enabled: bool,
    pub meta: Arc<Mutex<MetaState>>,
    pub shards: Arc<Shards>,
    pub transport: Transport,
    /// Whether the other nodes have reported that this one was removed from the cluster.
    pub is_removed: Arc<AtomicBool>,
    /// Whether this node has begun to end its connections for a stop.
    pub is_stopping: AtomicBool,
    /// The disk of this node.
    pub space: Space,
    /// The disks of the other nodes that have reported lately.
    pub other_disks: Mutex<BTreeMap<NodeId, SpaceLevel>>,
}

impl References {
    /// Whether this node is leaving the cluster or was removed from it, and takes no clients.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        let meta = self.meta.lock();
        self.is_removed.load(Ordering::Acquire)
            || meta
                .nodes()
                .get(&self.id)
                .is_some_and(|member| member.leaving)
    }

    /// Whether clients must leave because of this node's disk: its data directory is lost, or it is
    /// full while another node has room. If no node has room, clients stay, and can still receive.
    #[must_use]
    pub fn lacks_disk(&self) -> bool {
        if self.space.level() < SpaceLevel::Exhausted {
            return self.space.is_lost();
        }
        let serving = self.other_serving_nodes();
        let disks = self.other_disks.lock();
        let has_room = |id: &NodeId| disks.get(id) == Some(&SpaceLevel::Ample);
        self.space.is_lost() || serving.iter().any(has_room)
    }

    /// Whether this node takes no clients, because it stops, is leaving, stands by for another
    /// region, or [lacks a disk](References::lacks_disk).
    #[must_use]
    pub fn redirects_clients(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
            || self.is_leaving()
            || self.lacks_disk()
            || standby::standbys(&self.meta.lock()).contains(&self.id)
    }

    /// Returns the node that leads the client's home shard, if that is another one. It can serve
    /// the client without messages between nodes.
    #[must_use]
    pub fn better_server(&self, home: ShardIndex, listener: ListenerKind) -> Option<Text> {
        let leader = self.shards.get(home).leader.node()?;
        let others = self.other_servers(listener);
        let (_, address) = others.iter().find(|(id, _)| *id == leader)?;
        text(address)
    }

    /// Returns all other nodes that serve clients, the leader of the client's home shard first.
    #[must_use]
    pub fn servers_instead(
        &self,
        home: Option<ShardIndex>,
        listener: ListenerKind,
    ) -> Option<Text> {
        let leader = home.and_then(|home| self.shards.get(home).leader.node());
        let mut others = self.other_servers(listener);
        others.sort_by_key(|(id, _)| (Some(*id) != leader, *id));
        let addresses: Vec<&str> = others.iter().map(|(_, address)| address.as_str()).collect();
        if addresses.is_empty() {
            return None;
        }
        text(&addresses.join(" "))
    }

    fn other_servers(&self, listener: ListenerKind) -> Vec<(NodeId, String)> {
        if !self.is_enabled {
            return Vec::new();
        }
        let serving = self.other_serving_nodes();
        let meta = self.meta.lock();
        let server = |id: NodeId| {
            let address = meta
                .nodes()
                .get(&id)?
                .client_addresses
                .get(listener.name())?;
            Some((id, address.clone()))
        };
        serving.into_iter().filter_map(server).collect()
    }

    /// The other nodes that take clients now.
    fn other_serving_nodes(&self) -> Vec<NodeId> {
        let disks = self.other_disks.lock().clone();
        let peers = self.transport.peers();
        let is_there = |id: NodeId| {
            let peer = peers.iter().find(|peer| peer.node == id);
            peer.is_some_and(|peer| peer.connected && received_within(peer, SILENCE_TIMEOUT))
        };
        let meta = self.meta.lock();
        let standbys = standby::standbys(&meta);
        let members = meta.nodes().iter();
        members
            .filter(|(id, member)| **id != self.id && !member.draining && !member.leaving)
            .filter(|(id, _)| !standbys.contains(*id) && is_there(**id))
            .filter(|(id, _)| disks.get(*id) != Some(&SpaceLevel::Exhausted))
            .map(|(id, _)| *id)
            .collect()
    }
}
