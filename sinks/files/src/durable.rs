//! Files that are replaced atomically and durably.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use crate::access::{copy_access, folder_of, private};

/// Replaces the file at `path` with the content that `write` writes, atomically and durably. The
/// users that can read the file `like` can read the new one.
pub fn replace_with(
    path: &Path,
    like: &File,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> io::Result<()> {
    let partial = PathBuf::from(format!("{}.partial", path.display()));
    let file = private(&partial)
        .create(true)
        .truncate(true)
        .open(&partial)?;
    copy_access(like, &file, &partial)?;
    let mut file = BufWriter::new(file);
    write(&mut file)?;
    file.into_inner()?.sync_all()?;
    std::fs::rename(&partial, path)?;
    sync_directory(path)
}

/// Makes a rename in the directory of `path` durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(folder_of(path))?.sync_all()
}

/// Adds the path to an error of the system, which does not name it.
pub fn error_at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
