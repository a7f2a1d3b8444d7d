//! One Raft group on all nodes: the real groups of `meridian-raft`, with their data in memory.
//!
//! `broker ─► meridian-raft, openraft ─► **replicas** ─► disks`. The guarantees of Raft are
//! checked, too: two entries applied at one index, replicas that differ, a fork, or a crash that
//! loses entries that the leader has counted, fail the run. So does a replica that is dropped while
//! a voter has none.

mod disk;
mod log;
mod lossy_store;
mod observer;
mod replica;
mod state;
mod store;
mod tampering;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
pub use disk::Disks;
use fastrand::Rng;
use log::Log;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use meridian_raft::stand_in::{AnyMachine, LogChange, StateStandIn};
use meridian_raft::{AnyGroup, GroupInit, GroupOptions, OpenGroupError, Transport};
use meridian_shard::META_GROUP;
use observer::Observer;
use parking_lot::Mutex;
use replica::{Flushed, Replica};
use store::Shared;

use crate::defect::{Defect, Plan};
use crate::sim::{Nanos, Sim};

/// The status of a group on one node.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaStatus {
    /// The node.
    pub node: u64,
    /// Whether it leads, as far as this node knows.
    pub leads: bool,
    /// The last entry of its log.
    pub last: u64,
    /// The last applied entry.
    pub applied: u64,
    /// Fingerprint of its state.
    pub fingerprint: u64,
}

/// The group on one node.
#[derive(Default)]
struct Member {
    flushed: Arc<Mutex<Flushed>>,
    /// The node's own data, while it runs with others.
    set_aside: Option<Arc<Mutex<Flushed>>>,
    /// The state in memory, for all replicas that the node has until it crashes.
    store: Shared,
    /// Set from the moment in which the node opens a replica, until it drops it or crashes.
    replica: Option<Arc<Replica>>,
    /// Set once Raft has started.
    raft: Option<AnyGroup>,
}

/// A Raft group in the simulation.
pub struct Group {
    /// Its name.
    pub name: String,
    sim: Arc<Sim>,
    disks: Arc<Disks>,
    rng: Mutex<Rng>,
    members: Mutex<BTreeMap<u64, Member>>,
    observer: Mutex<Observer>,
    /// A node, and the time before which it applies no entry of this group.
    stalled: Mutex<Option<(u64, Nanos)>>,
    plan: Plan,
}

impl Group {
    /// Creates a group of which no node has data.
    #[must_use]
    pub fn new(name: &str, sim: &Arc<Sim>, disks: &Arc<Disks>, plan: Plan) -> Arc<Self> {
        Arc::new(Group {
            name: name.to_owned(),
            sim: Arc::clone(sim),
            disks: Arc::clone(disks),
            rng: Mutex::new(sim.rng(&format!("group {name}"))),
            members: Mutex::default(),
            observer: Mutex::default(),
            stalled: Mutex::default(),
            plan,
        })
    }

    /// Keeps `node` from applying entries of this group for `time`, as a large snapshot does.
    pub fn stall(&self, node: u64, time: Nanos) {
        *self.stalled.lock() = Some((node, self.sim.now() + time));
    }

    /// Makes `nodes` the voters, before any of them runs. Their logs begin with `commands`.
    pub fn found(&self, nodes: &[u64], commands: &[Bytes]) {
        for node in nodes {
            let log = Log::founded(&[(nodes, &[])], commands);
            self.with(*node, |member| member.flushed.lock().log = log);
        }
    }

    /// The same with `learners`. As in a real cluster, the first voter has begun alone.
    pub fn found_with_learners(&self, voters: &[u64], learners: &[u64], commands: &[Bytes]) {
        for node in voters.iter().chain(learners) {
            let log = Log::founded(&[(&voters[..1], &[]), (voters, learners)], commands);
            self.with(*node, |member| member.flushed.lock().log = log);
        }
    }

