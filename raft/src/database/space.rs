//! Watches the free disk space, and makes writes wait while the disk is full.
//!
//! `statvfs ─► **space** ─► writer, groups, broker`. A write that waits holds up all behind it, so
//! a disk that fills up must be noticed earlier. Data that RocksDB has in memory and must still
//! write into its tables counts as used. Writes are restricted in steps: below `min_free` the
//! broker should accept no new data, below half of it groups replicate nothing, and below an eighth
//! the writer itself waits. Each restriction ends when there is space again. The measurements at
//! intervals also look whether the [directory is lost](crate::database::lost_directory).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::database::lost_directory::OpenDirectory;
use crate::database::{Database, Family};
use crate::long_work::in_place;

/// Interval of the measurements, also without any write.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval of the measurements while a write waits for space.
const WAITING_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A write fails for good if it finds the disk full for this long although space is free, as on a
/// volume without inodes. RocksDB needs some of that time to flush its memory tables and resume.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(120);

/// How much disk space there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SpaceLevel {
    /// At least `min_free`.
    Ample,
    /// Less than `min_free`: the rest is reserved for work that must continue.
    Low,
    /// Less than half of `min_free`. Groups append nothing; votes and changes of members are still
    /// written.
    Exhausted,
}

/// The volume of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Volume {
    /// Its size, bytes.
    pub total: u64,
    /// Bytes that this process may still write.
    pub free: u64,
}

impl Volume {
    /// Measures the volume with `statvfs`.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn of(path: &Path) -> io::Result<Volume> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Volume {
            total: found.f_blocks.saturating_mul(found.f_frsize),
            free: found.f_bavail.saturating_mul(found.f_frsize),
        })
    }

    /// The default of the reserved space: a twentieth of the volume, at least 512 MiB and at most 4
    /// GiB, but no more than a quarter of a small volume.
    #[must_use]
    pub fn min_free(&self) -> u64 {
        (self.total / 20)
            .clamp(512 << 20, 4 << 30)
            .min(self.total / 4)
    }
}

/// Measures a volume. [`Volume::of`], except in tests.
pub type Measure = Arc<dyn Fn(&Path) -> io::Result<Volume> + Send + Sync>;

/// The free disk space of a store. Cheap to clone.
#[derive(Clone)]
pub struct Space {
    shared: Arc<SpaceState>,
}

struct SpaceState {
    path: PathBuf,
    measure: Measure,
    min_free: u64,
    total: u64,
    /// Bytes that RocksDB has in memory and must still write.
    unwritten: AtomicU64,
    /// Free bytes at the last measurement.
    free: AtomicU64,
    level: watch::Sender<SpaceLevel>,
    closing: AtomicBool,
    /// See [`crate::StorageOptions::repeats_failed_writes`].
    repeats_failed_writes: AtomicBool,
    /// Whether the last measurement has failed.
    is_unmeasured: AtomicBool,
    /// Set when the store is open.
    directory: OnceLock<OpenDirectory>,
    is_lost: AtomicBool,
    /// The appends to the logs so far, and those after which the directory was looked at.
    appends: AtomicU64,
    checked_appends: AtomicU64,
}

/// The disk is full and the node is stopping. Nothing was written.
#[derive(Debug, thiserror::Error)]
#[error("the disk is full, and this node is stopping")]
pub(crate) struct NoRoom;

impl Space {
    /// Measures the volume of `path`.
    ///
    /// # Errors
    /// The volume cannot be measured.
    pub(crate) fn new(path: &Path, min_free: Option<u64>, measure: Measure) -> io::Result<Self> {
        let volume = measure(path)?;
        let space = Space {
            shared: Arc::new(SpaceState {
                path: path.to_owned(),
                measure,
                min_free: min_free.unwrap_or_else(|| volume.min_free()),
                total: volume.total,
                unwritten: AtomicU64::new(0),
                free: AtomicU64::new(volume.free),
                level: watch::Sender::new(SpaceLevel::Ample),
                closing: AtomicBool::new(false),
                repeats_failed_writes: AtomicBool::new(false),
                is_unmeasured: AtomicBool::new(false),
                directory: OnceLock::new(),
                is_lost: AtomicBool::new(false),
                appends: AtomicU64::new(0),
                checked_appends: AtomicU64::new(0),
            }),
        };
        space.measure_free();
        Ok(space)
    }

