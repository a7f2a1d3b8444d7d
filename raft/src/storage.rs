//! A node's store: log files with the logs and votes of all groups, and one RocksDB with their
//! states.
//!
//! Raft logs and votes are flushed before any acknowledgement. States and events skip the
//! write-ahead log of RocksDB, and are flushed together with their applied index (atomic flush):
//! the Raft log restores the changes that a crash takes from them. So the Raft log is purged only
//! up to the last flushed state.

pub(crate) mod damage;
mod lineage;
mod open;
pub(crate) mod open_checks;
mod ownership;
mod scrub;
pub(crate) mod stand_in;
mod state;
mod vacancies;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use meridian_thread_safe::ThreadSafe;
pub use open::StorageOptions;
pub use ownership::GroupInit;
use rocksdb::{Direction, IteratorMode};
pub use scrub::ScrubError;
pub use state::{StateReader, StateWrites};

use crate::database::collected::StateWriter;
use crate::database::flush_times::FlushTimes;
use crate::database::flush_window::WindowClock;
use crate::database::keys::{applied_key, prefix};
use crate::database::reclaim::ReclaimGuard;
use crate::database::space::{MeasuringThread, Space};
use crate::database::writer::{ColumnChange, WriteCallback, WriteQueue, WriteSubmission};
use crate::database::{COLUMNS, DIVERGED_KEY, Database, Family, OpenError, full_disk};
use crate::versions::Versions;

/// The store of a node. Cheap to clone.
#[derive(Clone, ThreadSafe)]
pub struct Storage {
    pub(crate) inner: Arc<Database>,
    pub(crate) queue: WriteQueue,
    space: Space,
    flush_times: FlushTimes,
    window_clock: WindowClock,
    pub(crate) fsync: bool,
    boot: u64,
    versions: Versions,
    _state_writer: Arc<StateWriter>,
    _measuring: Arc<MeasuringThread>,
    // Comes after the queue: the thread ends when the queue is dropped.
    _writer: Arc<WriterThread>,
    // Comes last: RocksDB flushes nothing after it.
    _reclaiming: Arc<ReclaimGuard>,
}

/// The thread that writes the logs. The store is closed when the thread has ended, and the last
/// drop of the store waits for that: a process that ends earlier would tear down memory that the
/// threads of RocksDB still use.
struct WriterThread {
    space: Space,
    thread: Option<JoinHandle<()>>,
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        // Otherwise the thread might wait for disk space for ever.
        self.space.close();
        let thread = self.thread.take();
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id())
        {
            // The waiting callers were already told of a panic.
            let _panicked = thread.join();
        }
    }
}

impl Storage {
    /// The number of this run of the node. It is higher than in all earlier runs, and on disk
    /// before it is used. It is at least the time in seconds: the disk may be an older copy that
    /// lacks some runs.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// The versions that this node writes and reads.
    #[must_use]
    pub fn versions(&self) -> Versions {
        self.versions.clone()
    }

    /// The version that this node writes now.
    #[must_use]
    pub fn version_written(&self) -> u32 {
        self.versions.written()
    }

    /// The free disk space.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Durations of recent flushes of the log.
    #[must_use]
    pub fn flush_times(&self) -> &FlushTimes {
        &self.flush_times
    }

    /// Names the short times in which the leaders of many groups propose. `window_end` returns the
    /// end of the present one. Until then, a flush waits for the groups that usually write in it.
    ///
    /// # Panics
    /// At the second call.
    pub fn set_flush_windows(
        &self,
        window_end: impl Fn() -> Option<Instant> + Send + Sync + 'static,
    ) {
        let is_first = self.window_clock.set(Box::new(window_end)).is_ok();
        assert!(is_first, "a store serves one node");
    }

    /// Ends all waits for disk space: a write that does not fit fails and is not acknowledged. Call
    /// it before the groups are shut down, because their shutdown would wait, too.
    pub fn stop_waiting(&self) {
        self.space.close();
    }

    /// Marks these data as unusable for ever, and ends the process as a failed write does. Called
    /// when the data differ from those of other nodes.
    pub fn mark_diverged(&self, reason: &str) {
        if let Err(error) = self.inner.put_record(DIVERGED_KEY, reason.as_bytes()) {
            tracing::error!(%error, "Could not mark the data directory as diverged");
        }
        self.inner.failed(reason);
    }

