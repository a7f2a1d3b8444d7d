//! Whether this node uses a replica of its own for a shard, and the change between the two ways.
//!
//! `in use ◄─► **aside** ◄─► no replica`. A replica is aside while it catches up, and before it is
//! deleted. It applies its log to a state of its own then, and has no effects. The shard shows its
//! outline, and this node uses it as if it had no replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meridian_proto::cluster::v1;
use meridian_shard::{Effect, FenceCatalog, MemoryStore, Offset, ShardState, StoredSession, log};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::watch;

use super::{Proposal, Shard, Waiter};

/// The use of one shard's replica.
pub(crate) struct ReplicaUse {
    /// Locked while the machine applies entries. Locked before the state.
    pub(super) aside: Mutex<Option<AsideReplica>>,
    is_in_use: AtomicBool,
    changed: watch::Sender<bool>,
    /// The entry whose outline the shard shows.
    outline_index: AtomicU64,
}

/// A replica that this node does not use.
pub(super) struct AsideReplica {
    pub(super) state: Arc<Mutex<ShardState>>,
    /// Its effects from this offset on, while it is about to be used.
    pub(super) kept: Option<(Offset, Vec<Effect>)>,
}

impl AsideReplica {
    fn of(state: ShardState) -> Self {
        AsideReplica {
            state: Arc::new(Mutex::new(state)),
            kept: None,
        }
    }

    fn empty(shard: &str) -> Self {
        let (catalog, nothing) = (FenceCatalog::default(), MemoryStore::default());
        Self::of(ShardState::restore(shard, catalog, &nothing))
    }
}

impl ReplicaUse {
    pub(super) fn in_use() -> Self {
        ReplicaUse {
            aside: Mutex::new(None),
            is_in_use: AtomicBool::new(true),
            changed: watch::Sender::new(true),
            outline_index: AtomicU64::new(0),
        }
    }

    /// For a shard that is opened without a replica. Its `state` becomes an empty outline.
    pub(super) fn begin_without_replica(&self, state: &Mutex<ShardState>) {
        let shard = state.lock().shard().to_owned();
        *self.aside.lock() = Some(AsideReplica::empty(&shard));
        *state.lock() = ShardState::of_outline(&shard, &log::ShardMeta::default());
        self.set(false);
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    pub(super) fn watch(&self) -> watch::Receiver<bool> {
        self.changed.subscribe()
    }

    fn set(&self, is_in_use: bool) {
        self.is_in_use.store(is_in_use, Ordering::Release);
        self.changed.send_replace(is_in_use);
    }
}

impl Shard {
    /// Whether this node uses a replica of its own. Always true for a default shard.
    #[must_use]
    pub fn has_replica(&self) -> bool {
        self.machine.usage.is_in_use()
    }

    /// Watches the value of [`Shard::has_replica`].
    #[must_use]
    pub fn watch_replica(&self) -> watch::Receiver<bool> {
        self.machine.usage.watch()
    }

    /// The whole state, if this node uses a replica of its own.
    #[must_use]
    pub fn replica(&self) -> Option<MutexGuard<'_, ShardState>> {
        Some(self.state.lock()).filter(|state| !state.is_outline())
    }

