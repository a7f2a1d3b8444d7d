//! The Raft logs of all groups in a sequence of files.
//!
//! `writer ─► appender ─► **log files** ─► log store`. Each flush appends one frame to the newest
//! file ([`format`]). An [`index`] in memory has the place of each entry, and [`recovery`] builds
//! it again at a start. [`compaction`] frees the oldest file, at a [`pace`].

mod appender;
mod compaction;
mod format;
mod index;
mod pace;
mod recovery;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

pub(crate) use appender::{AppendOptions, LogAppender};
use bytes::Bytes;
pub(crate) use compaction::CompactionRoom;
pub(crate) use format::WATERMARK;
use index::{Index, ValuePlace};
pub(crate) use pace::CompactionPace;
use parking_lot::RwLock;
pub(crate) use recovery::{Recovered, RecoveryError, recover};

use crate::stored_log::{LogReader, Mark, StoredEntry, VisitEntry};

/// Reads the log files. Only a [`LogAppender`] changes them.
pub(crate) struct LogFiles {
    index: RwLock<Index>,
}

/// A value in a file. The file is not used again as long as this exists.
struct OpenPlace(Arc<File>, ValuePlace);

impl OpenPlace {
    fn new(index: &Index, place: ValuePlace) -> Self {
        OpenPlace(Arc::clone(&index.files[&place.file].file), place)
    }

    fn read(&self) -> io::Result<Bytes> {
        let OpenPlace(file, place) = self;
        let mut value = vec![0; place.length as usize];
        let reason = match file.read_exact_at(&mut value, place.offset) {
            Ok(()) if crc32fast::hash(&value) == place.checksum => return Ok(value.into()),
            Ok(()) => "wrong checksum".to_owned(),
            Err(error) => error.to_string(),
        };
        let (name, offset) = (format::file_name(place.file), place.offset);
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the log file {name} is damaged at byte {offset}: {reason}"),
        ))
    }
}

impl LogFiles {
    /// Lets the next compaction replace all files, which have the bytes of purged entries.
    pub(crate) fn request_rewrite(&self) {
        self.index.write().wants_rewrite = true;
    }

    /// Whether no file from before [`LogFiles::request_rewrite`] is in use.
    pub(crate) fn is_rewritten(&self) -> bool {
        let index = self.index.read();
        !index.wants_rewrite && index.files.keys().next() >= Some(&index.retired_below)
    }

    /// Flushes the frames that were appended without a flush. Only the newest file has such frames.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let index = self.index.read();
        let newest = index.files.values().next_back();
        let newest = newest.map(|newest| Arc::clone(&newest.file));
        drop(index);
        newest.map_or(Ok(()), |file| file.sync_data())
    }
}

impl LogReader for LogFiles {
    fn groups(&self) -> io::Result<Vec<String>> {
        let index = self.index.read();
        Ok(index.groups.keys().map(|name| name.to_string()).collect())
    }

    fn mark(&self, group: &str, mark: Mark) -> io::Result<Option<Bytes>> {
        let index = self.index.read();
        let log = index.groups.get(group);
        Ok(log.and_then(|log| log.marks.get(&mark).cloned()))
    }

    fn last_index(&self, group: &str) -> io::Result<Option<u64>> {
        let index = self.index.read();
        let log = index.groups.get(group);
        Ok(log.and_then(|log| log.entries.keys().next_back().copied()))
    }

    fn entries(
        &self,
        group: &str,
        indexes: Range<u64>,
        bytes_max: usize,
        visit: VisitEntry<'_>,
    ) -> io::Result<()> {
        // The files are read without the lock, so that a slow read does not hold up the writer.
        let mut found = Vec::new();
        let index = self.index.read();
        if let Some(log) = index.groups.get(group).filter(|_| !indexes.is_empty()) {
            let mut bytes = 0;
            for (number, place) in log.entries.range(indexes) {
                let held = log
                    .holds
                    .get(number)
                    .and_then(|id| index.attachments.get(id));
                let held = held.map(|place| OpenPlace::new(&index, *place));
                found.push((*number, OpenPlace::new(&index, *place), held));
                bytes += place.length as usize;
                if bytes > bytes_max {
                    break;
                }
            }
        }
        drop(index);
        for (index, place, held) in found {
            let attachment = |id: &str| match &held {
                Some(held) => held.read(),
                None => Err(io::Error::other(format!("the attachment {id} is missing"))),
            };
            let entry = StoredEntry {
                index,
                value: place.read()?,
                attachment: &attachment,
            };
            if !visit(entry)? {
                break;
            }
        }
        Ok(())
    }

    fn bytes_from(&self, group: &str, first: u64) -> u64 {
        let index = self.index.read();
        index.groups.get(group).map_or(0, |log| {
            // The log is purged close to `first`, so the part before it is the short one.
            let before = log.entries.range(..first);
            log.bytes
                - before
                    .map(|(_, place)| u64::from(place.length))
                    .sum::<u64>()
        })
    }
}

#[cfg(test)]
mod tests;
