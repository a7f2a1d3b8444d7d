//! Finds the leader's next work on the archive: rows to move there, chunks to write again without
//! erased devices, and objects to delete.

use std::collections::{BTreeMap, BTreeSet};

use super::ChunkSource;
use crate::history::days::archived::valid_upload;
use crate::history::days::new_row;
use crate::history::keys::{self, TrackKey};
use crate::history::reader::{ShardRows, decoded};
use crate::keys::{ARCHIVE_GARBAGE, HISTORY_DAY};
use crate::log;

/// A chunk is complete with this size. A question about one device reads a whole chunk.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// Chunks of one command.
pub(super) const CHUNKS_MAX: usize = 16;
/// A larger day of one device stays on the nodes, because a chunk must fit into memory.
const DEVICE_BYTES_MAX: usize = 64 << 20;
/// Erased devices that one command looks for.
const ERASED_MAX: usize = 2_000;

/// Chunks to upload, and the command that follows. The command lacks their names.
#[derive(Debug, Default)]
pub struct ArchiveWork {
    /// In the order of `piece.chunks`.
    pub chunks: Vec<log::ArchiveChunk>,
    /// The command.
    pub piece: log::ArchivePiece,
}

impl ArchiveWork {
    /// Adds a chunk, unless it is empty.
    fn add(&mut self, mut rows: Vec<log::HistoryRow>) {
        if rows.is_empty() {
            return;
        }
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        let devices: BTreeSet<&str> = rows.iter().filter_map(device_of).collect();
        self.piece.chunks.push(log::ArchivedDevices {
            name: String::new(),
            devices: devices.into_iter().map(str::to_owned).collect(),
        });
        self.piece.added_bytes += bytes_of(&rows) as u64;
        self.chunks.push(log::ArchiveChunk { rows });
    }
}

fn device_of(row: &log::HistoryRow) -> Option<&str> {
    TrackKey::read(&row.key).map(|key| key.device)
}

fn bytes_of(rows: &[log::HistoryRow]) -> usize {
    rows.iter()
        .map(|row| row.key.len() + row.value().len())
        .sum()
}

