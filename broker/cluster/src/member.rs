//! This node as a member of the cluster: builds its parts, and holds them.
//!
//! Each part has its own state and the parts that it uses, and none of them knows [`Member`]. Only
//! the answers to other nodes, the status and the presence task need all of it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use meridian_auth::certificates::Certificates;
use meridian_auth::{ClusterAccounts, VerifiedPasswords};
use meridian_base::audit::AuditLog;
use meridian_base::device_rates::DeviceRates;
use meridian_base::problems::Problems;
use meridian_base::runtime::{self, Tasks};
use meridian_base::secret::Secret;
use meridian_core::agreed::Agreed;
use meridian_core::references::References;
use meridian_core::replicas::Replicas;
use meridian_core::router::Sharding;
use meridian_core::shards::{GroupBackend, MetaMachine};
use meridian_core::tracking::Tracking;
use meridian_proto::NodeId;
use meridian_raft::{FlushTimes, Group, Space};
use meridian_shard::log;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;

use super::accepted::voting;
use super::activity::ActivityMeter;
use super::clients::LocalClients;
use super::copies::Copies;
use super::dead_letters::DeadLetterEraser;
use super::groups::LocalGroups;
use super::lease::LeaseKeeper;
use super::links::{HalfLinks, Links};
use super::load::LoadMeter;
use super::members::GroupPlacer;
use super::meta_log::{ConflictCheck, MetaLog};
use super::options::{BalanceOptions, ClusterOptions};
use super::other_nodes::OtherNodes;
use super::passwords::PasswordExchange;
use super::readiness::Readiness;
use super::region_questions;
use super::region_voters::takes_needed_voter;
use super::regions::{ConfiguredRegions, RegionShards};
use super::removal::Membership;
use super::session_search::SessionSearch;
use super::shard_reports::ShardReporter;
use super::standby::Standby;
use super::takeover::TakeoverVoter;
use super::vitals::Vitals;
use super::{replica_moves, room, shard_recovery, shard_reports};

/// The configuration of a [`Member`].
pub struct MemberOptions<'a> {
    /// Its entry in the list of members; `None` without a cluster.
    pub entry: Option<log::ClusterNode>,
    pub cluster: Option<&'a ClusterOptions>,
    pub data_dir: &'a Path,
    pub sharding: &'a Sharding,
    /// Whether clients are told which other nodes they may use.
    pub server_reference: bool,
    pub device_rates: DeviceRates,
    pub passwords: &'a Arc<VerifiedPasswords>,
    pub accounts: &'a Arc<ClusterAccounts>,
}

/// See the module.
#[derive(ThreadSafe)]
pub struct Member {
    /// Number of the node.
    pub id: NodeId,
    /// Number of this run of the node.
    pub boot: u64,
    /// Directory of all data.
    pub data_dir: PathBuf,
    /// Its entry in the list of members; `None` without a cluster.
    pub member: Option<log::ClusterNode>,
    /// Token that new nodes must send.
    pub(super) join_token: Option<Secret<String>>,
    pub(super) balance: BalanceOptions,

    pub meta: Arc<MetaLog>,
    pub groups: Arc<LocalGroups>,
    pub others: Arc<OtherNodes>,
    pub membership: Arc<Membership>,
    pub vitals: Arc<Vitals>,
    pub links: Arc<Links>,
    pub placer: Arc<GroupPlacer>,
    pub regions: Arc<RegionShards>,
    pub standby: Arc<Standby>,
    pub readiness: Arc<Readiness>,
    pub lease: Arc<LeaseKeeper>,
    pub takeover: Arc<TakeoverVoter>,
    pub clients: LocalClients,
    pub sessions: SessionSearch,
    pub activity: Arc<ActivityMeter>,
    pub dead_letters: Arc<DeadLetterEraser>,
    pub passwords: Arc<PasswordExchange>,
    pub(super) load: LoadMeter,

    /// The fixes that it judges as a leader.
    pub tracking: Arc<Tracking>,
    /// Settings that all nodes share.
    pub agreed: Arc<Agreed>,
    /// The nodes that clients may use instead of this one.
    pub references: Arc<References>,
    /// Publish rates of devices, over all nodes.
    pub device_rates: Arc<DeviceRates>,
    /// Certificates that the node shows to clients and to other nodes.
    pub certificates: OnceLock<Arc<Certificates>>,
    /// `node.id` of its configuration. It is not its number after a replacement.
    pub configured_id: OnceLock<NodeId>,
    /// Changes that this node has served over the HTTP API.
    pub audit: Arc<AuditLog>,
    /// Its lasting problems that do not make it unready.
    pub problems: Problems,
    /// Held while this node recovers a shard for an operator.
    pub recovery_turn: Arc<tokio::sync::Mutex<()>>,
    replica_drop_delay: Duration,
    /// Whether the shards run, and the tasks for light nodes do not.
    may_start_replica_tasks: AtomicBool,
}

