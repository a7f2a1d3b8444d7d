//! Collects the changes of the states in memory, and decides when RocksDB gets them.
//!
//! `apply ─► changes ─► **collected** ─► deferred rows, RocksDB`. A thread takes the changes once a
//! second, so `apply` does not wait for RocksDB. A crash loses these changes like those in the
//! memory tables, and the log restores both. A reader of a state takes the waiting changes itself.

mod whole_state;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rocksdb::Snapshot;
use tokio::sync::watch;

use super::Database;
use super::changes::BatchChanges;
use super::deferred_rows::DeferredRows;
use super::keys::{APPLIED, prefix};
use super::reclaim::{KeyRange, reclaim};
use super::sections::StateAt;
use super::unsaved_rows::{RowSource, UnsavedRows, Wholeness};
use super::write_pace::WritePace;
use crate::long_work::{in_place, long_work};
use crate::random::spread_size;

/// Longest time for which a batch waits for the thread.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// With this many bytes of all groups, the thread begins to write before its time. Larger batches
/// would get new pages from the system each time.
const WRITE_BYTES: usize = 2 << 20;
/// Above this, the thread does not keep up, and each group writes its own changes.
const COLLECTED_BYTES_MAX: usize = 16 << 20;
/// The limit rises by this fraction (1/n) of the deferred rows, because the thread takes no changes
/// while it writes them.
const ALLOWANCE_DIVISOR: usize = 4;
/// A group with fewer bytes does not write: it would wait for the long write of another group.
const OWN_WRITE_BYTES_MIN: usize = 512 << 10;
/// The deferred rows of all groups may take this fraction (1/n) of the memory, within these limits.
const DEFERRED_MEMORY_DIVISOR: u64 = 16;
const DEFERRED_BYTES_MIN: u64 = 8 << 20;
const DEFERRED_BYTES_MAX: u64 = 192 << 20;

/// When RocksDB gets the rows of a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowWrite {
    Now,
    /// The same with pauses, while no other thread waits.
    PacedNow,
    WhenDue,
    /// The same with such pauses.
    PacedWhenDue,
    /// Due rows stay deferred: a reader leaves their long write to the thread.
    Later,
}

impl RowWrite {
    fn is_now(self) -> bool {
        matches!(self, RowWrite::Now | RowWrite::PacedNow)
    }

    fn is_paced(self) -> bool {
        matches!(self, RowWrite::PacedNow | RowWrite::PacedWhenDue)
    }
}

/// The changes that wait after one more batch of a group.
pub(crate) struct ChangeBacklog {
    group: Arc<GroupChanges>,
    /// Whether that batch deletes rows or events in ranges.
    has_ranges: bool,
    own_bytes: usize,
    all_bytes: usize,
}

/// Waiting batches that are being written.
struct TakenBatches {
    batches: Vec<BatchChanges>,
    bytes: usize,
    /// Whether they lack no unsaved row. Otherwise they must be deferred.
    is_whole: bool,
}

/// By the key prefix of a group, the record of its applied index.
type AppliedRecords = BTreeMap<Vec<u8>, Vec<u8>>;

/// The changes of all groups that RocksDB does not have yet.
#[derive(Default)]
pub(crate) struct CollectedChanges {
    groups: Mutex<BTreeMap<String, Arc<GroupChanges>>>,
    /// The size of the waiting batches.
    bytes: AtomicUsize,
    /// The size of the deferred rows and of the unsaved ones.
    deferred_bytes: AtomicUsize,
    deferred_bytes_max: usize,
    /// Wakes the thread of [`StateWriter`], which ends without it.
    wake: Mutex<Option<SyncSender<()>>>,
}