/// These functions need the rows of the state, without those of the archive.
impl ShardRows<'_> {
    /// The next work on a day; `None` unless the day has the valid upload `upload`.
    ///
    /// # Errors
    /// A chunk with an erased device cannot be read.
    pub fn archive_work(
        &self,
        (day, upload): (i64, &str),
        source: &dyn ChunkSource,
    ) -> Result<Option<ArchiveWork>, String> {
        let record = self.get::<log::HistoryDay>(&[HISTORY_DAY, &day.to_be_bytes()].concat());
        let archive = record.and_then(|record| record.archive);
        let Some(archive) = archive.filter(|archive| valid_upload(archive) == Some(upload)) else {
            return Ok(None);
        };
        let mut work = match archive.has_erasures {
            true => self.without_erased(day, source)?,
            false => self.next_devices(day, archive.next_device()),
        };
        (work.piece.day, work.piece.upload) = (day, upload.to_owned());
        Ok(Some(work))
    }

    /// Moves the tracks of the devices from `from` on.
    fn next_devices(&self, day: i64, from: &str) -> ArchiveWork {
        let (mut work, mut rows, mut bytes) = (ArchiveWork::default(), Vec::new(), 0);
        let mut moved = log::DeviceRange {
            from: from.to_owned(),
            before: Some(from.to_owned()),
        };
        let mut skipped = None;
        while work.chunks.len() < CHUNKS_MAX {
            let Some(device) = self.first_device(day, moved.before()) else {
                moved.before = None;
                break;
            };
            // The first name behind this one.
            let behind = format!("{device}\u{1}");
            let Some(track) = self.track_rows(day, &device) else {
                skipped = Some(behind);
                break;
            };
            moved.before = Some(behind);
            bytes += bytes_of(&track);
            rows.extend(track);
            if bytes >= CHUNK_BYTES {
                work.add(std::mem::take(&mut rows));
                bytes = 0;
            }
        }
        work.add(rows);
        work.piece.next_device = skipped.or_else(|| moved.before.clone());
        work.piece.moved = Some(moved);
        work
    }

    /// The first device from `from` on that has a track on this day.
    fn first_device(&self, day: i64, from: &str) -> Option<String> {
        let first_of = |kind| {
            let range = keys::of_devices(day, kind, from, None);
            let mut found = None;
            self.rows
                .scan_range(&range.start..&range.end, false, &mut |key, _| {
                    found = TrackKey::read(key).map(|key| key.device.to_owned());
                    false
                });
            found
        };
        keys::TRACK.into_iter().filter_map(first_of).min()
    }

    /// `None` if they are too large.
    fn track_rows(&self, day: i64, device: &str) -> Option<Vec<log::HistoryRow>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for kind in keys::TRACK {
            let from = keys::of_name(day, kind, device);
            self.rows
                .scan_range(&from..&keys::behind(&from), false, &mut |key, value| {
                    bytes += key.len() + value.len();
                    rows.push(new_row(key.to_vec(), value.to_vec()));
                    bytes <= DEVICE_BYTES_MAX
                });
        }
        (bytes <= DEVICE_BYTES_MAX).then_some(rows)
    }

    /// Replaces the chunks of the first erased devices.
    fn without_erased(&self, day: i64, source: &dyn ChunkSource) -> Result<ArchiveWork, String> {
        let (mut erased, mut paths) = (BTreeSet::new(), BTreeSet::new());
        let (marks, mut is_all) = (keys::of_kind(day, keys::ERASED), true);
        self.rows
            .scan_range(&marks..&keys::behind(&marks), false, &mut |key, _| {
                is_all = erased.len() < ERASED_MAX && paths.len() < CHUNKS_MAX;
                if let Some(device) = keys::name_in(key).filter(|_| is_all) {
                    paths.extend(self.chunk_path(day, device));
                    erased.insert(device.to_owned());
                }
                is_all
            });
        let mut work = ArchiveWork::default();
        for path in paths {
            let chunk = source.chunk(&path)?;
            let mut marked = BTreeMap::new();
            let stays = |row: &&log::HistoryRow| {
                let device = device_of(row).unwrap_or_default().to_owned();
                let mark = keys::of_name(day, keys::ERASED, &device);
                !*(marked.entry(device)).or_insert_with(|| self.rows.get(&mark).is_some())
            };
            work.add(chunk.rows.iter().filter(stays).cloned().collect());
            marked.retain(|_, is_marked| *is_marked);
            erased.extend(marked.into_keys());
            work.piece.replaced_bytes += bytes_of(&chunk.rows) as u64;
            work.piece.replaced.push(path);
        }
        work.piece.erased = erased.into_iter().collect();
        work.piece.ends_erasures = is_all;
        Ok(work)
    }

    fn chunk_path(&self, day: i64, device: &str) -> Option<String> {
        let path = self.rows.get(&keys::of_name(day, keys::ARCHIVED, device))?;
        Some(String::from_utf8_lossy(&path).into_owned())
    }

    /// The path of some chunk of a day.
    #[must_use]
    pub fn any_chunk(&self, day: i64) -> Option<String> {
        let (index, mut found) = (keys::of_kind(day, keys::ARCHIVED), None);
        self.rows
            .scan_range(&index..&keys::behind(&index), false, &mut |_, path| {
                found = Some(String::from_utf8_lossy(path).into_owned());
                false
            });
        found
    }

    /// Up to `max` objects and folders that the state has not needed since `before_ms`, oldest
    /// first.
    #[must_use]
    pub fn archive_garbage(&self, before_ms: i64, max: usize) -> Vec<log::ArchiveGarbage> {
        let end = [ARCHIVE_GARBAGE, &before_ms.max(0).to_be_bytes()].concat();
        let mut garbage = Vec::new();
        self.rows
            .scan_range(ARCHIVE_GARBAGE..&end, false, &mut |_, value| {
                garbage.push(decoded(value));
                garbage.len() < max
            });
        garbage
    }
}
