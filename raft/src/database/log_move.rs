//! Moves the Raft logs from RocksDB into log files, when the store is opened.
//!
//! `log tables ─► **log move** ─► log files`. The logs are copied and flushed. One synced batch
//! then gives the store its new format, and deletes the rows. Without that batch, the next attempt
//! replaces the files. The watermark of the files is created after the batch, so it proves that the
//! files are in use even if RocksDB has lost the batch.

use std::io;
use std::sync::Arc;

use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{IteratorMode, WriteBatch};

use super::keys::FORMAT_KEY;
use super::log_tables::{self, LogTables};
use super::space::Space;
use super::{Database, FORMAT_WITH_LOG_FILES, Family};
use crate::attachment::Attachment;
use crate::log_files::{AppendOptions, LogAppender};
use crate::stored_log::{LogReader, LogUpdate, Mark, StoredEntry};

/// Length at which a frame of the copy is closed.
const FRAME_BYTES: usize = 4 << 20;
/// A key behind those of all entries and attachments.
const END: [u8; 2] = [0xff, 0xff];

/// Moves the logs, unless the disk lacks the space. Nothing else may write to the logs meanwhile.
pub(crate) fn move_logs(
    store: &Database,
    space: &Space,
    options: &AppendOptions,
) -> io::Result<Option<LogAppender>> {
    if space.notice_loss() {
        return Ok(None);
    }
    // The files of an interrupted move may take the space that this one needs.
    LogAppender::remove_unused(&store.path)?;
    let bytes = table_bytes(store) + property(store, "rocksdb.cur-size-all-mem-tables");
    let has_room = bytes + space.min_free() / 2 <= space.measure_free();
    if !has_room {
        tracing::info!(
            bytes,
            "The Raft log stays in RocksDB: it moves to log files at the next start with enough disk space"
        );
        return Ok(None);
    }
    let mut appender = copy_logs(store, options.clone())?;
    // From here on, no reader uses the rows.
    *store.log_files.write() = Some(Arc::clone(appender.files()));
    let mut batch = WriteBatch::default();
    batch.put(FORMAT_KEY, FORMAT_WITH_LOG_FILES);
    let groups = LogTables(&store.db).groups()?;
    let deletions = groups.iter().map(|group| (&**group, &LogUpdate::Delete));
    log_tables::add_to_batch(store, &mut batch, deletions).map_err(io::Error::other)?;
    // In a new store, the deletion alone would become a table, for which the next start would wait.
    let log = store.column(Family::Log);
    let mut rows = store.db.iterator_cf(&log, IteratorMode::Start);
    if rows.next().is_some() {
        batch.delete_range_cf(&log, &[][..], &END[..]);
    }
    store.write_logged(batch, true)?;
    appender.start_watermark()?;
    tracing::info!(bytes, "Moved the Raft log from RocksDB to log files");
    Ok(Some(appender))
}

/// Copies the logs into new log files, and flushes them.
pub(crate) fn copy_logs(store: &Database, options: AppendOptions) -> io::Result<LogAppender> {
    let mut appender = LogAppender::create(&store.path, options)?;
    let tables = LogTables(&store.db);
    let groups = tables.groups()?;
    let (mut changes, mut bytes) = (Vec::new(), 0);
    for group in groups.iter().map(String::as_str) {
        for mark in Mark::ALL {
            let value = tables.mark(group, mark)?;
            changes.extend(value.map(|value| (group, LogUpdate::Mark(mark, value))));
        }
        tables.entries(group, 0..u64::MAX, usize::MAX, &mut |entry| {
            let change = change_of(entry)?;
            bytes += change.bytes();
            changes.push((group, change));
            if bytes >= FRAME_BYTES {
                appender.append(changes.iter().map(|(group, change)| (*group, change)))?;
                (changes, bytes) = (Vec::new(), 0);
            }
            Ok(true)
        })?;
    }
    appender.append(changes.iter().map(|(group, change)| (*group, change)))?;
    appender.files().flush()?;
    Ok(appender)
}

fn change_of(stored: StoredEntry<'_>) -> io::Result<LogUpdate> {
    let entry = v1::Entry::decode(stored.value.clone()).map_err(io::Error::other)?;
    let attachment = match entry.payload {
        Some(v1::entry::Payload::Attached(attached)) => Some(Arc::new(Attachment {
            bytes: (stored.attachment)(&attached.attachment_id)?,
            id: attached.attachment_id,
        })),
        _ => None,
    };
    Ok(LogUpdate::Entry {
        index: stored.index,
        value: stored.value,
        attachment,
    })
}

/// Frees the disk space of the rows that a move has deleted. RocksDB does not compact a column
/// family without writes by itself. This waits for the compactions of all other column families.
pub(crate) fn free_moved_rows(store: &Database) {
    if table_bytes(store) > 0 {
        let log = store.column(Family::Log);
        (store.db).compact_range_cf(&log, None::<&[u8]>, None::<&[u8]>);
    }
}

fn table_bytes(store: &Database) -> u64 {
    property(store, "rocksdb.live-sst-files-size")
}

fn property(store: &Database, name: &str) -> u64 {
    let found = (store.db).property_int_value_cf(&store.column(Family::Log), name);
    found.ok().flatten().unwrap_or(0)
}
