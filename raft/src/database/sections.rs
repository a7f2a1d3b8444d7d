//! The records of *sections*: ranges of keys of a state that have a version, and that a replica
//! copies after the rest.
//!
//! `changes ─► collected ─► **sections** ─► RocksDB`. While a replica lacks rows of a section, the
//! section has a *gap*, and a *journal* with the net effect of all changes since the gap began. Any
//! whole copy that is not older than the gap, with the journal on top, gives the present rows.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use meridian_proto::raft::v1;
use prost::Message;
use rocksdb::{ReadOptions, Snapshot, WriteBatch};

use super::changes::{BatchChanges, NetChanges};
use super::keys::{APPLIED, GAP, JOURNAL_RANGE, JOURNAL_ROW, SECTION, USER, starting_with};
use super::{Database, Family};

/// Precedes the value of a row in the journal. A deleted row has an empty value there.
const PRESENT: u8 = 1;

/// A range of keys of a state, as one replica has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// The beginning of its keys.
    pub prefix: Vec<u8>,
    /// Equal versions have equal rows. Versions have no order.
    pub version: u64,
    /// The size of its rows, approximately.
    pub bytes: u64,
    /// False while the replica has yet to copy rows of it.
    pub is_whole: bool,
}

/// The key in the store, without the prefix of the group, for a key of the state machine.
pub(crate) fn user_key(key: &[u8]) -> Vec<u8> {
    [&[USER], key].concat()
}

/// Whether the journal of `gap` has all changes that follow the entry `applied`.
pub(crate) fn journal_continues(gap: &v1::SectionGap, applied: v1::LogId) -> bool {
    applied.index >= gap.since_index
        || gap.former_entries.iter().any(|span| {
            (span.term, span.node) == (applied.term, applied.node)
                && (span.first_index..=span.last_index).contains(&applied.index)
        })
}

/// Gets the key and the value of a row. Returns whether to go on.
type KeyVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<bool> + 'a;

/// The state of a group at one moment. Keys are without the prefix of the group.
pub(crate) struct StateAt<'a> {
    pub(crate) store: &'a Database,
    pub(crate) moment: &'a Snapshot<'a>,
    pub(crate) prefix: &'a [u8],
}

impl StateAt<'_> {
    /// Returns whether all rows were visited.
    pub(crate) fn scan(
        &self,
        keys: Range<Vec<u8>>,
        visit: &mut KeyVisitor<'_>,
    ) -> io::Result<bool> {
        let mut options = ReadOptions::default();
        options.set_snapshot(self.moment);
        options.set_iterate_lower_bound([self.prefix, &keys.start].concat());
        options.set_iterate_upper_bound([self.prefix, &keys.end].concat());
        options.fill_cache(false);
        let column = self.store.column(Family::State);
        let mut rows = self.store.db.raw_iterator_cf_opt(&column, options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            if !visit(&key[self.prefix.len()..], value)? {
                return Ok(false);
            }
            rows.next();
        }
        let ended = rows.status().map(|()| true);
        ended.map_err(|error| self.store.unreadable(error))
    }

    pub(crate) fn record<T: Message + Default>(
        &self,
        kind: &[u8],
        name: &[u8],
    ) -> io::Result<Option<T>> {
        let key = [self.prefix, kind, name].concat();
        let row = self.moment.get_cf(&self.store.column(Family::State), key);
        let row = row.map_err(|error| self.store.unreadable(error))?;
        Ok(row.map(|row| T::decode(&row[..])).transpose()?)
    }

    /// All records of one kind, by the prefixes of their sections.
    pub(crate) fn records<T: Message + Default>(
        &self,
        kind: &[u8],
    ) -> io::Result<BTreeMap<Vec<u8>, T>> {
        let mut records = BTreeMap::new();
        self.scan(starting_with(kind), &mut |key, value| {
            records.insert(key[kind.len()..].to_vec(), T::decode(value)?);
            Ok(true)
        })?;
        Ok(records)
    }

    /// `None` without a state, and while a snapshot replaces it.
    pub(crate) fn last_applied(&self) -> io::Result<Option<v1::LogId>> {
        let applied = self.record::<v1::Applied>(&[APPLIED], &[])?;
        Ok(applied.and_then(|applied| applied.last))
    }

    pub(crate) fn applied_index(&self) -> io::Result<Option<u64>> {
        Ok(self.last_applied()?.map(|last| last.index))
    }

    /// The sections in the order of their keys.
    pub(crate) fn sections(&self) -> io::Result<Vec<Section>> {
        let gaps = self.records::<v1::SectionGap>(GAP)?;
        let records = self.records::<v1::SectionRecord>(SECTION)?.into_iter();
        let sections = records.map(|(prefix, record)| Section {
            is_whole: !gaps.contains_key(&prefix),
            prefix,
            version: record.version,
            bytes: record.bytes,
        });
        Ok(sections.collect())
    }
}