    /// Whether the store has any data of `group`.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn has_group(&self, group: &str) -> Result<bool, OpenError> {
        let own = prefix(group);
        for column in [Family::Meta, Family::State] {
            let from = IteratorMode::From(&own, Direction::Forward);
            let mut rows = self.inner.db.iterator_cf(&self.inner.column(column), from);
            let first = rows.next().transpose();
            let first = first.map_err(|error| self.engine(&error))?;
            if first.is_some_and(|(key, _)| key.starts_with(&own)) {
                return Ok(true);
            }
        }
        let groups = self.inner.read_logs(|logs| logs.groups());
        let groups = groups.map_err(|error| self.engine(&error))?;
        Ok(groups.iter().any(|name| name == group))
    }

    pub(crate) fn engine(&self, error: &dyn ToString) -> OpenError {
        OpenError::Engine {
            path: self.inner.path.clone(),
            message: error.to_string(),
        }
    }

    /// Hands `changes` to the writer and waits until they are on disk. Blocks, so it must not be
    /// called from async code.
    pub(crate) fn write_blocking(&self, changes: Vec<ColumnChange>) -> std::io::Result<()> {
        let failed = || std::io::Error::other("the store has failed and accepts no more writes");
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = WriteCallback::Notify(sender);
        self.queue
            .blocking_send(WriteSubmission { changes, done })
            .map_err(|_| failed())?;
        receiver.blocking_recv().map_err(|_| failed())
    }

    /// The applied index and membership of `group`, as stored with its state.
    pub(crate) fn applied(&self, group: &str) -> std::io::Result<Option<Vec<u8>>> {
        self.write_collected(group)?;
        let column = self.inner.column(Family::State);
        let applied = self.inner.db.get_cf(&column, applied_key(group));
        applied.map_err(std::io::Error::other)
    }

    /// Returns when RocksDB has all applied changes of `group`.
    pub(crate) fn write_collected(&self, group: &str) -> std::io::Result<()> {
        self.inner.write_collected(&self.inner.collected.of(group))
    }

    /// Flushes all states, each with its applied index.
    pub(crate) fn flush_states(&self) -> std::io::Result<()> {
        self.inner.write_all_collected()?;
        self.flush_tables()
    }

    /// Flushes the state of `group`. Other groups keep their deferred rows.
    pub(crate) fn flush_state_of(&self, group: &str) -> std::io::Result<()> {
        let store = &self.inner;
        store.write_for_flush_of(&store.collected.of(group))?;
        self.flush_tables()
    }

    fn flush_tables(&self) -> std::io::Result<()> {
        // A state on disk must not be ahead of the vote under which it was applied.
        if !self.fsync {
            self.inner.flush_log_files()?;
        }
        // The default column holds the store's own records. Without its flush, a few of them would
        // keep old log files alive.
        let names = ["default"].iter().chain(&COLUMNS);
        let columns: Vec<_> = names
            .filter_map(|name| self.inner.db.cf_handle(name))
            .collect();
        full_disk::flush(&self.inner.db, &self.space, &Vec::from_iter(&columns))
    }

    /// Ends the process as a failed write does, because the [directory is
    /// lost](crate::Space::is_lost). RocksDB must not close: it would write its tables to the path,
    /// and delete the files there that it does not know.
    pub fn give_up_lost_directory(&self) {
        let path = self.inner.path.display();
        self.inner.failed(&format!(
            "the data directory {path} was deleted or replaced"
        ));
    }

    /// Flushes the states while the groups still run, so that [`Storage::close`] has little left to
    /// write. Blocks. Does nothing without ample space, because the flush might wait for it.
    pub fn prepare_close(&self) {
        if !self.space.is_tight()
            && !self.space.notice_loss()
            && let Err(error) = self.flush_states()
        {
            tracing::warn!(%error, "Could not flush the states before the stop");
        }
    }

    /// Flushes everything, so that the next start has nothing to replay. Call it after the groups
    /// are shut down. Ends the process if the [directory is lost](Space::is_lost).
    pub fn close(self) {
        self.stop_waiting();
        if self.space.notice_loss() {
            return self.give_up_lost_directory();
        }
        if let Err(error) = self.flush_states() {
            tracing::warn!(%error, "The last flush failed; the next start restores the missing data from the log");
        }
    }
}
