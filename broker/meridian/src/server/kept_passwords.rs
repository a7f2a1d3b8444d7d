//! Carries the verified passwords into the process that replaces this one at a promotion.
//!
//! After the loss of a site, all clients come to the promoted node, and no other node is left to
//! ask. The entries wait in a file that exists only in memory, has no path, and stays open over
//! `exec`.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use meridian_node::node::Node;
use rustix::fs::{MemfdFlags, memfd_create};

const NAME: &str = "meridian-passwords";

/// Returns the file, which must stay open until the process is replaced. A failure only costs
/// hashes, so it does not stop a promotion.
pub(crate) fn keep(node: &Node) -> Option<File> {
    let write = || -> io::Result<File> {
        let mut file = File::from(memfd_create(NAME, MemfdFlags::empty())?);
        file.write_all(&node.cluster.passwords.export())?;
        Ok(file)
    };
    let warn = |error: &io::Error| {
        tracing::warn!(%error, "Could not keep the verified passwords; they are hashed again");
    };
    write().inspect_err(warn).ok()
}

/// Gives `node` the entries that the process before this one has kept, if there are any.
pub(super) fn restore(node: &Node) {
    if let Err(error) = import(node) {
        tracing::warn!(%error, "Could not read the kept passwords; they are hashed again");
    }
}

fn import(node: &Node) -> io::Result<()> {
    let descriptors = match std::fs::read_dir("/proc/self/fd") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        descriptors => descriptors?,
    };
    let link = format!("/memfd:{NAME} (deleted)");
    for descriptor in descriptors {
        let path = descriptor?.path();
        if !path.read_link().is_ok_and(|to| to == Path::new(&link)) {
            continue;
        }
        let mut file = File::options().read(true).write(true).open(path)?;
        let mut entries = Vec::new();
        file.read_to_end(&mut entries)?;
        // Only unsafe code could close the inherited descriptor, so the file is emptied.
        file.set_len(0)?;
        let broker = Arc::clone(&node.broker);
        let hash_of = move |user: &str| broker.auth.has_hash(user);
        let imported = node.cluster.passwords.import(entries.into(), &hash_of);
        imported.map_err(io::Error::other)?;
    }
    Ok(())
}
