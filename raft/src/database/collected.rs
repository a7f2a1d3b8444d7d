//! Collects the changes of the states in memory, and writes them to RocksDB once a second.
//!
//! `apply ─► changes ─► **collected** ─► RocksDB`. A row that changes often is then written once,
//! and `apply` does not wait for RocksDB. A crash loses these changes like those in the memory
//! tables, and the log restores both. Each reader of a state has its changes written first.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb::{Snapshot, WriteBatch};
use tokio::sync::watch;

use super::changes::{BatchChanges, NetChanges};
use super::event_blocks::{BLOCKS_VERSION, EventRows};
use super::keys::prefix;
use super::reclaim::{KeyRange, reclaim};
use super::sections::StateAt;
use super::{Database, Family};
use crate::long_work::{in_place, long_work};

/// Longest time for which a change stays in memory.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// With this many bytes of all groups, the thread begins to write before its time. Larger batches
/// would get new pages from the system each time.
const WRITE_BYTES: usize = 2 << 20;
/// Above this, the thread does not keep up, and each group writes its own changes.
const COLLECTED_BYTES_MAX: usize = 16 << 20;
/// A group with fewer bytes does not: it would wait for the long write of another group.
const OWN_WRITE_BYTES_MIN: usize = 512 << 10;
/// The kind, the column family and the two lengths of a row in a batch of RocksDB, at most.
const ROW_HEAD_BYTES: usize = 12;

/// The changes of all groups that RocksDB does not have yet.
#[derive(Default)]
pub(crate) struct CollectedChanges {
    groups: Mutex<BTreeMap<String, Arc<GroupChanges>>>,
    bytes: AtomicUsize,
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
    turn: Mutex<()>,
}

#[derive(Default)]
struct Waiting {
    batches: Vec<BatchChanges>,
    bytes: usize,
    /// The first event that `batches` change, if there are batches.
    lowest_event: Option<u64>,
    /// The same for the batches that are being written.
    lowest_in_writing: Option<u64>,
    /// After a failed write, later changes must not be written: the state would have a gap.
    failure: Option<String>,
}

impl Waiting {
    fn take(&mut self) -> (Vec<BatchChanges>, usize) {
        self.lowest_in_writing = self.lowest_event.take();
        let batches = std::mem::take(&mut self.batches);
        (batches, std::mem::take(&mut self.bytes))
    }

    fn check(&self) -> io::Result<()> {
        let failure = self.failure.as_deref();
        failure.map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }
}

impl CollectedChanges {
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
        });
        groups.insert(group.to_owned(), Arc::clone(&new));
        new
    }

    /// The memory that the changes of all groups take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// All groups, in the order in which they are locked.
    fn all(&self) -> Vec<Arc<GroupChanges>> {
        self.groups.lock().values().cloned().collect()
    }
}

impl Database {
    /// Takes the changes of a batch of commands, which include its applied index. `is_full`: the
    /// disk needs the space of deleted rows at once.
    pub(crate) fn collect(
        self: &Arc<Self>,
        group: &GroupChanges,
        changes: BatchChanges,
        is_full: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let (bytes, frees) = (changes.memory_bytes(), changes.has_ranges() && is_full());
        let (before, own) = {
            let mut waiting = group.waiting.lock();
            waiting.check()?;
            let lowest = waiting.lowest_event.unwrap_or(u64::MAX);
            waiting.lowest_event = Some(lowest.min(changes.lowest_event()));
            waiting.bytes += bytes;
            waiting.batches.push(changes);
            let before = self.collected.bytes.fetch_add(bytes, Ordering::Relaxed);
            (before, waiting.bytes)
        };
        if frees || before + bytes > COLLECTED_BYTES_MAX && own >= OWN_WRITE_BYTES_MIN {
            let deleted = in_place(|| self.write_in_turn(group))?;
            if frees && !deleted.is_empty() {
                reclaim(self, deleted);
            }
        } else if before + bytes > WRITE_BYTES
            && let Some(wake) = &*self.collected.wake.lock()
        {
            let _awake_already = wake.try_send(());
        }
        Ok(())
    }

    /// Returns when RocksDB has all changes of `group` that were collected before.
    pub(crate) fn write_collected(&self, group: &GroupChanges) -> io::Result<()> {
        self.write_if(group, |_| true)
    }

    /// The same for the changes to the events below offset `end`. A reader that is far behind the
    /// newest events waits for nothing.
    pub(crate) fn write_events_below(&self, group: &GroupChanges, end: u64) -> io::Result<()> {
        self.write_if(group, |lowest_event| lowest_event < end)
    }

    /// Writes the changes of all groups, one group after the other.
    pub(crate) fn write_all_collected(&self) -> io::Result<()> {
        let groups = self.collected.all();
        (groups.iter()).try_for_each(|group| self.write_collected(group))
    }

