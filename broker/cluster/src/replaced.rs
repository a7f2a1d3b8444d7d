//! A node whose cluster was replaced. It opens no group, no sink and no listener for clients.
//!
//! `successor in the store ─► **replaced** ─► /readyz, other nodes`. Its data may hold messages
//! that the successor lacks, so they stay until an operator deletes them. A node that stood by has
//! acknowledged nothing: it moves its data aside, and joins the successor.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_base::startup::{StartError, Startup};
use meridian_base::{runtime, small_file};
use meridian_core::call::call_address;
use meridian_proto::NodeId;
use meridian_raft::{Storage, Successor, Transport};

use super::node_status::NodeStatus;
use super::requests::StatusCall;
use super::{Calls, ClusterOptions};

/// The beginning of the name of a folder with data that were moved aside.
const ASIDE: &str = "replaced-";
/// Interval between two rounds in which the seeds are told, and asked for the successor.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
const NEXT_STEP: &str = "stop this node, empty its data directory, and start it: it joins the new cluster. Messages \
                         that only the old cluster has acknowledged are lost then";

/// The file that exists while a node stands by.
pub(super) fn standby_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("stands-by")
}

/// The file that exists until all data are moved aside. It has the name of their folder.
fn aside_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("move-aside")
}

/// See the module.
pub struct Replaced<'a> {
    pub node: NodeId,
    pub storage: &'a Storage,
    pub data_dir: &'a Path,
    pub transport: &'a Transport,
    pub options: &'a ClusterOptions,
    pub startup: &'a Startup,
    pub calls: &'a Calls,
}

impl Replaced<'_> {
    /// Reports the state of the node. Returns when the node is to start again, as a new one.
    pub async fn wait(&self) -> Result<(), StartError> {
        let own = self.storage.cluster_id()?.map(|id| id.to_string());
        let own = own.unwrap_or_default();
        loop {
            let successor = self.storage.successor()?.and_then(Successor::id);
            let successor = successor.map(|id| id.to_string());
            if successor.is_some() && standby_marker(self.data_dir).exists() {
                let folder = format!("{ASIDE}{own}");
                return Ok(small_file::write(&aside_marker(self.data_dir), &folder)?);
            }
            let status = NodeStatus::Replaced {
                id: self.node,
                cluster_id: own.clone(),
                replaced_by: successor.clone(),
            };
            self.calls.answer_only_with(status);
            let by = match successor {
                Some(id) => format!("the cluster {id}"),
                None => "the second region, with the consent of the witness".to_owned(),
            };
            let reason = format!("the cluster {own} of this node was replaced by {by}");
            self.startup.wait(reason, NEXT_STEP, false);
            // The handshake is all that counts.
            let seeds = self.options.others();
            let asked =
                seeds.map(|seed| call_address(self.transport, seed, StatusCall, ASK_INTERVAL));
            join_all(asked).await;
            runtime::sleep(ASK_INTERVAL).await;
        }
    }
}

/// Moves the data of a replaced node into a folder of its data directory, if that was begun. The
/// store must be closed.
pub fn move_data_aside(data_dir: &Path) -> io::Result<()> {
    let marker = aside_marker(data_dir);
    let Some(name) = small_file::read(&marker)? else {
        return Ok(());
    };
    let aside = data_dir.join(name);
    let moved = || {
        std::fs::create_dir_all(&aside)?;
        for entry in std::fs::read_dir(data_dir)? {
            let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
            if path != marker && name != "lost+found" && !is_aside(&path) {
                std::fs::rename(&path, aside.join(name))?;
            }
        }
        File::open(&aside)?.sync_all()?;
        File::open(data_dir)?.sync_all()
    };
    moved().map_err(|error| small_file::named(&aside, &error))?;
    let folder = aside.display();
    tracing::warn!(%folder, "Moved the data of the replaced cluster aside, to join its successor");
    small_file::remove(&marker)
}

fn is_aside(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(ASIDE))
}

/// The folders with data that were moved aside.
pub(super) fn folders_aside(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(data_dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<PathBuf>>>()?;
    paths.retain(|path| is_aside(path));
    Ok(paths)
}
