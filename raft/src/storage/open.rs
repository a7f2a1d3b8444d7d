//! Opens a store, after it was checked that its data are complete and belong to this node.

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rocksdb::DB;

use super::{Storage, WriterThread, vacancies};
use crate::database::collected::StateWriter;
use crate::database::directory_lock::DirectoryLock;
use crate::database::flush_times::FlushTimes;
use crate::database::full_disk::hold_failed_flushes;
use crate::database::keys::deleted_key;
use crate::database::log_move::{free_moved_rows, move_logs};
use crate::database::reclaim::ReclaimGuard;
use crate::database::space::{Measure, Space, Volume};
use crate::database::writer::{LogTarget, Writer, compaction_trigger};
use crate::database::{
    Database, Family, OpenError, TableSizes, WATERMARK, columns, database_options,
};
use crate::exit::exit_at_once;
use crate::log_files::{AppendOptions, LogAppender, Recovered};
use crate::storage::open_checks::{self, engine_error};
use crate::stored_log::{LogReader as _, LogUpdate};
use crate::versions::{self, Versions};
use crate::watermark::Watermark;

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
    /// The memory limit of the process, which sizes the memory tables and the deferred rows.
    /// `None`: small ones.
    pub memory_bytes_max: Option<u64>,
    /// Function that measures the volume.
    pub measure: Measure,
    /// Move logs that are in RocksDB to log files at the start. Off only for tests of a store that
    /// lacks the disk space for that.
    pub moves_logs: bool,
    /// Once the store is open, a write that finds the disk full is repeated when there is space.
    /// Off for commands that a person waits for.
    pub repeats_failed_writes: bool,
}

#[cfg(test)]
impl StorageOptions {
    /// The options of a store whose logs stay in RocksDB.
    pub(crate) fn with_log_tables() -> Self {
        StorageOptions {
            moves_logs: false,
            ..Self::default()
        }
    }
}