impl Member {
    /// Builds the parts of a node whose meta group is open, and whose shards are not yet.
    pub fn new(options: MemberOptions<'_>, replicas: Replicas, meta: Group<MetaMachine>) -> Self {
        let (boot, tracking) = (replicas.shared.run.boot, Arc::clone(&replicas.tracking));
        let problems = replicas.problems.clone();
        let readiness = readiness(&options, replicas, meta);
        let Readiness {
            groups,
            links,
            membership,
            regions,
            standby,
        } = &*readiness;
        let lease = Arc::new(LeaseKeeper {
            groups: Arc::clone(groups),
            readiness: Arc::clone(&readiness),
            standby: Arc::clone(standby),
            problems: problems.clone(),
            witness_error: Mutex::default(),
        });
        Member {
            id: groups.id,
            boot,
            data_dir: options.data_dir.to_owned(),
            member: options.entry,
            join_token: options.cluster.and_then(|of| of.join_token.clone()),
            balance: options.cluster.map(|of| of.balance).unwrap_or_default(),
            load: LoadMeter::default(),
            meta: Arc::clone(&groups.meta),
            groups: Arc::clone(groups),
            others: Arc::clone(&standby.others),
            membership: Arc::clone(membership),
            vitals: Arc::clone(&links.vitals),
            links: Arc::clone(links),
            placer: Arc::clone(&regions.placer),
            regions: Arc::clone(regions),
            standby: Arc::clone(standby),
            takeover: Arc::new(TakeoverVoter::new(&lease)),
            lease,
            clients: LocalClients {
                id: groups.id,
                registry: Arc::clone(&regions.replicas.registry),
                traces: Arc::default(),
            },
            sessions: SessionSearch {
                id: groups.id,
                registry: Arc::clone(&regions.replicas.registry),
                dispatch: Arc::clone(&tracking.dispatch),
                accounts: Arc::clone(options.accounts),
            },
            activity: Arc::new(ActivityMeter::new(&tracking)),
            dead_letters: Arc::new(DeadLetterEraser {
                data_dir: options.data_dir.to_owned(),
                tracking: Arc::clone(&tracking),
            }),
            passwords: Arc::new(PasswordExchange::new(&standby.others, options.passwords)),
            agreed: Arc::clone(&tracking.agreed),
            tracking,
            references: Arc::clone(&regions.references),
            device_rates: Arc::new(options.device_rates),
            certificates: OnceLock::new(),
            configured_id: OnceLock::new(),
            audit: Arc::default(),
            problems,
            recovery_turn: Arc::default(),
            replica_drop_delay: (options.cluster).map_or(Duration::MAX, |of| of.replica_drop_delay),
            may_start_replica_tasks: AtomicBool::new(false),
            readiness,
        }
    }

    /// Lets this node report its shards and move its replicas. All shards must be running.
    pub fn allow_replica_tasks(&self) {
        // A simulation has no data directories to fill or to lose.
        if !self.is_alone() && self.groups.backend.storage().is_some() {
            let (regions, tasks) = (|| Arc::clone(&self.regions), &self.regions.tasks);
            shard_recovery::remove_folder(&self.data_dir);
            tasks.spawn(shard_recovery::follow_records(regions()));
            tasks.spawn(room::run(regions()));
        }
        self.may_start_replica_tasks.store(true, Ordering::Release);
        self.start_replica_tasks();
    }

    /// Starts these tasks when the first node may lack a replica. Other clusters do without them.
    pub(super) fn start_replica_tasks(&self) {
        let (may_start, reporter) = (&self.may_start_replica_tasks, &self.placer.reporter);
        let is_due = may_start.load(Ordering::Acquire) && reporter.is_needed();
        if !is_due || !may_start.swap(false, Ordering::AcqRel) {
            return;
        }
        let (regions, delay) = (Arc::clone(&self.regions), self.replica_drop_delay);
        let (tasks, stop) = (&self.regions.tasks, &self.regions.replicas.shared.stopped);
        tasks.spawn(shard_reports::run(Arc::clone(reporter), stop.clone()));
        tasks.spawn(replica_moves::run(regions, delay, stop.clone()));
    }

