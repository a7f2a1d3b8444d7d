//! Appends frames to the newest log file, and begins the next file when it is full.
//!
//! After an error, the content of the disk is unknown, and the appender must not be used again.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogFiles;
use super::compaction::{Compaction, CompactionRoom, CompactionStep};
use super::format::{HEADER_BYTES, Header, LogRecord, NewFrame, SPARE, WATERMARK, file_name};
use super::index::{LogFile, placed};
use super::recovery::{Recovered, file_numbers};
use crate::stored_log::LogUpdate;
use crate::watermark::Watermark;

/// A new file is filled with zeros ahead of its frames, in so many steps.
const FILL_STEPS: u64 = 256;
/// Zeros pay only if a step has room for so many frames of the present size.
const FRAMES_IN_STEP_MIN: u64 = 4;

/// A write that may be called again after a failure.
type RepeatableWrite<'a> = &'a mut dyn FnMut() -> io::Result<()>;
type WriteRepeater = dyn Fn(RepeatableWrite<'_>) -> io::Result<()> + Send + Sync;

/// Options of a [`LogAppender`].
#[derive(Clone)]
pub(crate) struct AppendOptions {
    /// Whether each frame is flushed.
    pub(crate) fsync: bool,
    /// The length from which a file is full. Files grow as they are written.
    pub(crate) file_bytes: u64,
    /// Whether the folder was deleted or replaced. No file is created or removed then.
    pub(crate) is_lost: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Calls a write, and again if it finds the disk full. A flush to disk is never repeated.
    pub(crate) repeat_while_full: Arc<WriteRepeater>,
    /// Called if the thread of the watermark fails.
    pub(crate) on_failure: Arc<dyn Fn(&str) + Send + Sync>,
}

/// The only writer of the log files in a folder.
pub(crate) struct LogAppender {
    folder: PathBuf,
    options: AppendOptions,
    files: Arc<LogFiles>,
    newest: NewestFile,
    next_frame: u64,
    watermark: Option<Watermark>,
    compaction: Compaction,
}

struct NewestFile {
    header: Header,
    file: Arc<File>,
    /// The offset of the next frame.
    end: u64,
    /// The length of the file, unless `end` is behind it.
    filled: u64,
}

impl NewestFile {
    /// Writes zeros behind a frame that has made the file longer. The flushes of the next frames
    /// then change no metadata of the file system, which halves their cost. A file with few frames
    /// stays as short as they are.
    fn fill_ahead(&mut self, frame_bytes: u64, step: u64) -> io::Result<()> {
        let from = self.end + frame_bytes;
        if from <= self.filled.max(step) || frame_bytes * FRAMES_IN_STEP_MIN > step {
            return Ok(());
        }
        self.filled = from + step;
        match self.file.write_all_at(&vec![0; step as usize], from) {
            // The writer has made sure only of the room for the frame.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            written => written,
        }
    }
}

impl LogAppender {
    /// Begins an empty log, in place of the files that an interrupted attempt has left. The log
    /// can be replaced in this way until [`LogAppender::start_watermark`].
    pub(crate) fn create(folder: &Path, options: AppendOptions) -> io::Result<Self> {
        Self::remove_unused(folder)?;
        let index = Default::default();
        Self::begin(folder, options, LogFiles { index }, Header::new(1, 1))
    }

    /// Removes the files of a log that was created, but never used.
    pub(crate) fn remove_unused(folder: &Path) -> io::Result<()> {
        if folder.join(WATERMARK).try_exists()? {
            return Err(io::Error::other("the directory has log files in use"));
        }
        for number in file_numbers(folder)? {
            std::fs::remove_file(folder.join(file_name(number)))?;
        }
        Ok(())
    }

    /// Continues the log in a new file, so that nothing is ever written behind a torn frame.
    pub(crate) fn resume(
        folder: &Path,
        options: AppendOptions,
        recovered: Recovered,
    ) -> io::Result<Self> {
        let newest = folder.join(file_name(recovered.newest_file));
        let newest = OpenOptions::new().write(true).open(newest)?;
        // After a failed flush, Linux keeps the frame in its cache, but does not try to write it
        // again.
        if let Some((offset, frame)) = &recovered.last_frame {
            newest.write_all_at(frame, *offset)?;
        }
        newest.sync_data()?;
        // The spare file may have got its name just before a kill, and is overwritten next.
        File::open(folder)?.sync_all()?;
        let header = Header::new(recovered.newest_file + 1, recovered.next_frame);
        let mut appender = Self::begin(folder, options, recovered.files, header)?;
        appender.start_watermark()?;
        Ok(appender)
    }

    fn begin(
        folder: &Path,
        options: AppendOptions,
        files: LogFiles,
        header: Header,
    ) -> io::Result<Self> {
        let newest = begin_file(folder, &options, &files, header)?;
        let mut compaction = Compaction::default();
        compaction.consider_files_before(header.file);
        Ok(LogAppender {
            folder: folder.to_owned(),
            options,
            files: Arc::new(files),
            newest,
            next_frame: header.first_frame,
            watermark: None,
            compaction,
        })
    }

    /// Marks the frames so far, which must be flushed, and from now on each flushed frame.
    pub(crate) fn start_watermark(&mut self) -> io::Result<()> {
        let on_failure = Arc::clone(&self.options.on_failure);
        let watermark = Watermark::start(&self.folder.join(WATERMARK), on_failure)?;
        watermark.reached(self.next_frame - 1)?;
        self.watermark = Some(watermark);
        Ok(())
    }

    pub(crate) fn files(&self) -> &Arc<LogFiles> {
        &self.files
    }

    /// Writes changes of the logs of groups. A crash leaves all of them or none.
    pub(crate) fn append<'a>(
        &mut self,
        changes: impl IntoIterator<Item = (&'a str, &'a LogUpdate)>,
    ) -> io::Result<()> {
        let (mut frame, mut attached) = (NewFrame::new(), BTreeSet::new());
        let (mut has_removed, mut has_truncated) = (false, false);
        for (group, change) in changes {
            match change {
                LogUpdate::Entry {
                    index,
                    value,
                    attachment,
                } => {
                    frame.push_borrowed(LogRecord::Entry(group, *index, value));
                    let Some(attachment) = attachment else {
                        continue;
                    };
                    let id = attachment.id.as_str();
                    frame.push(LogRecord::Holds(group, *index, id));
                    if !self.files.index.read().attachments.contains_key(id) && attached.insert(id)
                    {
                        frame.push_borrowed(LogRecord::Attachment(id, &attachment.bytes));
                    }
                }
                LogUpdate::Mark(mark, value) => frame.push(LogRecord::Mark(group, *mark, value)),
                LogUpdate::Remove(indexes) => frame.push(LogRecord::Remove(group, indexes.clone())),
                LogUpdate::Delete => frame.push(LogRecord::Delete(group)),
            }
            has_removed |= matches!(change, LogUpdate::Remove(_) | LogUpdate::Delete);
            has_truncated |= matches!(change, LogUpdate::Remove(range) if range.end == u64::MAX);
        }
        let file_before = self.newest.header.file;
        self.write(frame)?;
        // Otherwise a power cut could bring the entries back beside a state that has others.
        if has_truncated {
            self.flush_unflushed()?;
        }
        if has_removed || self.newest.header.file != file_before {
            self.consider_compaction();
        }
        Ok(())
    }

    fn write(&mut self, frame: NewFrame<'_>) -> io::Result<()> {
        if frame.records_bytes() == 0 {
            return Ok(());
        }
        if self.newest.end >= self.options.file_bytes && !(self.options.is_lost)() {
            self.begin_next_file()?;
        }
        let newest = &mut self.newest;
        let frame = frame.seal(&newest.header, self.next_frame);
        let mut frame_bytes = 0;
        for part in frame.parts() {
            let mut write = || newest.file.write_all_at(part, newest.end + frame_bytes);
            (self.options.repeat_while_full)(&mut write)?;
            frame_bytes += part.len() as u64;
        }
        if self.options.fsync {
            newest.fill_ahead(frame_bytes, self.options.file_bytes / FILL_STEPS)?;
            newest.file.sync_data()?;
            if let Some(watermark) = &self.watermark {
                watermark.reached(self.next_frame)?;
            }
        }
        let records = placed(newest.header.file, newest.end, frame.records());
        let records = records.expect("they were just encoded");
        self.files.index.write().apply(records);
        newest.end += frame_bytes;
        self.next_frame += 1;
        Ok(())
    }

    fn begin_next_file(&mut self) -> io::Result<()> {
        self.flush_unflushed()?;
        let number = self.newest.header.file;
        let bytes = self.newest.file.metadata()?.len();
        let mut index = self.files.index.write();
        (index.files.entry(number)).and_modify(|full| full.bytes = bytes);
        drop(index);
        let header = Header::new(number + 1, self.next_frame);
        self.newest = begin_file(&self.folder, &self.options, &self.files, header)?;
        Ok(())
    }

    fn flush_unflushed(&self) -> io::Result<()> {
        match self.options.fsync {
            true => Ok(()),
            false => self.newest.file.sync_data(),
        }
    }

    /// Makes [`LogAppender::compact`] look for files to free.
    pub(crate) fn consider_compaction(&mut self) {
        self.compaction
            .consider_files_before(self.newest.header.file);
    }

    /// Whether [`LogAppender::compact`] may have work.
    pub(crate) fn wants_compaction(&self) -> bool {
        self.compaction.is_wanted()
    }

    /// Makes one step towards freeing the oldest file, if that is due.
    pub(crate) fn compact(&mut self, room: CompactionRoom) -> io::Result<()> {
        if (self.options.is_lost)() {
            self.compaction = Compaction::default();
            return Ok(());
        }
        if room.is_tight {
            remove_if_present(&self.folder.join(SPARE))?;
        }
        if self.files.index.read().wants_rewrite {
            self.retire_files()?;
        }
        let sizes = (self.options.file_bytes, self.newest.end);
        let step = self
            .compaction
            .step(&self.files.index.read(), sizes, room)?;
        match step {
            CompactionStep::Nothing => Ok(()),
            CompactionStep::Copy(frame) => self.write(frame),
            CompactionStep::Free(frame, number) => {
                self.write(frame)?;
                self.flush_unflushed()?;
                self.free(number, room)
            }
        }
    }

    /// Continues in a file that has never had other frames, so that all earlier ones can be freed.
    fn retire_files(&mut self) -> io::Result<()> {
        remove_if_present(&self.folder.join(SPARE))?;
        self.begin_next_file()?;
        self.consider_compaction();
        let mut index = self.files.index.write();
        (index.wants_rewrite, index.retired_below) = (false, self.newest.header.file);
        Ok(())
    }

    /// Deletes a file that is not needed, or keeps it as the spare file. A flush of a file that
    /// has its length already need not change the metadata of the file system.
    fn free(&mut self, number: u64, room: CompactionRoom) -> io::Result<()> {
        let mut index = self.files.index.write();
        index.attachments.retain(|_, place| place.file != number);
        let freed = index.files.remove(&number).expect("the oldest file");
        let is_retired = number < index.retired_below;
        drop(index);
        let full = self.options.file_bytes;
        let (path, spare) = (self.folder.join(file_name(number)), self.folder.join(SPARE));
        let is_reused = self.options.fsync
            && !room.is_tight
            && !is_retired
            && (full..=full + full / 4).contains(&freed.bytes)
            // Otherwise another thread still reads it.
            && Arc::strong_count(&freed.file) == 1
            && !spare.try_exists()?;
        match is_reused {
            true => std::fs::rename(path, spare)?,
            false => std::fs::remove_file(path)?,
        }
        // Files must vanish in order: a gap between two of them is damage.
        File::open(&self.folder)?.sync_all()?;
        if !(is_reused || is_retired || room.is_tight) {
            close_in_background(freed);
        }
        Ok(())
    }
}

