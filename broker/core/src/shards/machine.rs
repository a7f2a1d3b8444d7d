//! Runs [`ShardState`] as a state machine of the crate `raft`: the only adapter between the two.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_base::clock::LeaderClock;
use meridian_base::free_pages;
use meridian_proto::NodeId;
use meridian_raft::{Committed, StateMachine, StateReader, StateWrites, UnsavedRows, long_work};
use meridian_shard::facts::{DEVICES_BY_TENANT, SEVERITIES};
use meridian_shard::{
    Applied, Effect, FenceCatalog, MetaReply, MetaState, NodeRun, Offset, PreparedFences,
    RangesVisitor, Reads, Rows, ShardState, Writes, log, take_only_fences,
};
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use super::answers::KeptAnswers;
use super::entry_limits::is_full_entry;
use super::replica_use::ReplicaUse;
use super::unapplied::Unapplied;
use crate::accounts::CurrentAccounts;
use crate::severity::Severities;
use crate::spans;
use crate::vehicles::FleetDescriptions;

/// A command with one position has more bytes than this in an entry.
const FIX_COMMAND_BYTES: usize = 160;
/// A longer entry may be a single large command.
const RESERVED_COMMANDS_MAX: usize = 256;

/// Receives the effects of each applied batch, in log order, before any waiter is answered.
pub trait EffectSink: Send + Sync + 'static {
    /// Acts on the effects.
    fn effects(&self, effects: Vec<Effect>);
    /// The whole state was replaced, so all data derived from it must be derived again.
    fn restored(&self);
    /// Without a replica: `events` are all wanted ones since the last call and below `upto`.
    fn followed(&self, _events: &[(Offset, Arc<log::Event>)], _upto: Offset) {}
    /// Without a replica: wanted events are lost for this node.
    fn skipped(&self) {}
}

/// The state machine of one shard on this node. A clone is the machine for the next replica.
#[derive(Clone, ThreadSafe)]
pub struct ShardMachine {
    state: Arc<Mutex<ShardState>>,
    catalog: FenceCatalog,
    pub(crate) effects: Arc<dyn EffectSink>,
    /// This run of this node.
    run: NodeRun,
    pub(super) unapplied: Arc<Unapplied>,
    pub(super) usage: Arc<ReplicaUse>,
    pub(super) answers: Arc<KeptAnswers>,
    applying_index: Arc<AtomicU64>,
    clock: Arc<Mutex<LeaderClock>>,
}

impl ShardMachine {
    /// Creates the state machine. Other parts of this node may read its state through `state`. It
    /// answers the waiters for commands that this node has proposed in this `run`.
    pub(crate) fn new(
        state: Arc<Mutex<ShardState>>,
        catalog: FenceCatalog,
        effects: Arc<dyn EffectSink>,
        run: NodeRun,
        unapplied: Arc<Unapplied>,
        clock: Arc<Mutex<LeaderClock>>,
    ) -> Self {
        ShardMachine {
            state,
            catalog,
            effects,
            run,
            unapplied,
            usage: Arc::new(ReplicaUse::in_use()),
            answers: Arc::default(),
            applying_index: Arc::default(),
            clock,
        }
    }

    /// The id of this node.
    pub(crate) fn node(&self) -> NodeId {
        self.run.node
    }

    /// The last entry that the machine has begun to apply. The status of the group shows an entry
    /// only a moment after the state does.
    pub(super) fn applying_index(&self) -> u64 {
        self.applying_index.load(Ordering::Acquire)
    }

    /// Calls `work` with the state to which entries are applied.
    fn with_state<T>(&self, work: impl FnOnce(&mut ShardState) -> T) -> T {
        let aside = self.usage.aside.lock();
        let state = aside.as_ref().map_or(&self.state, |aside| &aside.state);
        work(&mut state.lock())
    }

    /// Applies an entry. The state is locked for one entry at a time, and not during the long work
    /// on fences, because connections need it, too.
    fn apply_one(
        state: &Mutex<ShardState>,
        mut entry: log::Entry,
        store: &mut Store<'_>,
        effects: &mut Vec<Effect>,
    ) -> Applied {
        let Some(put) = take_only_fences(&mut entry) else {
            return state.lock().apply_prepared(entry, None, store, effects);
        };
        let before = state.lock().fences().clone();
        long_work(before.bytes(), || {
            let mut fences = PreparedFences::new(before, put);
            let mut state = state.lock();
            let applied = state.apply_prepared(entry, Some(&mut fences), store, effects);
            drop(state);
            fences.write(store);
            applied
        })
    }
}

