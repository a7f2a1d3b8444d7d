//! The RocksDB of a node, with its files, its records and the thread that writes the logs.
//!
//! `storage ─► **database** ─► disk`.

pub(crate) mod attachments;
pub(crate) mod changes;
pub(crate) mod cluster_id;
pub(crate) mod collected;
mod column_families;
pub(crate) mod directory_lock;
mod error;
pub(crate) mod event_blocks;
pub(crate) mod flush_times;
pub(crate) mod keys;
mod lost_directory;
mod open_count;
pub(crate) mod reclaim;
pub(crate) mod space;
pub(crate) mod succession;
pub(crate) mod watermark;
pub(crate) mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use attachments::Attachments;
use collected::CollectedChanges;
pub(crate) use column_families::{
    COLUMNS, Family, STATE_COLUMNS, column_of, columns, database_options,
};
use directory_lock::DirectoryLock;
pub use error::OpenError;
use open_count::OpenStore;
pub use open_count::all_closed;
use reclaim::Reclaiming;
use rocksdb::{ColumnFamilyRef, DB, WriteBatch, WriteOptions};
use succession::Successor;

use crate::long_work::in_place;

/// The reason why these data must not be used any more.
pub(crate) const DIVERGED_KEY: &[u8] = b"\0distrusted";

/// The format of the data on disk. A node refuses any other format and leaves it untouched.
pub(crate) const FORMAT_NAME: &str = "meridian-store-1";

/// From this size on, a write and its flush may take tens of milliseconds.
const LONG_WRITE_BYTES: usize = 4 << 20;

/// An open RocksDB in a data directory.
pub(crate) struct Database {
    pub(crate) db: DB,
    /// Number of long writes in progress.
    long_writes: AtomicUsize,
    /// The data directory.
    pub(crate) path: PathBuf,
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
        on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    ) -> Self {
        Database {
            db,
            long_writes: AtomicUsize::new(0),
            path: path.to_owned(),
            on_failure,
            reclaiming: Reclaiming::default(),
            attachments: Attachments::default(),
            collected: CollectedChanges::default(),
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
    pub(crate) fn write(
        &self,
        batch: WriteBatch,
        options: &WriteOptions,
    ) -> Result<(), rocksdb::Error> {
        let long = usize::from(batch.size_in_bytes() >= LONG_WRITE_BYTES);
        let waits = self.long_writes.fetch_add(long, Ordering::Relaxed) + long > 0;
        let write = || self.db.write_opt(batch, options);
        let written = if waits { in_place(write) } else { write() };
        self.long_writes.fetch_sub(long, Ordering::Relaxed);
        written
    }

    /// Reports a failure of the store, which ends the process.
    pub(crate) fn failed(&self, reason: &str) {
        (self.on_failure)(reason);
    }

    /// Reports data that cannot be read, which ends the process: damage does not go away, so other
    /// nodes must not count on this one. The error of RocksDB names the file.
    pub(crate) fn unreadable(&self, error: rocksdb::Error) -> std::io::Error {
        self.failed(&format!("could not read {}: {error}", self.path.display()));
        std::io::Error::other(error)
    }
}