/// The changes of one group that RocksDB does not have yet.
pub(crate) struct GroupChanges {
    /// The key prefix of the group.
    pub(crate) prefix: Vec<u8>,
    /// Whether a snapshot is replacing the state.
    pub(crate) is_replacing: watch::Sender<bool>,
    waiting: Mutex<Waiting>,
    /// Held during a write, so that changes reach RocksDB in their order. Locked before `waiting`.
    turn: Mutex<DeferredRows>,
    /// The threads that wait for `turn`.
    turn_waiters: AtomicUsize,
    source: Mutex<Option<Weak<dyn RowSource>>>,
}

impl GroupChanges {
    /// The events below this offset are purged, although RocksDB may still have them.
    pub(crate) fn purged_below(&self) -> u64 {
        self.waiting.lock().purged_below
    }

    fn name(&self) -> String {
        String::from_utf8_lossy(self.prefix.strip_suffix(&[0]).unwrap_or_default()).into_owned()
    }

    /// The caller has the turn, and must write the result.
    fn take_waiting(&self) -> io::Result<TakenBatches> {
        let mut waiting = self.waiting.lock();
        waiting.check().map(|()| waiting.take())
    }

    fn lock_turn(&self) -> MutexGuard<'_, DeferredRows> {
        self.turn_waiters.fetch_add(1, Ordering::Relaxed);
        let turn = self.turn.lock();
        self.turn_waiters.fetch_sub(1, Ordering::Relaxed);
        turn
    }
}

#[derive(Default)]
struct Waiting {
    batches: Vec<BatchChanges>,
    bytes: usize,
    /// The first event that `batches` change, if there are batches.
    lowest_event: Option<u64>,
    /// The same for the batches that are being written.
    lowest_in_writing: Option<u64>,
    /// That of the deferred rows, for readers of events, which do not wait for the turn.
    purged_below: u64,
    /// After a failed write, later changes must not be written: the state would have a gap.
    failure: Option<String>,
    wholeness: Wholeness,
}

impl Waiting {
    fn take(&mut self) -> TakenBatches {
        self.lowest_in_writing = self.lowest_event.take();
        TakenBatches {
            batches: std::mem::take(&mut self.batches),
            bytes: std::mem::take(&mut self.bytes),
            is_whole: self.wholeness.begin_write(),
        }
    }

    fn check(&self) -> io::Result<()> {
        let failure = self.failure.as_deref();
        failure.map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }
}

impl CollectedChanges {
    /// See [`crate::StorageOptions::memory_bytes_max`].
    pub(crate) fn new(memory_bytes_max: Option<u64>) -> Self {
        let share = memory_bytes_max.unwrap_or(0) / DEFERRED_MEMORY_DIVISOR;
        let share = share.clamp(DEFERRED_BYTES_MIN, DEFERRED_BYTES_MAX);
        CollectedChanges {
            deferred_bytes_max: spread_size(share as usize),
            ..Self::default()
        }
    }

    /// The changes of `group`.
    pub(crate) fn of(&self, group: &str) -> Arc<GroupChanges> {
        let mut groups = self.groups.lock();
        if let Some(known) = groups.get(group) {
            return Arc::clone(known);
        }
        let new = Arc::new(GroupChanges {
            prefix: prefix(group),
            is_replacing: watch::Sender::new(false),
            waiting: Mutex::default(),
            turn: Mutex::default(),
            turn_waiters: AtomicUsize::new(0),
            source: Mutex::default(),
        });
        groups.insert(group.to_owned(), Arc::clone(&new));
        new
    }

    /// Takes the changes of a batch of commands, which include its applied index, and lack the
    /// `unsaved` rows. Returns `None`, and leaves the changes, if they must not lack any.
    pub(crate) fn try_add(
        &self,
        group: Arc<GroupChanges>,
        changes: &mut BatchChanges,
        unsaved: UnsavedRows,
    ) -> io::Result<Option<ChangeBacklog>> {
        let mut waiting = group.waiting.lock();
        waiting.check()?;
        if !waiting.wholeness.admit(changes, unsaved) {
            return Ok(None);
        }
        let has_ranges = changes.has_ranges();
        self.add(&mut waiting, std::mem::take(changes), unsaved);
        let (own_bytes, all_bytes) = (waiting.bytes, self.bytes.load(Ordering::Relaxed));
        drop(waiting);
        Ok(Some(ChangeBacklog {
            group,
            has_ranges,
            own_bytes,
            all_bytes,
        }))
    }

