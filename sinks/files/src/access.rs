//! Which users can read new files and folders of a sink.
//!
//! A default ACL of the folder decides first. Without one, a file gets the access of the file that
//! it follows or replaces, so that a log shipper can read the next file, too. A file that follows
//! no other depends on the umask that the operator has given to the broker.

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{Gid, XattrFlags, fchown, fgetxattr, fsetxattr, getxattr};
use rustix::io::Errno;

const DEFAULT_ACL: &str = "system.posix_acl_default";
const ACL: &str = "system.posix_acl_access";
/// Largest ACL that is copied, in bytes. Each user or group in it has 8.
const ACL_BYTES_MAX: usize = 4096;

/// Returns options to write to `path`. If the file is created, only its owner can read it, and the
/// users that a default ACL of the folder admits.
pub fn private(path: &Path) -> OpenOptions {
    let mut options = OpenOptions::new();
    // With such an ACL, the mode limits its rights, and the system ignores the umask.
    let mode = if has_default_acl(path) { 0o666 } else { 0o600 };
    options.write(true).mode(mode);
    options
}

/// Gives a new file at `path` the access that `umask` leaves.
pub fn apply_umask(file: &File, path: &Path, umask: u32) -> io::Result<()> {
    if has_default_acl(path) {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(0o666 & !umask))
}

/// Gives a new file at `path` the access of the file `from`.
pub fn copy_access(from: &File, file: &File, path: &Path) -> io::Result<()> {
    if has_default_acl(path) {
        return Ok(());
    }
    let model = from.metadata()?;
    let group = model.gid();
    if file.metadata()?.gid() != group
        && let Err(error) = fchown(file, None, Some(Gid::from_raw(group)))
    {
        // The broker is no member of the group.
        tracing::warn!(path = %path.display(), group, %error, "Could not give a new file the group of the former one, whose members may not be able to read it");
    }
    file.set_permissions(Permissions::from_mode(model.mode() & 0o666))?;
    let mut acl = [0; ACL_BYTES_MAX];
    match fgetxattr(from, ACL, &mut acl[..]) {
        Ok(length) => Ok(fsetxattr(file, ACL, &acl[..length], XattrFlags::empty())?),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Creates a folder and those above it, with the access that `umask` leaves.
pub fn create_folder(folder: &Path, umask: u32) -> io::Result<()> {
    let parents = folder.ancestors();
    let missing = parents.take_while(|folder| *folder != Path::new("") && !folder.exists());
    let missing: Vec<&Path> = missing.collect();
    std::fs::create_dir_all(folder)?;
    for created in missing {
        if !has_default_acl(created) {
            // It can have the group of its parent, which a special bit passes on.
            let special = std::fs::metadata(created)?.permissions().mode() & 0o7000;
            let permissions = Permissions::from_mode(special | 0o777 & !umask);
            std::fs::set_permissions(created, permissions)?;
        }
    }
    Ok(())
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Whether the folder of `path` decides which users can read new files in it.
fn has_default_acl(path: &Path) -> bool {
    let acl = getxattr(folder_of(path), DEFAULT_ACL, &mut [0; ACL_BYTES_MAX][..]);
    matches!(acl, Ok(_) | Err(Errno::RANGE))
}
