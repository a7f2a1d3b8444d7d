//! The nodes: real brokers on simulated disks, which can be started and crashed.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_access::Access;
use meridian_auth::Authenticator;
use meridian_auth::peer::{ClientOrigin, ListenerKind};
use meridian_cluster::{Calls, ClusterOptions};
use meridian_core::agreed::SharedSettings;
use meridian_core::geo::{DeviceRegions, Encoding, InputPattern};
use meridian_core::limits::{DefaultLimit, LimitsConfig};
use meridian_core::session::SharedStrategy;
use meridian_gateways::connection;
use meridian_node::node::{Node, NodeOptions, RunIdentity};
use meridian_proto::NodeId;
use meridian_raft::stand_in::{AnyMachine, NodeStandIn, StateStandIn};
use meridian_raft::{AnyGroup, ClusterId, GroupInit, GroupStatus, OpenGroupError, Transport};
use meridian_shard::{META_GROUP, log};
use parking_lot::Mutex;
use prost::Message as _;

use crate::defect::{Defect, Plan};
use crate::layout::Layout;
use crate::network::{Network, NodeTransport};
use crate::newcomer::{Reason, wait_until_it_founds};
use crate::raft::{Disks, Group};
use crate::sim::{CLIENTS, MS, Nanos, SECOND, Sim};
use crate::stream::{Stream, Wire};

/// The data with which a node starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Data {
    /// Its own, with the groups of the cluster.
    #[default]
    Own,
    /// None, because its volume is not mounted.
    Missing {
        /// When an operator says that there is no cluster yet, if one does.
        founds_at: Option<Nanos>,
    },
    /// Those of a second cluster with the same name, which the node has founded without its volume.
    Second,
}

#[derive(Default)]
struct Running {
    data: Data,
    boot: u64,
    is_up: bool,
    /// Set once the node serves clients.
    node: Option<Arc<Node>>,
    wires: Vec<Weak<Wire>>,
    /// By group, the time that the node needs more to open its replica.
    opening_delays: BTreeMap<String, Nanos>,
}

/// Starts background work on a node.
type Service = Box<dyn Fn(&Arc<Node>) + Send>;

/// The simulated cluster.
pub struct Cluster {
    /// The ids of the nodes.
    pub ids: &'static [u64],
    /// Virtual time, and the random choices.
    pub sim: Arc<Sim>,
    /// The network between the nodes.
    pub network: Arc<Network>,
    /// The disks of the nodes.
    pub disks: Arc<Disks>,
    /// The defect and the faults of the run.
    pub plan: Plan,
    /// The roles of the nodes at the start, and the regions.
    pub layout: Layout,
    groups: BTreeMap<String, Arc<Group>>,
    nodes: Mutex<BTreeMap<u64, Running>>,
    services: Mutex<Vec<Service>>,
    limits: Mutex<LimitsConfig>,
    connections: Mutex<u64>,
    /// The node with mistakes in its file, if any.
    careless: Option<u64>,
    /// Clusters that a node has founded although its file names the members of the first one.
    founded_in_error: Mutex<Vec<String>>,
}

