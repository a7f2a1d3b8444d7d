//! Checks of a data directory when a node opens it.
//!
//! `directory lock ─► **open checks** ─► storage`. The files are checked before RocksDB opens them
//! for writing, so data that are refused stay as they were.

use std::path::Path;

use rocksdb::{DB, IteratorMode, Options, WriteOptions};

use crate::database::{COLUMNS, DIVERGED_KEY, Database, FORMAT_NAME, Family, OpenError, watermark};
use crate::storage::damage;
use crate::versions::{self, Versions};

/// Marks a data directory into which a backup is being restored. No node opens such a directory.
pub(crate) const UNFINISHED: &str = "restore-unfinished";

/// The key of the format's name.
const FORMAT_KEY: &[u8] = b"\0format";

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
/// Changes nothing.
pub(crate) fn check_files(path: &Path, is_new: bool, versions: &Versions) -> Result<(), OpenError> {
    let engine = |error: &dyn ToString| engine_error(path, error);
    let mark = watermark::read(path).map_err(|error| engine(&error))?;
    if !is_new {
        check_columns(path, mark)?;
    }
    let Some(store) = damage::read_only(path).map_err(|error| engine(&error))? else {
        return Ok(());
    };
    let reached = store.latest_sequence_number();
    if reached < mark {
        return Err(OpenError::Lost {
            path: path.to_owned(),
            logs: damage::log_files(path).join(", "),
            mark,
            reached,
        });
    }
    let missing = damage::missing_entry(&store).map_err(|error| engine(&error))?;
    if let Some(entry) = missing {
        return Err(missing_entry(path, entry));
    }
    let found = versions::held(&store).map_err(|error| engine(&error))?;
    if found > versions.read {
        return Err(OpenError::Newer {
            path: path.to_owned(),
            found,
            read: versions.read,
        });
    }
    Ok(())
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
pub(crate) fn check_format(inner: &Database, is_new: bool, fsync: bool) -> Result<(), OpenError> {
    let engine = |error: rocksdb::Error| engine_error(&inner.path, &error);
    let found = match inner.db.get(FORMAT_KEY).map_err(engine)? {
        Some(format) if format == FORMAT_NAME.as_bytes() => return Ok(()),
        // The store is new, or the process was killed before it wrote this record, which comes
        // before all others.
        None if is_new || is_empty(inner).map_err(engine)? => {
            let mut synced = WriteOptions::default();
            synced.set_sync(fsync);
            let written = inner.db.put_opt(FORMAT_KEY, FORMAT_NAME, &synced);
            return written.map_err(engine);
        }
        found => found.unwrap_or_default(),
    };
    Err(OpenError::Format {
        path: inner.path.clone(),
        found: String::from_utf8_lossy(&found).into_owned(),
    })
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
