//! Copies the states of groups into files, and from files into the store of a new cluster.
//!
//! `running node ─► **export** ─► files ─► **restoration** ─► node of a new cluster`. A file has
//! the state of one group after one entry of its log, in the format of snapshots. The log begins
//! behind that entry in the new cluster, or behind the entries of a [`LogReplay`].

mod export;
mod rows;

use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_proto::raft::v1;
use openraft::entry::EntryPayload;
use prost::Message as _;

pub use self::export::{StoreMoment, export};
pub use self::rows::ExportRows;
use crate::codec::{self, ProposedPayload};
use crate::database::OpenError;
use crate::database::directory_lock::{self, DirectoryLock, wait_until_free};
use crate::replica::fingerprint::Fingerprints;
use crate::replica::log_store::{LogStore, records_behind};
use crate::replica::machine::{Machine, read_applied};
use crate::replica::snapshot;
use crate::state_machine::StateMachine;
use crate::storage::open_checks::UNFINISHED;
use crate::storage::{StateReader, StateWrites, Storage, StorageOptions};
use crate::versions::Versions;

/// Names that a data directory may have without any data: the lock, and a folder that belongs to
/// the file system of the volume.
const NO_DATA: [&str; 2] = [directory_lock::NAME, "lost+found"];
/// How long the store may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A new data directory that is filled from a backup. All data are there after
/// [`Restoration::finish`]; if the value is dropped before, the directory is empty again.
pub struct Restoration {
    storage: Storage,
    // Comes after the store, which must be closed before its files are deleted.
    unfinished: Unfinished,
}

impl Restoration {
    /// Begins to fill the directory `path`, which must be empty or missing. `bytes` is the size of
    /// the backup. What an interrupted restoration has left is deleted.
    ///
    /// # Errors
    /// [`OpenError`], for example if the directory has data.
    pub fn begin(path: &Path, bytes: u64) -> Result<Self, OpenError> {
        let failed = |error: io::Error| OpenError::Engine {
            path: path.to_owned(),
            message: error.to_string(),
        };
        let mut folder = std::fs::DirBuilder::new();
        folder.recursive(true).mode(0o700);
        folder.create(path).map_err(failed)?;
        let marker = path.join(UNFINISHED);
        if !marker.exists() && !contents(path).map_err(failed)?.is_empty() {
            return Err(OpenError::NotEmpty {
                path: path.to_owned(),
            });
        }
        let lock = DirectoryLock::acquire(path)?;
        File::create(&marker)
            .and_then(|marker| marker.sync_all())
            .and_then(|()| delete_all_but_marker(path))
            .map_err(failed)?;
        drop(lock);
        let unfinished = Unfinished {
            path: path.to_owned(),
            is_complete: false,
        };
        let storage = Storage::open_as(path, StorageOptions::default(), Versions::default())?;
        let (free, needed) = (storage.space().free(), storage.space().floor() + bytes);
        if free < needed {
            return Err(OpenError::Full {
                path: path.to_owned(),
                free,
                needed,
            });
        }
        Ok(Restoration {
            storage,
            unfinished,
        })
    }

