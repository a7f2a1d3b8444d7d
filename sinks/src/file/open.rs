//! The file that events are appended to: recovery at open, append with flush, and rotation.

use std::fs::{File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use meridian_files::access::{apply_umask, copy_access, create_folder, private};
use meridian_files::durable::sync_directory;

use super::changes::{Recent, has_complete_copy, is_at};
use super::checkpoint::Checkpoint;
use super::{FileFormat, FileOptions, parquet};
use crate::sink::Cursors;

/// Number of times that the same events are written because another program takes the file away.
const WRITES_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct OpenFile {
    /// Writes go to its end, also after another program has emptied the file.
    file: File,
    /// Time of the first write; `None` while the file is empty.
    since: Option<SystemTime>,
    checkpoint: Checkpoint,
    recent: Recent,
    /// The last change of the file by another program, for operators.
    pub(super) notice: Option<String>,
}

impl OpenFile {
    /// Opens the file, and completes the steps that a kill interrupted.
    pub(super) fn new(options: &FileOptions) -> io::Result<Self> {
        create_folder(options.folder(), options.umask)?;
        let path = options.open_path();
        let known = Checkpoint::read(&options.cursor_path())?;
        let file = open_first(options)?;
        let length = file.metadata()?.len();
        let mut checkpoint = match known {
            Some(checkpoint) => checkpoint,
            None => new_checkpoint(options, length)?,
        };
        let mut notice = None;
        if length < checkpoint.length && !finish_renaming(options, &mut checkpoint)? {
            if length > 0 || options.format == FileFormat::Parquet {
                return Err(shortened(&path, length, checkpoint.length));
            }
            checkpoint.length = 0;
            notice = Some(format!(
                "another program moved, removed or emptied {} while the sink was closed; events continue in an empty file",
                path.display()
            ));
        }
        file.set_len(checkpoint.length)?;
        file.sync_all()?;
        sync_directory(&path)?;
        checkpoint.write(&options.cursor_path(), &file)?;
        // After a restart, the file keeps its age if the file system records a creation time.
        let created = file.metadata()?.created();
        let created = created.unwrap_or_else(|_| SystemTime::now());
        let mut open = OpenFile {
            file,
            since: (checkpoint.length > 0).then_some(created),
            checkpoint,
            recent: Recent::default(),
            notice,
        };
        if options.format == FileFormat::Parquet {
            open.finish_converting(options)?;
        }
        Ok(open)
    }

    pub(super) fn cursors(&self) -> Cursors {
        self.checkpoint.cursors.clone()
    }

    /// Returns the rotated Parquet files that are still in the folder, in the order of writing. A
    /// file of an interrupted conversion is not among them: the conversion will be repeated.
    pub(super) fn finished(&self, options: &FileOptions) -> io::Result<Vec<PathBuf>> {
        parquet::files_before(&options.path, self.checkpoint.rotated)
    }

    /// Whether the file holds events and has reached the rotation age.
    pub(super) fn is_old(&self, options: &FileOptions) -> bool {
        let (Some(since), Some(age)) = (self.since, options.rotate_age) else {
            return false;
        };
        since.elapsed().is_ok_and(|elapsed| elapsed > age)
    }

    /// Appends and flushes the events, then writes the checkpoint with the new cursors.
    pub(super) fn append(
        &mut self,
        options: &FileOptions,
        bytes: &[u8],
        cursors: Cursors,
    ) -> io::Result<()> {
        self.follow_changes(options)?;
        let full = self.checkpoint.length + bytes.len() as u64 > options.rotate_bytes;
        if self.checkpoint.length > 0 && (full || self.is_old(options)) {
            self.rotate(options)?;
        }
        let mut attempts = 1;
        while !self.write(options, bytes)? {
            if attempts == WRITES_MAX {
                let message = "other programs changed the file during each write";
                return Err(io::Error::other(message));
            }
            attempts += 1;
            self.follow_changes(options)?;
        }
        if self.checkpoint.length == 0 && !bytes.is_empty() {
            self.since = Some(SystemTime::now());
        }
        let before = std::mem::replace(&mut self.checkpoint.cursors, cursors);
        self.recent.note(SystemTime::now(), before);
        self.checkpoint.length += bytes.len() as u64;
        self.checkpoint.write(&options.cursor_path(), &self.file)
    }

    /// Writes and flushes the bytes. Returns `false` without them if another program has taken the
    /// file away meanwhile: its copy can lack them.
    fn write(&mut self, options: &FileOptions, bytes: &[u8]) -> io::Result<bool> {
        self.file.write_all(bytes)?;
        self.file.sync_data()?;
        let found = self.file.metadata()?;
        let expected = self.checkpoint.length + bytes.len() as u64;
        if found.len() == expected && is_at(&found, &options.open_path())? {
            return Ok(true);
        }
        if found.len() == expected {
            self.file.set_len(self.checkpoint.length)?;
        } else if found.len() == bytes.len() as u64 {
            // The file was emptied just before, so it has nothing else.
            self.file.set_len(0)?;
        }
        Ok(false)
    }

    /// Continues with an empty file if another program has moved, removed or emptied the open one.
    ///
    /// # Errors
    /// Also if the newest events must be written again. The next open returns their cursors.
    pub(super) fn follow_changes(&mut self, options: &FileOptions) -> io::Result<()> {
        let (path, length) = (options.open_path(), self.checkpoint.length);
        let mut found = self.file.metadata()?;
        if found.len() > length {
            // Left by a failed write.
            self.file.set_len(length)?;
            found = self.file.metadata()?;
        }
        let is_there = is_at(&found, &path)?;
        let is_whole = found.len() == length;
        if is_there && is_whole {
            return Ok(());
        }
        if options.format == FileFormat::Parquet && is_whole {
            return self.restore(&path);
        }
        if found.len() > 0 && !is_whole || options.format == FileFormat::Parquet {
            return Err(shortened(&path, found.len(), length));
        }
        self.begin_again(options, &found, is_there)
    }

    /// Continues at the beginning of the open file if it `is_there`, and else in the file that has
    /// its path now. `found` is the state of the open file.
    ///
    /// # Errors
    /// The same as of [`OpenFile::follow_changes`].
    fn begin_again(
        &mut self,
        options: &FileOptions,
        found: &Metadata,
        is_there: bool,
    ) -> io::Result<()> {
        let (path, length) = (options.open_path(), self.checkpoint.length);
        // `self` changes only after the disk. Otherwise the next attempt after a failure would cut
        // off confirmed events.
        let mut checkpoint = self.checkpoint.clone();
        checkpoint.length = 0;
        let mut new_file = None;
        if !is_there {
            let mut file = open_next(&path, &self.file)?;
            // Not empty if the file was edited, or restored.
            checkpoint.length = end_line(&mut file)?;
            sync_directory(&path)?;
            new_file = Some(file);
        }
        let mut notice = None;
        let mut again = None;
        if is_at(found, &options.rotated(checkpoint.rotated)[0])? {
            // A rotation of this sink failed after the renaming.
            checkpoint.rotated += 1;
        } else {
            let action = match (is_there, found.nlink()) {
                (true, _) => "emptied",
                (false, 0) => "removed",
                (false, _) => "moved",
            };
            let is_kept = action == "moved"
                || length <= checkpoint.length
                || has_complete_copy(&path, length)?;
            again = self.recent.before_copy(found).filter(|_| !is_kept);
            let more = match &again {
                Some(_) => {
                    "; those of the last minute are written again, because a copy of the old file can lack them"
                }
                None => "",
            };
            let path = path.display();
            notice = Some(format!(
                "another program {action} {path}; events continue in a new file{more}"
            ));
        }
        if let Some(cursors) = &again {
            checkpoint.cursors.clone_from(cursors);
        }
        let file = new_file.as_ref().unwrap_or(&self.file);
        checkpoint.write(&options.cursor_path(), file)?;
        self.since = (checkpoint.length > 0).then(SystemTime::now);
        self.checkpoint = checkpoint;
        self.recent = Recent::default();
        if let Some(file) = new_file {
            self.file = file;
        }
        if let Some(notice) = notice {
            self.notice = Some(notice.clone());
            if again.is_some() {
                return Err(io::Error::other(notice));
            }
        }
        Ok(())
    }

    /// Writes the spool again after another program has removed it. Its events are in no other
    /// file.
    fn restore(&mut self, path: &Path) -> io::Result<()> {
        let mut restored = create_next(path, &self.file, true)?;
        self.file.seek(SeekFrom::Start(0))?;
        io::copy(
            &mut (&self.file).take(self.checkpoint.length),
            &mut restored,
        )?;
        restored.sync_all()?;
        sync_directory(path)?;
        self.file = restored;
        let path = path.display();
        self.notice = Some(format!(
            "another program removed {path} with the newest events; the file was written again"
        ));
        Ok(())
    }

    /// Closes the open file under its final name, and starts an empty one.
    pub(super) fn rotate(&mut self, options: &FileOptions) -> io::Result<()> {
        let mut number = self.checkpoint.rotated;
        if options.format == FileFormat::Ndjson {
            // Renaming to an existing name would delete that file.
            while options.rotated(number)[0].exists() {
                number += 1;
            }
            if number != self.checkpoint.rotated {
                self.checkpoint.rotated = number;
                let file = &self.file;
                self.checkpoint.write(&options.cursor_path(), file)?;
            }
        }
        let path = options.open_path();
        match options.format {
            FileFormat::Ndjson => {
                // A failed write may have left a partial batch at the end. Its events are written
                // again.
                self.file.set_len(self.checkpoint.length)?;
                self.file.sync_data()?;
                for rotated in options.rotated(number) {
                    std::fs::rename(&path, rotated)?;
                }
                self.file = create_next(&path, &self.file, true)?;
                sync_directory(&path)?;
                self.note_rotated(options)?;
            }
            FileFormat::Parquet => {
                parquet::convert(&path, self.checkpoint.length, &options.path, number)?;
                // A kill before this line leaves the spool, and the conversion writes the same
                // files again.
                self.note_rotated(options)?;
                std::fs::remove_file(&path)?;
                self.file = create_next(&path, &self.file, true)?;
                sync_directory(&path)?;
            }
        }
        self.since = None;
        let mut surplus = options
            .keep
            .and_then(|keep| (number + 1).checked_sub(keep + 1));
        // There are several after `keep` was lowered.
        while let Some(number) = surplus {
            let mut is_removed = false;
            for path in options.rotated(number) {
                match std::fs::remove_file(path) {
                    Ok(()) => is_removed = true,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            surplus = number.checked_sub(1).filter(|_| is_removed);
        }
        Ok(())
    }

    fn note_rotated(&mut self, options: &FileOptions) -> io::Result<()> {
        let mut checkpoint = self.checkpoint.clone();
        checkpoint.rotated += 1;
        checkpoint.length = 0;
        let written = checkpoint.write(&options.cursor_path(), &self.file);
        // The length must fit the open file, or the next open would cut it. That of NDJSON is the
        // new one already, and that of Parquet is still the full spool.
        if written.is_ok() || options.format == FileFormat::Ndjson {
            self.checkpoint = checkpoint;
        }
        written
    }

    /// Repeats an interrupted conversion, which has left a file with the next number. The new
    /// content is the same, so a reader of the earlier file sees no difference.
    fn finish_converting(&mut self, options: &FileOptions) -> io::Result<()> {
        let rotated = options.rotated(self.checkpoint.rotated);
        if rotated.iter().any(|path| path.exists()) {
            self.rotate(options)?;
        }
        Ok(())
    }
}

/// The error for a file that has lost confirmed events.
fn shortened(path: &Path, length: u64, confirmed: u64) -> io::Error {
    invalid(format!(
        "{} has {length} bytes instead of {confirmed}: another program has shortened the file; restore the file, or move \
         all files of this sink away",
        path.display()
    ))
}

/// Opens the file at the start of the sink, or creates it.
fn open_first(options: &FileOptions) -> io::Result<File> {
    let path = options.open_path();
    if let Some(file) = open_existing(&path)? {
        return Ok(file);
    }
    let file = create(&path, false)?;
    // A rotation may have ended between two steps.
    match File::open(options.cursor_path()) {
        Ok(checkpoint) => copy_access(&checkpoint, &file, &path)?,
        Err(_) => apply_umask(&file, &path, options.umask)?,
    }
    Ok(file)
}

/// Opens the file that follows `former`, or creates it.
fn open_next(path: &Path, former: &File) -> io::Result<File> {
    match open_existing(path)? {
        Some(file) => Ok(file),
        None => create_next(path, former, false),
    }
}

/// Creates the file that follows `former`, for the same users. With `is_new`, it must not exist
/// yet.
fn create_next(path: &Path, former: &File, is_new: bool) -> io::Result<File> {
    let file = create(path, is_new)?;
    copy_access(former, &file, path)?;
    Ok(file)
}

fn open_existing(path: &Path) -> io::Result<Option<File>> {
    match File::options().read(true).append(true).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn create(path: &Path, is_new: bool) -> io::Result<File> {
    let mut options = private(path);
    options.read(true).append(true);
    options.create(true).create_new(is_new).open(path)
}

/// Ends the last line of a file that another program has put in place. Returns the length.
fn end_line(file: &mut File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    if length == 0 {
        return Ok(0);
    }
    let mut last = [0];
    file.seek(SeekFrom::Start(length - 1))?;
    file.read_exact(&mut last)?;
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file.metadata()?.len())
}

/// Creates the first checkpoint. Without a checkpoint, refuses existing files, because the sink
/// would treat them as its own.
fn new_checkpoint(options: &FileOptions, length: u64) -> io::Result<Checkpoint> {
    let first = options.rotated(0);
    let foreign = match options.format {
        FileFormat::Ndjson => (length > 0).then_some(&options.path),
        FileFormat::Parquet => {
            let first = first.iter().find(|path| path.exists());
            first.or((length > 0).then_some(&options.path))
        }
    };
    match foreign {
        None => Ok(Checkpoint::empty()),
        Some(path) => Err(invalid(format!(
            "{} is not empty, but {} is missing: move the file away, or configure another path",
            path.display(),
            options.cursor_path().display()
        ))),
    }
}

/// Completes an interrupted rotation. The open file is shorter than its confirmed length if the
/// full file was already renamed and a new one begun. Returns `false` if that is not the reason.
fn finish_renaming(options: &FileOptions, checkpoint: &mut Checkpoint) -> io::Result<bool> {
    let rotated = &options.rotated(checkpoint.rotated)[0];
    let moved = options.format == FileFormat::Ndjson
        && std::fs::metadata(rotated).is_ok_and(|found| found.len() >= checkpoint.length);
    if moved {
        let file = File::options().write(true).open(rotated)?;
        file.set_len(checkpoint.length)?;
        checkpoint.rotated += 1;
        checkpoint.length = 0;
    }
    Ok(moved)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