    /// A snapshot of the store that has the states of all groups as they were at one moment.
    pub(crate) fn moment(&self) -> io::Result<Snapshot<'_>> {
        // Readers of all groups wait for the second round, so most is written before.
        self.write_all_collected()?;
        let groups = self.collected.all();
        let _turns: Vec<_> = groups.iter().map(|group| group.turn.lock()).collect();
        let mut waiting: Vec<_> = groups.iter().map(|group| group.waiting.lock()).collect();
        waiting.iter().try_for_each(|waiting| waiting.check())?;
        let taken: Vec<_> = waiting.iter_mut().map(|waiting| waiting.take()).collect();
        drop(waiting);
        // Also after a failure, so that no group loses its changes unnoticed.
        let written = groups.iter().zip(taken);
        let written = written.map(|(group, taken)| self.write_taken(group, taken).map(drop));
        written.fold(Ok(()), Result::and)?;
        Ok(self.db.snapshot())
    }

    /// Calls `read` with the state of `group`, which has all changes that were collected before.
    pub(crate) fn read_state<T>(
        &self,
        group: &GroupChanges,
        read: impl FnOnce(&StateAt<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.write_collected(group)?;
        let (store, moment, prefix) = (self, &self.db.snapshot(), &group.prefix[..]);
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
        self.write_collected(group)?;
        let _turn = group.turn.lock();
        let (store, moment, prefix) = (self, &self.db.snapshot(), &group.prefix[..]);
        let changes = plan(&StateAt {
            store,
            moment,
            prefix,
        })?;
        self.write_batches(prefix, vec![changes]).map(drop)
    }

    /// `is_needed` gets the first event that the unwritten changes touch.
    fn write_if(&self, group: &GroupChanges, is_needed: impl Fn(u64) -> bool) -> io::Result<()> {
        let bytes = {
            let waiting = group.waiting.lock();
            waiting.check()?;
            let unwritten = [waiting.lowest_event, waiting.lowest_in_writing];
            if !unwritten.into_iter().flatten().any(is_needed) {
                return Ok(());
            }
            match group.turn.is_locked() {
                true => usize::MAX,
                false => waiting.bytes,
            }
        };
        long_work(bytes, || self.write_in_turn(group)).map(drop)
    }

    fn write_in_turn(&self, group: &GroupChanges) -> io::Result<Vec<KeyRange>> {
        let _turn = group.turn.lock();
        let taken = {
            let mut waiting = group.waiting.lock();
            waiting.check()?;
            waiting.take()
        };
        self.write_taken(group, taken)
    }

    fn write_taken(
        &self,
        group: &GroupChanges,
        (batches, bytes): (Vec<BatchChanges>, usize),
    ) -> io::Result<Vec<KeyRange>> {
        if batches.is_empty() {
            return Ok(Vec::new());
        }
        let written = self.write_batches(&group.prefix, batches);
        self.collected.bytes.fetch_sub(bytes, Ordering::Relaxed);
        let failure = written.as_ref().err().map(|error| {
            let name = group.prefix.strip_suffix(&[0]).unwrap_or_default();
            let name = String::from_utf8_lossy(name);
            format!("the state of {name} could not be written: {error}")
        });
        {
            let mut waiting = group.waiting.lock();
            waiting.lowest_in_writing = None;
            waiting.failure.clone_from(&failure);
        }
        failure.inspect(|failure| self.failed(failure));
        written
    }

    /// Writes one batch of RocksDB. Returns the ranges that it deletes.
    fn write_batches(
        &self,
        prefix: &[u8],
        batches: Vec<BatchChanges>,
    ) -> io::Result<Vec<KeyRange>> {
        let net = NetChanges::of(&batches);
        let (batch, deleted) = self.batch_of(prefix, &net)?;
        let held = net.held.iter();
        let held = Vec::from_iter(held.map(|(key, it)| ([prefix, key].concat(), Arc::clone(it))));
        let has_detached = net.has_detached;
        // The memory table makes one more copy of a large import, and can use this memory for it.
        drop(net);
        drop(batches);
        let written = self.write_state(batch, &held, has_detached);
        written.map(|()| deleted).map_err(io::Error::other)
    }

    /// The batch with the rows and the events of `net`, and the ranges that it deletes.
    fn batch_of(
        &self,
        prefix: &[u8],
        net: &NetChanges<'_>,
    ) -> io::Result<(WriteBatch, Vec<KeyRange>)> {
        let state = self.column(Family::State);
        let mut batch = WriteBatch::with_capacity_bytes(
            net.bytes + net.rows.len() * (prefix.len() + ROW_HEAD_BYTES),
        );
        let whole = |key: &[u8]| [prefix, key].concat();
        let mut deleted = Vec::new();
        for keys in &net.ranges {
            let (from, to) = (whole(keys.start), whole(keys.end));
            batch.delete_range_cf(&state, &from, &to);
            deleted.push((Family::State, from, to));
        }
        let mut key = prefix.to_vec();
        for (rest, value) in &net.rows {
            key.truncate(prefix.len());
            key.extend_from_slice(rest);
            match value {
                Some(value) => batch.put_cf(&state, &key, value),
                None => batch.delete_cf(&state, &key),
            }
        }
        self.extend_journals(prefix, net, &mut batch)?;
        if net.purged_below > 0 || !net.events.is_empty() {
            let events = EventRows {
                store: self,
                prefix,
            };
            let makes_blocks = self.version.load(Ordering::Acquire) >= BLOCKS_VERSION;
            let purged = events.write(&mut batch, (net.purged_below, &net.events), makes_blocks)?;
            deleted.extend(purged.map(|(from, to)| (Family::Events, from, to)));
        }
        Ok((batch, deleted))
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
                // The store has reported its failure, and each later write returns it.
                if written.write_all_collected().is_err() || is_last {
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
        self.store.collected.wake.lock().take();
        if let Some(thread) = self.thread.take() {
            // The panic was printed, and the log restores the changes.
            let _panicked = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