/// The entry of a shard's log. An attachment has further fields of the entry.
///
/// # Errors
/// The bytes are no entry.
pub fn decode_entry(committed: &Committed) -> Result<log::Entry, prost::DecodeError> {
    // Commands are large values, which a growing list would copy several times.
    let likely_commands = committed.payload.len() / FIX_COMMAND_BYTES + 1;
    let mut entry = log::Entry {
        commands: Vec::with_capacity(likely_commands.min(RESERVED_COMMANDS_MAX)),
        ..Default::default()
    };
    entry.merge(committed.payload.clone())?;
    if let Some(attachment) = &committed.attachment {
        entry.merge(attachment.clone())?;
    }
    Ok(entry)
}

impl StateMachine for ShardMachine {
    type Reply = ();

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<()> {
        let begun = spans::begin();
        let mut effects = Vec::new();
        let mut store = Store(writes);
        let mut own: Vec<(u64, Applied)> = Vec::new();
        let mut aside = self.usage.aside.lock();
        let state = aside.as_ref().map_or(&self.state, |aside| &aside.state);
        for committed in entries {
            (self.applying_index).store(committed.index, Ordering::Release);
            match decode_entry(committed) {
                Ok(entry) => {
                    let (node, boot) = (NodeId(entry.node), entry.boot);
                    if is_full_entry(entry.commands.len(), committed.payload.len()) {
                        self.unapplied.note_full_entry();
                    }
                    let applied = Self::apply_one(state, entry, &mut store, &mut effects);
                    match (NodeRun { node, boot }) {
                        run if run == self.run => own.push((committed.index, applied)),
                        run => self.answers.keep(run, applied),
                    }
                }
                // Entries are encoded by this program, and the log's checksums protect them.
                Err(error) => {
                    tracing::error!(index = committed.index, %error, "Could not decode a log entry");
                }
            }
        }
        let (now_ms, lag_ms) = {
            let mut state = state.lock();
            let now_ms = state.now_ms();
            // The search moves outdated timers. A follower would otherwise move those of thousands
            // of devices in one `Tick`.
            let _ = state.next_due_ms(now_ms);
            (now_ms, state.lag_ms())
        };
        self.clock.lock().observe(now_ms, lag_ms);
        if let Some(begun) = begun {
            let shard = state.lock().shard().to_owned();
            spans::applied(begun, &shard, &effects);
        }
        match aside.as_mut().map(|aside| &mut aside.kept) {
            None => self.effects.effects(effects),
            Some(Some((_, kept))) => kept.extend(effects),
            Some(None) => {}
        }
        drop(aside);
        for (index, applied) in own {
            self.unapplied.applied(index, applied);
        }
        entries.iter().map(|_| ()).collect()
    }

    fn unsaved_rows(&self) -> UnsavedRows {
        self.with_state(|state| UnsavedRows {
            count: state.unsaved_rows(),
            replaced: state.replaced_rows(),
        })
    }

    fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.with_state(|state| state.unsaved_row(key))
    }

    fn save_rows(&mut self, count_max: usize, writes: &mut StateWrites) {
        self.with_state(|state| state.save_rows(count_max, &mut Store(writes)));
    }

    fn restore(&mut self, reader: &StateReader) {
        let shard = self.state.lock().shard().to_owned();
        // Connections need the state meanwhile, so it is not locked while the new one is read.
        let restored = ShardState::restore(&shard, self.catalog.clone(), &StateSource(reader));
        let next = restored.next_of(self.run);
        let may_have_returned = restored.may_have_returned_commands();
        let mut aside = self.usage.aside.lock();
        let state = aside.as_ref().map_or(&self.state, |aside| &aside.state);
        // The former state may be large, and is freed when it is unlocked.
        let _former = std::mem::replace(&mut *state.lock(), restored);
        match &mut *aside {
            Some(aside) => aside.kept = None,
            None => self.effects.restored(),
        }
        drop(aside);
        self.unapplied.passed(next, may_have_returned);
    }
}

