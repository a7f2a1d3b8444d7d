//! Notices that the data directory of an open store was deleted, moved or replaced.
//!
//! `stat ─► **lost directory** ─► space ─► broker`. The store goes on with the files that it has
//! open, and no write fails, but the next start finds none of them. Its data can still be read, and
//! so be backed up. For that the store must create and delete no file from then on: a new file
//! would fail and end the process, or damage the directory that is now in its place.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::database::directory_lock;

/// The files by which a data directory is recognised.
#[derive(Debug)]
pub(crate) struct OpenDirectory {
    /// The store keeps this file open, so no other file can get its number.
    lock: PathBuf,
    /// Device and inode of `lock`.
    lock_id: (u64, u64),
    /// RocksDB replaces this file in one step, and cannot open the store without it.
    current: PathBuf,
}

impl OpenDirectory {
    /// Remembers the directory of a store that has just been opened.
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let lock = path.join(directory_lock::NAME);
        Ok(OpenDirectory {
            lock_id: file_id(&lock)?,
            lock,
            current: path.join("CURRENT"),
        })
    }

    /// Whether the path certainly leads to the store no longer. Other errors of the system may
    /// pass, and a write that they affect fails by itself.
    pub(crate) fn is_lost(&self) -> bool {
        match file_id(&self.current).and_then(|_| file_id(&self.lock)) {
            Ok(id) => id != self.lock_id,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(path).map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_lost_when_it_is_emptied_moved_or_replaced_by_a_copy() {
        fn fill(path: &Path) {
            std::fs::create_dir(path).unwrap();
            for name in [directory_lock::NAME, "CURRENT"] {
                std::fs::write(path.join(name), "").unwrap();
            }
        }
        let changes: [fn(&Path); 4] = [
            |path| std::fs::remove_dir_all(path).unwrap(),
            |path| std::fs::remove_file(path.join("CURRENT")).unwrap(),
            |path| std::fs::rename(path, path.with_extension("old")).unwrap(),
            |path| {
                std::fs::rename(path, path.with_extension("old")).unwrap();
                fill(path);
            },
        ];
        for (at, change) in changes.into_iter().enumerate() {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("data");
            fill(&path);
            let directory = OpenDirectory::of(&path).unwrap();
            std::fs::write(path.join("next"), "").unwrap();
            std::fs::rename(path.join("next"), path.join("CURRENT")).unwrap();
            assert!(!directory.is_lost(), "RocksDB has begun another manifest");
            change(&path);
            assert!(directory.is_lost(), "change {at}");
        }
    }
}
