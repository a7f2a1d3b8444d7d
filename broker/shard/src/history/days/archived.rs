//! Applies the commands about the archive, and the changes of rows that are in it.

use prost::Message as _;

use super::HistoryDays;
use crate::history::keys::{self, DAY_MS, TrackKey};
use crate::keys::ARCHIVE_GARBAGE;
use crate::log;
use crate::store::Writes;

/// A day is not moved while it changes: each change makes an upload useless.
const QUIET_MS: i64 = 600_000;

impl HistoryDays {
    /// The days with erased devices in their chunks, and those that are `after_ms` old and not all
    /// in the archive.
    #[must_use]
    pub fn due_for_archive(&self, after_ms: Option<i64>, now_ms: i64) -> Vec<i64> {
        let is_due = |(day, record): &(&i64, &log::HistoryDay)| {
            let age_ms = now_ms - record.first_written_ms.max((*day + 1) * DAY_MS);
            let is_old = after_ms.is_some_and(|after_ms| {
                age_ms >= after_ms && now_ms - record.track_changed_ms >= after_ms.min(QUIET_MS)
            });
            record.archive.as_ref().map_or(is_old, |archive| {
                archive.has_erasures || is_old && archive.next_device.is_some()
            })
        };
        self.days
            .iter()
            .filter(is_due)
            .map(|(day, _)| *day)
            .collect()
    }

    /// The days that are in the archive, wholly or in part, oldest first.
    pub fn archived(&self) -> impl Iterator<Item = (i64, &log::DayArchive)> {
        let days = self.days.iter();
        days.filter_map(|(day, record)| Some((*day, record.archive.as_ref()?)))
    }

    /// The folder for the next chunks of a day, if one is valid.
    #[must_use]
    pub fn upload_of(&self, day: i64) -> Option<&str> {
        valid_upload(self.days.get(&day)?.archive.as_ref()?)
    }

    fn archive_of(&mut self, day: i64) -> Option<&mut log::DayArchive> {
        let archive = self.days.get_mut(&day)?.archive.as_mut()?;
        self.changed.insert(day);
        Some(archive)
    }

    /// Notes that a position or a checkpoint is written, or deleted.
    pub(super) fn note_track(&mut self, key: &[u8], is_deleted: bool, writes: &mut dyn Writes) {
        let Some(track) = TrackKey::read(key) else {
            return;
        };
        let Some(record) = self.days.get_mut(&track.day) else {
            return;
        };
        let is_moved = record.archive.as_ref().is_some_and(|archive| {
            let next = archive.next_device.as_deref();
            next.is_none_or(|next| track.device < next)
        });
        if !is_moved {
            record.track_changed_ms = self.now_ms;
            if let Some(archive) = &mut record.archive {
                archive.is_upload_outdated = true;
            }
        } else if is_deleted {
            writes.put(&track.hidden(), &[]);
        }
    }

    /// Hides the archived rows of the device with this index row, until its chunk is replaced.
    pub(super) fn mark_erased(&mut self, day: i64, index: &[u8], writes: &mut dyn Writes) {
        if let Some((archive, device)) = self.archive_of(day).zip(keys::name_in(index)) {
            (archive.has_erasures, archive.is_upload_outdated) = (true, true);
            writes.put(&keys::of_name(day, keys::ERASED, device), &[]);
        }
    }

    /// Names the folder for the next chunks of a day. The state knows it before it has objects, so
    /// those of a leader that fails are deleted, too.
    pub(crate) fn begin_upload(&mut self, shard: &str, day: i64, writes: &mut dyn Writes) {
        if !self.days.contains_key(&day) || self.upload_of(day).is_some() {
            return;
        }
        // With the time, a cluster that was restored has other names than its predecessor.
        let now_ms = self.now_ms;
        let archive = (self.day(day).archive).get_or_insert_with(|| log::DayArchive {
            folder: format!("{shard}/{day}-{now_ms}/"),
            next_device: Some(String::new()),
            ..Default::default()
        });
        archive.uploads += 1;
        archive.is_upload_outdated = false;
        let upload = format!("{}{}-{now_ms}/", archive.folder, archive.uploads);
        if let Some(outdated) = archive.upload.replace(upload) {
            self.discard(outdated, writes);
        }
    }

    /// Returns false if the rows have changed since the upload began.
    pub(crate) fn finish_upload(
        &mut self,
        piece: &log::ArchivePiece,
        writes: &mut dyn Writes,
    ) -> bool {
        let day = piece.day;
        if self.upload_of(day) != Some(&piece.upload) {
            return false;
        }
        let mut index_bytes = 0;
        for chunk in &piece.chunks {
            let path = format!("{}{}", piece.upload, chunk.name);
            for device in &chunk.devices {
                let key = keys::of_name(day, keys::ARCHIVED, device);
                index_bytes += (key.len() + path.len()) as u64;
                writes.put(&key, path.as_bytes());
            }
        }
        if let Some(moved) = &piece.moved {
            for kind in keys::TRACK {
                let range = keys::of_devices(day, kind, &moved.from, moved.before.as_deref());
                writes.delete_range(&range.start, &range.end);
            }
            let record = self.day(day);
            record.bytes = (record.bytes + index_bytes).saturating_sub(piece.added_bytes);
        }
        for device in &piece.erased {
            let hidden = keys::of_name(day, keys::HIDDEN, device);
            writes.delete_range(&hidden, &keys::behind(&hidden));
            writes.delete(&keys::of_name(day, keys::ARCHIVED, device));
            writes.delete(&keys::of_name(day, keys::ERASED, device));
        }
        for path in &piece.replaced {
            self.discard(path.clone(), writes);
        }
        if let Some(archive) = self.archive_of(day) {
            archive.upload = None;
            archive.bytes =
                (archive.bytes + piece.added_bytes).saturating_sub(piece.replaced_bytes);
            archive.has_erasures &= !piece.ends_erasures;
            if piece.moved.is_some() {
                archive.next_device.clone_from(&piece.next_device);
            }
        }
        true
    }

    /// Lists an object or a folder for deletion. Backups of the state before need it for a while.
    pub(super) fn discard(&self, path: String, writes: &mut dyn Writes) {
        let since_ms = self.now_ms;
        let garbage = log::ArchiveGarbage { since_ms, path };
        writes.put(&garbage_key(&garbage), &garbage.encode_to_vec());
    }
}

/// The key of an object or a folder that waits for its deletion.
pub(crate) fn garbage_key(garbage: &log::ArchiveGarbage) -> Vec<u8> {
    let since = garbage.since_ms.to_be_bytes();
    [ARCHIVE_GARBAGE, &since, garbage.path.as_bytes()].concat()
}

/// The folder for the next chunks of a day, unless rows have changed since it was named.
pub(crate) fn valid_upload(archive: &log::DayArchive) -> Option<&str> {
    (archive.upload.as_deref()).filter(|_| !archive.is_upload_outdated)
}
