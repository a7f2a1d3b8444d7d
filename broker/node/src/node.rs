//! A node: its shards, its sessions and the tasks beside them; started in order, stopped in
//! reverse. `parts.rs` builds it, and `start.rs` starts it.

mod parts;
mod right_to_serve;
mod start;
mod transport;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_access::Access;
use meridian_auth::{Authenticator, Scope};
use meridian_base::runtime::{self, Tasks, join_all};
use meridian_cluster::copies::Copies;
use meridian_cluster::duty::{self, Duty};
use meridian_cluster::table::{Records, Table, TableRecord};
use meridian_cluster::{ClusterOptions, IdentityFile, Member, stored_audit};
use meridian_core::agreed::SharedSettings;
use meridian_core::broker::Broker;
use meridian_core::geo::{DeviceRegions, InputPattern};
use meridian_core::limits::LimitsConfig;
use meridian_core::router::Sharding;
use meridian_core::session::SharedStrategy;
use meridian_core::shards::{Shard, Shards, store_suppressed_fixes};
use meridian_core::vehicles::FleetDescriptions;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_shard::log;
use meridian_thread_safe::ThreadSafe;
use tokio::sync::watch;

use crate::tenant_bill::TenantBill;

/// How long a node that stops waits for the cluster to store its last entries of the audit log.
const LAST_AUDIT_TIMEOUT: Duration = Duration::from_millis(500);
/// After its connections, a node that stops keeps this fraction (1/n) of its time for the store.
const STORE_CLOSE_DIVISOR: u32 = 8;

/// Options of a node; the configuration file documents them.
pub struct NodeOptions {
    /// Number of the node, for its lifetime.
    pub id: NodeId,
    /// Directory of all data.
    pub data_dir: PathBuf,
    /// The file outside that directory which names the cluster, if there is one.
    pub identity_file: Option<IdentityFile>,
    /// Flush before acknowledging.
    pub fsync: bool,
    /// Bytes to keep free on the volume of `data_dir`; `None`: by the size of the volume.
    pub min_free: Option<u64>,
    /// Limit of the history of all shards; `None` for a quarter of the volume.
    pub history_bytes_max: Option<u64>,
    /// Maps topics to shards, until the cluster has a map.
    pub sharding: Sharding,
    /// Input topics.
    pub inputs: Vec<InputPattern>,
    /// Regions of devices whose topics name none.
    pub device_regions: DeviceRegions,
    /// The longest time for which a device may keep its positions.
    pub max_hold: Option<Duration>,
    /// Settings by which shards judge fixes.
    pub settings: log::Settings,
    /// The keys of `[limits]`.
    pub limits: LimitsConfig,
    /// How members of a shared subscription are chosen.
    pub shared: SharedStrategy,
    /// Whether there are sinks. If so, the shards keep all events until the sinks report what they
    /// have read.
    pub has_sinks: bool,
    /// Set if the logs are copied to the backups: the disk space that the entries of one group may
    /// take while they wait for that.
    pub uncopied_bytes_max: Option<u64>,
    /// The topics whose messages the sinks get.
    pub sink_topics: Vec<String>,
    /// Authentication of clients.
    pub auth: Authenticator,
    /// Topics to which clients may publish and subscribe.
    pub access: Access,
    /// Whether a retained message is cleared when its publisher loses the right to publish it.
    pub purge_retained: bool,
    /// How the node finds the other nodes; `None`: a cluster of one.
    pub cluster: Option<ClusterOptions>,
    /// Addresses for clients, by the kind of listener.
    pub client_addresses: BTreeMap<String, String>,
    /// Whether clients are told the addresses of other nodes.
    pub server_reference: bool,
    /// Replicas of each shard.
    pub replication: usize,
    /// Its zone; empty for none.
    pub zone: String,
    /// The role with which it founds or joins a cluster.
    pub copies: Copies,
}

impl NodeOptions {
    /// This node as a member of its cluster; `None` without a cluster.
    fn member(&self, incarnation: u64) -> Option<log::ClusterNode> {
        let cluster = self.cluster.as_ref()?;
        Some(log::ClusterNode {
            id: self.id.0,
            address: cluster.advertise.clone(),
            zone: self.zone.clone(),
            draining: false,
            leaving: false,
            incarnation,
            copies: self.copies.to_log(),
            client_addresses: self.client_addresses.clone(),
        })
    }

    /// The settings that a cluster takes from its configuration.
    fn shared_settings(&self) -> SharedSettings {
        SharedSettings {
            shards: self.settings,
            inputs: self.inputs.clone(),
            replication: self.replication,
        }
    }
}

/// See the module.
#[derive(ThreadSafe)]
pub struct Node {
    /// Number of the node.
    pub id: NodeId,
    /// Its shards.
    pub shards: Arc<Shards>,
    /// The parts that connections use.
    pub broker: Arc<Broker>,
    /// Its part in the cluster.
    pub cluster: Arc<Member>,
    tenant_bill: TenantBill,
    stop: watch::Sender<bool>,
    tasks: Arc<Tasks>,
}

