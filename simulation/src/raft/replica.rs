//! The log and the state of one group on one running node, below openraft.
//!
//! `openraft ─► **replica** ─► disk`. Readers see each change at once. A change of the log reaches
//! the disk with its flush, in order. The state reaches it only when Raft asks for that, and
//! independently of the log: it may be older than the flushed log, or newer.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_proto::raft::v1;
use meridian_raft::stand_in::{
    AnyMachine, AnyReply, LogChange, LogMarks, ReplicaStandIn, StatePosition,
};
use meridian_raft::{Committed, StateReader, StateWrites};
use meridian_shard::log as records;
use parking_lot::Mutex;
use prost::Message as _;

use super::Group;
use super::log::Log;
use super::lossy_store::{LossyStore, forgets_part_of};
use super::state::State;
use super::store::Shared;
use super::tampering::tamper;
use crate::defect::Defect;
use crate::sim::{EPOCH_MS, MS, Nanos};

/// The data of a replica that survive a crash.
#[derive(Default)]
pub(super) struct Flushed {
    pub(super) log: Log,
    pub(super) state: State,
    /// Whether the node has begun these data by itself, as a second cluster.
    pub(super) is_apart: bool,
    /// Whether the provoked defect would forget a part of `state`, or misread `log`.
    pub(super) is_exposed: bool,
    /// The record of the last replica that the node has dropped.
    pub(super) tombstone: Option<v1::Tombstone>,
}

/// See the module.
pub(super) struct Replica {
    group: Arc<Group>,
    node: u64,
    flushed: Arc<Mutex<Flushed>>,
    /// Set by a crash, which loses the flushes in progress.
    has_crashed: Arc<AtomicBool>,
    log: Mutex<Log>,
    pub(super) store: Shared,
    position: Mutex<StatePosition>,
    machine: Mutex<Box<dyn AnyMachine>>,
}

impl Replica {
    /// Reads the flushed data, and restores `machine` from them.
    pub(super) fn open(
        group: &Arc<Group>,
        node: u64,
        (flushed, store): (Arc<Mutex<Flushed>>, Shared),
        machine: Box<dyn AnyMachine>,
    ) -> Self {
        let (log, state) = {
            let flushed = flushed.lock();
            (flushed.log.clone(), flushed.state.clone())
        };
        let replica = Replica {
            group: Arc::clone(group),
            node,
            flushed,
            has_crashed: Arc::default(),
            log: Mutex::new(log),
            store,
            position: Mutex::default(),
            machine: Mutex::new(machine),
        };
        replica.restore(state);
        replica
    }

    pub(super) fn crash(&self) {
        self.has_crashed.store(true, Ordering::Relaxed);
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.log.lock().last_index()
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        self.position.lock().applied.last.map(|last| last.index)
    }

    pub(super) fn is_apart(&self) -> bool {
        self.flushed.lock().is_apart
    }

    fn state(&self) -> State {
        State {
            store: self.store.0.lock().clone(),
            position: self.position(),
        }
    }

    /// Lets the disk fail in the middle of `changes`, if these begin the log of a replica that
    /// returns, and the run provokes that. It has flushed the first entry then, and nothing more.
    fn tear(&self, changes: &[LogChange]) {
        let is_provoked = self.group.plan.provoked() == Some(Defect::ForgetsRemoval);
        if !is_provoked || self.flushed.lock().tombstone.is_none() {
            return;
        }
        let is_first = |change: &LogChange| match change {
            LogChange::Append(entry) => entry.log_id.is_some_and(|id| id.index == 0),
            _ => false,
        };
        if let Some(first) = changes.iter().position(is_first) {
            let mut flushed = self.flushed.lock();
            for change in &changes[..=first] {
                flushed.log.change(change.clone());
            }
            flushed.is_exposed = true;
            self.crash();
        }
    }

    fn store_state(&self, state: State) {
        if self.has_crashed.load(Ordering::Relaxed) {
            return;
        }
        let provoked = self.group.plan.provoked();
        let mut flushed = self.flushed.lock();
        flushed.is_exposed = provoked.is_some_and(|defect| forgets_part_of(defect, &state.store));
        flushed.state = state;
    }

    fn restore(&self, state: State) {
        *self.store.0.lock() = state.store;
        *self.position.lock() = state.position;
        let reader = StateReader::standing_in(match self.group.plan.defect() {
            Some(defect) => Arc::new(LossyStore(self.store.clone(), defect)),
            None => Arc::new(self.store.clone()),
        });
        self.machine.lock().restore(&reader);
    }

    /// Records an election that this node has won, and lets a defect change its own new entries.
    fn inspect(&self, change: &mut LogChange) {
        let (group, node) = (&self.group, self.node);
        match (change, group.plan.defect()) {
            (LogChange::Vote(vote), _) if vote.committed && vote.node == node => {
                let event = || format!("node {node} leads {} in term {}", group.name, vote.term);
                group.sim.record(event);
            }
            (LogChange::Append(entry), Some(defect)) => {
                let vote = self.marks().vote;
                if vote.is_some_and(|vote| vote.committed && vote.node == node) {
                    tamper(entry, &group.name, defect);
                }
            }
            _ => {}
        }
    }