    fn add(&self, waiting: &mut Waiting, changes: BatchChanges, unsaved: UnsavedRows) {
        let before = std::mem::replace(&mut waiting.wholeness.unsaved, unsaved);
        let grown = unsaved.bytes().wrapping_sub(before.bytes());
        self.deferred_bytes.fetch_add(grown, Ordering::Relaxed);
        if changes.is_empty() {
            return;
        }
        let (lowest, bytes) = (waiting.lowest_event, changes.memory_bytes());
        waiting.lowest_event = Some(lowest.unwrap_or(u64::MAX).min(changes.lowest_event()));
        waiting.bytes += bytes;
        waiting.batches.push(changes);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The memory that the changes of all groups take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed) + self.deferred_bytes.load(Ordering::Relaxed)
    }

    /// The size of the waiting batches above which `apply` waits for RocksDB.
    fn waiting_bytes_max(&self) -> usize {
        COLLECTED_BYTES_MAX + self.deferred_bytes.load(Ordering::Relaxed) / ALLOWANCE_DIVISOR
    }

    /// Whether a group may keep its deferred rows, and defer further ones.
    fn may_defer(&self, deferred: &mut DeferredRows, unsaved: UnsavedRows, rows: RowWrite) -> bool {
        let now = Instant::now();
        match rows {
            RowWrite::Now | RowWrite::PacedNow => false,
            _ if deferred.is_paused(now) => false,
            RowWrite::Later => true,
            _ if self.must_make_room(deferred.bytes() + unsaved.bytes()) => {
                deferred.note_full(unsaved, now);
                false
            }
            RowWrite::WhenDue | RowWrite::PacedWhenDue => !deferred.is_due(now),
        }
    }

    /// Whether the memory for deferred rows is full, and a group has more than an equal share.
    fn must_make_room(&self, own_bytes: usize) -> bool {
        self.deferred_bytes.load(Ordering::Relaxed) > self.deferred_bytes_max
            && own_bytes > self.deferred_bytes_max / self.groups.lock().len()
    }

    /// Whether a pause in the write of `group` delays neither a reader nor `apply`.
    fn has_time_for(&self, group: &GroupChanges) -> bool {
        group.turn_waiters.load(Ordering::Relaxed) == 0
            && self.bytes.load(Ordering::Relaxed) < COLLECTED_BYTES_MAX / 2
    }

    /// All groups, in the order in which they are locked.
    fn all(&self) -> Vec<Arc<GroupChanges>> {
        self.groups.lock().values().cloned().collect()
    }
}

impl Database {
    /// Wakes the thread, or does its work if it does not keep up. `is_full`: the disk needs the
    /// space of deleted rows at once.
    pub(crate) fn relieve(
        self: &Arc<Self>,
        backlog: ChangeBacklog,
        is_full: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let (group, all_bytes) = (&*backlog.group, backlog.all_bytes);
        if backlog.has_ranges && is_full() {
            let _whole = self.whole_state(group, RowWrite::Now)?;
            let write = || self.write_waiting(group, &mut group.lock_turn(), RowWrite::Now);
            let deleted = in_place(write)?;
            if !deleted.is_empty() {
                reclaim(self, deleted);
            }
        } else if all_bytes > self.collected.waiting_bytes_max()
            && backlog.own_bytes >= OWN_WRITE_BYTES_MIN
        {
            drop(self.take_turn(group, RowWrite::WhenDue)?);
        } else if all_bytes > WRITE_BYTES
            && let Some(wake) = &*self.collected.wake.lock()
        {
            let _awake_already = wake.try_send(());
        }
        Ok(())
    }