impl BatchChanges {
    pub(crate) fn put_record(&mut self, kind: &[u8], name: &[u8], record: &impl Message) {
        let key = [&kind[1..], name].concat();
        self.put((kind[0], &key), &record.encode_to_vec());
    }

    fn delete_record(&mut self, kind: &[u8], name: &[u8]) {
        self.delete((kind[0], &[&kind[1..], name].concat()));
    }

    /// Deletes a range whose keys begin with the letters of their kinds.
    pub(crate) fn delete_keys(&mut self, Range { start, end }: Range<Vec<u8>>) {
        self.delete_range((start[0], &start[1..]), (end[0], &end[1..]));
    }

    /// Deletes the gap and the journal of a section.
    pub(crate) fn close_gap(&mut self, section: &[u8]) {
        self.delete_record(GAP, section);
        for kind in [JOURNAL_RANGE, JOURNAL_ROW] {
            self.delete_keys(starting_with(&[kind, section].concat()));
        }
    }

    /// Deletes the records of a section, but not its rows.
    pub(crate) fn end_section(&mut self, section: &[u8]) {
        self.delete_record(SECTION, section);
        self.close_gap(section);
    }

    /// Repeats the change that a row of a journal describes, and returns its first key. Returns
    /// `None` for other rows.
    pub(crate) fn repeat<'a>(
        &mut self,
        key: &'a [u8],
        value: &[u8],
    ) -> io::Result<Option<&'a [u8]>> {
        if key.starts_with(JOURNAL_RANGE) {
            let keys = deleted_range(key)?;
            self.delete_range((USER, keys.start), (USER, keys.end));
            return Ok(Some(keys.start));
        }
        let Some(key) = key.strip_prefix(JOURNAL_ROW) else {
            return Ok(None);
        };
        match value.strip_prefix(&[PRESENT]) {
            Some(value) => self.put((USER, key), value),
            None => self.delete((USER, key)),
        }
        Ok(Some(key))
    }
}

/// False if a row of a state is about a section, and cannot be decoded.
pub(crate) fn is_readable(key: &[u8], value: &[u8]) -> bool {
    match key.get(..SECTION.len()) {
        Some(SECTION) => v1::SectionRecord::decode(value).is_ok(),
        Some(GAP) => v1::SectionGap::decode(value).is_ok(),
        Some(JOURNAL_RANGE) => deleted_range(key).is_ok(),
        _ => true,
    }
}

/// The range in a key of the kind [`JOURNAL_RANGE`].
pub(crate) fn deleted_range(key: &[u8]) -> io::Result<Range<&[u8]>> {
    let parts = key[JOURNAL_RANGE.len()..].split_last_chunk();
    let ends = parts.and_then(|(ends, at)| ends.split_at_checked(u32::from_be_bytes(*at) as usize));
    let (from, to) = ends.ok_or_else(|| io::Error::other("the journal of a section is damaged"))?;
    Ok(from..to)
}

impl Database {
    /// Adds the changes of the sections with gaps to their journals. The rows of a section change
    /// only together with its record, so other changes cost no read.
    pub(super) fn extend_journals(
        &self,
        prefix: &[u8],
        net: &NetChanges<'_>,
        batch: &mut WriteBatch,
    ) -> io::Result<()> {
        let state = self.column(Family::State);
        let in_journal = |key: &[u8]| [prefix, JOURNAL_ROW, &key[1..]].concat();
        for (record, _) in net.rows_with(SECTION) {
            let section = &record[SECTION.len()..];
            let gap = [GAP, section].concat();
            let stored = self.db.get_cf(&state, [prefix, &gap].concat());
            let stored = stored.map_err(|error| self.unreadable(error))?;
            // The installation of a snapshot ends gaps with ranges that cross sections.
            let ends_gap =
                |keys: &Range<&[u8]>| keys.start <= gap.as_slice() && gap.as_slice() < keys.end;
            if stored.is_none()
                || net.rows.contains_key(&gap[..])
                || net.ranges.iter().any(ends_gap)
            {
                continue;
            }
            let own = user_key(section);
            for keys in (net.ranges.iter()).filter(|keys| keys.start.starts_with(&own)) {
                batch.delete_range_cf(&state, in_journal(keys.start), in_journal(keys.end));
                let (from, to) = (&keys.start[1..], &keys.end[1..]);
                let at = (from.len() as u32).to_be_bytes();
                batch.put_cf(&state, [prefix, JOURNAL_RANGE, from, to, &at].concat(), []);
            }
            for (key, value) in net.rows_with(&own) {
                let value = value.map(|value| [&[PRESENT], value].concat());
                batch.put_cf(&state, in_journal(key), value.unwrap_or_default());
            }
        }
        Ok(())
    }
}
