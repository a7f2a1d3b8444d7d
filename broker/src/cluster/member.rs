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
use crate::agreed::{Agreed, LogFormat};
use crate::audit::AuditLog;
use crate::certificates::Certificates;
use crate::client_trace::ClientTraces;
use crate::clock::LeaderClock;
use crate::counters::Counters;
use crate::delivery::{Dispatch, received_within};
use crate::device_rates::DeviceRates;
use crate::problems::Problems;
use crate::references::References;
use crate::replicas::Replicas;
use crate::router::{Sharding, Stage};
use crate::runtime::{self, Tasks};
use crate::secret::Secret;
use crate::session::Registry;
use crate::shards::{GroupBackend, MetaMachine, Shard, Shards};
use crate::tracking::Tracking;

/// How long a leader may be without a majority before the node reports that it waits for one.
pub(crate) const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// See the module.
pub struct Member {
    /// Number of the node.
    pub id: NodeId,
    /// Number of this run of the node.
    pub(crate) boot: u64,
    /// Directory of all data.
    pub(crate) data_dir: PathBuf,
    pub(crate) backend: Arc<GroupBackend>,
    /// The transport to other nodes.
    pub(crate) transport: Transport,
    /// State of the meta group, which has the fences.
    pub meta: Arc<Mutex<MetaState>>,
    pub(crate) meta_group: Group<MetaMachine>,
    pub(crate) meta_clock: Mutex<LeaderClock>,
    /// Held by the leader of the meta group while it makes a change that follows from a record.
    pub(crate) replacement_turn: tokio::sync::Mutex<()>,
    /// Counts the changes of `meta`.
    pub(crate) meta_changed: watch::Sender<u64>,
    /// Its shards.
    pub(crate) shards: Arc<Shards>,
    /// Opens and deletes them.
    pub(crate) replicas: Replicas,
    /// Live delivery.
    pub(crate) dispatch: Arc<Dispatch>,
    /// Its sessions.
    pub(crate) registry: Arc<Registry>,
    /// The fixes that it judges as a leader.
    pub(crate) tracking: Arc<Tracking>,
    /// Settings that all nodes share.
    pub(crate) agreed: Arc<Agreed>,
    /// Whether the log may hold entries that the previous release cannot read.
    pub(crate) log_format: Arc<LogFormat>,
    /// The nodes that clients may use instead of this one.
    pub(crate) references: Arc<References>,
    /// Topics to shards, by this node's configuration at its start.
    pub(crate) sharding: Sharding,
    /// The regions of its configuration.
    pub(crate) configured_regions: Mutex<ConfiguredRegions>,
    /// Addresses of other nodes in the configuration.
    pub(crate) seeds: Vec<String>,
    /// The addresses of other nodes that the transport knows.
    pub(crate) known_addresses: Mutex<BTreeMap<NodeId, String>>,
    /// Token that new nodes must send.
    pub(crate) join_token: Option<Secret<String>>,
    /// Its entry in the list of members; `None` without a cluster.
    pub(crate) member: Option<log::ClusterNode>,
    pub(crate) vitals: Vitals,
    pub(crate) links: Links,
    /// The nodes whose data contradict those of the majority.
    pub(crate) forked_nodes: Mutex<BTreeSet<NodeId>>,
    /// Publish rates of devices, over all nodes.
    pub(crate) device_rates: Arc<DeviceRates>,
    pub(crate) membership: Membership,
    pub(crate) standby: Standby,
    /// Counters of the message path.
    pub(crate) counters: Arc<Counters>,
    /// Traces of its clients, for operators.
    pub(crate) client_traces: Arc<ClientTraces>,
    /// Certificates that the node shows to clients and to other nodes.
    pub(crate) certificates: OnceLock<Arc<Certificates>>,
    /// `node.id` of its configuration. It is not its number after a replacement.
    pub(crate) configured_id: OnceLock<NodeId>,
    /// Changes that this node has served over the HTTP API.
    pub(crate) audit: Arc<AuditLog>,
    /// Its lasting problems that do not make it unready.
    pub problems: Problems,
    pub(crate) started: Instant,
    /// The tasks of the node.
    pub(crate) tasks: Arc<Tasks>,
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
