//! Checks the files of a node with the rights of the user that will run it.
//!
//! Operators check a configuration as root, and root can read everything. The user of the node is
//! the owner of its data directory, or before the first start the user of the package's service.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Review;
use crate::Config;

/// The user that the package creates.
const PACKAGE_USER: &str = "meridian";
/// The folder of the package's configuration.
const PACKAGE_FOLDER: &str = "/etc/meridian";
/// Changes of the package's service, which may give it another user or further groups.
const SERVICE_CHANGES: &str = "/etc/systemd/system/meridian.service.d";

/// Permission bits, as those for other users.
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const ENTER: u32 = 0o1;

/// A user of this machine.
#[derive(Debug, PartialEq, Eq)]
struct User {
    /// The number, if the user has no name.
    name: String,
    uid: u32,
    /// The primary group comes first.
    groups: Vec<u32>,
}

impl Review {
    pub(super) fn service_user(&mut self, config: &Config) {
        let Some(user) = User::of_node(config) else {
            return;
        };
        let is_certain = user.name == PACKAGE_USER && !Path::new(SERVICE_CHANGES).exists();
        // Any other user has read the files, or failed to, before this review.
        if rustix::process::geteuid().is_root() {
            let own = config.file.iter();
            let own = own.map(|file| (file.path.display().to_string(), file.path.clone()));
            for (key, path) in own.chain(config.paths.iter().cloned()) {
                if let Some(detail) = user.cannot_read(&path) {
                    self.add(is_certain, &key, detail);
                }
            }
        }
        if let Some(detail) = user.cannot_use_data(&config.node.data_dir) {
            self.add(is_certain, "node.data_dir", detail);
        }
    }
}

impl User {
    /// `None` if the node runs as root, or its user is not known.
    fn of_node(config: &Config) -> Option<User> {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let (users, groups) = (read("/etc/passwd"), read("/etc/group"));
        let file = config.file.as_ref();
        let file = file.and_then(|file| std::path::absolute(&file.path).ok());
        // systemd gives the data directory to this user, whichever owner it has.
        if file.is_some_and(|file| file.starts_with(PACKAGE_FOLDER))
            && let Some(user) = User::find(&users, &groups, |name, _| name == PACKAGE_USER)
        {
            return Some(user);
        }
        let data = config.node.data_dir.metadata().ok()?;
        let named = User::find(&users, &groups, |_, uid| uid == data.uid());
        let owner = named.unwrap_or_else(|| User {
            name: data.uid().to_string(),
            uid: data.uid(),
            groups: vec![data.gid()],
        });
        (owner.uid != 0).then_some(owner)
    }

    /// Finds a user in the texts of passwd(5) and group(5).
    fn find(users: &str, groups: &str, is_wanted: impl Fn(&str, u32) -> bool) -> Option<User> {
        let mut user = users.lines().find_map(|line| {
            let [name, _, uid, gid, ..] = line.split(':').collect::<Vec<_>>()[..] else {
                return None;
            };
            let (uid, gid) = (uid.parse().ok()?, gid.parse().ok()?);
            is_wanted(name, uid).then(|| User {
                name: name.to_owned(),
                uid,
                groups: vec![gid],
            })
        })?;
        for line in groups.lines() {
            if let [_, _, gid, members] = line.split(':').collect::<Vec<_>>()[..]
                && members.split(',').any(|member| member == user.name)
            {
                user.groups.extend(gid.parse::<u32>());
            }
        }
        Some(user)
    }

    /// Whether the user certainly lacks one of the permissions `wanted` for `path`.
    fn is_denied(&self, path: &Path, wanted: u32) -> bool {
        let allowed = |found: Metadata| match found.uid() == self.uid {
            true => found.mode() >> 6,
            false if self.groups.contains(&found.gid()) => found.mode() >> 3,
            false => found.mode(),
        };
        let allowed = path.metadata().map(allowed);
        // An access control list may allow more than the mode shows.
        let has_list = || rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]);
        allowed.is_ok_and(|allowed| allowed & wanted != wanted) && has_list().is_err()
    }

    /// The reason why the user cannot read the file `path`, with the command that helps.
    fn cannot_read(&self, path: &Path) -> Option<String> {
        let target = path.canonicalize().ok().filter(|target| target.is_file())?;
        let (name, group) = (&self.name, self.groups.first()?);
        let mut folders = target.ancestors().skip(1);
        if let Some(folder) = folders.find(|folder| self.is_denied(folder, ENTER)) {
            return Some(format!(
                "the node runs as user {name}, which cannot enter {} to read {}: move the file, or open the folder",
                folder.display(),
                path.display()
            ));
        }
        let file = target.display();
        self.is_denied(&target, READ).then(|| {
            format!(
                "the node runs as user {name}, which cannot read {file}: `chgrp {group} {file} && chmod 640 {file}`"
            )
        })
    }

    /// The same for the files in the data directory. Those of root come from commands under `sudo`.
    fn cannot_use_data(&self, data_dir: &Path) -> Option<String> {
        // systemd corrects the owner of all files, if that of the directory is wrong.
        data_dir
            .metadata()
            .ok()
            .filter(|data| data.uid() == self.uid)?;
        let files = data_dir.read_dir().ok()?.flatten().map(|file| file.path());
        let mut files = files.filter(|file| file.is_file());
        let file = files.find(|file| self.is_denied(file, READ | WRITE))?;
        Some(format!(
            "the node runs as user {name}, which cannot write {}: `chown -R {name} {}`",
            file.display(),
            data_dir.display(),
            name = self.name
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_the_primary_group_and_those_that_list_it() {
        let users = "root:x:0:0::/root:/bin/sh\nbroken\nmeridian:x:998:997::/:/sbin/nologin\n";
        let groups = "meridian:x:997:\nssl-cert:x:110:postgres,meridian\nadm:x:4:meridian2\n";
        let expected = User {
            name: "meridian".to_owned(),
            uid: 998,
            groups: vec![997, 110],
        };
        let found = User::find(users, groups, |_, uid| uid == 998);
        assert_eq!(found, Some(expected));
        assert_eq!(User::find(users, groups, |name, _| name == "broken"), None);
    }
}