/// The file system frees the blocks of a deleted file when it is closed. That can take tens of
/// milliseconds, for which no append should wait.
fn close_in_background(deleted: LogFile) {
    let thread = std::thread::Builder::new().name("log-file-close".to_owned());
    // Without a thread, the file is closed here.
    let _detached = thread.spawn(move || drop(deleted));
}

/// Makes the spare file, or a new one, the newest file.
fn begin_file(
    folder: &Path,
    options: &AppendOptions,
    files: &LogFiles,
    header: Header,
) -> io::Result<NewestFile> {
    let spare = folder.join(SPARE);
    let mut open = OpenOptions::new();
    // Without flushes, overwritten pages reach the disk in any order, which would look like damage.
    open.read(true)
        .write(true)
        .create(true)
        .truncate(!options.fsync);
    let mut opened = None;
    (options.repeat_while_full)(&mut || {
        (opened.insert(open.open(&spare)?)).write_all_at(&header.encode(), 0)
    })?;
    let file = Arc::new(opened.expect("the header was written"));
    file.sync_data()?;
    std::fs::rename(spare, folder.join(file_name(header.file)))?;
    File::open(folder)?.sync_all()?;
    let shared = LogFile {
        file: Arc::clone(&file),
        bytes: 0,
    };
    files.index.write().files.insert(header.file, shared);
    Ok(NewestFile {
        header,
        end: HEADER_BYTES as u64,
        filled: file.metadata()?.len(),
        file,
    })
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
