//! The RocksDB of a node, with its files, its records and the thread that writes the logs.
//!
//! `storage ─► **database** ─► disk`.

pub(crate) mod attachments;
pub(crate) mod changes;
pub(crate) mod cluster_id;
pub(crate) mod collected;
mod column_families;
mod compaction_thread;
mod current_rows;
mod deferred_rows;
pub(crate) mod directory_lock;
mod error;
pub(crate) mod event_blocks;
pub(crate) mod flush_times;
pub(crate) mod flush_window;
pub(crate) mod full_disk;
pub(crate) mod keys;
pub(crate) mod log_move;
pub(crate) mod log_tables;
mod lost_directory;
mod open_count;
pub(crate) mod reclaim;
pub(crate) mod sections;
pub(crate) mod space;
mod state_batches;
pub(crate) mod succession;
pub(crate) mod table_import;
pub(crate) mod unsaved_rows;
mod write_pace;
pub(crate) mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use attachments::Attachments;
use collected::CollectedChanges;
pub(crate) use column_families::{
    COLUMNS, Family, STATE_COLUMNS, TableSizes, column_of, columns, database_options,
};
use directory_lock::DirectoryLock;
pub use error::OpenError;
use log_tables::LogTables;
use meridian_thread_safe::ThreadSafe;
use open_count::OpenStore;
pub use open_count::all_closed;
use parking_lot::{Mutex, RwLock};
use reclaim::Reclaiming;
use rocksdb::{ColumnFamilyRef, DB, WriteBatch, WriteOptions};
use space::Space;
use succession::Successor;

use crate::log_files::LogFiles;
use crate::long_work::in_place;
use crate::stored_log::LogReader;
use crate::watermark::Watermark;

/// The reason why these data must not be used any more.
pub(crate) const DIVERGED_KEY: &[u8] = b"\0distrusted";

/// The format of a store whose logs are in RocksDB.
pub(crate) const FORMAT_WITH_LOG_TABLES: &str = "meridian-store-1";
/// The format of a store with log files. A node refuses all other formats and leaves them
/// untouched.
pub(crate) const FORMAT_WITH_LOG_FILES: &str = "meridian-store-2";
/// The file with the flushed position of the write-ahead log of RocksDB.
pub(crate) const WATERMARK: &str = "watermark";

/// From this size on, a write and its flush may take tens of milliseconds.
const LONG_WRITE_BYTES: usize = 4 << 20;

/// An open RocksDB in a data directory.
#[derive(ThreadSafe)]
pub(crate) struct Database {
    pub(crate) db: DB,
    /// Set once the logs are in log files. A reader of the tables holds the lock while it reads.
    pub(crate) log_files: RwLock<Option<Arc<LogFiles>>>,
    /// Not set without fsync: data may be lost then.
    pub(crate) watermark: Mutex<Option<Watermark>>,
    /// Number of long writes in progress.
    long_writes: AtomicUsize,
    /// The data directory.
    pub(crate) path: PathBuf,
    space: Space,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    pub(crate) reclaiming: Reclaiming,
    pub(crate) attachments: Attachments,
    pub(crate) collected: CollectedChanges,
    /// The newest version of which the store may hold data.
    pub(crate) version: AtomicU32,
    /// The successor that was recorded since the store was opened.
    pub(crate) successor: tokio::sync::watch::Sender<Option<Successor>>,
    // The lock and the counter come after `db`, so that they are dropped after RocksDB has closed.
    _lock: DirectoryLock,
    _open: OpenStore,
}

impl Database {
    pub(crate) fn new(
        db: DB,
        path: &Path,
        lock: DirectoryLock,
        space: Space,
        memory_bytes_max: Option<u64>,
        on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    ) -> Self {
        Database {
            db,
            log_files: RwLock::new(None),
            watermark: Mutex::new(None),
            long_writes: AtomicUsize::new(0),
            path: path.to_owned(),
            space,
            on_failure,
            reclaiming: Reclaiming::default(),
            attachments: Attachments::default(),
            collected: CollectedChanges::new(memory_bytes_max),
            version: AtomicU32::new(0),
            successor: tokio::sync::watch::Sender::new(None),
            _lock: lock,
            _open: OpenStore::new(),
        }
    }

    pub(crate) fn column(&self, column: Family) -> ColumnFamilyRef<'_> {
        column_of(&self.db, column)
    }

    /// Writes `batch`. RocksDB makes one write after the other, so the states of other groups wait
    /// for a long one. The other tasks of their threads do not.
    pub(crate) fn write(&self, batch: WriteBatch, options: &WriteOptions) -> io::Result<()> {
        let long = usize::from(batch.size_in_bytes() >= LONG_WRITE_BYTES);
        let waits = self.long_writes.fetch_add(long, Ordering::Relaxed) + long > 0;
        let write = || full_disk::write(&self.db, &self.space, batch, options);
        let written = if waits { in_place(write) } else { write() };
        self.long_writes.fetch_sub(long, Ordering::Relaxed);
        written
    }

    /// Writes `batch` through the write-ahead log, and marks that in the watermark.
    pub(crate) fn write_logged(&self, batch: WriteBatch, sync: bool) -> io::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        let watermark = self.watermark.lock();
        let before = self.db.latest_sequence_number();
        self.write(batch, &options)?;
        // States are written at the same time, so the exact sequence number of this batch is
        // unknown. It is above `before`.
        (watermark.as_ref()).map_or(Ok(()), |mark| mark.reached(before + 1))
    }

    /// Sets a record of the store itself. Returns when it is on disk.
    pub(crate) fn put_record(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.put(key, value);
        self.write_logged(batch, true)
    }

    /// Calls `read` with the logs, wherever they are. `read` must not call this function.
    pub(crate) fn read_logs<T>(&self, read: impl FnOnce(&dyn LogReader) -> T) -> T {
        match &*self.log_files.read() {
            Some(files) => read(&**files),
            None => read(&LogTables(&self.db)),
        }
    }

    /// Flushes the log files, which have unflushed frames if the store runs without fsync. A
    /// failure ends the process.
    pub(crate) fn flush_log_files(&self) -> io::Result<()> {
        let files = self.log_files.read().clone();
        let flushed = files.map_or(Ok(()), |files| files.flush());
        flushed.inspect_err(|error| {
            self.failed(&format!("the Raft log could not be written: {error}"))
        })
    }

    /// Reports a failure of the store, which ends the process.
    pub(crate) fn failed(&self, reason: &str) {
        (self.on_failure)(reason);
    }

    /// The same for a failed write, unless a stop has ended its wait for disk space. The next start
    /// restores such data from the log.
    pub(crate) fn write_failed(&self, error: &io::Error, reason: &str) {
        if error.kind() == io::ErrorKind::StorageFull && self.space.is_closing() {
            tracing::warn!(reason, "Stopping without a write, because the disk is full");
        } else {
            self.failed(reason);
        }
    }

    /// Reports data that cannot be read, which ends the process: damage does not go away, so other
    /// nodes must not count on this one. The error names the file.
    pub(crate) fn unreadable(
        &self,
        error: impl std::error::Error + Send + Sync + 'static,
    ) -> io::Error {
        self.failed(&format!("could not read {}: {error}", self.path.display()));
        io::Error::other(error)
    }
}
