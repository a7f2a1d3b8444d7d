//! Builds the parts of a node, and connects them.
//!
//! `options ─► **parts** ─► start`. The groups of a node are opened with some of its parts, so
//! these exist before the node.

use std::sync::Arc;

use meridian_base::clock::Clocks;
use meridian_base::device_rates::DeviceRates;
use meridian_base::limit_log::LimitLog;
use meridian_base::log_pace::LogPace;
use meridian_base::memory::Memory;
use meridian_base::throttle::SharedRates;
use meridian_cluster::{Member, MemberOptions};
use meridian_core::accounts::CurrentAccounts;
use meridian_core::agreed::{Agreed, LogFormat, SinkTopics};
use meridian_core::areas::{Areas, ShardPositions};
use meridian_core::broker::Broker;
use meridian_core::delivery::{
    Dispatch, FollowUp, FollowUps, Following, OfflineQueueLimit, RedeliveryQueue, ReturnedMessage,
};
use meridian_core::geo::{FixHistory, GeoInputs};
use meridian_core::limits::MAILBOX_LIMITS;
use meridian_core::peers::Peers;
use meridian_core::replicas::Replicas;
use meridian_core::router::CurrentMap;
use meridian_core::session::{ConnectionIds, Registry, Subscriptions};
use meridian_core::shards::{
    GroupBackend, MetaMachine, RedirectQueue, Redirects, RetainedQuota, RetainedShares,
    ShardContext, Shards, Ticks,
};
use meridian_core::sys::SysTopics;
use meridian_core::tenants::TenantTopicsByUser;
use meridian_core::tracking::{Crossed, Freshness, LargeMessages, Tracking, register_questions};
use meridian_mqtt::topic::TopicFilter;
use meridian_raft::{Group, OpenGroupError, Transport};
use meridian_shard::{FenceCatalog, META_GROUP, MemoryStore, MetaState, NodeRun, Offset};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::{Node, NodeOptions};
use meridian_core::history::HistoryKeeper;

/// Refused clients that are logged each second, at most.
const REFUSALS_LOGGED_PER_S: u32 = 2;
/// Failed handshakes that are logged each second, at most.
const HANDSHAKES_LOGGED_PER_S: u32 = 1;
/// The same at once, after a pause.
const HANDSHAKES_LOGGED_AT_ONCE: u32 = 20;

/// The parts that exist before the node.
pub(super) struct Parts {
    pub(super) base: Base,
    pub(super) meta: MetaGroup,
    /// Stops the tasks of the node.
    pub(super) stop: watch::Sender<bool>,
}

/// The group of the fences and the members.
pub(super) struct MetaGroup {
    state: Arc<Mutex<MetaState>>,
    group: Group<MetaMachine>,
    changed: watch::Sender<u64>,
    accounts: CurrentAccounts,
}

/// The parts that all shards use.
pub(super) struct Base {
    pub(super) shared: ShardContext,
    registry: Arc<Registry>,
    pub(super) dispatch: Arc<Dispatch>,
    shards: Arc<Shards>,
    follow_ups: FollowUps,
}

/// Work that the shards leave to the tasks of the node.
pub(super) struct Inboxes {
    pub(super) follow_ups: mpsc::Receiver<FollowUp>,
    pub(super) returned: mpsc::Receiver<ReturnedMessage>,
    pub(super) redirected: RedirectQueue,
}

/// Creates the parts that all shards use, and the receiving ends of their queues. `boot` is the
/// number of this run of the node.
pub(super) fn base(
    options: &NodeOptions,
    (backend, boot): (&GroupBackend, u64),
    transport: Transport,
    stopped: watch::Receiver<bool>,
) -> (Base, Inboxes) {
    let (follow_ups, follow_up_queue) = FollowUps::channel();
    let (redeliveries, returned) = RedeliveryQueue::channel();
    let (redirects, redirected) = Redirects::channel();
    let clocks = Arc::new(Clocks::default());
    let memory = Arc::new(Memory::new(options.limits.max_memory));
    let dispatch = Dispatch {
        peers: Peers::new(transport.clone(), boot),
        subscriptions: Subscriptions::new(options.shared.clone()),
        limits: MAILBOX_LIMITS,
        offline_queue: OfflineQueueLimit::new(options.limits.max_queued, Arc::clone(&memory)),
        memory,
        redeliveries,
        counters: Arc::default(),
        clocks: Arc::clone(&clocks),
        fix_history: FixHistory::default(),
    };
    let shared = ShardContext {
        clocks,
        run: NodeRun {
            node: options.id,
            boot,
        },
        transport,
        lease: Arc::default(),
        rounds: Arc::default(),
        ticks: ticks(options, backend),
        tail_memory: Arc::default(),
        catalog: FenceCatalog::default(),
        redirects,
        stopped,
        unread: options.has_sinks.then_some(Offset(0)),
    };
    let base = Base {
        shared,
        registry: Arc::default(),
        dispatch: Arc::new(dispatch),
        shards: Arc::new(Shards::new(Arc::new(CurrentMap::new(
            options.sharding.map(),
        )))),
        follow_ups,
    };
    let inboxes = Inboxes {
        follow_ups: follow_up_queue,
        returned,
        redirected,
    };
    (base, inboxes)
}

