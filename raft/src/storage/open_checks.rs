//! Checks of a data directory when a node opens it.
//!
//! `directory lock ─► **open checks** ─► storage`. The files are checked before RocksDB opens them
//! for writing, so data that are refused stay as they were.

use std::path::Path;

use rocksdb::{DB, IteratorMode, Options, WriteOptions};

use crate::database::keys::FORMAT_KEY;
use crate::database::log_tables::LogTables;
use crate::database::{
    COLUMNS, DIVERGED_KEY, Database, FORMAT_WITH_LOG_FILES, FORMAT_WITH_LOG_TABLES, Family,
    OpenError, WATERMARK,
};
use crate::log_files::{self, Recovered, RecoveryError};
use crate::storage::damage;
use crate::versions::{self, Versions};
use crate::watermark;

/// Marks a data directory into which a backup is being restored. No node opens such a directory.
pub(crate) const UNFINISHED: &str = "restore-unfinished";

/// Converts an error of RocksDB or of the file system in the data directory `path`.
pub(crate) fn engine_error(path: &Path, error: &dyn ToString) -> OpenError {
    let message = error.to_string();
    if message.contains("lock") && (message.contains("LOCK") || message.contains("hold")) {
        return OpenError::InUse {
            path: path.to_owned(),
            process: None,
        };
    }
    OpenError::Engine {
        path: path.to_owned(),
        message: format!("{message}{}", damage::unnamed_files(path, &message)),
    }
}

/// Checks that the files have a format that this release reads, and that no data are missing.
/// Changes nothing. Returns the log files, if the store has its logs there.
pub(crate) fn check_files(
    path: &Path,
    is_new: bool,
    versions: &Versions,
) -> Result<Option<Recovered>, OpenError> {
    let engine = |error: &dyn ToString| engine_error(path, error);
    let mark = watermark::read(&path.join(WATERMARK)).map_err(|error| engine(&error))?;
    let had_log_files = path.join(log_files::WATERMARK).exists();
    if is_new && had_log_files {
        return Err(OpenError::Damaged {
            path: path.to_owned(),
            reason: "it has log files, but the file CURRENT is missing".to_owned(),
        });
    }
    if !is_new {
        check_columns(path, mark)?;
    }
    let Some(store) = damage::read_only(path).map_err(|error| engine(&error))? else {
        return had_log_files.then(|| recover_logs(path)).transpose();
    };
    let reached = store.latest_sequence_number();
    if reached < mark {
        let files = damage::write_ahead_logs(path).into_iter();
        let files: Vec<String> = files.chain([damage::manifest(path)]).collect();
        return Err(OpenError::Lost {
            path: path.to_owned(),
            logs: files.join(", "),
            mark,
            reached,
            watermark: WATERMARK,
        });
    }
    let found = versions::held(&store).map_err(|error| engine(&error))?;
    if found > versions.read {
        return Err(OpenError::Newer {
            path: path.to_owned(),
            found,
            read: versions.read,
        });
    }
    let format = store.get(FORMAT_KEY).map_err(|error| engine(&error))?;
    let recovered = match format.as_deref() {
        Some(format) if format == FORMAT_WITH_LOG_FILES.as_bytes() => Some(recover_logs(path)?),
        Some(format) if format != FORMAT_WITH_LOG_TABLES.as_bytes() => {
            return Err(unknown_format(path, format));
        }
        _ if had_log_files => {
            return Err(missing_entry(
                path,
                "the record of the log files".to_owned(),
            ));
        }
        _ => None,
    };
    let missing = match &recovered {
        Some(recovered) => damage::missing_entry(&store, &recovered.files),
        None => damage::missing_entry(&store, &LogTables(&store)),
    };
    match missing.map_err(|error| engine(&error))? {
        Some(entry) => Err(missing_entry(path, entry)),
        None => Ok(recovered),
    }
}