impl Cluster {
    /// Creates the nodes without starting them.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, layout: Layout, plan: Plan) -> Arc<Self> {
        let (ids, defect) = (layout.ids, plan.defect());
        let network = Network::new(sim, ids, defect);
        let disks = Arc::new(Disks::new(sim, ids));
        let members = layout.members().into_values().map(member);
        let settings = settings(layout.replication());
        let noted = (defect != Some(Defect::LosesSettings)).then(|| settings.to_entry());
        let known: Vec<Bytes> = members
            .chain(noted)
            .map(|entry| entry.encode_to_vec().into())
            .collect();
        let mut files = sim.rng("files");
        let has_careless = files.bool() || plan.provoked() == Some(Defect::LosesSettings);
        let careless = has_careless.then(|| ids[files.usize(..ids.len())]);
        let group = |name: &str| (name.to_owned(), Group::new(name, sim, &disks, plan));
        let first = layout.sharding.map();
        let first: Vec<&str> = first.names().iter().map(String::as_str).collect();
        let names = first.iter().chain(&layout.new_regions).chain(&[META_GROUP]);
        let groups: BTreeMap<String, Arc<Group>> = names.map(|name| group(name)).collect();
        // The brokers found the groups of new regions themselves.
        for name in first {
            found(&groups[name], &layout, &[]);
        }
        found(&groups[META_GROUP], &layout, &known);
        Arc::new(Cluster {
            ids,
            sim: Arc::clone(sim),
            network,
            disks,
            plan,
            layout,
            groups,
            nodes: Mutex::default(),
            services: Mutex::default(),
            limits: Mutex::new(limits()),
            connections: Mutex::default(),
            careless,
            founded_in_error: Mutex::default(),
        })
    }

    /// Changes the limits with which nodes start.
    pub fn change_limits(&self, change: impl FnOnce(&mut LimitsConfig)) {
        change(&mut self.limits.lock());
    }

    /// Lets node `id` take longer to open its replica of `group`, as with a large state.
    pub fn delay_opening(&self, id: u64, group: &str, delay: Nanos) {
        let mut nodes = self.nodes.lock();
        (nodes.entry(id).or_default().opening_delays).insert(group.to_owned(), delay);
    }

    /// Whether this is a light run that provokes a defect. Its steps have fixed times, so its nodes
    /// must serve soon after their start.
    pub(crate) fn has_timed_steps(&self) -> bool {
        self.layout.is_light() && self.plan.provoked().is_some()
    }

    /// One of the nodes, drawn from `rng`.
    pub fn any_node(&self, rng: &mut Rng) -> u64 {
        self.ids[rng.usize(..self.ids.len())]
    }

    /// The nodes except `node`.
    pub fn others(&self, node: u64) -> impl Iterator<Item = u64> + use<> {
        self.ids.iter().copied().filter(move |id| *id != node)
    }

    /// The Raft groups, by name.
    #[must_use]
    pub fn groups(&self) -> &BTreeMap<String, Arc<Group>> {
        &self.groups
    }

    /// The node that leads `group` in the newest term, and its view of the group.
    #[must_use]
    pub fn leader_of(&self, group: &str) -> Option<(Arc<Node>, GroupStatus)> {
        let led = |node: Arc<Node>| {
            let raft: &AnyGroup = match node.shards.named(group) {
                Some(shard) => &shard.group,
                None if group == META_GROUP => node.cluster.meta.group(),
                None => return None,
            };
            let status = raft.is_leader().then(|| raft.status())?;
            Some((node, status))
        };
        let nodes = self.ids.iter().filter_map(|id| self.node(*id));
        nodes.filter_map(led).max_by_key(|(_, status)| status.term)
    }

    /// The regions that get their own shards in this run.
    #[must_use]
    pub fn new_regions(&self) -> &[&'static str] {
        &self.layout.new_regions
    }

    /// One of the new regions, if it loses its shard again in this run.
    #[must_use]
    pub fn removed_region(&self) -> Option<&'static str> {
        self.layout.removed_region
    }

    /// Descriptions of the clusters that were founded although the nodes knew of the first one.
    #[must_use]
    pub fn founded_in_error(&self) -> Vec<String> {
        self.founded_in_error.lock().clone()
    }

    /// Restarts `node` without its volume. At `founds_at`, if that is given, an operator says that
    /// there is no cluster yet.
    pub fn unmount(self: &Arc<Self>, id: u64, founds_at: Option<Nanos>) {
        self.crash(id);
        self.nodes.lock().entry(id).or_default().data = Data::Missing { founds_at };
        self.network.set_cluster_id(id, None);
        self.start(id);
    }

    /// Restarts `node` with its volume, if that is missing.
    pub fn mount(self: &Arc<Self>, id: u64) {
        if self.data(id) == Data::Own {
            return;
        }
        self.crash(id);
        for group in self.groups.values() {
            group.return_data(id);
        }
        self.nodes.lock().entry(id).or_default().data = Data::Own;
        self.network.set_cluster_id(id, Some(first_cluster()));
        self.start(id);
    }

    fn data(&self, id: u64) -> Data {
        let nodes = self.nodes.lock();
        nodes
            .get(&id)
            .map(|running| running.data)
            .unwrap_or_default()
    }

    /// Lets `node` found a second cluster with the name of the first one.
    fn found_second(&self, id: u64, reason: Reason) {
        self.sim
            .record(|| format!("node {id} founds a second cluster: {reason:?}"));
        if reason == Reason::Seeds {
            let error = format!("node {id} has founded another one, though its seeds are members");
            self.founded_in_error.lock().push(error);
        }
        for group in self.groups.values() {
            group.begin_alone(id);
        }
        self.nodes.lock().entry(id).or_default().data = Data::Second;
        let second = ClusterId::from_halves(&[2, id]);
        self.network.set_cluster_id(id, second);
        self.network.repeat_handshakes(id);
    }

    /// Calls `start` at each later start of a node, before that node serves.
    pub fn add_service(&self, start: impl Fn(&Arc<Node>) + Send + 'static) {
        self.services.lock().push(Box::new(start));
    }

    /// Starts `node`, unless it is running.
    pub fn start(self: &Arc<Self>, id: u64) {
        let data = self.data(id);
        let boot = {
            let mut nodes = self.nodes.lock();
            let running = nodes.entry(id).or_default();
            if running.is_up {
                return;
            }
            running.is_up = true;
            running.boot += 1;
            running.boot
        };
        let calls = Arc::new(Calls::default());
        let network = Arc::clone(&self.network);
        let transport =
            Transport::standing_in(NodeId(id), Arc::new(NodeTransport { node: id, network }));
        self.network.up(id, Arc::clone(&calls), transport.clone());
        let mut rng = self.sim.rng(&format!("start {boot} of node {id}"));
        // Drawn for each start: some nodes are busy or have much data, so that each shard takes
        // long to open.
        let is_slow = rng.u8(..8) == 0 && !self.has_timed_steps();
        let longest = if is_slow { 3 * SECOND } else { 5 * MS };
        let groups = Arc::new(NodeGroups {
            cluster: Arc::downgrade(self),
            node: id,
            opening: Mutex::new((rng, longest)),
        });
        let options = self.options(id);
        let cluster = Arc::clone(self);
        let identity = RunIdentity {
            boot,
            incarnation: id,
        };
        let starting = async move {
            if let Data::Missing { founds_at } = data {
                let others: Vec<u64> = cluster.others(id).collect();
                let founding = wait_until_it_founds(id, &others, founds_at, &cluster.network);
                cluster.found_second(id, founding.await);
            }
            let started = Node::start_simulated(options, identity, groups, transport, &calls).await;
            let node = started.unwrap_or_else(|error| panic!("node {id} does not start: {error}"));
            for start in cluster.services.lock().iter() {
                start(&node);
            }
            cluster.sim.record(|| format!("node {id} serves"));
            if let Some(running) = cluster.nodes.lock().get_mut(&id) {
                running.node = Some(node);
            }
        };
        self.sim.spawn(id, starting.boxed());
    }

    /// Ends `node` as a power cut does: unflushed data are lost.
    pub fn crash(&self, id: u64) {
        let (node, wires) = {
            let mut nodes = self.nodes.lock();
            let Some(running) = nodes.get_mut(&id).filter(|running| running.is_up) else {
                return;
            };
            running.is_up = false;
            (running.node.take(), std::mem::take(&mut running.wires))
        };
        self.sim.record(|| format!("node {id} crashes"));
        self.network.down(id);
        for wire in wires.iter().filter_map(Weak::upgrade) {
            wire.reset();
        }
        self.sim.kill(id);
        for group in self.groups.values() {
            group.crash(id);
        }
        drop(node);
    }

    /// Whether the process of the node runs.
    #[must_use]
    pub fn is_up(&self, id: u64) -> bool {
        let nodes = self.nodes.lock();
        nodes.get(&id).is_some_and(|running| running.is_up)
    }

    /// The number of the last start of the node.
    #[must_use]
    pub fn boot(&self, id: u64) -> u64 {
        let nodes = self.nodes.lock();
        nodes.get(&id).map_or(0, |running| running.boot)
    }

    /// Checks that each shard of node `id` has a state that agrees with itself; see
    /// [`meridian_shard::ShardState::check`].
    pub fn check_states(&self, id: u64) {
        if let Some(node) = self.node(id) {
            let replicas = node.shards.iter().filter_map(|shard| shard.replica());
            replicas.for_each(|state| state.check());
        }
    }

    /// The broker of `node`, if it serves the clients of the cluster.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<Arc<Node>> {
        let nodes = self.nodes.lock();
        let running = nodes.get(&id).filter(|running| running.data == Data::Own);
        running.and_then(|running| running.node.clone())
    }

    /// Connects a client to `node`; `None` if the node does not listen.
    pub fn connect(&self, id: u64) -> Option<Stream> {
        let broker = Arc::clone(&self.node(id)?.broker);
        let number = {
            let mut connections = self.connections.lock();
            *connections += 1;
            *connections
        };
        let rng = self.sim.rng(&format!("wire {number}"));
        let (client, server, wire) = Wire::new(&self.sim, id, rng);
        {
            let mut nodes = self.nodes.lock();
            let running = nodes.get_mut(&id)?;
            running.wires.retain(|wire| wire.strong_count() > 0);
            running.wires.push(Arc::downgrade(&wire));
        }
        let peer = Box::new(ClientOrigin {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
            since: self.sim.instant(id, self.sim.now()),
            listener: ListenerKind::Tcp,
            user: None,
            certificate_check: None,
            is_foreign_page: false,
        });
        self.sim
            .spawn(id, connection::serve_boxed(Box::new(server), peer, broker));
        Some(client)
    }

    /// Ends all nodes and clients, so that no reference cycle keeps them in memory.
    pub fn end(&self) {
        for id in self.ids {
            self.crash(*id);
        }
        self.sim.kill(CLIENTS);
        self.sim.clear();
    }

    /// The settings in the file of a node that all nodes should share.
    fn file(&self, id: u64) -> SharedSettings {
        let settings = settings(self.layout.replication());
        if self.careless != Some(id) {
            return settings;
        }
        SharedSettings {
            shards: log::Settings {
                min_distance_m: 5_000.0,
                // The file lacks the unit, MB.
                queue_bytes_max: 64,
                ..settings.shards
            },
            inputs: vec![input("gps/{region}/{device}/positon")],
            ..settings
        }
    }

    fn options(&self, id: u64) -> NodeOptions {
        let SharedSettings {
            shards,
            inputs,
            replication,
        } = self.file(id);
        let region = self.layout.region_of_clients(id, self.boot(id));
        let by_device = Vec::from_iter(region.map(|region| ("*".to_owned(), region.to_owned())));
        let mut sharding = self.layout.sharding.clone();
        sharding.sessions_by_region = region.is_some();
        NodeOptions {
            id: NodeId(id),
            data_dir: "/nowhere".into(),
            identity_file: None,
            fsync: true,
            min_free: None,
            history_bytes_max: None,
            sharding,
            inputs,
            device_regions: DeviceRegions::new(by_device, "default".to_owned()),
            max_hold: None,
            settings: shards,
            limits: self.limits.lock().clone(),
            shared: SharedStrategy::Devices,
            has_sinks: false,
            uncopied_bytes_max: None,
            sink_topics: Vec::new(),
            auth: Authenticator::new(true, None),
            access: Access::new(None, false),
            purge_retained: false,
            cluster: Some(cluster_options(id)),
            client_addresses: BTreeMap::new(),
            server_reference: false,
            replication,
            zone: String::new(),
            copies: self.layout.role(id),
        }
    }
}

