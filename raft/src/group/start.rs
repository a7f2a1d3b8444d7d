//! Starts a group: opens its log and its state, configures openraft, and begins with an election.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::BasicNode;
use openraft::network::RaftNetworkFactory as _;
use openraft::raft::VoteRequest;
use openraft::{Config, Raft, SnapshotPolicy, Vote};
use tokio::task::spawn_blocking;

use super::generation::GenerationFilter;
use super::heartbeats::{ELECTION_MAX_MS, ELECTION_MIN_MS};
use super::slot::{LeaderSender, RaftGroup};
use super::tasks::GroupTasks;
use super::{AnyGroup, GroupImplementation, GroupOptions};
use crate::codec::Types;
use crate::replica::backend::{ReplicaLog, ReplicaMachine, ReplicaStore};
use crate::replica::fingerprint::Fingerprints;
use crate::replica::first_election::FirstElection;
use crate::replica::forks::Forks;
use crate::replica::log_store::LogStore;
use crate::replica::machine::Machine;
use crate::replica::network::Network;
use crate::replica::rpc_handler::{GroupRpcHandler, LeaderChecks};
use crate::replica::snapshot;
use crate::replica::snapshot::SnapshotTargets;
use crate::replica::stand_in::{
    ReplicaStandIn, SimulatedLog, SimulatedMachine, SimulatedTransfers,
};
use crate::replica::tombstone::Tombstone;
use crate::state_machine::AnyMachine;
use crate::storage::{GroupInit, Storage};
use crate::transport::Transport;

/// Timeout of a heartbeat.
const HEARTBEAT_MAX_MS: u64 = 450;

/// Why a group could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenGroupError {
    /// The store could not be read, or its content is invalid.
    #[error("could not read the log of {group}: {source}")]
    Storage {
        /// The group.
        group: String,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// openraft did not start.
    #[error("could not start {group}: {message}")]
    Start {
        /// The group.
        group: String,
        /// The error of openraft.
        message: String,
    },
}

/// The data of a replica, ready for openraft.
struct OpenReplica {
    storage: ReplicaStore,
    log: ReplicaLog,
    machine: ReplicaMachine,
    fingerprints: Fingerprints,
    tombstone: Tombstone,
}

impl AnyGroup {
    pub(super) fn open_stored<'a>(
        &'a self,
        storage: &'a Storage,
        options: &'a GroupOptions,
        machine: Box<dyn AnyMachine>,
        transport: &'a Transport,
        init: GroupInit,
    ) -> BoxFuture<'a, Result<(), OpenGroupError>> {
        let (storage, group) = (storage.clone(), self.name().to_owned());
        let stores_each_commit = options.stores_each_commit;
        let read = move || read_stored(&storage, &group, machine, stores_each_commit);
        let opening = Box::pin(async { spawn_blocking(read).await.map_err(io::Error::other)? });
        Box::pin(self.occupy(opening, options, transport, init))
    }

    /// Like [`crate::Group::open_replica`], with the log and the state in a simulation.
    ///
    /// # Errors
    /// [`OpenGroupError`].
    pub fn open_simulated<'a>(
        &'a self,
        replica: Arc<dyn ReplicaStandIn>,
        options: &'a GroupOptions,
        transport: &'a Transport,
        init: GroupInit,
    ) -> BoxFuture<'a, Result<(), OpenGroupError>> {
        let opening = Box::pin(async move {
            let log = SimulatedLog::new(Arc::clone(&replica), options.stores_each_commit);
            let machine = SimulatedMachine::open(Arc::clone(&replica), log.clone())?;
            Ok(OpenReplica {
                tombstone: Tombstone(replica.tombstone()),
                storage: ReplicaStore::Simulated(SimulatedTransfers::new(replica)),
                log: ReplicaLog::Simulated(log),
                machine: ReplicaMachine::Simulated(Box::new(machine)),
                fingerprints: Fingerprints::default(),
            })
        });
        Box::pin(self.occupy(opening, options, transport, init))
    }

    /// Starts the replica that `opening` returns, unless the group has one.
    async fn occupy(
        &self,
        opening: BoxFuture<'_, io::Result<OpenReplica>>,
        options: &GroupOptions,
        transport: &Transport,
        init: GroupInit,
    ) -> Result<(), OpenGroupError> {
        let GroupImplementation::Raft(slot) = &self.backend else {
            return Ok(());
        };
        let failed = |message: String| OpenGroupError::Start {
            group: self.name().to_owned(),
            message,
        };
        let turn = slot.leader_sender.lock().await;
        let Some(leader) = turn.clone() else {
            return Err(failed("the group has stopped".to_owned()));
        };
        if !self.is_vacant() {
            return Ok(());
        }
        let replica = opening.await.map_err(|source| OpenGroupError::Storage {
            group: self.name().to_owned(),
            source,
        })?;
        let started = start(replica, (&slot.name, leader), options, transport, init).await;
        *slot.replica.write() = Some(Arc::new(started.map_err(failed)?));
        Ok(())
    }
}

