//! The reasons why a store cannot be opened.

use std::path::PathBuf;

use meridian_proto::NodeId;

use super::{FORMAT_WITH_LOG_FILES, FORMAT_WITH_LOG_TABLES};

/// Reason why a store could not be opened. The data were not changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses the store.
    #[error(
        "{path} is in use by {}: wait until it has stopped, or give this node its own data directory",
        process_name(.process)
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The id of that process, if known.
        process: Option<u32>,
    },
    /// The data have a newer or foreign format.
    #[error(
        "{path} has data of the format {found:?}, but this release reads only {FORMAT_WITH_LOG_TABLES:?} and \
         {FORMAT_WITH_LOG_FILES:?}; the data were not changed"
    )]
    Format {
        /// The data directory.
        path: PathBuf,
        /// The format on disk.
        found: String,
    },
    /// A newer release has written to the store.
    #[error(
        "{path} has data of version {found}, but this release reads only up to version {read}: start the newer release"
    )]
    Newer {
        /// The data directory.
        path: PathBuf,
        /// The newest version of which the store may hold data.
        found: u32,
        /// The newest version that this release reads.
        read: u32,
    },
    /// The data belong to another node.
    #[error(
        "{path} has the data of node {found}, but this is node {asked}: set node.id = {found}, or give node {asked} its \
         own data directory"
    )]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// The node that the data belong to.
        found: NodeId,
        /// The node that tried to open them.
        asked: NodeId,
    },
    /// A log ends before a position that was already flushed.
    #[error(
        "{path} has lost data: its log ({logs}) ends at change {reached}, but was flushed up to {mark}. A file was \
         truncated or damaged, or the disk does not keep flushed data. If other nodes have a majority, remove this node \
         (`meridian cluster evict`), and start a new one with a new number and an empty data directory. To continue with \
         the remaining data, although acknowledged messages are missing, delete the file {watermark}"
    )]
    Lost {
        /// The data directory.
        path: PathBuf,
        /// The files that may be damaged.
        logs: String,
        /// The position up to which the log was flushed.
        mark: u64,
        /// The position at which the log ends now.
        reached: u64,
        /// The name of the file with the mark.
        watermark: &'static str,
    },
    /// A log file is damaged or missing.
    #[error(
        "{path} has lost data: {reason}. Restore that file; or, if other nodes have a majority, remove this node \
         (`meridian cluster evict`), and start a new one with a new number and an empty data directory"
    )]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// The damage, with the name of the file.
        reason: String,
    },
    /// A group's log has a gap.
    #[error(
        "{path} has lost data: {entry} is missing, because the RocksDB manifest ({manifest}) was truncated or damaged. \
         Restore that file; or, if other nodes have a majority, remove this node (`meridian cluster evict`), and start a \
         new one with a new number and an empty data directory"
    )]
    MissingEntry {
        /// The data directory.
        path: PathBuf,
        /// The missing entry and its group.
        entry: String,
        /// The manifest of RocksDB.
        manifest: String,
    },
    /// The data were found to differ from those of other nodes.
    #[error(
        "the data in {path} cannot be trusted: {reason}. Remove this node (`meridian cluster evict`), and start a new one \
         with a new number and an empty data directory"
    )]
    Diverged {
        /// The data directory.
        path: PathBuf,
        /// The difference.
        reason: String,
    },
    /// The restoration of a backup was interrupted.
    #[error(
        "{path} has an incomplete copy of a backup: repeat `meridian backup restore`, or empty the directory"
    )]
    Unfinished {
        /// The data directory.
        path: PathBuf,
    },
    /// A backup can be restored only into an empty directory.
    #[error(
        "{path} has data already: a backup is restored only into an empty data directory. If the data are no longer \
         needed, stop the node, and move them away"
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// Too little free space. Opening writes to the disk and must not fail halfway.
    #[error(
        "{path} has {free} bytes of free space, but the data need {needed}: free space on the volume, and try again"
    )]
    Full {
        /// The data directory.
        path: PathBuf,
        /// The free bytes.
        free: u64,
        /// The needed bytes.
        needed: u64,
    },
    /// RocksDB or the file system refused.
    #[error("could not open {path}: {message}")]
    Engine {
        /// The data directory.
        path: PathBuf,
        /// The error message.
        message: String,
    },
}

fn process_name(process: &Option<u32>) -> String {
    match process {
        None | Some(0) => "another process".to_owned(),
        Some(process) => format!("process {process}"),
    }
}