/// The state machine of the meta group on this node.
pub struct MetaMachine {
    state: Arc<Mutex<MetaState>>,
    catalog: FenceCatalog,
    changed: watch::Sender<u64>,
    vehicles: FleetDescriptions,
    accounts: CurrentAccounts,
}

impl MetaMachine {
    /// Creates the state machine. Other parts of this node may read its state through `state`. The
    /// fences are in `catalog`, and `changed` is notified of each change.
    pub fn new(
        state: Arc<Mutex<MetaState>>,
        catalog: FenceCatalog,
        changed: watch::Sender<u64>,
    ) -> Self {
        MetaMachine {
            state,
            catalog,
            changed,
            vehicles: FleetDescriptions::default(),
            accounts: CurrentAccounts::default(),
        }
    }

    /// Keeps `vehicles` equal to those of the state.
    #[must_use]
    pub fn updating(self, vehicles: FleetDescriptions) -> Self {
        MetaMachine { vehicles, ..self }
    }

    /// Keeps `accounts` equal to those of the store.
    #[must_use]
    pub fn with_accounts(self, accounts: CurrentAccounts) -> Self {
        MetaMachine { accounts, ..self }
    }

    /// The revision changes last: a reader that sees it also sees its records.
    fn change_accounts(&self, change: log::ChangeAccounts, store: &mut Store<'_>) -> MetaReply {
        let mut revision = self.state.lock().accounts;
        if !revision.apply(&change, store) {
            return MetaReply::Overtaken;
        }
        self.accounts.apply(change);
        self.state.lock().accounts = revision;
        MetaReply::Done
    }

    /// Applies an entry. The state is not locked during the long work on fences and vehicles.
    fn apply_one(&self, mut entry: log::MetaEntry, store: &mut Store<'_>) -> MetaReply {
        if let Some(change) = entry.change_accounts.take() {
            let bytes = change.encoded_len();
            return long_work(bytes, || self.change_accounts(*change, store));
        }
        if let Some(changes) = &entry.change_vehicles {
            let mut vehicles = self.state.lock().vehicles().clone();
            long_work(changes.encoded_len(), || {
                vehicles.apply(changes, store);
                self.state.lock().replace_vehicles(vehicles.clone());
                self.vehicles.replace(vehicles);
            });
            return MetaReply::Done;
        }
        if (entry.fact.as_ref()).is_some_and(|fact| fact.key == DEVICES_BY_TENANT) {
            // Vehicles are found by other keys from now on.
            let mut state = self.state.lock();
            let reply = state.apply(&entry, store);
            self.vehicles.replace(state.vehicles().clone());
            return reply;
        }
        if (entry.fact.as_ref()).is_some_and(|fact| fact.key.starts_with(SEVERITIES)) {
            let mut state = self.state.lock();
            let reply = state.apply(&entry, store);
            self.vehicles
                .replace_severities(Severities::read(state.facts(), &self.accounts.users));
            return reply;
        }
        let Some(put) = entry.put_fences.take() else {
            return self.state.lock().apply(&entry, store);
        };
        let before = self.state.lock().fences().clone();
        long_work(before.bytes(), || {
            let mut fences = PreparedFences::next_revision(before, put);
            let mut state = self.state.lock();
            let reply = state.apply_prepared(&entry, Some(&mut fences), store);
            drop(state);
            fences.write(store);
            reply
        })
    }
}

impl StateMachine for MetaMachine {
    type Reply = Option<MetaReply>;

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<Option<MetaReply>> {
        let mut store = Store(writes);
        let apply = |committed: &Committed| match log::MetaEntry::decode(committed.payload.clone())
        {
            Ok(entry) => {
                // The log has copied a large import twice. Fences release their pages once, on
                // their way to the shards: each further time delays the positions of all tenants.
                let bytes = match entry.put_fences {
                    Some(_) => 0,
                    None => committed.payload.len(),
                };
                free_pages::release_after(bytes);
                let reply = self.apply_one(entry, &mut store);
                free_pages::release_after(bytes);
                Some(reply)
            }
            Err(error) => {
                tracing::error!(index = committed.index, %error, "Could not decode an entry of the meta log");
                None
            }
        };
        let replies = entries.iter().map(apply).collect();
        self.changed.send_modify(|count| *count += 1);
        replies
    }

