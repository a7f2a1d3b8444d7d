//! The result of all records so far: the marks of each group, and the places of its entries.
//!
//! The appender and the recovery both pass the bytes of their frames through here, so a restart
//! finds the index that the node had.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{FRAME_HEAD_BYTES, LogRecord, RECORD_HEAD_BYTES};
use crate::stored_log::Mark;

/// Where the value of a record is.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValuePlace {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
    /// Reveals damage that happens while the node runs.
    pub(super) checksum: u32,
}

#[derive(Default)]
pub(super) struct GroupLog {
    pub(super) entries: BTreeMap<u64, ValuePlace>,
    /// The sum of the lengths in `entries`.
    pub(super) bytes: u64,
    /// The id of the attachment of each entry that has one.
    pub(super) holds: BTreeMap<u64, String>,
    pub(super) marks: BTreeMap<Mark, Bytes>,
}

pub(super) struct LogFile {
    pub(super) file: Arc<File>,
    /// Its length when it stopped being the newest file.
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct Index {
    /// Whether all present files are to be replaced. The appender has not noticed that yet.
    pub(super) wants_rewrite: bool,
    /// The files before this one are freed however full they are, and none becomes the spare file.
    pub(super) retired_below: u64,
    pub(super) groups: BTreeMap<Arc<str>, GroupLog>,
    /// By id. An attachment that no entry holds stays until its file is freed.
    pub(super) attachments: BTreeMap<String, ValuePlace>,
    pub(super) files: BTreeMap<u64, LogFile>,
    /// The highest [`LogRecord::FirstFile`].
    pub(super) first_file: u64,
}

/// Decodes the records of the frame at `offset` of `file`. `None` if they are invalid. A part
/// begins with a record, or with the value of one.
pub(super) fn placed<'a>(
    file: u64,
    offset: u64,
    parts: impl IntoIterator<Item = &'a [u8]>,
) -> Option<Vec<(LogRecord<'a>, ValuePlace)>> {
    let (mut parts, mut found) = (parts.into_iter(), Vec::new());
    let mut end = offset + FRAME_HEAD_BYTES as u64;
    while let Some(mut rest) = parts.next() {
        while !rest.is_empty() {
            let (record, record_bytes, value) = LogRecord::take(&mut rest, || parts.next())?;
            end += record_bytes as u64;
            let place = ValuePlace {
                file,
                offset: end - value.len() as u64,
                length: u32::try_from(value.len()).ok()?,
                checksum: crc32fast::hash(value),
            };
            found.push((record, place));
        }
    }
    Some(found)
}

impl Index {
    /// Applies the records of a frame.
    pub(super) fn apply(&mut self, records: Vec<(LogRecord<'_>, ValuePlace)>) {
        for (record, place) in records {
            match record {
                LogRecord::Entry(group, index, _) => self.group(group).insert(index, place),
                LogRecord::Holds(group, index, id) => {
                    self.group(group).holds.insert(index, id.to_owned());
                }
                LogRecord::Attachment(id, _) => {
                    self.attachments.insert(id.to_owned(), place);
                }
                LogRecord::Mark(group, mark, value) => {
                    let marks = &mut self.group(group).marks;
                    marks.insert(mark, Bytes::copy_from_slice(value));
                }
                LogRecord::Remove(group, indexes) => {
                    let log = self.group(group);
                    log.remove(&indexes);
                    if log.entries.is_empty() && log.marks.is_empty() {
                        self.groups.remove(group);
                    }
                }
                LogRecord::Delete(group) => {
                    self.groups.remove(group);
                }
                LogRecord::FirstFile(number) => self.first_file = self.first_file.max(number),
            }
        }
    }

    fn group(&mut self, name: &str) -> &mut GroupLog {
        if !self.groups.contains_key(name) {
            self.groups.insert(name.into(), GroupLog::default());
        }
        self.groups.get_mut(name).expect("it was just inserted")
    }

    /// The ids of the attachments that entries hold.
    pub(super) fn held(&self) -> BTreeSet<&str> {
        let ids = self.groups.values().flat_map(|log| log.holds.values());
        ids.map(String::as_str).collect()
    }

    /// The attachments that entries hold, with their places.
    pub(super) fn held_places(&self) -> impl Iterator<Item = (&str, ValuePlace)> {
        let held = self.held().into_iter();
        held.filter_map(|id| Some((id, *self.attachments.get(id)?)))
    }

    /// The bytes of the entries and attachments that are still needed.
    pub(super) fn needed_bytes(&self) -> u64 {
        let entries = self.groups.iter().map(|(name, log)| {
            log.bytes + (log.entries.len() * (RECORD_HEAD_BYTES + name.len())) as u64
        });
        let attachments = self.held_places().map(|(_, place)| u64::from(place.length));
        entries.chain(attachments).sum()
    }
}

impl GroupLog {
    fn insert(&mut self, index: u64, place: ValuePlace) {
        self.bytes += u64::from(place.length);
        if let Some(replaced) = self.entries.insert(index, place) {
            self.bytes -= u64::from(replaced.length);
            self.holds.remove(&index);
        }
    }

    fn remove(&mut self, indexes: &Range<u64>) {
        let mut removed = self.entries.split_off(&indexes.start);
        self.entries.append(&mut removed.split_off(&indexes.end));
        let lengths = removed.values().map(|place| u64::from(place.length));
        self.bytes -= lengths.sum::<u64>();
        self.holds.retain(|index, _| !indexes.contains(index));
    }
}