    /// The store, for the records of its new owner.
    #[must_use]
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The data directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.unfinished.path
    }

    /// Adds `group` with the state in a file of [`export`]. Blocks, so it must not be called from
    /// async code.
    ///
    /// # Errors
    /// The file is damaged, or the store cannot be written.
    pub fn add(&self, group: &str, file: &Path) -> io::Result<()> {
        let applied = snapshot::load(&self.storage, group, file)?;
        let last = applied
            .last
            .ok_or_else(|| io::Error::other(format!("the backup of {group} has no entry")))?;
        self.storage.write_blocking(records_behind(group, &last))
    }

    /// Adds the rows in a file of [`StoreMoment::write_section`] to a group that was added. Blocks.
    ///
    /// # Errors
    /// The file is damaged, or the store cannot be written.
    pub fn add_section(&self, group: &str, file: &Path) -> io::Result<()> {
        snapshot::add_rows(&self.storage, group, file)
    }

    /// Adds `group` with an empty state. Blocks, so it must not be called from async code.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn add_empty(&self, group: &str) -> io::Result<()> {
        let last = v1::LogId {
            term: 1,
            node: 1,
            index: 1,
        };
        let applied = v1::Applied {
            last: Some(last),
            ..Default::default()
        };
        StateWrites::with_capacity(0).commit(&self.storage, group, &applied.encode_to_vec())?;
        self.storage.write_blocking(records_behind(group, &last))
    }

    /// Begins to apply later entries to `group` with `machine`. A group that was not added begins
    /// with its first entry.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn replay(
        &self,
        group: &str,
        machine: impl StateMachine + Sync,
    ) -> io::Result<LogReplay<'_>> {
        let log = LogStore::open(&self.storage, group)?;
        let (storage, fingerprints) = (self.storage.clone(), Fingerprints::default());
        Ok(LogReplay {
            machine: Machine::open(Box::new(machine), storage, group, log, fingerprints)?,
            storage: &self.storage,
            group: group.to_owned(),
        })
    }

    /// Changes the state of a group that was added.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn amend(
        &self,
        group: &str,
        change: impl FnOnce(&StateReader, &mut StateWrites),
    ) -> io::Result<()> {
        let applied = self.storage.applied(group)?;
        let applied = applied.ok_or_else(|| io::Error::other(format!("{group} has no state")))?;
        let mut writes = StateWrites::with_capacity(0);
        change(&self.storage.reader(group), &mut writes);
        writes.commit(&self.storage, group, &applied)
    }

    /// Brings everything to disk. From then on, a node can use the directory.
    ///
    /// # Errors
    /// The store cannot be written; the directory is empty then.
    pub fn finish(self) -> io::Result<()> {
        self.storage.flush_states()?;
        let Restoration {
            storage,
            mut unfinished,
        } = self;
        drop(storage);
        unfinished.complete()
    }
}

/// Applies entries from the copy of a log to a group that is being restored.
pub struct LogReplay<'a> {
    machine: Machine,
    storage: &'a Storage,
    group: String,
}

impl LogReplay<'_> {
    /// Applies the next entries, which must follow the state without a gap. Blocks.
    ///
    /// # Errors
    /// An entry is damaged, or the store cannot be written.
    pub fn apply(&mut self, entries: Vec<v1::Entry>) -> io::Result<()> {
        let mut batch = Vec::with_capacity(entries.len());
        for entry in entries {
            let mut entry = codec::entry_from_disk(entry)?;
            // No other replica is there to compare with.
            if matches!(
                entry.payload,
                EntryPayload::Normal(ProposedPayload::Fingerprint)
            ) {
                entry.payload = EntryPayload::Blank;
            }
            batch.push((entry, None));
        }
        self.machine.apply_entries(batch)
    }

    /// Lets the log of the group begin behind the applied entries. Blocks, so it must not be called
    /// from async code.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn finish(self) -> io::Result<()> {
        let (Some(last), _) = read_applied(self.storage, &self.group)? else {
            return Ok(());
        };
        let records = records_behind(&self.group, &codec::id_to_disk(&last));
        self.storage.write_blocking(records)
    }
}

/// Empties the directory on drop, unless it is complete.
struct Unfinished {
    path: PathBuf,
    is_complete: bool,
}

impl Unfinished {
    fn complete(&mut self) -> io::Result<()> {
        wait_until_free(&self.path, CLOSE_TIMEOUT).map_err(io::Error::other)?;
        std::fs::remove_file(self.path.join(UNFINISHED))?;
        File::open(&self.path)?.sync_all()?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let marker = self.path.join(UNFINISHED);
        let emptied = wait_until_free(&self.path, CLOSE_TIMEOUT)
            .map_err(io::Error::other)
            // `complete` may have removed the marker before it failed.
            .and_then(|()| File::create(&marker)?.sync_all())
            .and_then(|()| delete_all_but_marker(&self.path))
            .and_then(|()| std::fs::remove_file(&marker));
        if let Err(error) = emptied {
            // No node opens the directory as long as the marker is there.
            tracing::warn!(path = %self.path.display(), %error, "Could not empty the data directory");
        }
    }
}

/// The files and folders in `path` that may be data.
fn contents(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if NO_DATA.iter().all(|name| entry.file_name() != *name) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

fn delete_all_but_marker(path: &Path) -> io::Result<()> {
    let marker = path.join(UNFINISHED);
    for found in contents(path)? {
        if found == marker {
            continue;
        }
        if std::fs::symlink_metadata(&found)?.is_dir() {
            std::fs::remove_dir_all(&found)?;
        } else {
            std::fs::remove_file(&found)?;
        }
    }
    File::open(path)?.sync_all()
}