/// Identifies a node's data directory and its run.
#[derive(Debug, Clone, Copy)]
pub struct RunIdentity {
    /// Number of this run: higher than all earlier ones.
    pub boot: u64,
    /// Number of the data directory, for its lifetime.
    pub incarnation: u64,
}

impl Node {
    /// The vehicles of the devices.
    #[must_use]
    pub fn vehicles(&self) -> &FleetDescriptions {
        &self.broker.dispatch.subscriptions.vehicles
    }

    /// The records of one kind that `scope` covers.
    #[must_use]
    pub fn table<'a, R: TableRecord>(&'a self, scope: &'a Scope) -> Table<'a, R> {
        Table::new(&self.cluster.meta, self.broker.auth.cluster(), scope)
    }

    /// Reads records of several kinds at one moment. The state of the meta group is locked during
    /// `read`.
    pub fn records<T>(&self, scope: &Scope, read: impl FnOnce(Records<'_>) -> T) -> T {
        read(Records::new(&self.cluster.meta.lock(), scope))
    }

    /// Runs a duty whenever this node leads the meta group, until the node stops.
    pub fn start_duty(&self, duty: impl Duty) {
        let Member { meta, problems, .. } = &*self.cluster;
        self.spawn(duty::run(duty, Arc::clone(meta), problems.clone()));
    }

    /// Runs a task until the node stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Keeps the bill of the tenants until the node stops.
    pub fn start_tenant_bill(self: &Arc<Self>) {
        let node = Arc::clone(self);
        self.spawn(async move { node.tenant_bill.run(&node.broker, &node.cluster.meta).await });
    }

    /// Waits until the node has ended its connections, and is about to close the store.
    pub async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        while !*stop.borrow_and_update() {
            if stop.changed().await.is_err() {
                return;
            }
        }
    }

    /// Hands over the shards that it leads, ends all connections, finishes pending work, and closes
    /// the store. Each step may take a part of the time until `deadline`, so that some is left for
    /// the next ones.
    pub async fn stop(&self, deadline: Instant) {
        let half_of_the_rest = || {
            let now = runtime::now();
            now + deadline.saturating_duration_since(now) / 2
        };
        stored_audit::store_last(&self.cluster, LAST_AUDIT_TIMEOUT).await;
        self.cluster.vitals.announce_stop();
        meridian_cluster::hand_over_leads(&self.cluster.placer, half_of_the_rest()).await;
        // Full memory tables take seconds to write, and so do thousands of connections to end.
        if let Some(storage) = self.cluster.groups.backend.storage().cloned() {
            let _awaited_by_close = tokio::task::spawn_blocking(move || storage.prepare_close());
        }
        // One client that logs in now would use up the wait below.
        (self.broker.references.is_stopping).store(true, Ordering::Release);
        for session in self.broker.registry.all() {
            session.end(ReasonCode::ServerShuttingDown);
        }
        let closed_by = half_of_the_rest();
        while self.broker.counters.connections() > 0 && runtime::now() < closed_by {
            runtime::sleep(Duration::from_millis(20)).await;
        }
        let reported_in = half_of_the_rest().saturating_duration_since(runtime::now());
        let reported = runtime::timeout(reported_in, self.broker.goodbyes.finish());
        if reported.await.is_err() {
            tracing::warn!(
                "Stopping before the log has the DISCONNECT of all devices: those that sleep may be reported offline"
            );
        }
        // This node still leads the shards that have no other replica.
        let led = self.shards.iter();
        join_all(led.map(|it| store_suppressed_fixes(&self.shards, &it.name))).await;
        // The connections have returned what the members of shared subscriptions did not
        // acknowledge. A member that is offline, or on another node, is to get it. These messages
        // get nearly all the time, because a store that is not closed in order loses nothing.
        let redeliveries = &self.broker.dispatch.redeliveries;
        let rest = deadline.saturating_duration_since(runtime::now());
        let returned_by = deadline - rest / STORE_CLOSE_DIVISOR;
        let billed =
            (self.tenant_bill).save_last(&self.broker, &self.cluster.meta, half_of_the_rest());
        let (pending, ()) = futures::future::join(redeliveries.drained(returned_by), billed).await;
        if pending > 0 {
            tracing::warn!(
                messages = pending,
                "Stopping before all unacknowledged messages of shared subscriptions were in the log: the rest is lost"
            );
        }
        self.stop.send_replace(true);
        if let Some(storage) = self.cluster.groups.backend.storage() {
            storage.stop_waiting();
        }
        let shards: Vec<&Shard> = self.shards.iter().collect();
        join_all(shards.iter().map(|shard| shard.group.shutdown())).await;
        self.cluster.meta.group().shutdown().await;
        self.cluster.groups.transport.shutdown().await;
        self.tasks.abort();
        self.cluster.regions.replicas.abort();
        if let Some(storage) = self.cluster.groups.backend.storage().cloned() {
            // Writes the content of the memory to disk, which takes long on a slow disk: the caller
            // may stop waiting.
            let closed = tokio::task::spawn_blocking(move || storage.close());
            if let Err(error) = closed.await {
                tracing::error!(%error, "Could not close the store in order");
            }
        }
    }
}
