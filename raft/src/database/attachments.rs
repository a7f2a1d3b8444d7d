//! Keeps one copy of each attachment in a column, as long as a row holds it.
//!
//! A row holds an attachment if its value ends with the id. An index lists the rows that have held
//! each attachment. So rows can be deleted in any way, also in ranges, and a later sweep deletes
//! the attachments without a holder.
//!
//! The logs and the states have a copy each, because they reach the disk at different times. The
//! writes of attachments to one column must not overlap: the thread of the writer makes those of
//! the logs, and [`Database::write_state`] takes a lock. Log files keep the attachments of their
//! entries themselves.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rocksdb::{Direction, IteratorMode, Snapshot, WriteBatch, WriteOptions};

use super::{Database, Family};
use crate::attachment::Attachment;
use crate::long_work::in_place;
use crate::stored_log::ReadAttachment;

// No name of a group has the byte 0xff, so these keys follow those of all groups. The first of them
// has no NUL, which ends each search for groups.
const CONTENT: &[u8] = b"\xffc";
const HOLDERS: &[u8] = b"\xffh";

/// The key of a row, and the attachment that it holds.
pub(crate) type Held = (Vec<u8>, Arc<Attachment>);

#[derive(Default)]
pub(crate) struct Attachments {
    /// The attachments of log entries that are in memory, by id.
    in_memory: Mutex<HashMap<String, Weak<Attachment>>>,
    writing_states: Mutex<()>,
}

impl Attachments {
    /// The copy of `attachment` that the logs of all groups share in memory.
    pub(crate) fn share(&self, attachment: Arc<Attachment>) -> Arc<Attachment> {
        let mut known = self.in_memory.lock();
        if let Some(known) = known.get(&attachment.id).and_then(Weak::upgrade) {
            return known;
        }
        known.retain(|_, known| known.strong_count() > 0);
        known.insert(attachment.id.clone(), Arc::downgrade(&attachment));
        attachment
    }

    /// The attachment of a log entry: from memory if another entry has it there, or from `read`.
    pub(crate) fn load(&self, id: &str, read: ReadAttachment<'_>) -> io::Result<Arc<Attachment>> {
        let known = self.in_memory.lock().get(id).and_then(Weak::upgrade);
        if let Some(known) = known {
            return Ok(known);
        }
        let (id, bytes) = (id.to_owned(), read(id)?);
        Ok(self.share(Arc::new(Attachment { id, bytes })))
    }
}

pub(super) fn content_key(id: &[u8]) -> Vec<u8> {
    [CONTENT, id].concat()
}

/// The beginning of the index of an attachment's holders.
fn holders_key(id: &[u8]) -> Vec<u8> {
    [HOLDERS, id, &[0]].concat()
}