    /// Size of the volume when the store was opened, in bytes.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.shared.total
    }

    /// A volume that never fills, for a simulation.
    #[must_use]
    pub fn standing_in() -> Self {
        let volume = Volume {
            total: u64::MAX,
            free: u64::MAX,
        };
        Space {
            shared: Arc::new(SpaceState {
                path: PathBuf::new(),
                measure: Arc::new(move |_| Ok(volume)),
                min_free: 0,
                total: u64::MAX,
                unwritten: AtomicU64::new(0),
                free: AtomicU64::new(volume.free),
                level: watch::Sender::new(SpaceLevel::Ample),
                closing: AtomicBool::new(false),
                repeats_failed_writes: AtomicBool::new(false),
                is_unmeasured: AtomicBool::new(false),
                directory: OnceLock::new(),
                is_lost: AtomicBool::new(false),
                appends: AtomicU64::new(0),
                checked_appends: AtomicU64::new(0),
            }),
        }
    }

    /// The current level.
    #[must_use]
    pub fn level(&self) -> SpaceLevel {
        *self.shared.level.borrow()
    }

    /// Whether the data directory was deleted, moved or replaced under the open store. Groups go
    /// on, so that each replica gets all entries for a backup, but no write is durable. This never
    /// ends.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.shared.is_lost.load(Ordering::Acquire)
    }

    /// Follows [`Space::level`] and [`Space::is_lost`].
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<SpaceLevel> {
        self.shared.level.subscribe()
    }

    /// Free bytes, less the bytes that RocksDB must still write.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.shared.free.load(Ordering::Relaxed)
    }

    /// Bytes that should stay free.
    #[must_use]
    pub fn min_free(&self) -> u64 {
        self.shared.min_free
    }

    /// Whether the disk is low on space, or close to it.
    pub(crate) fn is_tight(&self) -> bool {
        self.level() > SpaceLevel::Ample || self.free() / 2 < self.min_free()
    }

    /// Minimum of free bytes for any write.
    pub(crate) fn floor(&self) -> u64 {
        self.shared.min_free / 8
    }

    /// Starts a thread that measures the volume until the result is dropped. It calls `on_tight`
    /// each time that the space becomes [tight](Space::is_tight).
    pub(crate) fn keep_measuring(
        &self,
        store: &Arc<Database>,
        on_tight: impl Fn() + Send + 'static,
    ) -> io::Result<MeasuringThread> {
        let directory = OpenDirectory::of(&store.path)?;
        self.shared.directory.get_or_init(|| directory);
        let (space, store) = (self.clone(), Arc::clone(store));
        let (running, stopped) = channel::<()>();
        let measure = move || {
            let mut was_tight = false;
            loop {
                let shared = &space.shared;
                shared.unwritten.store(unwritten(&store), Ordering::Relaxed);
                if space.notice_loss() {
                    return keep_files(&store);
                }
                space.measure_free();
                let is_tight = space.is_tight();
                if is_tight && !was_tight {
                    on_tight();
                }
                was_tight = is_tight;
                if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("disk-space".to_owned());
        Ok(MeasuringThread(Some((running, thread.spawn(measure)?))))
    }

    /// Waits until a write of `bytes` surely fits. Blocks, so it must not be called from async
    /// code.
    ///
    /// It measures each time, because another program can fill the disk within milliseconds.
    pub(crate) fn wait_for_room(&self, bytes: u64) -> Result<(), NoRoom> {
        // The bytes are written twice: into the log, and as state into the tables.
        self.wait_for_free(self.floor().saturating_add(bytes.saturating_mul(2)))?;
        self.shared.unwritten.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether it had to wait.
    fn wait_for_free(&self, needed: u64) -> Result<bool, NoRoom> {
        let mut waits = false;
        // The volume of a lost directory is not measured any more.
        while self.measure_free() < needed && !self.is_lost() {
            if self.is_closing() {
                return Err(NoRoom);
            }
            if !std::mem::replace(&mut waits, true) {
                tracing::error!(
                    folder = %self.shared.path.display(), free = self.free(), needed,
                    "The disk is full: waiting for free space before the next write"
                );
            }
            std::thread::sleep(WAITING_POLL_INTERVAL);
        }
        if waits {
            tracing::info!(folder = %self.shared.path.display(), "Free space is available: writing again");
        }
        Ok(waits)
    }

    /// Waits until the store may write new tables. Blocks, so it must not be called from async
    /// code.
    pub(crate) fn wait_until_tables_fit(&self) -> Result<(), NoRoom> {
        loop {
            // Memory tables count as used space already, so they have room whenever there is any.
            self.wait_for_room(0)?;
            if !self.notice_loss() {
                return Ok(());
            }
            if self.is_closing() {
                return Err(NoRoom);
            }
            std::thread::sleep(WAITING_POLL_INTERVAL);
        }
    }

    /// From now on, a write that finds the disk full waits for space.
    pub(crate) fn repeat_failed_writes(&self) {
        (self.shared.repeats_failed_writes).store(true, Ordering::Release);
    }

    fn may_repeat(&self) -> bool {
        self.shared.repeats_failed_writes.load(Ordering::Acquire)
            && !self.is_closing()
            && !self.is_lost()
    }

    /// Calls `write` again while it finds the disk full, each time when there is space. Each call
    /// must replace what a failed one has left.
    pub(crate) fn repeat_while_full<T>(
        &self,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_full = |written: &io::Result<T>| {
            (written.as_ref()).is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
        };
        let mut written = write();
        if !is_full(&written) {
            return written;
        }
        in_place(|| {
            let (mut delay, mut ample_since) = (WAITING_POLL_INTERVAL, Instant::now());
            while is_full(&written) && self.may_repeat() {
                std::thread::sleep(delay);
                delay = (2 * delay).min(POLL_INTERVAL);
                match self.wait_for_free(self.floor()) {
                    Ok(has_waited) if has_waited || self.is_tight() => ample_since = Instant::now(),
                    Ok(_) if ample_since.elapsed() < REPEAT_TIMEOUT => {}
                    Ok(_) | Err(NoRoom) => break,
                }
                written = write();
            }
            written
        })
    }

    /// Waits until the data in memory fit, and the volume has `table_bytes` free, unless failed
    /// writes are not repeated. Both may use the same space. A wait for their sum might never end,
    /// because the log shrinks only after the flush.
    pub(crate) fn wait_after_failed_flush(&self, table_bytes: u64) {
        if self.may_repeat() {
            let unwritten = self.shared.unwritten.load(Ordering::Relaxed);
            let needed = table_bytes.saturating_sub(unwritten).max(self.floor());
            // The flush returns its own error to the threads that wait for it.
            let _is_stopping = self.wait_for_free(needed);
        }
    }

    /// Ends all waits for space, now and later, with [`NoRoom`].
    pub(crate) fn close(&self) {
        self.shared.closing.store(true, Ordering::Release);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.shared.closing.load(Ordering::Acquire)
    }

    /// Measures the volume, updates the level, and returns the free bytes.
    pub(crate) fn measure_free(&self) -> u64 {
        let shared = &self.shared;
        if self.is_lost() {
            return self.free();
        }
        let measured = (shared.measure)(&shared.path);
        let failed_before = (shared.is_unmeasured).swap(measured.is_err(), Ordering::Relaxed);
        let volume = match measured {
            Ok(volume) => volume,
            // An unknown size does not count as full. The writer will notice if it is.
            Err(error) => {
                if !self.notice_loss() && !failed_before {
                    tracing::warn!(folder = %shared.path.display(), %error, "Could not measure the free space of the disk");
                }
                return self.free();
            }
        };
        let free = volume
            .free
            .saturating_sub(shared.unwritten.load(Ordering::Relaxed));
        shared.free.store(free, Ordering::Relaxed);
        shared.level.send_if_modified(|level| {
            let now = next_level(*level, free, shared.min_free);
            let before = std::mem::replace(level, now);
            if now != before {
                log_level(&shared.path, before, now, free, shared.min_free);
            }
            now != before
        });
        free
    }

    /// Counts an append to a log, before its entries can be applied.
    pub(crate) fn count_append(&self) {
        self.shared.appends.fetch_add(1, Ordering::AcqRel);
    }

    /// Notices a loss of the directory that has come before the last append. So the entries of one
    /// batch tick share one look.
    pub(crate) fn notice_loss_before_appends(&self) {
        let appends = self.shared.appends.load(Ordering::Acquire);
        if self.shared.checked_appends.load(Ordering::Acquire) < appends {
            self.notice_loss();
            (self.shared.checked_appends).fetch_max(appends, Ordering::AcqRel);
        }
    }

    /// Looks whether the directory is lost, and returns [`Space::is_lost`].
    pub(crate) fn notice_loss(&self) -> bool {
        let shared = &self.shared;
        if !self.is_lost()
            && shared.directory.get().is_some_and(OpenDirectory::is_lost)
            && !shared.is_lost.swap(true, Ordering::AcqRel)
        {
            tracing::error!(
                folder = %shared.path.display(),
                "The data directory was deleted or replaced: its data exist only as long as this process runs"
            );
            shared.level.send_modify(|_| {});
        }
        self.is_lost()
    }
}

/// The thread that measures the volume. It uses the store, so its drop waits for its end: the next
/// attempt to open the directory would find it locked otherwise.
pub(crate) struct MeasuringThread(Option<(Sender<()>, JoinHandle<()>)>);

impl Drop for MeasuringThread {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            // The panic was printed.
            let _panicked = thread.join();
        }
    }
}

