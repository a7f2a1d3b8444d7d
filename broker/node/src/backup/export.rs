//! Sends the data of a running node.
//!
//! `store at one moment ─► **export** ─► stream`. This node's copies of all shards are read at one
//! moment, while the node goes on. The meta group is read after them: fences and regions reach it
//! first, so no shard refers to anything that is missing there.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_auth::{read_users, users_to_text};
use meridian_core::shards::StateSource;
use meridian_raft::Storage;
use meridian_shard::{META_GROUP, fences_revision, label_of};
use tokio::sync::mpsc;

use super::entry_id::last_entries;
use super::records::{ancestry, identity, last_s};
use super::stream::{BackupOrigin, DATA_BYTES_MAX, FileContent, Note, Summary, data_frame};
use crate::node::Node;

/// Number of frames that wait for the receiver.
const WAITING_MAX: usize = 4;
/// How long the meta group may take to catch up with the shards.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The files that no backup contains.
const LEFT_OUT: &str = "the configuration file, certificates, keys, tokens and other secrets, and the files of sinks \
                        (dead letters, events that are not uploaded yet)";

/// The files of users and access rules that the node uses.
#[derive(Debug, Clone)]
pub struct AuthPaths {
    pub users: Option<PathBuf>,
    pub acl: Option<PathBuf>,
}

/// Why a backup cannot begin now.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("this node has no store")]
    NoStore,
    #[error(
        "the shard of region {region} is being added, split or removed: try again when `meridian region list` shows it \
         as settled"
    )]
    Moving { region: String },
    #[error("this node lacks entries of some shards: try again, or ask another node with --api")]
    Behind,
}

/// Begins to send the data of the cluster. The frames are those of `super::stream`.
pub async fn export(
    node: &Arc<Node>,
    paths: AuthPaths,
) -> Result<mpsc::Receiver<Bytes>, ExportError> {
    let storage = node.cluster.groups.backend.storage().cloned();
    let storage = storage.ok_or(ExportError::NoStore)?;
    if let Some(region) = moving_region(node) {
        return Err(ExportError::Moving { region });
    }
    let begun_ms = node.cluster.tracking.dispatch.clocks.now_ms();
    if !node.broker.tracking.catch_up_all().await {
        return Err(ExportError::Behind);
    }
    let (frames, ready) = mpsc::channel(WAITING_MAX);
    let export = Export {
        node: Arc::clone(node),
        paths,
        storage,
        frames,
        begun_ms,
    };
    tokio::task::spawn_blocking(move || export.run());
    Ok(ready)
}

/// The highest revision of the fences in the shards of a node.
pub(super) fn newest_fences(node: &Node) -> u64 {
    let shards = node.shards.iter();
    let revisions = shards.map(|shard| shard.state.lock().fences().revision);
    revisions.max().unwrap_or_default()
}

/// A region whose data are moving between shards, if there is one.
fn moving_region(node: &Node) -> Option<String> {
    let meta = node.cluster.meta.lock();
    let mut moving = meta
        .regions()
        .filter(|region| !region.settled || region.removing);
    moving.next().map(|region| label_of(region).to_owned())
}

/// Sends one backup. Blocks on the disk, and on the receiver.
struct Export {
    node: Arc<Node>,
    paths: AuthPaths,
    storage: Storage,
    frames: mpsc::Sender<Bytes>,
    /// See [`Summary::begun_ms`].
    begun_ms: i64,
}

impl Export {
    fn run(&self) {
        let last = self.send_all().unwrap_or_else(|error| {
            tracing::warn!(%error, "Could not complete a backup");
            Note::Failed(error.to_string())
        });
        // The receiver may be gone.
        let _gone = self.frames.blocking_send(last.to_frame());
    }

