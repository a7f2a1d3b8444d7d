//! The Raft logs as rows of RocksDB, as release 0.2 reads them.
//!
//! A store keeps its logs here until it writes version 6: see [`super::log_move`].

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, Direction, IteratorMode, WriteBatch};

use super::attachments::content_key;
use super::keys::{numbered, prefix, prefix_end};
use super::{Database, Family, column_of};
use crate::stored_log::{LogReader, LogUpdate, Mark, StoredEntry, VisitEntry};

/// Reads the logs in the column families [`Family::Log`] and [`Family::Meta`].
pub(crate) struct LogTables<'a>(pub(crate) &'a DB);

fn mark_key(group: &str, mark: Mark) -> Vec<u8> {
    let name: &[u8] = match mark {
        Mark::Vote => b"vote",
        Mark::Committed => b"committed",
        Mark::Purged => b"purged",
    };
    [&prefix(group), name].concat()
}

/// The group of a key. The keys of attachments and of the store itself have none.
fn group_of(key: &[u8]) -> Option<&str> {
    let end = key.iter().position(|byte| *byte == 0)?;
    str::from_utf8(&key[..end]).ok().filter(|_| end > 0)
}

/// The index of the entry with `key`, if the key has the prefix `own`.
fn index_of(key: &[u8], own: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.strip_prefix(own)?.try_into().ok()?))
}

/// Adds changes of the logs of groups to `batch`. Returns whether attachments may have lost their
/// last entry.
pub(super) fn add_to_batch<'a>(
    store: &Database,
    batch: &mut WriteBatch,
    changes: impl IntoIterator<Item = (&'a str, &'a LogUpdate)>,
) -> Result<bool, rocksdb::Error> {
    let (log, meta) = (store.column(Family::Log), store.column(Family::Meta));
    let (mut held, mut has_removed) = (Vec::new(), false);
    for (group, change) in changes {
        let key = |index: u64| numbered(&prefix(group), index);
        match change {
            LogUpdate::Entry {
                index,
                value,
                attachment,
            } => {
                batch.put_cf(&log, key(*index), value);
                held.extend(attachment.iter().map(|it| (key(*index), Arc::clone(it))));
            }
            LogUpdate::Mark(mark, value) => batch.put_cf(&meta, mark_key(group, *mark), value),
            LogUpdate::Remove(range) => {
                batch.delete_range_cf(&log, key(range.start), key(range.end));
            }
            LogUpdate::Delete => {
                batch.delete_range_cf(&log, prefix(group), prefix_end(group));
                for mark in Mark::ALL {
                    batch.delete_cf(&meta, mark_key(group, mark));
                }
            }
        }
        has_removed |= matches!(change, LogUpdate::Remove(_) | LogUpdate::Delete);
    }
    store.attach(batch, Family::Log, &held)?;
    Ok(has_removed)
}

impl LogReader for LogTables<'_> {
    fn groups(&self) -> io::Result<Vec<String>> {
        let mut groups = BTreeSet::new();
        let mut entries = self.0.raw_iterator_cf(&column_of(self.0, Family::Log));
        entries.seek_to_first();
        while let Some(group) = entries.key().and_then(group_of).map(str::to_owned) {
            entries.seek(prefix_end(&group));
            groups.insert(group);
        }
        entries.status().map_err(io::Error::other)?;
        let meta = column_of(self.0, Family::Meta);
        for row in self.0.iterator_cf(&meta, IteratorMode::Start) {
            let (key, _) = row.map_err(io::Error::other)?;
            let is_mark = |group: &&str| Mark::ALL.iter().any(|it| mark_key(group, *it) == *key);
            groups.extend(group_of(&key).filter(is_mark).map(str::to_owned));
        }
        Ok(groups.into_iter().collect())
    }

    fn mark(&self, group: &str, mark: Mark) -> io::Result<Option<Bytes>> {
        let found = (self.0).get_cf(&column_of(self.0, Family::Meta), mark_key(group, mark));
        Ok(found.map_err(io::Error::other)?.map(Bytes::from))
    }

    fn last_index(&self, group: &str) -> io::Result<Option<u64>> {
        let own = prefix(group);
        let mut entries = self.0.raw_iterator_cf(&column_of(self.0, Family::Log));
        entries.seek_for_prev(numbered(&own, u64::MAX));
        entries.status().map_err(io::Error::other)?;
        Ok(entries.key().and_then(|key| index_of(key, &own)))
    }

    fn entries(
        &self,
        group: &str,
        indexes: Range<u64>,
        _bytes_max: usize,
        visit: VisitEntry<'_>,
    ) -> io::Result<()> {
        let (own, log) = (prefix(group), column_of(self.0, Family::Log));
        let from = numbered(&own, indexes.start);
        let moment = self.0.snapshot();
        let attachment = |id: &str| {
            let found = moment.get_cf(&log, content_key(id.as_bytes()));
            let found = found.map_err(io::Error::other)?.map(Bytes::from);
            found.ok_or_else(|| io::Error::other(format!("the attachment {id} is missing")))
        };
        for row in moment.iterator_cf(&log, IteratorMode::From(&from, Direction::Forward)) {
            let (key, value) = row.map_err(io::Error::other)?;
            let Some(index) = index_of(&key, &own).filter(|index| indexes.contains(index)) else {
                break;
            };
            let entry = StoredEntry {
                index,
                value: value.into(),
                attachment: &attachment,
            };
            if !visit(entry)? {
                break;
            }
        }
        Ok(())
    }

    /// Entries that were appended since the last flush of the states may not count.
    fn bytes_from(&self, group: &str, index: u64) -> u64 {
        let own = prefix(group);
        let (from, to) = (numbered(&own, index), numbered(&own, u64::MAX));
        let range = [rocksdb::Range::new(&from, &to)];
        let sizes = (self.0).get_approximate_sizes_cf(&column_of(self.0, Family::Log), &range);
        sizes.iter().sum()
    }
}