/// Keeps RocksDB from deleting files by their names, which may now be those of another store.
fn keep_files(store: &Database) {
    if let Err(error) = store.db.disable_file_deletions() {
        tracing::warn!(%error, "Could not keep the store from deleting files");
    }
}

/// Bytes in the memory tables, and on their way there.
fn unwritten(store: &Database) -> u64 {
    let columns = [Family::Log, Family::Meta, Family::State, Family::Events];
    let of = |column| {
        let name = "rocksdb.cur-size-all-mem-tables";
        let found = store.db.property_int_value_cf(&store.column(column), name);
        found.ok().flatten().unwrap_or(0)
    };
    columns.into_iter().map(of).sum::<u64>() + store.collected.bytes() as u64
}

/// Changes to a better level only with an eighth to spare, so that the level does not flap with
/// every file.
fn next_level(now: SpaceLevel, free: u64, min_free: u64) -> SpaceLevel {
    let at = |level: SpaceLevel, below: u64| {
        let spare = if now >= level { below / 8 } else { 0 };
        free < below.saturating_add(spare)
    };
    if at(SpaceLevel::Exhausted, min_free / 2) {
        SpaceLevel::Exhausted
    } else if at(SpaceLevel::Low, min_free) {
        SpaceLevel::Low
    } else {
        SpaceLevel::Ample
    }
}

