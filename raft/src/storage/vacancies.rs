//! Deletes the replica of a group that lives on at other nodes, and notes the groups without one.
//!
//! One synced batch deletes the state, and writes the tombstone and a mark. Then the log is deleted
//! and flushed, and the mark is removed. A log without its state would look like damage, so the
//! checks of a start skip a marked group, and the start completes its deletion.

use std::io;

use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{Direction, IteratorMode, WriteBatch};

use super::Storage;
use crate::database::keys::{DROPPING, VACANCY, dropping_mark, prefix, prefix_end, vacancy_key};
use crate::database::reclaim::{KeyRange, reclaim};
use crate::database::writer::{ColumnChange, LogTarget};
use crate::database::{Database, Family, OpenError};
use crate::stored_log::LogUpdate;

/// A start frees the tables of a dropped replica if they still have this many bytes.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;

impl Storage {
    /// Whether this node has ever dropped a replica of `group`. It may have another one by now.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn has_dropped(&self, group: &str) -> io::Result<bool> {
        Ok(self.tombstone(group)?.is_some())
    }

    /// Notes that `group` exists, though this node has no replica of it. Blocks.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn note_vacancy(&self, group: &str) -> io::Result<()> {
        let (store, key) = (&self.inner, vacancy_key(group));
        if meta_row(store, &key)?.is_some() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.put_cf(&store.column(Family::Meta), key, []);
        store.write_logged(batch, true)
    }

    /// The groups of which this node has had no replica at some time.
    pub(crate) fn vacancies(&self) -> io::Result<Vec<String>> {
        groups_below(&self.inner, VACANCY)
    }

    /// The record of the last replica of `group` that this node has dropped.
    pub(crate) fn tombstone(&self, group: &str) -> io::Result<Option<v1::Tombstone>> {
        let row = meta_row(&self.inner, &vacancy_key(group))?.filter(|row| !row.is_empty());
        let tombstone = row.map(|row| v1::Tombstone::decode(&row[..]));
        tombstone.transpose().map_err(io::Error::other)
    }

    /// Whether the deletion of a replica of `group` has begun and not ended.
    pub(crate) fn is_dropping(&self, group: &str) -> io::Result<bool> {
        Ok(meta_row(&self.inner, &dropping_mark(group))?.is_some())
    }

    /// Replaces all data of `group`, which must be stopped, by `tombstone`. Returns when that is on
    /// disk; the space of the tables is freed afterwards. Blocks.
    pub(crate) fn drop_replica(&self, group: &str, tombstone: &v1::Tombstone) -> io::Result<()> {
        // Otherwise the last changes would be written after the deletion.
        self.write_collected(group)?;
        let mut changes = state_deletion(group, tombstone);
        changes.push(ColumnChange::Log(group.into(), LogUpdate::Delete));
        self.write_blocking(changes)?;
        finish_drop(&self.inner, group)?;
        reclaim(&self.inner, ranges(group));
        Ok(())
    }

    /// Frees the tables of dropped replicas that the previous run has left.
    pub(super) fn reclaim_vacancies(&self) -> Result<(), OpenError> {
        let store = &self.inner;
        for group in self.vacancies().map_err(|error| self.engine(&error))? {
            if self.has_group(&group)? {
                continue;
            }
            let mut left = ranges(&group);
            left.retain(|(column, from, to)| {
                let range = [rocksdb::Range::new(from, to)];
                let sizes = (store.db).get_approximate_sizes_cf(&store.column(*column), &range);
                sizes.iter().sum::<u64>() >= RECLAIM_BYTES_MIN
            });
            if !left.is_empty() {
                reclaim(store, left);
            }
        }
        Ok(())
    }
}

/// The batch with which a replica ceases to exist.
pub(super) fn state_deletion(group: &str, tombstone: &v1::Tombstone) -> Vec<ColumnChange> {
    let delete = |column| ColumnChange::DeleteRange(column, prefix(group), prefix_end(group));
    let mut changes = Vec::from([Family::Meta, Family::State, Family::Events].map(delete));
    changes.extend([
        ColumnChange::Put(Family::Meta, vacancy_key(group), tombstone.encode_to_vec()),
        ColumnChange::Put(Family::Meta, dropping_mark(group), Vec::new()),
    ]);
    changes
}

/// Completes the drops that a crash has interrupted. Call it before the writer starts.
pub(super) fn finish_interrupted(store: &Database, target: &mut LogTarget) -> io::Result<()> {
    for group in groups_below(store, DROPPING)? {
        // A log in tables was deleted in the batch that has the mark.
        if let LogTarget::Files(appender) = target {
            appender.append([(&*group, &LogUpdate::Delete)])?;
        }
        finish_drop(store, &group)?;
    }
    Ok(())
}

/// The steps after the deletion of the log.
fn finish_drop(store: &Database, group: &str) -> io::Result<()> {
    // Without fsync, a power cut could otherwise bring the log back, and not the mark.
    store.flush_log_files()?;
    // The state may have been the last holder of attachments.
    let swept = store.write_state(WriteBatch::default(), &[], true);
    swept.map_err(io::Error::other)?;
    let mut batch = WriteBatch::default();
    batch.delete_cf(&store.column(Family::Meta), dropping_mark(group));
    store.write_logged(batch, true)
}

fn ranges(group: &str) -> Vec<KeyRange> {
    let range = |column| (column, prefix(group), prefix_end(group));
    Vec::from([Family::State, Family::Events, Family::Log].map(range))
}

fn meta_row(store: &Database, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let row = store.db.get_cf(&store.column(Family::Meta), key);
    row.map_err(io::Error::other)
}

/// The groups whose names follow `start` in the keys of [`Family::Meta`].
fn groups_below(store: &Database, start: &[u8]) -> io::Result<Vec<String>> {
    let from = IteratorMode::From(start, Direction::Forward);
    let mut groups = Vec::new();
    for row in store.db.iterator_cf(&store.column(Family::Meta), from) {
        let (key, _) = row.map_err(io::Error::other)?;
        let name = key.strip_prefix(start);
        let Some(name) = name.and_then(|name| name.strip_suffix(&[0])) else {
            break;
        };
        groups.push(String::from_utf8_lossy(name).into_owned());
    }
    Ok(groups)
}
