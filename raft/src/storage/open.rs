//! Opens a store, after it was checked that its data are complete and belong to this node.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rocksdb::{DB, WriteOptions};

use super::{Storage, WriterThread};
use crate::database::collected::StateWriter;
use crate::database::directory_lock::DirectoryLock;
use crate::database::flush_times::FlushTimes;
use crate::database::space::{Measure, Space, Volume};
use crate::database::{Database, OpenError, columns, database_options, writer};
use crate::storage::open_checks::{self, engine_error};
use crate::versions::{self, Versions};

/// The number of the last run of the node.
const BOOT_KEY: &[u8] = b"\0boot";

/// Options of a store.
#[derive(Clone)]
pub struct StorageOptions {
    /// Flush to disk before any acknowledgement. Off only for tests and for data that may be lost.
    pub fsync: bool,
    /// Called once when a write or a flush has failed. The store acknowledges nothing from then on,
    /// so the callback should end the process.
    pub on_failure: Arc<dyn Fn(&str) + Send + Sync>,
    /// Bytes that should stay free on the volume. `None`: [`Volume::min_free`].
    pub min_free: Option<u64>,
    /// Function that measures the volume.
    pub measure: Measure,
}

impl Default for StorageOptions {
    fn default() -> Self {
        StorageOptions {
            fsync: true,
            on_failure: Arc::new(|reason| {
                tracing::error!(reason, "The store failed: ending the process");
                std::process::exit(74);
            }),
            min_free: None,
            measure: Arc::new(Volume::of),
        }
    }
}

impl Storage {
    /// Opens the store in `path`, or creates it.
    ///
    /// # Errors
    /// [`OpenError`]; existing data are left unchanged.
    pub fn open(path: &Path, options: StorageOptions) -> Result<Storage, OpenError> {
        if open_checks::is_unfinished(path) {
            return Err(OpenError::Unfinished {
                path: path.to_owned(),
            });
        }
        Self::open_as(path, options, Versions::default())
    }

    pub(crate) fn open_as(
        path: &Path,
        options: StorageOptions,
        versions: Versions,
    ) -> Result<Storage, OpenError> {
        let engine = |error: &dyn ToString| engine_error(path, error);
        // Client data must be readable only by the user that runs the node.
        let mut folder = std::fs::DirBuilder::new();
        folder.recursive(true).mode(0o700);
        folder.create(path).map_err(|error| engine(&error))?;
        let space =
            Space::new(path, options.min_free, options.measure).map_err(|error| engine(&error))?;
        if space.free() < space.floor() {
            return Err(OpenError::Full {
                path: path.to_owned(),
                free: space.free(),
                needed: space.floor(),
            });
        }
        let lock = DirectoryLock::acquire(path)?;
        let is_new = !path.join("CURRENT").exists();
        open_checks::check_files(path, is_new, &versions)?;
        let db = DB::open_cf_descriptors(&database_options(), path, columns())
            .map_err(|error| engine(&error))?;
        let inner = Arc::new(Database::new(
            db,
            path,
            lock,
            Arc::clone(&options.on_failure),
        ));
        open_checks::check_format(&inner, is_new, options.fsync)?;
        open_checks::check_not_diverged(&inner)?;
        versions::note(&inner, versions.written()).map_err(|error| engine(&error))?;
        let held = versions::held(&inner.db).map_err(|error| engine(&error))?;
        let boot = next_boot(&inner).map_err(|error| engine(&error))?;
        space
            .keep_measuring(&inner)
            .map_err(|error| engine(&error))?;
        let flush_times = FlushTimes::default();
        let (queue, thread) = writer::start(
            Arc::clone(&inner),
            space.clone(),
            flush_times.clone(),
            options.fsync,
            options.on_failure,
        )
        .map_err(|error| engine(&error))?;
        let writer = Arc::new(WriterThread {
            space: space.clone(),
            thread: Some(thread),
        });
        Ok(Storage {
            versions: versions.stored_in(Arc::downgrade(&inner), held),
            _state_writer: Arc::new(StateWriter::start(&inner).map_err(|error| engine(&error))?),
            inner,
            queue,
            space,
            flush_times,
            boot,
            _writer: writer,
        })
    }
}

fn next_boot(inner: &Database) -> Result<u64, String> {
    let last = match inner.db.get(BOOT_KEY).map_err(|error| error.to_string())? {
        None => 0,
        Some(last) => u64::from_be_bytes(
            last.try_into()
                .map_err(|_| "the record of the last run is damaged".to_owned())?,
        ),
    };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let boot = now.map_or(0, |now| now.as_secs()).max(last + 1);
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    inner
        .db
        .put_opt(BOOT_KEY, boot.to_be_bytes(), &synced)
        .map_err(|error| error.to_string())?;
    Ok(boot)
}
