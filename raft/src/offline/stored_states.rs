//! Reads the states in a data directory, and the commands that they lack.
//!
//! Changes nothing there, so an operator can look before an upgrade, also while the node runs.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use openraft::entry::EntryPayload;
use prost::Message as _;
use rocksdb::{DB, Direction, InfoLogger, IteratorMode, LogLevel};

use crate::codec::{ConsensusEntry, ProposedPayload, applied_from_disk, entry_from_disk};
use crate::database::keys::{FORMAT_KEY, applied_key, user_prefix};
use crate::database::log_tables::LogTables;
use crate::database::{
    FORMAT_WITH_LOG_FILES, Family, TableSizes, column_of, columns, database_options, directory_lock,
};
use crate::log_files::{self, LogFiles};
use crate::stored_log::LogReader;

/// How often the tables and the log files are read. A running node may append to a file or delete
/// one meanwhile, which looks like damage.
const ATTEMPTS: usize = 5;

/// The states of all groups in a data directory.
pub struct StoredStates {
    db: DB,
    log_files: Option<LogFiles>,
}

type KeyAndValue = (Box<[u8]>, Box<[u8]>);

/// Whether release 0.1 wrote the data directory `path`, and no later one has opened it.
#[must_use]
pub fn is_of_release_0_1(path: &Path) -> bool {
    // Later releases lock this file, and leave it there.
    path.join("CURRENT").exists() && !path.join(directory_lock::NAME).exists()
}

/// The newest version of which the data directory `path` may hold data.
///
/// # Errors
/// Those of [`StoredStates::open`].
pub fn stored_version(path: &Path) -> io::Result<u32> {
    crate::versions::held(&open_read_only(path)?).map_err(io::Error::other)
}

fn open_read_only(path: &Path) -> io::Result<DB> {
    // The library creates a missing directory even for reading.
    std::fs::metadata(path.join("CURRENT"))?;
    let mut options = database_options();
    options.create_if_missing(false);
    options.create_missing_column_families(false);
    // Otherwise RocksDB creates a log file, which the user of the node may be unable to
    // replace.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    let open =
        || DB::open_cf_descriptors_read_only(&options, path, columns(TableSizes::USUAL), false);
    read_beside_node(open).map_err(io::Error::other)
}

fn read_log_files(path: &Path) -> io::Result<LogFiles> {
    let read = read_beside_node(|| log_files::recover(path));
    Ok(read.map_err(io::Error::other)?.files)
}

/// The first success of `read`, or its last error.
fn read_beside_node<T, E>(read: impl Fn() -> Result<T, E>) -> Result<T, E> {
    (1..ATTEMPTS).fold(read(), |result, _| result.or_else(|_| read()))
}

impl StoredStates {
    /// Opens the data directory `path` read-only.
    ///
    /// # Errors
    /// `NotFound` if there is no store, or the error of RocksDB.
    pub fn open(path: &Path) -> io::Result<Self> {
        let db = open_read_only(path)?;
        let format = db.get(FORMAT_KEY).map_err(io::Error::other)?;
        let has_files = format.is_some_and(|format| format == FORMAT_WITH_LOG_FILES.as_bytes());
        let log_files = has_files.then(|| read_log_files(path)).transpose()?;
        Ok(StoredStates { db, log_files })
    }

    fn read_logs<T>(&self, read: impl FnOnce(&dyn LogReader) -> T) -> T {
        match &self.log_files {
            Some(files) => read(files),
            None => read(&LogTables(&self.db)),
        }
    }

    /// The names of the groups that have a log.
    ///
    /// # Errors
    /// The error of RocksDB.
    pub fn groups(&self) -> io::Result<Vec<String>> {
        self.read_logs(|logs| logs.groups())
    }

    /// Calls `visit` with each key of a group that starts with `start` and its value, in key order.
    ///
    /// # Errors
    /// The error of RocksDB.
    pub fn scan(
        &self,
        group: &str,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> io::Result<()> {
        let own = user_prefix(group);
        let from = [&own, start].concat();
        for row in self.rows(Family::State, &from) {
            let (key, value) = row?;
            if !key.starts_with(&from) {
                break;
            }
            visit(&key[own.len()..], &value);
        }
        Ok(())
    }

    /// Calls `visit` with each command in the log of a group that its state does not have yet. The
    /// last ones may be unconfirmed.
    ///
    /// # Errors
    /// The error of RocksDB, or an entry that cannot be read.
    pub fn commands(&self, group: &str, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        self.unapplied(group, &mut |entry| {
            if let EntryPayload::Normal(ProposedPayload::Command(command)) = entry.payload {
                visit(&command);
            }
        })
    }

    /// The voters of a group by its last entry.
    ///
    /// # Errors
    /// The error of RocksDB, or an entry that cannot be read.
    pub fn voters(&self, group: &str) -> io::Result<BTreeSet<NodeId>> {
        let (_, applied) = applied_from_disk(&self.applied(group)?)?;
        let mut members = applied.membership().clone();
        self.unapplied(group, &mut |entry| {
            if let EntryPayload::Membership(later) = entry.payload {
                members = later;
            }
        })?;
        Ok(members.voter_ids().map(NodeId).collect())
    }

    fn applied(&self, group: &str) -> io::Result<v1::Applied> {
        let state = column_of(&self.db, Family::State);
        let applied = self.db.get_cf(&state, applied_key(group));
        let applied = applied.map_err(io::Error::other)?.unwrap_or_default();
        v1::Applied::decode(&applied[..]).map_err(io::Error::other)
    }

    /// Calls `visit` with each entry in the log of a group that its state does not have yet.
    fn unapplied(&self, group: &str, visit: &mut dyn FnMut(ConsensusEntry)) -> io::Result<()> {
        let next = self.applied(group)?.last.map_or(0, |last| last.index + 1);
        self.read_logs(|logs| {
            logs.entries(group, next..u64::MAX, usize::MAX, &mut |stored| {
                let entry = v1::Entry::decode(stored.value).map_err(io::Error::other)?;
                visit(entry_from_disk(entry)?);
                Ok(true)
            })
        })
    }

    fn rows(&self, column: Family, from: &[u8]) -> impl Iterator<Item = io::Result<KeyAndValue>> {
        let column = column_of(&self.db, column);
        let rows = self
            .db
            .iterator_cf(&column, IteratorMode::From(from, Direction::Forward));
        rows.map(|row| row.map_err(io::Error::other))
    }
}