    /// Shows the entries from `first` on, which were just applied, to the observer of the group.
    fn observe(&self, first: u64) {
        let Some(last) = self.applied_index().filter(|_| !self.is_apart()) else {
            return;
        };
        let mut observer = self.group.observer.lock();
        for entry in self.entries(first..last + 1) {
            if observer.applies(self.node, &entry) {
                let event = || format!("{} {}", self.group.name, describe(&entry));
                self.group.sim.record(event);
            }
        }
        observer.compare(self.node, last, self.store.0.lock().fingerprint());
    }

    /// Waits as long as the disk needs for tables, which it writes beside the log.
    async fn write_tables(&self) {
        let takes = self.group.disks.table_write_takes(self.node);
        self.group.sim.sleep(takes).await;
    }

    /// The time until the last of `commands` is as old as the lag of this node.
    fn time_to_lag(&self, commands: &[Committed]) -> Nanos {
        let lag = self.group.disks.apply_lag(self.node);
        let last = commands.last().filter(|_| lag > 0);
        let entry = last.and_then(|last| records::Entry::decode(last.payload.clone()).ok());
        let since_ms = entry.and_then(|it| u64::try_from(it.proposed_at_ms - EPOCH_MS).ok());
        let due = since_ms.map_or(0, |since_ms| since_ms * MS + lag);
        due.saturating_sub(self.group.sim.now()).min(lag)
    }

    /// Waits for the end of a [stall](Group::stall) of this node.
    async fn outlast_stall(&self) {
        let stalled = *self.group.stalled.lock();
        if let Some((_, end)) = stalled.filter(|(node, _)| *node == self.node) {
            self.group.sim.sleep_until(end).await;
        }
    }
}

impl ReplicaStandIn for Replica {
    fn marks(&self) -> LogMarks {
        self.log.lock().marks()
    }

    fn entries(&self, indexes: Range<u64>) -> Vec<v1::Entry> {
        self.log.lock().entries(indexes)
    }

    fn write(&self, mut changes: Vec<LogChange>, done: Box<dyn FnOnce() + Send>) {
        for change in &mut changes {
            self.inspect(change);
            self.log.lock().change(change.clone());
        }
        self.tear(&changes);
        let (sim, node) = (&self.group.sim, self.node);
        let (flushed, has_crashed) = (Arc::clone(&self.flushed), Arc::clone(&self.has_crashed));
        sim.at(self.group.disks.flush(node, sim.now()), move |sim| {
            if has_crashed.load(Ordering::Relaxed) {
                return;
            }
            for change in changes {
                flushed.lock().log.change(change);
            }
            sim.on_node(node, |_| done());
        });
    }

    fn position(&self) -> StatePosition {
        self.position.lock().clone()
    }

    fn apply(
        &self,
        commands: Vec<Committed>,
        position: StatePosition,
    ) -> BoxFuture<'_, Vec<AnyReply>> {
        async move {
            self.outlast_stall().await;
            let group = &self.group;
            let delay = group.rng.lock().u64(..MS / 2) + self.time_to_lag(&commands);
            group.sim.sleep(delay).await;
            let skips =
                group.plan.defect() == Some(Defect::SkipsEntries) && group.rng.lock().u8(..50) == 0;
            let commands = &commands[usize::from(skips && !commands.is_empty())..];
            let mut writes = StateWrites::standing_in(Box::new(self.store.clone()));
            let replies = match commands {
                [] => Vec::new(),
                _ => self.machine.lock().apply(commands, &mut writes),
            };
            self.machine.lock().save_rows(usize::MAX, &mut writes);
            let first = self.applied_index().map_or(0, |last| last + 1);
            *self.position.lock() = position;
            self.observe(first);
            replies
        }
        .boxed()
    }

    fn flush_state(&self) -> BoxFuture<'_, ()> {
        async {
            self.write_tables().await;
            self.store_state(self.state());
        }
        .boxed()
    }

    fn export(&self) -> Bytes {
        let mut state = self.state();
        if self.group.plan.defect() == Some(Defect::LosesQueues) {
            state.store.lose(b"q/");
        }
        state.encode()
    }

    fn install(&self, exported: Bytes) -> BoxFuture<'_, ()> {
        async move {
            self.outlast_stall().await;
            self.write_tables().await;
            let (group, node, state) = (&self.group, self.node, State::decode(exported));
            let last = state.applied_index().unwrap_or_default();
            let event = || format!("node {node} installs {} up to entry {last}", group.name);
            group.sim.record(event);
            self.store_state(state.clone());
            self.restore(state);
            self.observe(last + 1);
        }
        .boxed()
    }

    fn tombstone(&self) -> Option<v1::Tombstone> {
        let forgets = self.group.plan.defect() == Some(Defect::ForgetsRemoval);
        self.flushed.lock().tombstone.filter(|_| !forgets)
    }

    fn delete(&self, tombstone: v1::Tombstone) -> BoxFuture<'_, ()> {
        async move {
            self.write_tables().await;
            self.group.delete(self.node, tombstone);
        }
        .boxed()
    }
}

/// An entry as text, for the events of the run.
fn describe(entry: &v1::Entry) -> String {
    let index = entry.log_id.unwrap_or_default().index;
    match &entry.payload {
        Some(v1::entry::Payload::Command(command)) => match records::Entry::decode(command.clone())
        {
            Ok(decoded) => format!("{index} {decoded:?}"),
            Err(_) => format!("{index} -"),
        },
        other => format!("{index} {other:?}"),
    }
}
