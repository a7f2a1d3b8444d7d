//! Reads and changes the state of the meta group: fences, members, shards and facts.
//!
//! `API, membership ─► **change** ─► the meta group's leader`. Any node takes a change, and sends
//! it to the leader. If a change follows from the present record, the leader makes it only while it
//! has the same record: another change may have come first, and the replica of the node that takes
//! the change may lag behind.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_base::clock::LeaderClock;
use meridian_base::free_pages;
use meridian_base::runtime;
use meridian_core::call::CallError;
use meridian_core::peers::Peers;
use meridian_core::replicas::Replicas;
use meridian_core::shards::{CommandRefusal, MetaMachine};
use meridian_proto::NodeId;
use meridian_raft::{Group, ProposeError, long_copy};
use meridian_shard::{META_GROUP, MetaReply, MetaState, log, replacing, standby, still_replaces};
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{MutexGuard, watch};

use super::requests::{ChangeCall, ReportCall};

/// How long a change may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this node waits for its own copy of a fact.
const OWN_COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader of the meta group may take to say where its log ends, and this node to apply
/// the entries up to there.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a change is tried again that another one has overtaken. This node learns of the
/// other one meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a change may wait for the ones before it, and for each step of the comparison.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes that follow from records, and that the leader can have under way at once.
const TURNS: usize = 256;

/// Tells whether a change conflicts with other records than those that it replaces.
pub(super) type ConflictCheck = Box<dyn Fn(&MetaState, &log::MetaEntry) -> bool + Send + Sync>;

/// This node's replica of the meta group, and its way to the leader.
#[derive(ThreadSafe)]
pub struct MetaLog {
    pub(super) id: NodeId,
    state: Arc<Mutex<MetaState>>,
    group: Group<MetaMachine>,
    /// Counts the changes of `state`.
    changed: watch::Sender<u64>,
    peers: Peers,
    clock: Mutex<LeaderClock>,
    /// Held by the leader while it makes a change that follows from a record: see [`turn_of`].
    replacement_turns: [tokio::sync::Mutex<()>; TURNS],
    conflicts: ConflictCheck,
    /// Held from the check of a table's limits until the new record is stored.
    addition_turn: tokio::sync::Mutex<()>,
    has_caught_up: AtomicBool,
    /// Whether a drain from before this start still lasts; `None` until this node has caught up.
    has_earlier_drain: Mutex<Option<bool>>,
}

impl MetaLog {
    pub(super) fn new(
        group: Group<MetaMachine>,
        replicas: &Replicas,
        conflicts: ConflictCheck,
    ) -> Self {
        MetaLog {
            id: replicas.tracking.id,
            state: Arc::clone(&replicas.meta),
            group,
            changed: replicas.meta_changed.clone(),
            peers: replicas.dispatch.peers.clone(),
            clock: Mutex::new(LeaderClock::new(Arc::clone(&replicas.shared.clocks), 0)),
            replacement_turns: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            conflicts,
            addition_turn: tokio::sync::Mutex::default(),
            // A simulation has no accounts, for which a node would wait.
            has_caught_up: AtomicBool::new(replicas.backend.storage().is_none()),
            has_earlier_drain: Mutex::default(),
        }
    }

