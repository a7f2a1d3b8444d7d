//! The rows of the column family `events`: one event each, or a block of consecutive ones.
//!
//! RocksDB spends much more on a row than on its bytes, in the memory table and in each compaction.
//! The key of a block has the offset of its last event, so the first row from an offset on has that
//! event. Outside the store there are no blocks: snapshots and fingerprints have a row for each
//! event, whichever blocks a replica has made.
//!
//! ```text
//! event: prefix, offset           → record
//! block: prefix, last offset, 'b' → (length as a varint, record)…
//! ```

use std::io;

use prost::encoding::{decode_varint, encode_varint};
use rocksdb::{DBRawIterator, ReadOptions, WriteBatch};

use super::keys::numbered;
use super::{Database, Family};

/// The first version of the data that has blocks.
pub(crate) const BLOCKS_VERSION: u32 = 6;
/// A block takes no more events at this size. A reader of one event reads the whole block.
const BLOCK_BYTES: usize = 16 << 10;
const BLOCK: u8 = b'b';

/// The offset of an event and its record.
type StoredRecord<'a> = (u64, &'a [u8]);

/// The event log of one group.
#[derive(Clone, Copy)]
pub(crate) struct EventRows<'a> {
    pub(crate) store: &'a Database,
    /// The key prefix of the group.
    pub(crate) prefix: &'a [u8],
}

impl<'a> EventRows<'a> {
    /// Calls `visit` with each event from offset `from` on, until it returns false. Returns whether
    /// it has taken all events.
    pub(crate) fn scan(
        self,
        from: u64,
        options: ReadOptions,
        visit: &mut dyn FnMut(u64, &[u8]) -> bool,
    ) -> io::Result<bool> {
        let mut rows = self.rows(options);
        rows.seek(numbered(self.prefix, from));
        while let Some((key, value)) = rows.item() {
            for (offset, record) in self.decode(key, value)? {
                if offset >= from && !visit(offset, record) {
                    return Ok(false);
                }
            }
            rows.next();
        }
        self.status(&rows).map(|()| true)
    }

    /// Adds to `batch` the deletion of the events below `purged_below`, and then `events`, which
    /// are sorted. Returns the range of the deleted keys, if there is one.
    pub(crate) fn write(
        self,
        batch: &mut WriteBatch,
        (purged_below, mut events): (u64, &[StoredRecord<'_>]),
        makes_blocks: bool,
    ) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let column = self.store.column(Family::Events);
        let purged = (purged_below > 0).then(|| {
            (
                numbered(self.prefix, 0),
                numbered(self.prefix, purged_below),
            )
        });
        if let Some((from, to)) = &purged {
            batch.delete_range_cf(&column, from, to);
        }
        // The stored rows that change: the one in which the purge ends, and those of erased events.
        let mut rows = self.rows(ReadOptions::default());
        let mut next = match purged {
            Some(_) => Some(purged_below),
            None => events.first().map(|(offset, _)| *offset),
        };
        while let Some(offset) = next {
            rows.seek(numbered(self.prefix, offset.max(purged_below)));
            let Some((key, value)) = rows.item() else {
                self.status(&rows)?;
                break;
            };
            let mut stored = self.decode(key, value)?;
            let last = stored.last().map_or(offset, |(last, _)| *last);
            let (replacing, later) = events.split_at(events.partition_point(|it| it.0 <= last));
            stored.retain(|(offset, _)| *offset >= purged_below);
            for event in replacing {
                match stored.binary_search_by_key(&event.0, |stored| stored.0) {
                    Ok(at) => stored[at] = *event,
                    Err(at) => stored.insert(at, *event),
                }
            }
            batch.delete_cf(&column, key);
            self.put(batch, &stored, makes_blocks);
            events = later;
            next = events.first().map(|(offset, _)| *offset);
        }
        self.put(batch, events, makes_blocks);
        Ok(purged)
    }

    /// Whether an event at `offset` or behind it is stored.
    pub(super) fn has_any_from(self, offset: u64) -> io::Result<bool> {
        let mut rows = self.rows(ReadOptions::default());
        rows.seek(numbered(self.prefix, offset));
        self.status(&rows).map(|()| rows.valid())
    }

    /// Adds sorted events to `batch`, of which no stored row has any.
    pub(super) fn put(
        self,
        batch: &mut WriteBatch,
        events: &[StoredRecord<'_>],
        makes_blocks: bool,
    ) {
        let column = self.store.column(Family::Events);
        let mut block = Vec::new();
        for (at, (offset, record)) in events.iter().enumerate() {
            let is_followed = events.get(at + 1).is_some_and(|next| next.0 == offset + 1);
            let has_room = block.len() + record.len() < BLOCK_BYTES;
            let goes_on = makes_blocks && is_followed && has_room;
            if block.is_empty() && !goes_on {
                batch.put_cf(&column, numbered(self.prefix, *offset), record);
                continue;
            }
            encode_varint(record.len() as u64, &mut block);
            block.extend_from_slice(record);
            if !goes_on {
                let mut key = numbered(self.prefix, *offset);
                key.push(BLOCK);
                batch.put_cf(&column, key, &block);
                block.clear();
            }
        }
    }

    /// The events of a row.
    fn decode<'r>(self, key: &[u8], mut value: &'r [u8]) -> io::Result<Vec<StoredRecord<'r>>> {
        let mut events = || {
            let (last, kind) = key.get(self.prefix.len()..)?.split_first_chunk()?;
            let last = u64::from_be_bytes(*last);
            if kind.is_empty() {
                return Some(vec![(last, value)]);
            }
            let mut records = Vec::new();
            while !value.is_empty() {
                let length = usize::try_from(decode_varint(&mut value).ok()?).ok()?;
                records.push(value.split_off(..length)?);
            }
            let first = last.checked_sub(records.len().checked_sub(1)? as u64)?;
            Some((first..=last).zip(records).collect())
        };
        events().ok_or_else(|| {
            let (path, key) = (self.store.path.display(), key.escape_ascii());
            let reason = format!("the data in {path} are damaged: the events {key} are unreadable");
            self.store.failed(&reason);
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }

    fn rows(self, mut options: ReadOptions) -> DBRawIterator<'a> {
        options.set_iterate_range(rocksdb::PrefixRange(self.prefix));
        let column = self.store.column(Family::Events);
        self.store.db.raw_iterator_cf_opt(&column, options)
    }

    fn status(self, rows: &DBRawIterator<'_>) -> io::Result<()> {
        rows.status().map_err(|error| self.store.unreadable(error))
    }
}
