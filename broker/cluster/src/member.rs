//! This node as a member of the cluster, with the parts that the other nodes ask about.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use meridian_raft::{AnyGroup, Group, Transport};
use meridian_shard::{MetaState, log};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::links::Links;
use super::new_regions::ConfiguredRegions;
use super::removal::Membership;
use super::standby::Standby;
use super::vitals::Vitals;
use meridian_auth::certificates::Certificates;
use meridian_base::audit::AuditLog;
use meridian_base::client_trace::ClientTraces;
use meridian_base::clock::LeaderClock;
use meridian_base::counters::Counters;
use meridian_base::device_rates::DeviceRates;
use meridian_base::problems::Problems;
use meridian_base::runtime::{self, Tasks};
use meridian_base::secret::Secret;
use meridian_core::agreed::{Agreed, LogFormat};
use meridian_core::delivery::{Dispatch, received_within};
use meridian_core::references::References;
use meridian_core::replicas::Replicas;
use meridian_core::router::{Sharding, Stage};
use meridian_core::session::Registry;
use meridian_core::shards::{GroupBackend, MetaMachine, Shard, Shards};
use meridian_core::tracking::Tracking;

/// How long a leader may be without a majority before the node reports that it waits for one.
pub const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// See the module.
pub struct Member {
    /// Number of the node.
    pub id: NodeId,
    /// Number of this run of the node.
    pub boot: u64,
    /// Directory of all data.
    pub data_dir: PathBuf,
    pub backend: Arc<GroupBackend>,
    /// The transport to other nodes.
    pub transport: Transport,
    /// State of the meta group, which has the fences.
    pub meta: Arc<Mutex<MetaState>>,
    pub meta_group: Group<MetaMachine>,
    pub meta_clock: Mutex<LeaderClock>,
    /// Held by the leader of the meta group while it makes a change that follows from a record.
    pub replacement_turn: tokio::sync::Mutex<()>,
    /// Counts the changes of `meta`.
    pub meta_changed: watch::Sender<u64>,
    /// Its shards.
    pub shards: Arc<Shards>,
    /// Opens and deletes them.
    pub replicas: Replicas,
    /// Live delivery.
    pub dispatch: Arc<Dispatch>,
    /// Its sessions.
    pub registry: Arc<Registry>,
    /// The fixes that it judges as a leader.
    pub tracking: Arc<Tracking>,
    /// Settings that all nodes share.
    pub agreed: Arc<Agreed>,
    /// Whether the log may hold entries that the previous release cannot read.
    pub log_format: Arc<LogFormat>,
    /// The nodes that clients may use instead of this one.
    pub references: Arc<References>,
    /// Topics to shards, by this node's configuration at its start.
    pub sharding: Sharding,
    /// The regions of its configuration.
    pub configured_regions: Mutex<ConfiguredRegions>,
    /// Addresses of other nodes in the configuration.
    pub seeds: Vec<String>,
    /// The addresses of other nodes that the transport knows.
    pub known_addresses: Mutex<BTreeMap<NodeId, String>>,
    /// Token that new nodes must send.
    pub join_token: Option<Secret<String>>,
    /// Its entry in the list of members; `None` without a cluster.
    pub member: Option<log::ClusterNode>,
    pub vitals: Vitals,
    pub links: Links,
    /// The nodes whose data contradict those of the majority.
    pub forked_nodes: Mutex<BTreeSet<NodeId>>,
    /// Publish rates of devices, over all nodes.
    pub device_rates: Arc<DeviceRates>,
    pub membership: Membership,
    pub standby: Standby,
    /// Counters of the message path.
    pub counters: Arc<Counters>,
    /// Traces of its clients, for operators.
    pub client_traces: Arc<ClientTraces>,
    /// Certificates that the node shows to clients and to other nodes.
    pub certificates: OnceLock<Arc<Certificates>>,
    /// `node.id` of its configuration. It is not its number after a replacement.
    pub configured_id: OnceLock<NodeId>,
    /// Changes that this node has served over the HTTP API.
    pub audit: Arc<AuditLog>,
    /// Its lasting problems that do not make it unready.
    pub problems: Problems,
    pub started: Instant,
    /// The tasks of the node.
    pub tasks: Arc<Tasks>,
}

impl Member {
    /// The meta group, and the groups of the shards.
    pub(super) fn groups(&self) -> impl Iterator<Item = &AnyGroup> {
        let shards = self.shards.iter().map(|shard| &*shard.group);
        std::iter::once(&*self.meta_group).chain(shards)
    }

    /// Whether the log of `shard` has the settings of the cluster, as far as it may have them.
    pub(super) fn has_settings(&self, shard: &Shard) -> bool {
        let logged = *shard.state.lock().settings();
        let is_mixed = self.log_format.may_have_previous_release();
        self.agreed.settings().are_logged(&logged, is_mixed)
    }

    /// The groups that cannot serve now, as this node sees it.
    #[must_use]
    pub fn waiting_for(&self) -> Vec<&str> {
        let peers = self.transport.peers();
        // A leader without an answer from a majority for long, or one that sends nothing, may have
        // been deposed.
        let is_led = |status: &meridian_raft::GroupStatus| match status.leader {
            _ if status.refused_leader.is_some() => false,
            Some(leader) if leader == self.id => {
                status.quorum_acked.is_some_and(|ago| ago < MAJORITY_MAX)
            }
            // Commands go to the leader over one connection, and entries come over the other one.
            Some(leader) if self.links.is_one_way(leader) => false,
            Some(leader) => {
                let mut peers = peers.iter();
                peers.any(|peer| peer.node == leader && received_within(peer, MAJORITY_MAX))
            }
            None => false,
        };
        let meta = (!is_led(&self.meta_group.status())).then_some("meta");
        let waits = |shard: &&Shard| {
            // It is being removed.
            if shard.state.lock().is_closed() {
                return false;
            }
            let status = shard.group.status();
            let has_settings = || shard.leading.leads() && self.has_settings(shard);
            !is_led(&status)
                || !shard.leading.has_caught_up()
                || status.leader == Some(self.id) && !has_settings()
        };
        let shards = self
            .shards
            .iter()
            .filter(waits)
            .map(|shard| shard.name.as_str());
        // A replica that lags behind the move of a region does not know where its clients' sessions
        // are.
        let map = self.shards.map();
        let is_behind = |shard: &&Shard| map.stage(&shard.name) != Some(Stage::Routed);
        let unrouted = self.unrouted();
        let settled = unrouted.iter().filter(|region| region.settled);
        let settled = settled
            .filter_map(|region| self.shards.named(&region.name))
            .filter(is_behind)
            .map(|shard| shard.name.as_str());
        meta.into_iter().chain(shards).chain(settled).collect()
    }

    /// Whether this is a cluster of one that no other node can join.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.member.is_none()
    }

    /// Time since the start of the node.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        runtime::since(self.started)
    }

    /// Follows the changes of the meta group's state.
    #[must_use]
    pub fn meta_changed(&self) -> watch::Receiver<u64> {
        self.meta_changed.subscribe()
    }

    /// The Raft group of the fences and the members.
    #[must_use]
    pub fn meta_group(&self) -> &Group<MetaMachine> {
        &self.meta_group
    }
}