    /// Whether this is a cluster of one that no other node can join.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.groups.is_alone
    }

    /// When the node has started.
    #[must_use]
    pub fn started(&self) -> Instant {
        self.membership.started
    }

    /// Time since the start of the node.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        runtime::since(self.started())
    }

    /// The tasks of the node.
    #[must_use]
    pub fn tasks(&self) -> Arc<Tasks> {
        Arc::clone(&self.regions.tasks)
    }
}

/// Builds the readiness, and the parts on which it depends.
fn readiness(
    options: &MemberOptions<'_>,
    replicas: Replicas,
    meta: Group<MetaMachine>,
) -> Arc<Readiness> {
    let agreed = Arc::clone(&replicas.tracking.agreed);
    let conflicts: ConflictCheck =
        Box::new(move |meta, entry| takes_needed_voter(meta, || voting(meta, &agreed), entry));
    let groups = Arc::new(LocalGroups {
        id: replicas.tracking.id,
        is_alone: options.entry.is_none(),
        meta: Arc::new(MetaLog::new(meta, &replicas, conflicts)),
        shards: Arc::clone(&replicas.shards),
        backend: Arc::clone(&replicas.backend),
        transport: replicas.shared.transport.clone(),
        peers: replicas.dispatch.peers.clone(),
    });
    let seeds = options.cluster.into_iter().flat_map(ClusterOptions::others);
    let others = Arc::new(OtherNodes {
        groups: Arc::clone(&groups),
        seeds: seeds.map(str::to_owned).collect(),
        known_addresses: Mutex::default(),
    });
    let membership = Arc::new(Membership {
        groups: Arc::clone(&groups),
        started: runtime::now(),
        is_removed: Arc::default(),
        is_known: AtomicBool::new(false),
    });
    let links = Arc::new(Links {
        groups: Arc::clone(&groups),
        vitals: Arc::new(vitals(&replicas)),
        half: HalfLinks::default(),
    });
    let witness = options.cluster.and_then(|of| of.witness.clone());
    Arc::new(Readiness {
        regions: Arc::new(regions(options, replicas, &links, &membership)),
        standby: Arc::new(Standby::new(&others, options.data_dir, witness)),
        groups,
        links,
        membership,
    })
}

/// Builds the vitals, which measure the volume of the data.
fn vitals(replicas: &Replicas) -> Vitals {
    let (space, flush_times) = match &*replicas.backend {
        GroupBackend::Disk { storage, .. } => {
            (storage.space().clone(), storage.flush_times().clone())
        }
        GroupBackend::StandIn(_) => (Space::standing_in(), FlushTimes::default()),
    };
    Vitals::new(space, flush_times, Arc::clone(&replicas.shared.clocks))
}

fn regions(
    options: &MemberOptions<'_>,
    replicas: Replicas,
    links: &Arc<Links>,
    membership: &Membership,
) -> RegionShards {
    let (groups, vitals) = (&links.groups, &links.vitals);
    region_questions::register(&groups.shards, &replicas.tracking.sink_topics);
    RegionShards {
        groups: Arc::clone(groups),
        placer: Arc::new(GroupPlacer {
            groups: Arc::clone(groups),
            agreed: Arc::clone(&replicas.tracking.agreed),
            vitals: Arc::clone(vitals),
            links: Arc::clone(links),
            forked_nodes: Mutex::default(),
            reporter: Arc::new(ShardReporter::new(groups)),
            releases: Mutex::default(),
        }),
        references: Arc::new(References {
            id: groups.id,
            is_enabled: options.server_reference,
            meta: Arc::clone(&replicas.meta),
            shards: Arc::clone(&groups.shards),
            transport: groups.transport.clone(),
            is_removed: Arc::clone(&membership.is_removed),
            is_stopping: AtomicBool::new(false),
            space: vitals.space().clone(),
            other_disks: Mutex::default(),
        }),
        tasks: Arc::default(),
        sharding: options.sharding.clone(),
        configured_copies: options.entry.as_ref().map_or(Copies::All, Copies::of),
        configured: Mutex::new(ConfiguredRegions {
            names: options.sharding.regions.clone(),
            unadded: Vec::new(),
        }),
        replicas,
    }
}