fn limits() -> LimitsConfig {
    LimitsConfig {
        receive_maximum: u16::MAX,
        max_inflight: DefaultLimit::given(16),
        max_keep_alive: Duration::MAX,
        max_session_expiry: Duration::MAX,
        max_queued: DefaultLimit {
            value: 10_000,
            is_given: false,
        },
        device_rate: None,
        max_memory: Some(u64::MAX),
        max_event_bytes: u64::MAX,
        max_unread_bytes: 0,
        max_unread_age: Duration::ZERO,
        ..LimitsConfig::default()
    }
}

fn cluster_options(id: u64) -> ClusterOptions {
    ClusterOptions {
        name: "simulated".to_owned(),
        bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
        advertise: format!("node-{id}"),
        seeds: Vec::new(),
        bootstrap: true,
        verify_every: None,
        balance: meridian_cluster::BalanceOptions::default(),
        replica_drop_delay: Duration::from_secs(1),
        join_token: None,
        witness: None,
        tls: None,
    }
}

/// The identity of the cluster.
#[must_use]
pub fn first_cluster() -> ClusterId {
    ClusterId::from_halves(&[1, 1]).expect("a valid id")
}

fn input(pattern: &str) -> InputPattern {
    InputPattern::new(pattern, Encoding::Json).expect("an input pattern")
}