impl MetaGroup {
    /// Opens the group, and restores its state.
    pub(super) async fn open(
        backend: &GroupBackend,
        base: &Base,
        accounts: CurrentAccounts,
    ) -> Result<Self, OpenGroupError> {
        let shared = &base.shared;
        let catalog = shared.catalog.clone();
        // Filled by the machine's `restore`.
        let nothing = MemoryStore::default();
        let state = Arc::new(Mutex::new(MetaState::restore(&nothing, catalog.clone())));
        let changed = watch::channel(0).0;
        let machine = MetaMachine::new(Arc::clone(&state), catalog, changed.clone());
        let machine = machine.updating(base.dispatch.subscriptions.vehicles.clone());
        let machine = machine.with_accounts(accounts.clone());
        let (group, _) = backend
            .open(META_GROUP, backend.group_init(), machine, &shared.transport)
            .await?;
        Ok(MetaGroup {
            state,
            group,
            changed,
            accounts,
        })
    }
}

/// Creates the batch ticks. In a cluster, the store learns when their entries arrive.
fn ticks(options: &NodeOptions, backend: &GroupBackend) -> Arc<Ticks> {
    if options.cluster.is_none() {
        return Arc::new(Ticks::of_lone_node());
    }
    let ticks = Arc::new(Ticks::of_cluster());
    if let Some(storage) = backend.storage() {
        let ticks = Arc::clone(&ticks);
        storage.set_flush_windows(move || ticks.flush_window_end());
    }
    ticks
}

/// Connects the parts that accept fixes.
fn tracking(
    options: &NodeOptions,
    base: &Base,
    meta: &MetaGroup,
    backend: &GroupBackend,
) -> Tracking {
    let transport = base.shared.transport.clone();
    let log_format = LogFormat::new(
        backend.storage().cloned(),
        Arc::clone(&meta.state),
        transport.clone(),
        base.dispatch.peers.clone(),
    );
    register_questions(&base.shards);
    Tracking {
        id: options.id,
        is_alone: options.cluster.is_none(),
        transport,
        shards: Arc::clone(&base.shards),
        dispatch: Arc::clone(&base.dispatch),
        geo: GeoInputs::new(options.inputs.clone(), options.device_regions.clone()),
        max_hold: options.max_hold,
        agreed: Arc::new(Agreed::new(
            options.shared_settings(),
            Arc::clone(meta.accounts.users()),
        )),
        log_format: Arc::new(log_format),
        meta: Arc::clone(&meta.state),
        sink_topics: Arc::new(SinkTopics::new(options.id, options.sink_topics.clone())),
        redirects: base.shared.redirects.clone(),
        freshness: Freshness::default(),
        crossed: Crossed::default(),
        places: Default::default(),
        searches: Default::default(),
        large_messages: LargeMessages::default(),
        fence_attachments: Default::default(),
    }
}

/// Connects the parts that open and delete shards.
fn replicas(
    options: &NodeOptions,
    base: Base,
    meta: &MetaGroup,
    backend: &Arc<GroupBackend>,
    tracking: &Arc<Tracking>,
) -> Replicas {
    let volume_bytes = backend.storage().map(|storage| storage.space().total());
    let bytes_max = options
        .history_bytes_max
        .or(volume_bytes.map(|bytes| bytes / 4))
        .unwrap_or(u64::MAX);
    let history = HistoryKeeper::new(Arc::clone(&base.shards), Arc::clone(&meta.state), bytes_max);
    let following = Following::new(
        options.id,
        Arc::clone(&base.shards),
        Arc::clone(&base.registry),
        Arc::clone(&base.dispatch),
    );
    Replicas {
        history: Arc::new(history),
        following: Arc::new(following),
        backend: Arc::clone(backend),
        shared: base.shared,
        event_limits: options.limits.of_events(volume_bytes.unwrap_or(u64::MAX)),
        problems: Default::default(),
        shards: base.shards,
        registry: base.registry,
        dispatch: base.dispatch,
        follow_ups: base.follow_ups,
        tracking: Arc::clone(tracking),
        meta: Arc::clone(&meta.state),
        meta_changed: meta.changed.clone(),
        tasks: Mutex::default(),
    }
}

