//! Files that root writes for the user of the service.
//!
//! Root can read all backups and replace the users file, so operators run these commands as root.
//! The node runs as another user, and must be able to read the result.

use std::fs::Metadata;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, openat, statat};
use rustix::io::Errno;
use rustix::path::Arg;
use rustix::process::geteuid;

use crate::cli::CommandResult;

/// The owner of `folder`, if root works for another user there.
pub(super) fn other_owner(folder: &Path) -> Option<Metadata> {
    let found = std::fs::metadata(folder).ok()?;
    (geteuid().is_root() && found.uid() != 0).then_some(found)
}

/// Gives `path` to `owner`, and so everything below it that belongs to root.
pub(super) fn give(path: &Path, owner: &Metadata) -> CommandResult {
    give_in(CWD, path, owner).map_err(|error| {
        format!(
            "{path}: could not give the files of root to user {uid}: {error}; run chown -R {uid} {path}",
            path = path.display(),
            uid = owner.uid()
        )
    })
}

/// Follows no links, and leaves files with several names alone. Otherwise the other user could get
/// any file of root by a link to it.
fn give_in<N: Arg + Copy>(folder: BorrowedFd<'_>, name: N, owner: &Metadata) -> io::Result<()> {
    let Some(found) = unless_deleted(statat(folder, name, AtFlags::SYMLINK_NOFOLLOW))? else {
        return Ok(());
    };
    let is_folder = FileType::from_raw_mode(found.st_mode).is_dir();
    if found.st_uid == 0 && (is_folder || found.st_nlink == 1) {
        let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        unless_deleted(chownat(folder, name, Some(user), Some(group), flags))?;
    }
    if !is_folder {
        return Ok(());
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Some(opened) = unless_deleted(openat(folder, name, flags, Mode::empty()))? else {
        return Ok(());
    };
    for entry in Dir::read_from(&opened)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            give_in(opened.as_fd(), entry.file_name(), owner)?;
        }
    }
    Ok(())
}

/// The node may delete an old backup at the same time.
fn unless_deleted<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::NOENT) => Ok(None),
        result => Ok(Some(result?)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, create_dir, hard_link, metadata, symlink_metadata};
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    /// Without root, all files belong to the user of the test, and must stay as they are.
    #[test]
    fn only_files_of_root_with_one_name_get_the_owner_of_the_folder() {
        let own = geteuid().as_raw();
        let (service, other) = if own == 0 { (1234, 1235) } else { (own, own) };
        let parent = tempfile::tempdir().unwrap();
        let (place, outside) = (parent.path().join("place"), parent.path().join("outside"));
        for folder in [&place, &outside, &place.join("backup")] {
            create_dir(folder).unwrap();
        }
        chown(&place, Some(service), None).unwrap();
        for file in [
            "outside/a",
            "outside/b",
            "place/backup/a",
            "place/backup/other",
        ] {
            File::create(parent.path().join(file)).unwrap();
        }
        chown(place.join("backup/other"), Some(other), None).unwrap();
        hard_link(outside.join("a"), place.join("backup/second-name")).unwrap();
        symlink(&outside, place.join("backup/link")).unwrap();

        let found = other_owner(&place).map(|found| found.uid());
        assert_eq!(found, (own == 0).then_some(service));
        give(&place, &metadata(&place).unwrap()).unwrap();
        for (path, owner) in [
            ("place/backup", service),
            ("place/backup/a", service),
            ("place/backup/link", service),
            ("place/backup/other", other),
            ("place/backup/second-name", own),
            ("outside", own),
            ("outside/a", own),
            ("outside/b", own),
        ] {
            let found = symlink_metadata(parent.path().join(path)).unwrap();
            assert_eq!(found.uid(), owner, "{path}");
        }
    }

    #[test]
    fn a_backup_that_the_node_has_deleted_is_no_error() {
        let folder = tempfile::tempdir().unwrap();
        let owner = metadata(folder.path()).unwrap();
        give(&folder.path().join("deleted"), &owner).unwrap();
    }
}