/// The settings that all nodes share. The cluster has had them since it was founded.
fn settings(replication: usize) -> SharedSettings {
    SharedSettings {
        shards: log::Settings {
            min_distance_m: 50.0,
            max_silence_ms: None,
            max_speed_mps: None,
            max_future_ms: i64::from(u32::MAX) * 1000,
            queue_messages_max: 10_000,
            queue_bytes_max: 64 << 20,
            offline_after_leaving_ms: Some(5_000),
            offline_after_silence_ms: Some(60_000),
            inactive_after_ms: None,
            proximity_m: None,
            stops: Some(log::StopRules {
                radius_m: 100.0,
                after_ms: 300_000,
            }),
            history: Some(meridian_shard::history::DEFAULT_RULES),
            devices_by_region: false,
            devices_by_tenant: false,
            infers_unseen: false,
            staggers_blocks: false,
            uses_long_ids: false,
            limits_expiries: false,
            driving: None,
        },
        inputs: vec![input("gps/{region}/{device}/position")],
        replication,
    }
}

/// Gives the first members of `group` their logs, which begin with `commands`.
fn found(group: &Group, layout: &Layout, commands: &[Bytes]) {
    if !layout.is_light() {
        return group.found(layout.ids, commands);
    }
    let voters = layout.first_voters(&group.name);
    let stores = |id: &u64| !layout.is_region(&group.name) || !layout.role(*id).is_light();
    let others = layout.ids.iter().copied().filter(|id| !voters.contains(id));
    let learners: Vec<u64> = others.filter(stores).collect();
    group.found_with_learners(&voters, &learners, commands);
}