    /// This node's copy of the state.
    pub fn lock(&self) -> parking_lot::MutexGuard<'_, MetaState> {
        self.state.lock()
    }

    /// Follows the changes of that copy.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    #[must_use]
    pub fn group(&self) -> &Group<MetaMachine> {
        &self.group
    }

    /// Changes the cluster's entry for a member. Returns `None` if there is no such member.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn change_member(
        &self,
        id: NodeId,
        change: impl Fn(&mut log::ClusterNode),
    ) -> Result<Option<()>, CommandRefusal> {
        let changed = self.update(|meta| {
            let Some(mut member) = meta.nodes().get(&id).cloned() else {
                return Err(());
            };
            change(&mut member);
            Ok(entry_of(member))
        });
        let is_done = changed.await? == Ok(MetaReply::Done);
        Ok(is_done.then_some(()))
    }

    /// Whether this node is to lead no group, because it is to be stopped or to leave.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        let meta = self.lock();
        meta.nodes()
            .get(&self.id)
            .is_some_and(|member| member.draining || member.leaving)
    }

    /// Whether this node is drained since before its start, as far as it knows.
    pub(crate) fn has_earlier_drain(&self) -> bool {
        *self.has_earlier_drain.lock() == Some(true)
    }

    /// Notes it if the drain from before this start has ended.
    pub(crate) fn check_earlier_drain(&self) {
        if let Some(lasts) = &mut *self.has_earlier_drain.lock() {
            *lasts = *lasts && self.is_draining();
        }
    }

    /// Counts each drain of this node from now on as one that was requested after its start.
    pub fn forget_earlier_drain(&self) {
        *self.has_earlier_drain.lock() = Some(false);
    }

    /// The nodes that stand by.
    #[must_use]
    pub fn standbys(&self) -> BTreeSet<NodeId> {
        standby::standbys(&self.lock())
    }

    /// Whether this node stands by.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.standbys().contains(&self.id)
    }

    /// Waits until this node's copy of the meta group has all entries that the leader had at the
    /// call. Returns whether it has.
    #[runtime::boxed_future]
    pub async fn catch_up(&self) -> bool {
        let group = &self.group;
        let Some(leader) = group.status().leader else {
            return false;
        };
        if leader == self.id {
            return group.linearize(CATCH_UP_TIMEOUT).await.is_ok();
        }
        let Ok(report) = self.peers.call(leader, ReportCall, CATCH_UP_TIMEOUT).await else {
            return false;
        };
        // A node that no longer leads may lack the latest entries.
        let meta = report
            .group(META_GROUP)
            .filter(|meta| meta.raft.leader == Some(leader));
        let Some(end) = meta.map(|meta| meta.raft.last_index) else {
            return false;
        };
        group.has_applied(end, CATCH_UP_TIMEOUT).await
    }

    /// Waits until this node has caught up for the first time. `then` runs before the node reports
    /// that.
    pub async fn catch_up_after_start(&self, then: impl FnOnce()) {
        while !self.catch_up().await {
            runtime::sleep(RETRY_DELAY).await;
        }
        // Before the node is ready: a script may drain it at once.
        let is_draining = self.is_draining();
        self.has_earlier_drain.lock().get_or_insert(is_draining);
        then();
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Whether this node has caught up since its start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// Makes a change like [`MetaLog::change`]. If it sets or deletes a fact, waits until this
    /// node's copy shows that.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn change_fact(&self, entry: log::MetaEntry) -> Result<(), CommandRefusal> {
        let fact = entry.fact.clone().unwrap_or_default();
        self.change(entry).await?;
        let has_fact = |meta: &MetaState| meta.facts().get(&fact.key) == fact.value.as_deref();
        let has_fact = self.wait_until(OWN_COPY_TIMEOUT, has_fact).await;
        has_fact.then_some(()).ok_or(CommandRefusal::Unknown)
    }

    /// Waits until this node's copy of the state meets a condition. Returns whether it has in time.
    pub(crate) async fn wait_until(
        &self,
        timeout: Duration,
        is_met: impl Fn(&MetaState) -> bool,
    ) -> bool {
        runtime::wait_until(self.changed(), timeout, || is_met(&self.lock())).await
    }

    /// Moves the facts out of their old records. The first change of a fact does that, too.
    pub(crate) async fn move_facts(&self) {
        if !self.group.is_leader() || self.lock().facts_are_moved() {
            return;
        }
        let entry = log::MetaEntry {
            move_facts: true,
            ..Default::default()
        };
        if let Err(error) = self.change_here(entry).await {
            tracing::debug!(%error, "Could not move the facts of the cluster yet");
        }
    }

    /// Makes a change that follows from the present record, such as a further mark of a member.
    /// `plan` returns the entry for a state of the meta group, which is locked meanwhile. It is
    /// called again if another change of the record came first. Its error ends the attempts, and is
    /// the inner result.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn update<E>(
        &self,
        mut plan: impl FnMut(&MetaState) -> Result<log::MetaEntry, E>,
    ) -> Result<Result<MetaReply, E>, CommandRefusal> {
        let deadline = runtime::now() + CHANGE_TIMEOUT;
        loop {
            let planned = {
                let meta = self.lock();
                plan(&meta).map(|entry| replacing(&meta, entry))
            };
            let entry = match planned {
                Ok(entry) => entry,
                Err(error) => return Ok(Err(error)),
            };
            match self.change(entry).await? {
                MetaReply::Overtaken if runtime::now() < deadline => {
                    runtime::sleep(RETRY_DELAY).await;
                }
                MetaReply::Overtaken => return Err(CommandRefusal::Unavailable),
                reply => return Ok(Ok(reply)),
            }
        }
    }

    /// Sets or deletes a fact like [`MetaLog::update`], unless `plan` returns `None`. Waits until
    /// this node's copy has the change.
    pub(crate) fn update_fact<'a>(
        &'a self,
        plan: &'a mut (dyn FnMut(&MetaState) -> Option<log::MetaEntry> + Send),
    ) -> BoxFuture<'a, Result<(), CommandRefusal>> {
        Box::pin(async move {
            let (mut fact, mut earlier) = (log::Fact::default(), None);
            let updated = self.update(|meta| {
                let entry = plan(meta).ok_or(())?;
                fact = entry.fact.clone().unwrap_or_default();
                earlier = meta.facts().get(&fact.key).map(<[u8]>::to_vec);
                Ok(entry)
            });
            if updated.await? == Err(()) {
                return Ok(());
            }
            // A later change may have replaced the new value already, even by the earlier one.
            let has_changed = |meta: &MetaState| {
                let value = meta.facts().get(&fact.key);
                value == fact.value.as_deref() || value != earlier.as_deref()
            };
            let has_it = self.wait_until(OWN_COPY_TIMEOUT, has_changed).await;
            (has_it || self.catch_up().await)
                .then_some(())
                .ok_or(CommandRefusal::Unknown)
        })
    }

    /// Waits until no other request to this node is taking room in a table.
    pub(crate) async fn turn_to_add(&self) -> Result<MutexGuard<'_, ()>, CommandRefusal> {
        let turn = runtime::timeout(CHANGE_TIMEOUT, self.addition_turn.lock()).await;
        turn.map_err(|_| CommandRefusal::Unavailable)
    }

    /// Changes the state of the meta group, on whichever node leads it.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    #[runtime::boxed_future]
    pub async fn change(&self, mut entry: log::MetaEntry) -> Result<MetaReply, CommandRefusal> {
        let deadline = runtime::now() + CHANGE_TIMEOUT;
        let bytes = entry.encoded_len();
        // An import is not kept beside its encoding, from which a further attempt can read it.
        let is_import = entry.put_fences.is_some()
            || entry.change_vehicles.is_some()
            || entry.change_accounts.is_some();
        if is_import && entry.replaces.is_none() && self.group.status().leader == Some(self.id) {
            let command = self.stamped(entry);
            match self.propose(command.clone()).await {
                Err(CommandRefusal::Unavailable) => {}
                done => return done,
            }
            let decoded = long_copy(bytes, || log::MetaEntry::decode(command));
            entry = decoded.expect("this node has encoded it");
        }
        let copy = || long_copy(bytes, || entry.clone());
        let changed = loop {
            let tried = match self.group.status().leader {
                Some(leader) if leader == self.id => self.change_here(copy()).await,
                Some(leader) => self.change_at(leader, copy()).await,
                None => Err(CommandRefusal::Unavailable),
            };
            match tried {
                Err(CommandRefusal::Unavailable) if runtime::now() < deadline => {
                    runtime::sleep(Duration::from_millis(50)).await;
                }
                done => break done,
            }
        };
        long_copy(bytes, || drop(entry));
        changed
    }

    /// Changes the meta group's state as its leader.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn change_here(&self, entry: log::MetaEntry) -> Result<MetaReply, CommandRefusal> {
        self.change_in_term(entry, None).await
    }

    /// Whether this node leads the meta group in `term`, as far as it knows.
    pub(crate) fn leads_in(&self, term: u64) -> bool {
        self.group.is_leader() && self.group.status().term == term
    }

    /// Changes the meta group's state as its leader in `term`; with `None`, in any term.
    #[runtime::boxed_future]
    pub(crate) async fn change_in_term(
        &self,
        mut entry: log::MetaEntry,
        term: Option<u64>,
    ) -> Result<MetaReply, CommandRefusal> {
        // Kept until the change is applied, so that the next one is compared with its result.
        let _turn = match entry.replaces {
            Some(_) => Some(self.turn_to_replace(turn_of(&entry)).await?),
            None => None,
        };
        if term.is_some_and(|term| !self.leads_in(term)) {
            return Err(CommandRefusal::Unavailable);
        }
        if !still_replaces(&self.lock(), &mut entry) || (self.conflicts)(&self.lock(), &entry) {
            return Ok(MetaReply::Overtaken);
        }
        let moves_facts =
            (entry.move_facts || entry.fact.is_some()) && !self.lock().facts_are_moved();
        let reply = self.propose(self.stamped(entry)).await?;
        if moves_facts {
            tracing::info!("The facts of the cluster have the new log format");
        }
        Ok(reply)
    }

    /// The bytes of an entry, with the present time.
    fn stamped(&self, mut entry: log::MetaEntry) -> Bytes {
        entry.proposed_at_ms = self.clock.lock().stamp();
        long_copy(entry.encoded_len(), move || {
            let command = entry.encode_to_vec();
            drop(entry);
            free_pages::release_after(command.len());
            command.into()
        })
    }

    async fn propose(&self, command: Bytes) -> Result<MetaReply, CommandRefusal> {
        match runtime::timeout(CHANGE_TIMEOUT, self.group.propose(command)).await {
            Ok(Ok(reply)) => reply.ok_or(CommandRefusal::Unknown),
            Ok(Err(ProposeError::NotLeader { .. } | ProposeError::NoSpace)) => {
                Err(CommandRefusal::Unavailable)
            }
            Ok(Err(_)) | Err(_) => Err(CommandRefusal::Unknown),
        }
    }

    /// Waits until this node leads the meta group, has applied its whole log, and makes no other
    /// change with the same turn. No such change begins while the result is kept.
    async fn turn_to_replace(&self, turn: usize) -> Result<MutexGuard<'_, ()>, CommandRefusal> {
        let turn = runtime::timeout(TURN_TIMEOUT, self.replacement_turns[turn].lock()).await;
        let turn = turn.map_err(|_| CommandRefusal::Unavailable)?;
        let group = &self.group;
        let confirmed = group.linearize(TURN_TIMEOUT).await;
        confirmed.map_err(|_| CommandRefusal::Unavailable)?;
        // An earlier change of unknown outcome may still be on its way.
        let last = group.status().last_index;
        let has_applied = group.has_applied(last, TURN_TIMEOUT).await;
        has_applied
            .then_some(turn)
            .ok_or(CommandRefusal::Unavailable)
    }

    async fn change_at(
        &self,
        leader: NodeId,
        entry: log::MetaEntry,
    ) -> Result<MetaReply, CommandRefusal> {
        let change = ChangeCall(entry);
        outcome(self.peers.call(leader, change, CHANGE_TIMEOUT).await)
    }
}