/// Connects the parts with which the node takes part in the cluster. `incarnation` is the number of
/// its data directory.
fn member(options: &NodeOptions, incarnation: u64, replicas: Replicas, meta: MetaGroup) -> Member {
    let options = MemberOptions {
        entry: options.member(incarnation),
        cluster: options.cluster.as_ref(),
        data_dir: &options.data_dir,
        sharding: &options.sharding,
        server_reference: options.server_reference,
        device_rates: DeviceRates::new(options.limits.device_rate),
        passwords: options.auth.verified(),
        accounts: options.auth.cluster(),
    };
    Member::new(options, replicas, meta.group)
}

/// Connects the parts that connections use.
fn broker(options: NodeOptions, cluster: &Member) -> Broker {
    let dispatch = Arc::clone(&cluster.tracking.dispatch);
    let memory = Arc::clone(&dispatch.memory);
    let limits = options.limits;
    let (client_rates, user_rates) = limits.publish_rates();
    let of_tenant = limits
        .max_retained_bytes_per_tenant
        .unwrap_or(memory.bytes_max() / 5);
    let shares = RetainedShares::new(of_tenant, options.auth.cluster(), &cluster.groups.shards);
    let retained_quota =
        RetainedQuota::new(limits.max_retained_per_user, shares, Arc::clone(&memory));
    let positions = Arc::new(ShardPositions::new(Arc::clone(&cluster.groups.shards)));
    let connected_members = {
        let dispatch = Arc::clone(&dispatch);
        move |group: &TopicFilter| dispatch.subscriptions.connected_members(group)
    };
    let areas = Areas::new(
        positions,
        Arc::clone(&cluster.regions.replicas.meta),
        Box::new(connected_members),
    );
    let tenants = TenantTopicsByUser {
        accounts: Arc::clone(options.auth.cluster()),
        tracking: Arc::clone(&cluster.tracking),
    };
    options.access.find_tenants_in(Box::new(tenants));
    Broker {
        id: cluster.id,
        boot: cluster.boot,
        is_alone: cluster.is_alone(),
        shards: Arc::clone(&cluster.groups.shards),
        counters: Arc::clone(&dispatch.counters),
        dispatch,
        registry: Arc::clone(&cluster.clients.registry),
        following: Arc::clone(&cluster.regions.replicas.following),
        areas: Arc::new(areas),
        tracking: Arc::clone(&cluster.tracking),
        references: Arc::clone(&cluster.references),
        session_limits: Arc::new(limits.of_session()),
        limits,
        auth: options.auth,
        access: Arc::new(options.access),
        sys: Arc::new(SysTopics::default()),
        client_rates: SharedRates::new(client_rates),
        user_rates: SharedRates::new(user_rates),
        device_rates: Arc::clone(&cluster.device_rates),
        refusals: LogPace::new(REFUSALS_LOGGED_PER_S),
        failed_handshakes: LogPace::with_burst(HANDSHAKES_LOGGED_PER_S, HANDSHAKES_LOGGED_AT_ONCE),
        limit_log: LimitLog::new(Arc::clone(&cluster.clients.traces)),
        retained_quota: Arc::new(retained_quota),
        memory,
        connection_ids: ConnectionIds::default(),
        client_traces: Arc::clone(&cluster.clients.traces),
        command_receipts: Default::default(),
        goodbyes: Default::default(),
        tick_poller: Default::default(),
        rights_rechecks: Default::default(),
        tenant_rates: Default::default(),
        tenant_usage: Default::default(),
    }
}

impl Node {
    /// Connects the parts to a node that has no shards and no tasks yet.
    pub(super) fn new(
        options: NodeOptions,
        incarnation: u64,
        backend: GroupBackend,
        parts: Parts,
    ) -> Node {
        let Parts { base, meta, stop } = parts;
        let backend = Arc::new(backend);
        let tracking = Arc::new(tracking(&options, &base, &meta, &backend));
        let replicas = replicas(&options, base, &meta, &backend, &tracking);
        let cluster = Arc::new(member(&options, incarnation, replicas, meta));
        Node {
            id: options.id,
            shards: Arc::clone(&cluster.groups.shards),
            tasks: cluster.tasks(),
            broker: Arc::new(broker(options, &cluster)),
            cluster,
            tenant_bill: Default::default(),
            stop,
        }
    }
}