/// An entry at the start of the meta group's log, which adds a node.
fn member(node: log::ClusterNode) -> log::MetaEntry {
    log::MetaEntry {
        put_node: Some(log::PutNode { node: Some(node) }),
        ..Default::default()
    }
}

struct NodeGroups {
    cluster: Weak<Cluster>,
    node: u64,
    /// Maximum time of opening a group.
    opening: Mutex<(Rng, Nanos)>,
}

impl NodeStandIn for NodeGroups {
    fn cluster_id(&self) -> Option<ClusterId> {
        let cluster = self.cluster.upgrade()?;
        cluster.network.cluster_id(self.node)
    }

    fn set_cluster_id(&self, id: ClusterId) {
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.network.set_cluster_id(self.node, Some(id));
        }
    }

    fn changes_members(&self) -> bool {
        let cluster = self.cluster.upgrade();
        cluster.is_some_and(|cluster| cluster.layout.is_light())
    }

    fn has_group(&self, name: &str) -> bool {
        let cluster = self.cluster.upgrade();
        cluster.is_some_and(|cluster| cluster.groups[name].has_data(self.node))
    }

    fn has_dropped(&self, name: &str) -> bool {
        let cluster = self.cluster.upgrade();
        cluster.is_some_and(|cluster| cluster.groups[name].has_dropped(self.node))
    }

    fn state(&self, name: &str) -> Arc<dyn StateStandIn> {
        let cluster = self.cluster.upgrade().expect("it starts its nodes");
        cluster.groups[name].state(self.node)
    }

    fn open_replica<'a>(
        &'a self,
        vacant: &'a AnyGroup,
        machine: Box<dyn AnyMachine>,
        transport: &'a Transport,
        init: GroupInit,
    ) -> BoxFuture<'a, Result<(), OpenGroupError>> {
        async move {
            let cluster = self.cluster.upgrade().expect("it starts its nodes");
            let takes = {
                let (rng, longest) = &mut *self.opening.lock();
                rng.u64(..*longest)
            };
            let delay = (cluster.nodes.lock().get(&self.node))
                .and_then(|running| running.opening_delays.get(vacant.name()).copied());
            cluster.sim.sleep(takes + delay.unwrap_or(0)).await;
            let group = &cluster.groups[vacant.name()];
            group
                .open(self.node, vacant, machine, transport, init)
                .await
        }
        .boxed()
    }
}

/// The phases of a run.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// Start of the faults.
    pub faults_from: Nanos,
    /// End of the faults. The cluster must recover from then on.
    pub heal_from: Nanos,
    /// Deadline for the recovery.
    pub end: Nanos,
}