    /// Returns when RocksDB has all changes of `group` that were collected before.
    pub(crate) fn write_collected(&self, group: &GroupChanges) -> io::Result<()> {
        self.take_turn(group, RowWrite::Now).map(drop)
    }

    /// The same for the events below offset `end`, except for [`GroupChanges::purged_below`]. A
    /// reader that is far behind the newest events waits for nothing.
    pub(crate) fn write_events_below(&self, group: &GroupChanges, end: u64) -> io::Result<()> {
        let unwritten = {
            let waiting = group.waiting.lock();
            waiting.check()?;
            [waiting.lowest_event, waiting.lowest_in_writing]
        };
        match unwritten.into_iter().flatten().any(|lowest| lowest < end) {
            true => self.take_turn(group, RowWrite::Later).map(drop),
            false => Ok(()),
        }
    }

    /// Writes the changes of all groups, one group after the other.
    pub(crate) fn write_all_collected(&self) -> io::Result<()> {
        self.write_all(RowWrite::Now)
    }

    /// The same with pauses, while no other thread waits.
    pub(crate) fn write_all_paced(&self) -> io::Result<()> {
        self.write_all(RowWrite::PacedNow)
    }

    /// The same, except for the rows that other groups than `group` defer.
    pub(crate) fn write_for_flush_of(&self, group: &GroupChanges) -> io::Result<()> {
        drop(self.take_turn(group, RowWrite::PacedNow)?);
        self.write_all(RowWrite::Later)
    }

    fn write_all(&self, rows: RowWrite) -> io::Result<()> {
        let groups = self.collected.all();
        (groups.iter()).try_for_each(|group| self.write_unless_lost(group, rows))
    }

    /// A group that has lost its unsaved rows must not keep the others from being written.
    fn write_unless_lost(&self, group: &GroupChanges, rows: RowWrite) -> io::Result<()> {
        let whole = rows.is_now().then(|| self.try_whole_state(group, rows));
        match whole.transpose()? {
            Some(None) => Ok(()),
            _whole => self.take_turn(group, rows).map(drop),
        }
    }

    /// The regular write of the thread. It leaves a group that another thread is writing for the
    /// next time: to wait for it would end the pauses of that write.
    fn write_free_groups(&self) -> io::Result<()> {
        for group in self.collected.all() {
            let Some(mut turn) = group.turn.try_lock() else {
                continue;
            };
            self.write_waiting(&group, &mut turn, RowWrite::PacedWhenDue)?;
            let unsaved = group.unsaved();
            if unsaved.count > 0
                && !(self.collected).may_defer(&mut turn, unsaved, RowWrite::PacedWhenDue)
            {
                drop(turn);
                self.write_unless_lost(&group, RowWrite::PacedNow)?;
            }
        }
        Ok(())
    }