fn recover_logs(path: &Path) -> Result<Recovered, OpenError> {
    log_files::recover(path).map_err(|error| match error {
        RecoveryError::Lost {
            file,
            mark,
            reached,
        } => OpenError::Lost {
            path: path.to_owned(),
            logs: file,
            mark,
            reached,
            watermark: log_files::WATERMARK,
        },
        RecoveryError::Unreadable { .. } => engine_error(path, &error),
        RecoveryError::Missing { .. }
        | RecoveryError::Damaged { .. }
        | RecoveryError::NoAttachment { .. } => OpenError::Damaged {
            path: path.to_owned(),
            reason: error.to_string(),
        },
    })
}

/// Checks the column families of a store whose log was flushed up to `mark`.
fn check_columns(path: &Path, mark: u64) -> Result<(), OpenError> {
    let known = DB::list_cf(&Options::default(), path);
    let known = known.map_err(|error| engine_error(path, &error))?;
    let is_unknown = |name: &&String| *name != "default" && !COLUMNS.contains(&name.as_str());
    if let Some(unknown) = known.iter().find(is_unknown) {
        return Err(OpenError::Format {
            path: path.to_owned(),
            found: format!("column family {unknown}"),
        });
    }
    // After the first write all columns exist, and RocksDB would silently create a missing one
    // again.
    let mut columns = COLUMNS.iter();
    match columns.find(|name| !known.iter().any(|known| known == *name)) {
        Some(gone) if mark > 0 => Err(missing_entry(path, format!("all of {gone}"))),
        _ => Ok(()),
    }
}

fn missing_entry(path: &Path, entry: String) -> OpenError {
    OpenError::MissingEntry {
        path: path.to_owned(),
        entry,
        manifest: damage::manifest(path),
    }
}

/// Checks the name of the format, and records it in a new store.
pub(crate) fn check_format(
    inner: &Database,
    is_new: bool,
    has_log_files: bool,
    fsync: bool,
) -> Result<(), OpenError> {
    let expected = match has_log_files {
        true => FORMAT_WITH_LOG_FILES,
        false => FORMAT_WITH_LOG_TABLES,
    };
    let engine = |error: rocksdb::Error| engine_error(&inner.path, &error);
    let found = match inner.db.get(FORMAT_KEY).map_err(engine)? {
        Some(format) if format == expected.as_bytes() => return Ok(()),
        // The store is new, or the process was killed before it wrote this record, which comes
        // before all others.
        None if is_new || is_empty(inner).map_err(engine)? => {
            let mut synced = WriteOptions::default();
            synced.set_sync(fsync);
            let written = inner.db.put_opt(FORMAT_KEY, expected, &synced);
            return written.map_err(engine);
        }
        found => found.unwrap_or_default(),
    };
    Err(unknown_format(&inner.path, &found))
}

fn unknown_format(path: &Path, found: &[u8]) -> OpenError {
    OpenError::Format {
        path: path.to_owned(),
        found: String::from_utf8_lossy(found).into_owned(),
    }
}

/// Refuses data that [`crate::Storage::mark_diverged`] has marked.
pub(crate) fn check_not_diverged(inner: &Database) -> Result<(), OpenError> {
    let reason = inner.db.get(DIVERGED_KEY);
    match reason.map_err(|error| engine_error(&inner.path, &error))? {
        None => Ok(()),
        Some(reason) => Err(OpenError::Diverged {
            path: inner.path.clone(),
            reason: String::from_utf8_lossy(&reason).into_owned(),
        }),
    }
}

fn is_empty(inner: &Database) -> Result<bool, rocksdb::Error> {
    for column in [Family::Log, Family::Meta, Family::State, Family::Events] {
        if inner
            .db
            .iterator_cf(&inner.column(column), IteratorMode::Start)
            .next()
            .transpose()?
            .is_some()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a restoration into `path` has begun and not finished.
pub(crate) fn is_unfinished(path: &Path) -> bool {
    path.join(UNFINISHED).exists()
}