async fn start(
    replica: OpenReplica,
    (name, leader): (&Arc<str>, LeaderSender),
    options: &GroupOptions,
    transport: &Transport,
    init: GroupInit,
) -> Result<RaftGroup, String> {
    let (storage, log, machine) = (replica.storage, replica.log, replica.machine);
    let (space, machine_running) = (storage.space(), machine.running());
    let forks = Forks::new(Arc::clone(name), machine.term_starts());
    let targets = SnapshotTargets::default();
    let network = || Network::new(name, &storage, transport, &forks, &targets);
    let raft = start_raft(name, options, network(), log.clone(), machine).await?;
    let is_initialized = raft.is_initialized().await;
    let is_initialized = is_initialized.map_err(|error| error.to_string())?;
    let others = other_voters(&raft);
    let voters = others.keys().copied().collect();
    let checks = LeaderChecks {
        log: log.clone(),
        forks: forks.clone(),
        first_election: FirstElection::new(transport.clone(), log.last(), voters),
        tombstone: replica.tombstone,
    };
    let may_campaign = checks.tombstone.is_passed_by(log.last());
    let waits = !may_campaign || !others.is_empty();
    // From here on, this node answers other members.
    let handler = GroupRpcHandler::new(name, storage.clone(), raft.clone(), checks.clone());
    let registered = Arc::new(handler);
    let handler = Arc::downgrade(&registered);
    transport.register(name, Arc::new(GenerationFilter(registered)));
    if may_campaign {
        let own = BasicNode::new(transport.advertise());
        initialize_or_elect(&raft, is_initialized, init, own).await?;
    }
    let tasks = GroupTasks::default();
    if waits {
        let waiting = wait_to_elect(Arc::clone(name), raft.clone(), network(), others, checks);
        tasks.spawn(waiting);
    } else {
        raft.runtime_config().elect(true);
    }
    let log_copy = tasks.start_purge((&raft, &log), &space, targets, options);
    tasks.start(&raft, log, &space, options.flush_after_bytes, leader);
    Ok(RaftGroup {
        raft,
        transport: transport.clone(),
        handler,
        machine_running,
        has_tombstone: replica.tombstone.0.is_some(),
        fingerprints: replica.fingerprints,
        space,
        log_copy,
        forks,
        members: tokio::sync::Mutex::new(()),
        tasks,
    })
}

/// The settings of openraft for the group `name`.
fn raft_config(name: &str, options: &GroupOptions) -> Config {
    Config {
        cluster_name: name.to_owned(),
        heartbeat_interval: HEARTBEAT_MAX_MS,
        enable_heartbeat: false,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.flush_after_entries),
        // `LogPurge` decides when to purge.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 256,
        enable_pre_vote: Some(true),
        // A former leader would campaign at its start, without the checks of `wait_to_elect`.
        enable_leader_restore: Some(false),
        // See `first_election`.
        enable_elect: false,
        // See `MemberClient::may_revert_log`, which decides when.
        allow_log_reversion: Some(true),
        ..Default::default()
    }
}