    /// A snapshot of the store that has the states of all groups as they were at one moment.
    pub(crate) fn moment(&self) -> io::Result<Snapshot<'_>> {
        Ok(self.common_moment(&self.collected.all(), RowWrite::Now)?.0)
    }

    /// The same for the groups with these names. Other groups keep their deferred rows, and must
    /// not be read from the snapshot.
    pub(crate) fn moment_of_groups(&self, names: &[String]) -> io::Result<Snapshot<'_>> {
        let prefixes = Vec::from_iter(names.iter().map(|name| prefix(name)));
        let mut groups = self.collected.all();
        groups.retain(|group| prefixes.contains(&group.prefix));
        Ok(self.common_moment(&groups, RowWrite::Now)?.0)
    }

    /// The applied indexes of all groups at one moment: a snapshot of the store, and the deferred
    /// records that replace those in it.
    pub(crate) fn applied_moment(&self) -> io::Result<(Snapshot<'_>, AppliedRecords)> {
        self.common_moment(&self.collected.all(), RowWrite::Later)
    }

    /// `groups` must be in the order in which they are locked.
    fn common_moment(
        &self,
        groups: &[Arc<GroupChanges>],
        rows: RowWrite,
    ) -> io::Result<(Snapshot<'_>, AppliedRecords)> {
        let written = groups.iter().filter(|_| rows.is_now());
        let whole = written.map(|group| self.whole_state(group, rows));
        let _whole = whole.collect::<io::Result<Vec<_>>>()?;
        // Readers of all groups wait for the second round, so most is written before.
        (groups.iter()).try_for_each(|group| self.take_turn(group, rows).map(drop))?;
        let mut turns: Vec<_> = groups.iter().map(|group| group.lock_turn()).collect();
        let mut waiting: Vec<_> = groups.iter().map(|group| group.waiting.lock()).collect();
        waiting.iter().try_for_each(|waiting| waiting.check())?;
        let taken: Vec<_> = waiting.iter_mut().map(|waiting| waiting.take()).collect();
        drop(waiting);
        let (mut written, mut applied) = (Ok(()), AppliedRecords::new());
        for ((group, deferred), taken) in groups.iter().zip(&mut turns).zip(taken) {
            // Also after a failure, so that no group loses its changes unnoticed.
            written = written.and(self.write_taken(group, deferred, taken, rows).map(drop));
            let record = deferred.get(&[APPLIED]).flatten();
            applied.extend(record.map(|record| (group.prefix.clone(), record.to_vec())));
        }
        written.map(|()| (self.db.snapshot(), applied))
    }

    /// A snapshot of the store in which `group` has all changes that were collected before, and no
    /// early events.
    pub(crate) fn moment_of(&self, group: &GroupChanges) -> io::Result<Snapshot<'_>> {
        let _turn = self.take_turn(group, RowWrite::Now)?;
        Ok(self.db.snapshot())
    }

    /// The same with pauses, while no other thread waits. Calls `fixed` before the long write, as
    /// soon as later changes no longer reach the snapshot.
    pub(crate) fn paced_moment_of(
        &self,
        group: &GroupChanges,
        fixed: impl FnOnce(),
    ) -> io::Result<Snapshot<'_>> {
        let _whole = self.whole_state(group, RowWrite::Now)?;
        let mut turn = group.lock_turn();
        let taken = group.take_waiting()?;
        fixed();
        self.write_taken(group, &mut turn, taken, RowWrite::PacedNow)?;
        Ok(self.db.snapshot())
    }

    /// Calls `read` with the state of `group`, which has all changes that were collected before.
    pub(crate) fn read_state<T>(
        &self,
        group: &GroupChanges,
        read: impl FnOnce(&StateAt<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let (store, moment, prefix) = (self, &self.moment_of(group)?, &group.prefix[..]);
        read(&StateAt {
            store,
            moment,
            prefix,
        })
    }

    /// Writes changes that come from no entry. Nothing else is written between the state that
    /// `plan` gets and its changes.
    pub(crate) fn change_state(
        &self,
        group: &GroupChanges,
        plan: impl FnOnce(&StateAt<'_>) -> io::Result<BatchChanges>,
    ) -> io::Result<()> {
        let mut turn = self.take_turn(group, RowWrite::Now)?;
        let (store, moment, prefix) = (self, &self.db.snapshot(), &group.prefix[..]);
        let changes = plan(&StateAt {
            store,
            moment,
            prefix,
        })?;
        let pace = &mut WritePace::full_speed();
        (self.write_batches(prefix, &mut turn, vec![changes], pace)).map(drop)
    }

    /// Takes the waiting changes of `group`. RocksDB and the returned rows then have its state, and
    /// do not change while the caller holds the lock. Rows may stay unsaved unless they are written
    /// now.
    pub(super) fn take_turn<'a>(
        &self,
        group: &'a GroupChanges,
        rows: RowWrite,
    ) -> io::Result<MutexGuard<'a, DeferredRows>> {
        let whole = rows.is_now().then(|| self.whole_state(group, rows));
        let _whole = whole.transpose()?;
        let free = group.turn.try_lock();
        let mut turn = free.unwrap_or_else(|| in_place(|| group.lock_turn()));
        self.write_waiting(group, &mut turn, rows)?;
        Ok(turn)
    }

    fn write_waiting(
        &self,
        group: &GroupChanges,
        deferred: &mut DeferredRows,
        rows: RowWrite,
    ) -> io::Result<Vec<KeyRange>> {
        self.write_taken(group, deferred, group.take_waiting()?, rows)
    }

    fn write_taken(
        &self,
        group: &GroupChanges,
        deferred: &mut DeferredRows,
        taken: TakenBatches,
        rows: RowWrite,
    ) -> io::Result<Vec<KeyRange>> {
        let (batches, bytes, is_whole) = (taken.batches, taken.bytes, taken.is_whole);
        let may_defer =
            !is_whole || (self.collected).may_defer(deferred, UnsavedRows::default(), rows);
        if batches.is_empty() && (may_defer || deferred.is_empty()) {
            (group.waiting.lock().wholeness).end_write(!deferred.is_empty());
            return Ok(Vec::new());
        }
        let (prefix, before) = (&group.prefix[..], deferred.bytes());
        let is_paced = rows.is_paced() && !deferred.is_empty();
        let may_pause = || is_paced && self.collected.has_time_for(group);
        let pace = &mut WritePace::new(&may_pause);
        let written = long_work(bytes, || {
            match may_defer && self.defer_rows(prefix, deferred, &batches)? {
                true => Ok(Vec::new()),
                false if !is_whole => Err(io::Error::other("its unsaved rows are missing")),
                false => long_work(before, || {
                    self.write_batches(prefix, deferred, batches, pace)
                }),
            }
        });
        let grown = deferred.bytes().wrapping_sub(before);
        (self.collected.deferred_bytes).fetch_add(grown, Ordering::Relaxed);
        self.collected.bytes.fetch_sub(bytes, Ordering::Relaxed);
        let failure = written.as_ref().err().map(|error| {
            let name = group.name();
            format!("the state of {name} could not be written: {error}")
        });
        {
            let mut waiting = group.waiting.lock();
            waiting.lowest_in_writing = None;
            waiting.purged_below = deferred.purged_below;
            waiting.wholeness.end_write(!deferred.is_empty());
            waiting.failure.clone_from(&failure);
        }
        if let (Err(error), Some(failure)) = (&written, &failure) {
            self.write_failed(error, failure);
        }
        written
    }
}

/// The thread that writes the collected changes. On drop, it writes the last ones and ends.
pub(crate) struct StateWriter {
    store: Arc<Database>,
    thread: Option<JoinHandle<()>>,
}

impl StateWriter {
    pub(crate) fn start(store: &Arc<Database>) -> io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        *store.collected.wake.lock() = Some(wake);
        let written = Arc::clone(store);
        let run = move || {
            loop {
                let is_last = woken.recv_timeout(WRITE_INTERVAL);
                let is_last = is_last == Err(RecvTimeoutError::Disconnected);
                let outcome = match is_last {
                    true => written.write_all_collected(),
                    false => written.write_free_groups(),
                };
                // The store has reported its failure, and each later write returns it.
                if outcome.is_err() || is_last {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name("state-writer".to_owned());
        Ok(StateWriter {
            store: Arc::clone(store),
            thread: Some(thread.spawn(run)?),
        })
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        // Otherwise the last write might wait for disk space for ever.
        self.store.space.close();
        self.store.collected.wake.lock().take();
        if let Some(thread) = self.thread.take() {
            // The panic was printed, and the log restores the changes.
            let _panicked = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