    /// The same for the answer to a question.
    ///
    /// # Errors
    /// The reason for the refusal, in words.
    pub fn answering_replica(&self) -> Result<MutexGuard<'_, ShardState>, String> {
        let gone = || "it has no replica of the shard".to_owned();
        self.replica().ok_or_else(gone)
    }

    /// Reads the session of a client while the state is locked. Returns `None` if the shard has no
    /// such session, or if the excerpt of this node has only its heading.
    pub fn with_session<T>(
        &self,
        client_id: &str,
        read: impl FnOnce(&StoredSession) -> T,
    ) -> Option<T> {
        self.state.lock().session(client_id).map(read)
    }

    /// Calls `read`, and returns its result if this node has used a replica all the while. Without
    /// one, the tail may have empty records in the place of events.
    pub fn with_replica<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let usage = self.watch_replica();
        let result = self.has_replica().then(read);
        result.filter(|_| usage.has_changed().is_ok_and(|has_changed| !has_changed))
    }

    /// Whether this node has a replica in use, or an outline from a leader.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.has_replica() || self.machine.usage.outline_index.load(Ordering::Acquire) > 0
    }

    /// Shows the outline in a leader's report, unless this node has a replica or a newer outline.
    pub fn show_outline(&self, report: &v1::ShardReport) {
        let Some(outline) = report.outline.as_ref().filter(|_| !self.has_replica()) else {
            return;
        };
        let outline = ShardState::of_outline(&self.name, outline);
        let (mut state, shown) = (self.state.lock(), &self.machine.usage.outline_index);
        let index = report.applied_index;
        if state.is_outline() && shown.fetch_max(index, Ordering::AcqRel) <= index {
            state.replace_outline(outline);
        }
    }

    /// Stops using the replica. All events below the head of the tail are delivered, and no others
    /// will be. Returns false, and changes nothing, while the replica applies entries or leads.
    #[must_use]
    pub fn set_replica_aside(&self) -> bool {
        let usage = &self.machine.usage;
        let aside = usage.aside.try_lock();
        let Some(mut aside) = aside.filter(|_| !self.group.is_leader() && !self.leading.leads())
        else {
            return false;
        };
        if aside.is_none() {
            let index = self.group.applied_index();
            let mut state = self.state.lock();
            let outline = state.to_outline();
            *aside = Some(AsideReplica::of(std::mem::replace(&mut *state, outline)));
            usage.outline_index.store(index, Ordering::Release);
            (self.excerpt.newest_index).store(self.newest_shown_index(), Ordering::Release);
            self.excerpt.shown_index.send_replace(index);
            usage.set(false);
            drop(state);
            // The replica may never apply the commands that are committed already. The leader's
            // answer to one more command settles them. A full queue has such a command.
            let _full = self.try_submit(Box::new(Proposal {
                command: log::command::Body::Tick(log::Tick::default()),
                connection: None,
                waiter: Waiter::None,
            }));
        }
        true
    }

    /// The replica that is aside, unless it applies entries at this moment.
    fn idle_aside(&self) -> Option<MappedMutexGuard<'_, AsideReplica>> {
        let aside = self.machine.usage.aside.try_lock()?;
        MutexGuard::try_map(aside, Option::as_mut).ok()
    }

    /// Lets the replica that is aside keep its events from now on, and returns the offset of the
    /// first one. A repeated call returns the same offset, unless a snapshot has come between.
    /// Returns `None` while the replica applies entries.
    pub fn keep_replica_events(&self) -> Option<Offset> {
        let mut aside = self.idle_aside()?;
        let next = aside.state.lock().next_offset();
        Some(aside.kept.get_or_insert((next, Vec::new())).0)
    }

    /// Ends [`Shard::keep_replica_events`], after an attempt to use the replica that took too long.
    pub fn forget_replica_events(&self) {
        if let Some(aside) = &mut *self.machine.usage.aside.lock() {
            aside.kept = None;
        }
    }

    /// Uses the replica from now on. `cursor`: the first event that this node has not delivered, if
    /// it follows the shard; the replica delivers from there. Returns false, and changes nothing,
    /// if the replica has not [kept](Shard::keep_replica_events) these events, is older than the
    /// outline or the cursor, or applies entries at this moment.
    #[must_use]
    pub fn use_replica(&self, cursor: Option<Offset>) -> bool {
        let usage = &self.machine.usage;
        let Some(mut slot) = usage.aside.try_lock() else {
            return false;
        };
        let Some(aside) = &mut *slot else {
            return true;
        };
        let (applied, next) = (self.group.status(), aside.state.lock().next_offset());
        let kept_from = aside.kept.as_ref().map(|(from, _)| *from);
        let continues = |cursor| kept_from.is_some_and(|from| from <= cursor && cursor <= next);
        let mut state = self.state.lock();
        let shown = usage.outline_index.load(Ordering::Acquire);
        let shown = shown.max(self.excerpt.newest_index.load(Ordering::Acquire));
        if applied.applied_index < shown.max(1) || !cursor.is_none_or(continues) {
            return false;
        }
        std::mem::swap(&mut *state, &mut *aside.state.lock());
        drop(state);
        let from = cursor.unwrap_or(next);
        let mut effects = aside.kept.take().map_or(Vec::new(), |(_, kept)| kept);
        effects.retain(|effect| !matches!(effect, Effect::Event { offset, .. } if *offset < from));
        effects.insert(0, Effect::SessionsShown { are_replaced: true });
        self.tail.restart_at(from);
        self.machine.effects.effects(effects);
        *slot = None;
        usage.set(true);
        true
    }

    /// Frees the state of the replica that was aside. Its group must have stopped.
    pub fn free_replica(&self) {
        let empty = AsideReplica::empty(&self.name);
        let mut slot = self.machine.usage.aside.lock();
        let _former = slot.as_mut().map(|aside| std::mem::replace(aside, empty));
    }
}