fn log_level(path: &Path, before: SpaceLevel, now: SpaceLevel, free: u64, min_free: u64) {
    let folder = path.display();
    match now {
        SpaceLevel::Ample => {
            tracing::info!(%folder, free, min_free, "The disk has enough free space again");
        }
        SpaceLevel::Low if before == SpaceLevel::Exhausted => {
            tracing::warn!(%folder, free, min_free, "The disk has some free space again, but still too little");
        }
        SpaceLevel::Low => tracing::warn!(
            %folder, free, min_free,
            "The disk is getting full: transferring leaderships to other nodes, and refusing publications that \
             must be logged here. Free space on the volume of the data directory, or enlarge it"
        ),
        SpaceLevel::Exhausted => tracing::error!(
            %folder, free, min_free,
            "The disk is nearly full: the log of this node stops until space is free"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_level_changes_back_only_with_a_margin_of_free_space() {
        use SpaceLevel::{Ample, Exhausted, Low};
        let next = |now, free| next_level(now, free, 800 * MIB);
        assert_eq!(next(Ample, 800 * MIB), Ample);
        assert_eq!(next(Ample, 800 * MIB - 1), Low);
        assert_eq!(next(Low, 850 * MIB), Low, "not enough to spare");
        assert_eq!(next(Low, 900 * MIB), Ample);
        assert_eq!(next(Low, 399 * MIB), Exhausted);
        assert_eq!(next(Exhausted, 420 * MIB), Exhausted);
        assert_eq!(next(Exhausted, 450 * MIB), Low);
        assert_eq!(next(Exhausted, 2000 * MIB), Ample);
        assert_eq!(next(Ample, 0), Exhausted);
    }

    #[test]
    fn the_space_to_keep_free_depends_on_the_size_of_the_volume() {
        let of = |total| Volume { total, free: 0 }.min_free();
        assert_eq!(of(64 * MIB), 16 * MIB, "a quarter of a small one");
        assert_eq!(of(20 << 30), 1 << 30, "a twentieth");
        assert_eq!(of(4 << 30), 512 * MIB);
        assert_eq!(of(10 << 40), 4 << 30, "and no more of a large one");
    }

    #[test]
    fn a_failed_flush_goes_on_when_its_memory_table_fits_once() {
        let (total, free) = (512 * MIB, 100 * MIB);
        let measure: Measure = Arc::new(move |_: &Path| Ok(Volume { total, free }));
        let space = Space::new(Path::new("/nowhere"), None, measure).expect("measured");
        space.repeat_failed_writes();
        space.shared.unwritten.store(60 * MIB, Ordering::Relaxed);
        let (sender, done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            space.wait_after_failed_flush(64 * MIB);
            sender.send(())
        });
        assert_eq!(done.recv_timeout(Duration::from_secs(20)), Ok(()));
    }

    #[test]
    fn a_write_waits_for_disk_space_and_is_released_when_the_store_closes() {
        let free = Arc::new(AtomicU64::new(100 * MIB));
        let measured = Arc::clone(&free);
        let measure: Measure = Arc::new(move |_: &Path| {
            Ok(Volume {
                total: 1000 * MIB,
                free: measured.load(Ordering::Relaxed),
            })
        });
        let space = Space::new(Path::new("/nowhere"), Some(80 * MIB), measure).expect("measured");
        assert_eq!(space.level(), SpaceLevel::Ample);
        space.wait_for_room(MIB).expect("room");
        free.store(5 * MIB, Ordering::Relaxed);
        let (waiting, (sender, done)) = (space.clone(), std::sync::mpsc::channel());
        std::thread::spawn(move || sender.send(waiting.wait_for_room(MIB).is_ok()));
        assert!(done.recv_timeout(Duration::from_millis(300)).is_err());
        assert_eq!(space.level(), SpaceLevel::Exhausted);
        free.store(100 * MIB, Ordering::Relaxed);
        assert_eq!(done.recv_timeout(Duration::from_secs(20)), Ok(true));
        free.store(0, Ordering::Relaxed);
        let waiting = space.clone();
        let waits = std::thread::spawn(move || waiting.wait_for_room(MIB).is_ok());
        space.close();
        assert!(!waits.join().expect("no panic"), "nothing was written");
    }
}
