//! Decides when the oldest log file is freed, and copies the records that are still needed from it.
//!
//! Groups purge their logs at different times, and an idle group never does. So a file is not left
//! to become unneeded by itself. Only the oldest file is freed: a later one may have the record
//! that removes entries of an earlier one. The copies are made in steps between the rounds of the
//! writer, and a crash after any step loses nothing.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::OpenPlace;
use super::format::{LogRecord, NewFrame};
use super::index::Index;

/// The disk space for a step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CompactionRoom {
    /// Bytes that may be written.
    pub(crate) free_bytes: u64,
    /// Whether disk space matters more than the work of copying.
    pub(crate) is_tight: bool,
    /// A step ends when it has copied this many bytes.
    pub(crate) step_bytes: usize,
}

/// The next thing to do.
pub(super) enum CompactionStep {
    Nothing,
    /// Append this frame.
    Copy(NewFrame<'static>),
    /// Append this frame, and flush it. Then the file with this number is not needed.
    Free(NewFrame<'static>, u64),
}

#[derive(Default)]
pub(super) struct Compaction {
    /// Files from this one on stay. So a pass ends, and does not copy its own copies again.
    end_file: Option<u64>,
    /// The entries that the oldest file had when its copy began, and that are not yet copied: their
    /// groups, indexes and lengths.
    uncopied: Option<VecDeque<(Arc<str>, u64, u32)>>,
}

impl Compaction {
    /// Begins or extends a pass, because more bytes may be unneeded now.
    pub(super) fn consider_files_before(&mut self, newest: u64) {
        self.end_file = Some(newest);
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.end_file.is_some()
    }

    /// `sizes` are the length of a full file, and the bytes in the newest file.
    pub(super) fn step(
        &mut self,
        index: &Index,
        sizes: (u64, u64),
        room: CompactionRoom,
    ) -> io::Result<CompactionStep> {
        let oldest = index.files.keys().next().copied();
        let oldest = oldest.filter(|oldest| Some(*oldest) < self.end_file);
        let oldest = oldest.filter(|oldest| {
            self.uncopied.is_some() || *oldest < index.retired_below || is_due(index, sizes, room)
        });
        let Some(oldest) = oldest else {
            *self = Compaction::default();
            return Ok(CompactionStep::Nothing);
        };
        let uncopied = (self.uncopied).get_or_insert_with(|| entries_in(index, oldest));
        // Looked up in each step: a new entry may hold an attachment that had no holder before.
        let attachments = index
            .held_places()
            .filter(|(_, place)| place.file == oldest);
        let attachments: Vec<_> = attachments.collect();
        let lengths = uncopied.iter().map(|(_, _, length)| *length);
        let lengths = lengths.chain(attachments.iter().map(|(_, place)| place.length));
        if lengths.map(u64::from).sum::<u64>() >= room.free_bytes {
            *self = Compaction::default();
            return Ok(CompactionStep::Nothing);
        }
        let mut frame = NewFrame::new();
        while let Some((group, number, _)) = uncopied.pop_front() {
            copy_entry(index, (&group, number), oldest, &mut frame)?;
            if frame.records_bytes() >= room.step_bytes {
                return Ok(CompactionStep::Copy(frame));
            }
        }
        for (id, place) in attachments {
            frame.push(LogRecord::Attachment(
                id,
                &OpenPlace::new(index, place).read()?,
            ));
            if frame.records_bytes() >= room.step_bytes {
                return Ok(CompactionStep::Copy(frame));
            }
        }
        for (group, log) in &index.groups {
            for (mark, value) in &log.marks {
                frame.push(LogRecord::Mark(group, *mark, value));
            }
        }
        frame.push(LogRecord::FirstFile(oldest + 1));
        self.uncopied = None;
        Ok(CompactionStep::Free(frame, oldest))
    }
}

/// Whether the files are much larger than the records that are needed.
fn is_due(index: &Index, (file_bytes, newest_bytes): (u64, u64), room: CompactionRoom) -> bool {
    // Each start leaves a file, which may be tiny. The minimum limits the number of such files.
    let older = index.files.values().rev().skip(1);
    let older = older.map(|file| file.bytes.max(file_bytes / 8));
    let needed = index.needed_bytes();
    let unneeded_max = match room.is_tight {
        true => needed / 8 + file_bytes / 2,
        // Busy groups that purge in turns need half of the bytes. With a lower limit, their entries
        // would be copied shortly before their purge.
        false => needed + 2 * file_bytes,
    };
    older.sum::<u64>() + newest_bytes > needed + unneeded_max
}

fn entries_in(index: &Index, file: u64) -> VecDeque<(Arc<str>, u64, u32)> {
    let mut found = VecDeque::new();
    for (group, log) in &index.groups {
        let entries = log.entries.iter().filter(|(_, place)| place.file == file);
        found.extend(entries.map(|(number, place)| (Arc::clone(group), *number, place.length)));
    }
    found
}

/// Adds an entry to `frame`, unless it has left `file` meanwhile: it was removed or replaced then.
fn copy_entry(
    index: &Index,
    (group, number): (&str, u64),
    file: u64,
    frame: &mut NewFrame<'_>,
) -> io::Result<()> {
    let Some(log) = index.groups.get(group) else {
        return Ok(());
    };
    if let Some(place) = log.entries.get(&number).filter(|place| place.file == file) {
        let value = OpenPlace::new(index, *place).read()?;
        frame.push(LogRecord::Entry(group, number, &value));
        if let Some(id) = log.holds.get(&number) {
            frame.push(LogRecord::Holds(group, number, id));
        }
    }
    Ok(())
}
