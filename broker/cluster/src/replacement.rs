//! The clusters whose place a new one takes.
//!
//! `found, recover, restore, promote ─► **replacement** ─► store ─► handshakes`. The nodes of these
//! clusters stop serving when they meet a node of the new one.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_base::small_file;
use meridian_raft::{ClusterId, Storage};

/// For so long, the first node of a new cluster looks for nodes of the replaced ones. Their
/// addresses go to other machines in the end.
const FORMER_NODES_TIMEOUT: Duration = Duration::from_secs(30 * 86_400);

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replacement {
    /// Their identities.
    pub clusters: Vec<ClusterId>,
    /// The addresses of their nodes.
    pub addresses: BTreeSet<String>,
}

impl Replacement {
    /// Leaves the replacement in the file `marker`, for the node that begins the new cluster.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_to(&self, marker: &Path) -> io::Result<()> {
        let clusters = self.clusters.iter().map(ClusterId::to_string);
        let lines: Vec<String> = clusters.chain(self.addresses.iter().cloned()).collect();
        small_file::write(marker, &lines.join("\n"))
    }

    /// Reads the result of [`Replacement::write_to`]; `None` if there is no such file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_from(marker: &Path) -> io::Result<Option<Replacement>> {
        Ok(small_file::read(marker)?.map(|text| {
            let mut replacement = Replacement::default();
            for line in text.lines() {
                match line.parse() {
                    Ok(cluster) => replacement.clusters.push(cluster),
                    Err(_) => _ = replacement.addresses.insert(line.to_owned()),
                }
            }
            replacement
        }))
    }

    /// Records the replacement in the data of the first node of the new cluster `name`.
    ///
    /// # Errors
    /// The data directory cannot be written.
    pub fn record(&self, storage: &Storage, data_dir: &Path, name: &str) -> io::Result<()> {
        let mut lineage = storage.lineage().map_err(io::Error::other)?;
        self.clusters.iter().for_each(|id| lineage.replace(*id));
        lineage.set_asked(name);
        storage.set_lineage(&lineage).map_err(io::Error::other)?;
        self.write_to(&former_nodes_file(data_dir))
    }
}

fn former_nodes_file(data_dir: &Path) -> PathBuf {
    data_dir.join("former-nodes")
}

/// The addresses at which nodes of replaced clusters may still return.
pub(super) fn former_nodes(data_dir: &Path) -> io::Result<BTreeSet<String>> {
    let file = former_nodes_file(data_dir);
    let written = std::fs::metadata(&file).and_then(|file| file.modified());
    if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > FORMER_NODES_TIMEOUT)) {
        small_file::remove(&file)?;
    }
    let replacement = Replacement::read_from(&file)?;
    Ok(replacement.unwrap_or_default().addresses)
}