impl Database {
    /// Adds to `batch` the attachments of rows that it writes, unless the column has them.
    pub(crate) fn attach<'a>(
        &self,
        batch: &mut WriteBatch,
        column: Family,
        held: impl IntoIterator<Item = &'a Held>,
    ) -> Result<(), rocksdb::Error> {
        let mut seen = BTreeSet::new();
        for (row, attachment) in held {
            let id = attachment.id.as_bytes();
            let holders = holders_key(id);
            // The content is there exactly as long as its index is, and is costly to read.
            if seen.insert(id) && self.first_key(column, &holders, &holders)?.is_none() {
                batch.put_cf(&self.column(column), content_key(id), &attachment.bytes);
            }
            batch.put_cf(&self.column(column), [&holders, &row[..]].concat(), []);
        }
        Ok(())
    }

    /// Deletes the attachments that no row holds any more.
    pub(crate) fn sweep(&self, column: Family, options: &WriteOptions) -> io::Result<()> {
        let batch = self.batch_of_sweep(column).map_err(io::Error::other)?;
        match batch.is_empty() {
            true => Ok(()),
            false => self.write(batch, options),
        }
    }

    fn batch_of_sweep(&self, column: Family) -> Result<WriteBatch, rocksdb::Error> {
        let (handle, mut batch) = (self.column(column), WriteBatch::default());
        let mut from = HOLDERS.to_vec();
        while let Some(first) = self.first_key(column, &from, HOLDERS)? {
            let id = first[HOLDERS.len()..].split(|byte| *byte == 0).next();
            let id = id.unwrap_or_default();
            let (holders, mut is_held) = (holders_key(id), false);
            let mode = IteratorMode::From(&first, Direction::Forward);
            for row in self.db.iterator_cf(&handle, mode) {
                let (key, _) = row?;
                let Some(holder) = key.strip_prefix(&holders[..]) else {
                    break;
                };
                let value = self.db.get_pinned_cf(&handle, holder)?;
                is_held = value.is_some_and(|value| value.ends_with(id));
                if is_held {
                    break;
                }
                batch.delete_cf(&handle, &key);
            }
            if !is_held {
                batch.delete_cf(&handle, content_key(id));
            }
            from = [HOLDERS, id, &[1]].concat();
        }
        Ok(batch)
    }

    /// Writes a batch of states with the attachments that its rows hold, without the write-ahead
    /// log. `sweeps`: whether rows that held attachments may have been deleted.
    pub(crate) fn write_state(
        &self,
        mut batch: WriteBatch,
        held: &[Held],
        sweeps: bool,
    ) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        if held.is_empty() && !sweeps {
            return self.write(batch, &options);
        }
        in_place(|| {
            let _turn = self.attachments.writing_states.lock();
            (self.attach(&mut batch, Family::State, held)).map_err(io::Error::other)?;
            self.write(batch, &options)?;
            match sweeps {
                true => self.sweep(Family::State, &options),
                false => Ok(()),
            }
        })
    }

    /// The content of an attachment that a row holds in the snapshot `moment`.
    pub(crate) fn attached(
        &self,
        moment: &Snapshot<'_>,
        column: Family,
        id: &[u8],
    ) -> io::Result<Vec<u8>> {
        let found = moment.get_cf(&self.column(column), content_key(id));
        found
            .map_err(|error| self.unreadable(error))?
            .ok_or_else(|| {
                let (path, id) = (self.path.display(), String::from_utf8_lossy(id));
                let reason =
                    format!("the data in {path} are damaged: the attachment {id} is missing");
                self.failed(&reason);
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })
    }

    /// The first key from `from` on, if it begins with `prefix`.
    fn first_key(
        &self,
        column: Family,
        from: &[u8],
        prefix: &[u8],
    ) -> Result<Option<Vec<u8>>, rocksdb::Error> {
        let mut rows = self.db.raw_iterator_cf(&self.column(column));
        rows.seek(from);
        rows.status()?;
        Ok(rows
            .key()
            .filter(|key| key.starts_with(prefix))
            .map(<[u8]>::to_vec))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::entry::{EntryPayload, RaftEntry as _};
    use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};

    use super::*;
    use crate::codec::{self, ConsensusEntry, ProposedPayload};
    use crate::replica::log_store::LogStore;
    use crate::storage::{StateWrites, Storage, StorageOptions};

    /// The stored attachments, and the number of rows in their index.
    fn stored(storage: &Storage, column: Family) -> (Vec<String>, usize) {
        let from = IteratorMode::From(CONTENT, Direction::Forward);
        let rows = storage
            .inner
            .db
            .iterator_cf(&storage.inner.column(column), from);
        let rows = rows.map(|row| row.expect("readable"));
        let (contents, index): (Vec<_>, Vec<_>) = rows.partition(|row| row.0.starts_with(CONTENT));
        let texts = contents
            .iter()
            .map(|row| String::from_utf8_lossy(&row.1).into_owned());
        let mut texts: Vec<String> = texts.collect();
        texts.sort();
        (texts, index.len())
    }

    fn entry(index: u64, text: &'static str) -> ConsensusEntry {
        let id = meridian_proto::raft::v1::LogId {
            term: 1,
            node: 1,
            index,
        };
        let payload =
            ProposedPayload::Attached("own".into(), Arc::new(Attachment::new(text.into())));
        ConsensusEntry::new(codec::id_from_disk(&id), EntryPayload::Normal(payload))
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn logs_share_an_attachment_until_its_last_entry_is_purged_or_truncated() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage =
            Storage::open(folder.path(), StorageOptions::with_log_tables()).expect("opens");
        let open = |group| LogStore::open(&storage, group).expect("opens");
        let entries = || [entry(0, "first"), entry(1, "second")];
        for group in ["hel", "oulu"] {
            open(group)
                .blocking_append(entries())
                .await
                .expect("stored");
        }
        assert_eq!(stored(&storage, Family::Log).0, ["first", "second"]);
        open("hel")
            .purge(entries()[1].log_id())
            .await
            .expect("purged");
        let mut oulu = open("oulu");
        assert_eq!(oulu.entries(0, 2, usize::MAX).expect("readable"), entries());
        oulu.truncate_after(Some(entries()[0].log_id()))
            .await
            .expect("truncated");
        assert_eq!(stored(&storage, Family::Log).0, ["first"]);
        oulu.blocking_append([entry(1, "second")])
            .await
            .expect("stored");
        oulu.purge(entries()[0].log_id()).await.expect("purged");
        assert_eq!(
            stored(&storage, Family::Log),
            (vec!["second".to_owned()], 1)
        );
    }

    #[test]
    fn states_share_an_attachment_until_the_last_one_detaches_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
        let change = |group, change: &dyn Fn(&mut StateWrites)| {
            let mut writes = StateWrites::with_capacity(0);
            change(&mut writes);
            writes.commit(&storage, group, &[]).expect("collected");
            storage.write_collected(group).expect("written");
        };
        for group in ["hel", "oulu"] {
            change(group, &|writes| {
                writes.attach(b"a", "id-1", Bytes::from("first"));
                writes.attach(b"b", "id-10", Bytes::from("second"));
            });
        }
        change("hel", &|writes| writes.detach(b"a"));
        assert_eq!(stored(&storage, Family::State).0, ["first", "second"]);
        change("oulu", &|writes| writes.detach(b"a"));
        assert_eq!(
            stored(&storage, Family::State),
            (vec!["second".to_owned()], 2)
        );
        let mut found = Vec::new();
        let reader = storage.reader("hel");
        reader.scan_attached(b"", &mut |key, value| found.push([key, value].concat()));
        assert_eq!(found, [b"bsecond"]);
    }
}