    fn restore(&mut self, reader: &StateReader) {
        let restored = MetaState::restore(&StateSource(reader), self.catalog.clone());
        self.vehicles.replace(restored.vehicles().clone());
        self.vehicles
            .replace_severities(Severities::read(restored.facts(), &self.accounts.users));
        self.accounts.restore(&StateSource(reader));
        // The former state may have many fences, which are freed when it is unlocked.
        let _former = std::mem::replace(&mut *self.state.lock(), restored);
        self.changed.send_modify(|count| *count += 1);
    }
}

/// Lets a state write to the store of the node.
pub struct Store<'a>(pub &'a mut StateWrites);

impl Writes for Store<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.put(key, value);
    }
    fn delete(&mut self, key: &[u8]) {
        self.0.delete(key);
    }
    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.0.delete_range(from, to);
    }

    fn append_event(&mut self, offset: u64, record: &[u8]) {
        self.0.append_event(offset, record);
    }
    fn purge_events_below(&mut self, offset: u64) {
        self.0.purge_events_below(offset);
    }
    fn attach(&mut self, key: &[u8], id: &str, value: Bytes) {
        self.0.attach(key, id, value);
    }
    fn detach(&mut self, key: &[u8]) {
        self.0.detach(key);
    }
    fn put_section(&mut self, prefix: &[u8], version: u64, bytes: u64) {
        self.0.put_section(prefix, version, bytes);
    }
    fn end_section(&mut self, prefix: &[u8]) {
        self.0.end_section(prefix);
    }
}

/// Lets a state read from the store of the node.
pub struct StateSource<'a>(pub &'a StateReader);

impl Reads for StateSource<'_> {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.scan(prefix, visit);
    }
    fn scan_attached(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.scan_attached(prefix, visit);
    }
}

impl Rows for StateSource<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        match ShardState::may_be_unsaved(key) {
            true => self.0.get_with_unsaved(key),
            false => self.0.get(key),
        }
    }

    fn scan_range(
        &self,
        keys: std::ops::Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        self.0.scan_range(keys, is_reverse, visit);
    }

    fn scan_ranges(&self, ranges: &[std::ops::Range<Vec<u8>>], visit: &mut RangesVisitor<'_>) {
        self.0.scan_ranges(ranges, visit);
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::clock::Clocks;
    use meridian_raft::stand_in::StateStandIn;
    use meridian_shard::MemoryStore;

    use super::*;
    use crate::shards::Redirects;

    struct NoEffects;

    impl EffectSink for NoEffects {
        fn effects(&self, _effects: Vec<Effect>) {}
        fn restored(&self) {}
    }

    /// A store that can be read only while the state is not locked.
    struct Snapshot {
        store: MemoryStore,
        state: Arc<Mutex<ShardState>>,
    }

    impl StateStandIn for Snapshot {
        fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
            assert!(!self.state.is_locked(), "connections wait for the state");
            self.store.scan(prefix, visit);
        }
        fn events(&self, _from: u64, _max: usize) -> Vec<(u64, Bytes)> {
            Vec::new()
        }
    }

    fn empty_state() -> ShardState {
        ShardState::restore("hel", FenceCatalog::default(), &MemoryStore::default())
    }

    #[test]
    fn connections_can_use_the_state_while_that_of_a_snapshot_is_read() {
        let mut store = MemoryStore::default();
        let entry = log::Entry {
            proposed_at_ms: 7,
            ..Default::default()
        };
        empty_state().apply(entry, &mut store, &mut Vec::new());
        let state = Arc::new(Mutex::new(empty_state()));
        let mut machine = ShardMachine::new(
            Arc::clone(&state),
            FenceCatalog::default(),
            Arc::new(NoEffects),
            NodeRun {
                node: NodeId(1),
                boot: 1,
            },
            Arc::new(Unapplied::new(Arc::default(), Redirects::channel().0)),
            Arc::new(Mutex::new(LeaderClock::new(Arc::<Clocks>::default(), 0))),
        );
        let snapshot = Snapshot {
            store,
            state: Arc::clone(&state),
        };
        machine.restore(&StateReader::standing_in(Arc::new(snapshot)));
        assert_eq!(state.lock().now_ms(), 7);
    }
}