    /// Starts Raft on `node`, with the flushed state and the flushed part of the log.
    ///
    /// # Errors
    /// [`OpenGroupError`].
    pub async fn open(
        self: &Arc<Self>,
        node: u64,
        vacant: &AnyGroup,
        machine: Box<dyn AnyMachine>,
        transport: &Transport,
        init: GroupInit,
    ) -> Result<(), OpenGroupError> {
        let (flushed, store) = self.with(node, |member| {
            (Arc::clone(&member.flushed), member.store.clone())
        });
        // All other groups were founded by the run, or by the cluster.
        let init = match flushed.lock().is_apart {
            true => init,
            false => GroupInit::Join,
        };
        let replica = Arc::new(Replica::open(self, node, (flushed, store), machine));
        let _former = self.with(node, |member| member.replica.replace(Arc::clone(&replica)));
        let options = self.options(node);
        let opening = vacant.open_simulated(replica, &options, transport, init);
        opening.await?;
        self.with(node, |member| member.raft = Some(vacant.clone()));
        Ok(())
    }

    /// The state on `node` for readers, until the node crashes.
    #[must_use]
    pub fn state(&self, node: u64) -> Arc<dyn StateStandIn> {
        Arc::new(self.with(node, |member| member.store.clone()))
    }

    /// Whether the disk of `node` has a replica.
    #[must_use]
    pub fn has_data(&self, node: u64) -> bool {
        self.with(node, |member| {
            let flushed = member.flushed.lock();
            let last = flushed.log.last_index().max(flushed.state.applied_index());
            flushed.is_apart || last.is_some()
        })
    }

    /// Whether `node` has ever dropped a replica.
    #[must_use]
    pub fn has_dropped(&self, node: u64) -> bool {
        self.with(node, |member| member.flushed.lock().tombstone.is_some())
    }

    /// Replaces the replica of `node` by `tombstone`. Flushes that are still in progress go to the
    /// former data.
    fn delete(&self, node: u64, tombstone: v1::Tombstone) {
        self.check_other_copies(node);
        let mut flushed = Flushed {
            tombstone: Some(tombstone),
            ..Flushed::default()
        };
        if let Some(vote) = tombstone.vote {
            flushed.log.change(LogChange::Vote(vote));
        }
        // The state machine is dropped without a lock.
        let _former = self.with(node, |member| {
            member.flushed = Arc::new(Mutex::new(flushed));
            *member.store.0.lock() = Default::default();
            (member.replica.take(), member.raft.take())
        });
        let event = || {
            format!(
                "node {node} drops {} at entry {}",
                self.name, tombstone.removed_at
            )
        };
        self.sim.record(event);
    }

    /// Checks that the group has all its copies without that of `node`.
    fn check_other_copies(&self, node: u64) {
        let voters = self.observer.lock().voters();
        let lacks_copy = |voter: &u64| *voter == node || !self.has_data(*voter);
        if let Some(voter) = voters.into_iter().find(lacks_copy) {
            let fault = format!("node {node} drops its replica, and the voter {voter} has none");
            self.observer.lock().faults.push(fault);
        }
    }

    /// The options of the broker, but with logs so short that a run has flushes and snapshots.
    fn options(&self, node: u64) -> GroupOptions {
        let mut rng = self.rng.lock();
        let needs_states = |defect: Defect| defect.forgets_state() || defect == Defect::LosesQueues;
        let (flush_after, keep) = if self.plan.provoked().is_some_and(needs_states) {
            (3..12, ..10)
        } else {
            (10..100, ..40)
        };
        GroupOptions {
            flush_after_entries: rng.u64(flush_after),
            keep_entries: match self.plan.provoked() {
                // A replica that returns must get the log from its beginning.
                Some(Defect::ForgetsRemoval) => 100_000,
                _ => rng.u64(keep),
            },
            stores_each_commit: self.name == META_GROUP,
            ..GroupOptions::new(NodeId(node))
        }
    }

    /// Gives `node`, which has not opened the group, empty data. It begins a group of its own.
    pub fn begin_alone(&self, node: u64) {
        let empty = Arc::new(Mutex::new(Flushed {
            is_apart: true,
            ..Flushed::default()
        }));
        self.with(node, |member| {
            let own = std::mem::replace(&mut member.flushed, empty);
            member.set_aside.get_or_insert(own);
        });
    }

    /// Gives `node`, which is not running, its own data again.
    pub fn return_data(&self, node: u64) {
        self.with(node, |member| {
            if let Some(own) = member.set_aside.take() {
                member.flushed = own;
            }
        });
    }

