//! Changes that other programs make to the open file: rotation by logrotate, compression, removal.
//!
//! Such a program copies or moves the file at some moment, and then takes it away. Events that were
//! written in between can be missing in its copy. They are written again, unless the copy is found
//! and complete.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::sink::Cursors;

/// Longest time that another program needs to copy the file and to take it away.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two stored cursors.
const CURSOR_INTERVAL: Duration = Duration::from_secs(1);

/// Whether `path` still leads to this file.
pub(super) fn is_at(found: &Metadata, path: &Path) -> io::Result<bool> {
    match std::fs::metadata(path) {
        Ok(there) => Ok((there.dev(), there.ino()) == (found.dev(), found.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether a file beside `path` is a copy of its first `length` bytes, as it is or compressed by
/// gzip. The length of a large file identifies it well enough.
pub(super) fn has_complete_copy(path: &Path, length: u64) -> io::Result<bool> {
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for entry in std::fs::read_dir(folder.unwrap_or(Path::new(".")))? {
        let entry = entry?;
        let other = entry.file_name().to_string_lossy().into_owned();
        if other == name || !other.starts_with(&*name) {
            continue;
        }
        let found = entry.metadata()?;
        let is_copy = if other.ends_with(".gz") {
            // The trailer of a gzip file has the length, in 32 bits (RFC 1952 §2.3.1).
            uncompressed_length(&entry.path())? == length.to_le_bytes()[..4]
        } else {
            found.len() == length
        };
        if found.is_file() && is_copy {
            return Ok(true);
        }
    }
    Ok(false)
}

fn uncompressed_length(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(4)))?;
    let mut trailer = Vec::new();
    file.read_to_end(&mut trailer)?;
    Ok(trailer)
}

/// The cursors of the last minute.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// Cursors before the events that were written from a time on.
    marks: VecDeque<(SystemTime, Cursors)>,
    /// Time of the last write.
    last: Option<SystemTime>,
}

impl Recent {
    /// Records that events after the cursors `before` were written at `now`.
    pub(super) fn note(&mut self, now: SystemTime, before: Cursors) {
        let is_older = |at: &SystemTime, age| now.duration_since(*at).is_ok_and(|of| of >= age);
        self.last = Some(now);
        if (self.marks.back()).is_none_or(|(at, _)| is_older(at, CURSOR_INTERVAL)) {
            self.marks.push_back((now, before));
        }
        // The first mark may be older, so that it covers the whole time.
        while (self.marks.get(1)).is_some_and(|(at, _)| is_older(at, COPY_TIMEOUT)) {
            self.marks.pop_front();
        }
    }

    /// Returns the cursors before the events that a copy can lack, if the file was taken away when
    /// it had this status. `None` if there are no such events.
    pub(super) fn before_copy(&self, found: &Metadata) -> Option<Cursors> {
        let changed = u64::try_from(found.ctime()).unwrap_or(0);
        let copied = UNIX_EPOCH + Duration::from_secs(changed).saturating_sub(COPY_TIMEOUT);
        if self.last? < copied {
            return None;
        }
        let mark = self.marks.iter().rfind(|(at, _)| *at <= copied);
        let mark = mark.or(self.marks.front())?;
        Some(mark.1.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cursors_of_the_last_minute_are_known_and_few() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        std::fs::write(&path, "").unwrap();
        let found = std::fs::metadata(&path).unwrap();
        let changed = UNIX_EPOCH + Duration::from_secs(found.ctime().unsigned_abs());
        let mut recent = Recent::default();
        assert_eq!(recent.before_copy(&found), None);
        let cursors = |next| Cursors::from([("s".to_owned(), next)]);
        // Ten writes in each second of the last five minutes.
        for tenth in 0..3000 {
            let at = changed - Duration::from_secs(300) + Duration::from_millis(tenth * 100);
            recent.note(at, cursors(tenth));
        }
        assert_eq!(recent.before_copy(&found), Some(cursors(2400)));
        assert!(recent.marks.len() <= 62, "{}", recent.marks.len());
        let mut early = Recent::default();
        early.note(changed - 2 * COPY_TIMEOUT, cursors(7));
        assert_eq!(early.before_copy(&found), None);
        early.note(changed, cursors(8));
        assert_eq!(early.before_copy(&found), Some(cursors(7)));
    }
}