/// Changes of the same record have the same turn. Those of different facts seldom do, so they share
/// flushes of the log. An entry with a fact changes no other record.
fn turn_of(entry: &log::MetaEntry) -> usize {
    let key = entry.fact.as_ref().map_or("", |fact| &fact.key);
    key.bytes()
        .fold(0, |sum, byte| (31 * sum + usize::from(byte)) % TURNS)
}

/// The change that adds a node, or replaces its entry.
pub(super) fn entry_of(member: log::ClusterNode) -> log::MetaEntry {
    log::MetaEntry {
        put_node: Some(log::PutNode { node: Some(member) }),
        ..Default::default()
    }
}

/// Reads the reply of the leader to a change.
fn outcome(reply: Result<MetaReply, CallError>) -> Result<MetaReply, CommandRefusal> {
    match reply {
        Err(CallError::Refused(refusal)) if refusal.r#final => Ok(MetaReply::Removed),
        reply => Ok(reply?),
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::call::Call as _;
    use meridian_proto::cluster::v1;

    use super::super::calls::reply_to_change;
    use super::*;

    /// A change that may have been made must not be made again: it could undo a later one.
    #[test]
    fn a_node_learns_the_outcome_of_a_change_that_it_sent_to_the_leader() {
        for changed in [
            Ok(MetaReply::Fences(7)),
            Ok(MetaReply::Overtaken),
            Ok(MetaReply::Done),
            Ok(MetaReply::Removed),
            Err(CommandRefusal::Unavailable),
            Err(CommandRefusal::Unknown),
        ] {
            let body = reply_to_change(changed.clone(), Some(NodeId(2)));
            let reply = v1::Reply { body }.encode_to_vec();
            let learnt = outcome(ChangeCall::decode_reply(Ok(reply.into())));
            assert_eq!(learnt, changed);
        }
    }
}