/// Starts openraft, and purges the log up to the flushed state.
async fn start_raft(
    group: &str,
    options: &GroupOptions,
    network: Network,
    log: ReplicaLog,
    machine: ReplicaMachine,
) -> Result<Raft<Types, ReplicaMachine>, String> {
    let config = raft_config(group, options).validate();
    let config = Arc::new(config.map_err(|error| error.to_string())?);
    let flushed = (machine.flushed_index()).filter(|_| options.uncopied_bytes_max.is_none());
    let raft = Raft::new(options.node.0, config, network, log, machine).await;
    let raft = raft.map_err(|error| error.to_string())?;
    // Without this purge, a node that is killed before each first flush would keep its whole log.
    if let Some(upto) = flushed.and_then(|index| index.checked_sub(options.keep_entries)) {
        let purged = raft.trigger().purge_log(upto).await;
        purged.map_err(|error| error.to_string())?;
    }
    Ok(raft)
}

/// Opens the log and the state of a group, after finishing an interrupted installation of a
/// snapshot. Blocks for seconds if the state is large.
fn read_stored(
    storage: &Storage,
    group: &str,
    machine: Box<dyn AnyMachine>,
    stores_each_commit: bool,
) -> io::Result<OpenReplica> {
    // The next start would delete the log of this replica.
    if storage.is_dropping(group)? {
        return Err(io::Error::other(
            "the deletion of its former replica has failed: restart this node",
        ));
    }
    snapshot::finish_interrupted(storage, group)?;
    let log = LogStore::open(storage, group)?;
    let fingerprints = Fingerprints::default();
    let machine = Machine::open(
        machine,
        storage.clone(),
        group,
        log.clone(),
        fingerprints.clone(),
    )?;
    if stores_each_commit {
        log.store_each_commit();
    }
    Ok(OpenReplica {
        storage: ReplicaStore::Disk(storage.clone()),
        log: ReplicaLog::Disk(log),
        machine: ReplicaMachine::Disk(Box::new(machine)),
        fingerprints,
        tombstone: Tombstone(storage.tombstone(group)?),
    })
}

/// Creates a new group if `init` says so. The only voter of an existing group campaigns at once: it
/// need not wait for others to campaign first.
async fn initialize_or_elect(
    raft: &Raft<Types, ReplicaMachine>,
    is_initialized: bool,
    init: GroupInit,
    own: BasicNode,
) -> Result<(), String> {
    let node = *raft.node_id();
    if !is_initialized && init == GroupInit::Bootstrap {
        let initialized = raft.initialize(BTreeMap::from([(node, own)])).await;
        return initialized.map_err(|error| error.to_string());
    }
    if is_initialized && raft.voter_ids().eq([node]) {
        let elected = raft.trigger().elect(false).await;
        return elected.map_err(|error| error.to_string());
    }
    Ok(())
}

/// The other voters of the group, if this node votes.
fn other_voters(raft: &Raft<Types, ReplicaMachine>) -> BTreeMap<u64, BasicNode> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let is_other = |id: u64| id != metrics.id && voters.contains(&id);
    let others = membership.nodes().filter(|(id, _)| is_other(**id));
    let others = others.map(|(id, node)| (*id, node.clone()));
    others.filter(|_| voters.contains(&metrics.id)).collect()
}

/// Permits elections as soon as this node may take part in the first one after its start.
async fn wait_to_elect(
    group: Arc<str>,
    raft: Raft<Types, ReplicaMachine>,
    mut network: Network,
    others: BTreeMap<u64, BasicNode>,
    checks: LeaderChecks,
) {
    let mut members = Vec::new();
    for (id, node) in &others {
        members.push(network.new_client(*id, node).await);
    }
    // Like a candidate that asks whether it would get a vote.
    let question = VoteRequest {
        vote: checks.log.vote().unwrap_or_else(|| Vote::new(0, 0)),
        last_log_id: checks.log.last(),
        leadership_transfer_from: None,
    };
    let first_election = checks.first_election;
    first_election.wait(&group, members, &question).await;
    checks.tombstone.passed(&checks.log).await;
    raft.runtime_config().elect(true);
}