    /// Sends everything but the last note, and returns that.
    fn send_all(&self) -> io::Result<Note> {
        let node = &self.node;
        let origin = BackupOrigin {
            node: node.id,
            cluster_id: identity(node),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            ancestry: ancestry(node),
            last_backup_s: last_s(node),
        };
        self.send(Note::Begin(origin).to_frame())?;
        let groups = node.cluster.groups.names();
        let (meta, shards) = groups.split_at(1);
        let begin = |group: &str| self.begin(FileContent::Group(group.to_owned()));
        let devices = node.shards.iter();
        let devices = devices.map(|shard| shard.state.lock().positions().len() as u64);
        let devices = devices.sum();
        let mut entries = meridian_raft::export(&self.storage, shards, begin)?;
        self.wait_for_fences()?;
        entries.extend(meridian_raft::export(&self.storage, meta, begin)?);
        if node.cluster.groups.names() != groups || moving_region(node).is_some() {
            return Err(io::Error::other(
                "the shard of a region was added, split or removed meanwhile: try again",
            ));
        }
        Ok(Note::End {
            left_out: self.send_files()?,
            data_version: self.storage.version_written(),
            summary: Some(Summary {
                devices,
                begun_ms: self.begun_ms,
                ended_ms: node.cluster.tracking.dispatch.clocks.now_ms(),
                last_entries: last_entries(entries),
            }),
        })
    }

    /// Waits until the store has all fences of the shards in the meta group, too.
    fn wait_for_fences(&self) -> io::Result<()> {
        let newest = newest_fences(&self.node);
        let begun = Instant::now();
        while fences_revision(&StateSource(&self.storage.reader(META_GROUP))) < newest {
            if begun.elapsed() > CATCH_UP_TIMEOUT {
                return Err(io::Error::other(
                    "this node lacks entries of the meta group: try again, or ask another node with --api",
                ));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Sends the users and the access rules. Returns what the backup does not contain.
    fn send_files(&self) -> io::Result<Vec<String>> {
        let mut left_out = vec![LEFT_OUT.to_owned()];
        let read = |path| std::fs::read_to_string(path).map_err(|error| error.to_string());
        if let Some(path) = &self.paths.users {
            // Without comments: a comment could hold a password.
            let users = read(path).and_then(|text| read_users(&text));
            match users.and_then(|users| users_to_text(&users)) {
                Ok(text) => self.send_file(FileContent::Users, &text)?,
                Err(error) => left_out.push(format!("{}: {error}", path.display())),
            }
        }
        if let Some(path) = &self.paths.acl {
            match read(path) {
                Ok(text) => self.send_file(FileContent::Rules, &text)?,
                Err(error) => left_out.push(format!("{}: {error}", path.display())),
            }
        }
        Ok(left_out)
    }

    fn send_file(&self, content: FileContent, text: &str) -> io::Result<()> {
        let mut file = self.begin(content)?;
        file.write_all(text.as_bytes())?;
        file.flush()
    }

    /// Begins a file.
    fn begin(&self, content: FileContent) -> io::Result<Data<'_>> {
        self.send(Note::File(content).to_frame())?;
        Ok(Data {
            export: self,
            waiting: Vec::new(),
        })
    }

    fn send(&self, frame: Bytes) -> io::Result<()> {
        if self.node.cluster.vitals.is_stopping() {
            return Err(io::Error::other("the node stops"));
        }
        let sent = self.frames.blocking_send(frame);
        sent.map_err(|_| io::Error::other("the receiver has closed the connection"))
    }
}

/// Sends the bytes of a file. A frame ends at each flush, so that it has a whole part of a state.
struct Data<'a> {
    export: &'a Export,
    waiting: Vec<u8>,
}

impl Write for Data<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(DATA_BYTES_MAX - self.waiting.len());
        self.waiting.extend_from_slice(&bytes[..taken]);
        if self.waiting.len() == DATA_BYTES_MAX {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.waiting.is_empty() {
            self.export.send(data_frame(&self.waiting))?;
            self.waiting.clear();
        }
        Ok(())
    }
}