    /// Called when `node` crashes. It loses all unflushed data.
    pub fn crash(&self, node: u64) {
        // The state machine is dropped without a lock.
        let (replica, _raft, flushed) = self.with(node, |member| {
            let flushed = Arc::clone(&member.flushed);
            member.store = Shared::default();
            (member.replica.take(), member.raft.take(), flushed)
        });
        let Some(replica) = replica else { return };
        replica.crash();
        let mut flushed = flushed.lock();
        self.check_counted_entries(node, &flushed);
        if self.plan.defect() == Some(Defect::AcknowledgesUnflushed) {
            let end = flushed.log.last_index().map_or(0, |last| last + 1);
            let lost_from = end.saturating_sub(self.rng.lock().u64(1..20));
            let kept = flushed.state.applied_index().unwrap_or_default();
            let truncate = LogChange::Truncate(lost_from.max(kept + 1));
            flushed.log.change(truncate);
        }
    }

    /// Checks that `node` has flushed the entries that its leader counts as stored there.
    fn check_counted_entries(&self, node: u64, flushed: &Flushed) {
        let Some(vote) = flushed.log.marks().vote else {
            return;
        };
        let leader = self.with(vote.node, |member| member.raft.clone());
        let status = leader.map(|leader| leader.status());
        let status = status.filter(|status| status.term == vote.term && !flushed.is_apart);
        let counted = status.and_then(|status| *status.matched.get(&NodeId(node))?);
        let stored = flushed.log.last_index().max(flushed.state.applied_index());
        if counted > stored {
            self.observer.lock().faults.push(format!(
                "node {node} has acknowledged entry {counted:?}, but flushed only {stored:?}"
            ));
        }
    }

    /// Checks that no replica has found the history of another one to contradict its own. That
    /// takes a second cluster, or a disk that was set back.
    pub fn check_forks(&self) {
        for (node, _, raft) in self.running() {
            let fault = |other| format!("node {node} has another history than node {other}");
            let faults = raft.forks().into_keys().map(fault);
            self.observer.lock().faults.extend(faults);
        }
    }

    /// Whether `node` has flushed a state of which the provoked defect would forget a part.
    #[must_use]
    pub fn is_exposed(&self, node: u64) -> bool {
        self.with(node, |member| member.flushed.lock().is_exposed)
    }

    /// The replicas of the running nodes, and their Raft.
    fn running(&self) -> Vec<(u64, Arc<Replica>, AnyGroup)> {
        let running = |(node, member): (&u64, &Member)| {
            let raft = member.raft.clone().filter(|raft| !raft.is_vacant())?;
            Some((*node, member.replica.clone()?, raft))
        };
        self.members.lock().iter().filter_map(running).collect()
    }

    /// The status on all running nodes.
    #[must_use]
    pub fn statuses(&self) -> Vec<ReplicaStatus> {
        let running = self.running().into_iter();
        let statuses = running.map(|(node, replica, raft)| ReplicaStatus {
            node,
            leads: raft.is_leader(),
            last: replica.last_index().unwrap_or_default(),
            applied: replica.applied_index().unwrap_or_default(),
            fingerprint: replica.store.0.lock().fingerprint(),
        });
        statuses.collect()
    }

    /// The records of the event log, by running node.
    #[must_use]
    pub fn events(&self) -> Vec<(u64, Vec<Vec<u8>>)> {
        let events = self.running().into_iter().map(|(node, replica, _)| {
            let store = replica.store.0.lock();
            (node, store.rows().events.values().cloned().collect())
        });
        events.collect()
    }

    /// The events that all running nodes have read from their stores.
    #[must_use]
    pub fn events_read(&self) -> usize {
        let running = self.running().into_iter();
        running
            .map(|(_, replica, _)| replica.store.0.lock().events_read)
            .sum()
    }

    /// Violations of Raft's guarantees, such as replicas that differ.
    #[must_use]
    pub fn faults(&self) -> Vec<String> {
        let named = |fault: &String| format!("{}: {fault}", self.name);
        self.observer.lock().faults.iter().map(named).collect()
    }

    /// Number of comparisons between replicas.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.observer.lock().compared
    }

    fn with<T>(&self, node: u64, act: impl FnOnce(&mut Member) -> T) -> T {
        act(self.members.lock().entry(node).or_default())
    }
}