impl Default for StorageOptions {
    fn default() -> Self {
        StorageOptions {
            fsync: true,
            on_failure: Arc::new(|reason| {
                tracing::error!(reason, "The store failed: ending the process");
                exit_at_once(74);
            }),
            min_free: None,
            memory_bytes_max: None,
            measure: Arc::new(Volume::of),
            moves_logs: true,
            repeats_failed_writes: false,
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
        let space = create_directory(path, &options)?;
        let lock = DirectoryLock::acquire(path)?;
        let is_new = !path.join("CURRENT").exists();
        let recovered = open_checks::check_files(path, is_new, &versions)?;
        let inner = Arc::new(open_database(path, lock, &space, &options)?);
        open_checks::check_format(&inner, is_new, recovered.is_some(), options.fsync)?;
        open_checks::check_not_diverged(&inner)?;
        (inner.delete_early_events()).map_err(|error| engine(&error))?;
        if options.fsync {
            let on_failure = Arc::clone(&options.on_failure);
            let watermark = Watermark::start(&path.join(WATERMARK), on_failure);
            *inner.watermark.lock() = Some(watermark.map_err(|error| engine(&error))?);
        }
        versions::note(&inner, versions.written()).map_err(|error| engine(&error))?;
        let held = versions::held(&inner.db).map_err(|error| engine(&error))?;
        let boot = next_boot(&inner).map_err(|error| engine(&error))?;
        let versions = versions.stored_in(Arc::downgrade(&inner), held);
        let flush_times = FlushTimes::default();
        let (moves_logs, repeats_failed_writes) =
            (options.moves_logs, options.repeats_failed_writes);
        let options = append_options(&space, options.fsync, options.on_failure);
        let target = log_target(&inner, &space, &options, moves_logs, recovered);
        let mut target = target.map_err(|error| engine(&error))?;
        vacancies::finish_interrupted(&inner, &mut target).map_err(|error| engine(&error))?;
        let writer = Writer {
            store: Arc::clone(&inner),
            space: space.clone(),
            flush_times: flush_times.clone(),
            fsync: options.fsync,
            target,
            window_clock: Arc::default(),
        };
        let window_clock = Arc::clone(&writer.window_clock);
        let (queue, thread) = writer.start().map_err(|error| engine(&error))?;
        let measuring = space.keep_measuring(&inner, compaction_trigger(&queue));
        let measuring = measuring.map_err(|error| engine(&error))?;
        let writer = Arc::new(WriterThread {
            space: space.clone(),
            thread: Some(thread),
        });
        let storage = Storage {
            versions,
            _state_writer: Arc::new(StateWriter::start(&inner).map_err(|error| engine(&error))?),
            _reclaiming: Arc::new(ReclaimGuard(Arc::clone(&inner))),
            inner,
            queue,
            space,
            flush_times,
            window_clock,
            fsync: options.fsync,
            boot,
            _measuring: Arc::new(measuring),
            _writer: writer,
        };
        storage.reclaim_vacancies()?;
        if repeats_failed_writes {
            storage.space.repeat_failed_writes();
        }
        Ok(storage)
    }
}

/// Creates the data directory if it is missing, and checks that its volume has room.
fn create_directory(path: &Path, options: &StorageOptions) -> Result<Space, OpenError> {
    let engine = |error: io::Error| engine_error(path, &error);
    // Client data must be readable only by the user that runs the node.
    let mut folder = std::fs::DirBuilder::new();
    folder.recursive(true).mode(0o700);
    folder.create(path).map_err(engine)?;
    let measure = Arc::clone(&options.measure);
    let space = Space::new(path, options.min_free, measure).map_err(engine)?;
    if space.free() < space.floor() {
        return Err(OpenError::Full {
            path: path.to_owned(),
            free: space.free(),
            needed: space.floor(),
        });
    }
    Ok(space)
}

fn open_database(
    path: &Path,
    lock: DirectoryLock,
    space: &Space,
    options: &StorageOptions,
) -> Result<Database, OpenError> {
    let (memory_bytes_max, on_failure) =
        (options.memory_bytes_max, Arc::clone(&options.on_failure));
    let sizes = TableSizes::new(memory_bytes_max, space.total());
    let mut db_options = database_options();
    hold_failed_flushes(&mut db_options, space, sizes.memory_table_bytes);
    let db = DB::open_cf_descriptors(&db_options, path, columns(sizes));
    let db = db.map_err(|error| engine_error(path, &error))?;
    Ok(Database::new(
        db,
        path,
        lock,
        space.clone(),
        memory_bytes_max,
        on_failure,
    ))
}

fn append_options(
    space: &Space,
    fsync: bool,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
) -> AppendOptions {
    let (watched, awaited) = (space.clone(), space.clone());
    AppendOptions {
        fsync,
        // Space is freed file by file, so a small volume needs small files.
        file_bytes: (space.total() / 256).clamp(1 << 20, 64 << 20),
        is_lost: Arc::new(move || watched.notice_loss()),
        repeat_while_full: Arc::new(move |write| awaited.repeat_while_full(write)),
        on_failure,
    }
}

/// Continues the log files. Without them, moves the logs there if the disk has the space.
fn log_target(
    store: &Database,
    space: &Space,
    options: &AppendOptions,
    moves_logs: bool,
    recovered: Option<Recovered>,
) -> io::Result<LogTarget> {
    let appender = match recovered {
        Some(recovered) => Some(resume(store, options.clone(), recovered)?),
        None if moves_logs => move_logs(store, space, options)?,
        None => None,
    };
    let Some(appender) = appender else {
        return Ok(LogTarget::Tables);
    };
    free_moved_rows(store);
    Ok(LogTarget::Files(Box::new(appender)))
}

/// Continues the log files, and completes interrupted deletions of groups.
fn resume(
    store: &Database,
    options: AppendOptions,
    recovered: Recovered,
) -> io::Result<LogAppender> {
    let mut appender = LogAppender::resume(&store.path, options, recovered)?;
    for group in appender.files().groups()? {
        let deleted = (store.db).get_cf(&store.column(Family::Meta), deleted_key(&group));
        if deleted.map_err(io::Error::other)?.is_some() {
            appender.append([(&*group, &LogUpdate::Delete)])?;
        }
    }
    *store.log_files.write() = Some(Arc::clone(appender.files()));
    Ok(appender)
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
    let written = inner.put_record(BOOT_KEY, &boot.to_be_bytes());
    written.map_err(|error| error.to_string())?;
    Ok(boot)
}

#[cfg(test)]
mod tests;
