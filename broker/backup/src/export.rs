//! Sends the data of a running node.
//!
//! `store at one moment ─► **export** ─► stream`. This node's copies of the shards are read at one
//! moment, while the node goes on. Other nodes read the shards that it lacks, at the same moment.
//! The meta group is read after them: fences and regions reach it first, so no shard refers to
//! anything that is missing there.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_auth::{read_users, users_to_text};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_core::shards::StateSource;
use meridian_node::node::Node;
use meridian_raft::{Storage, StoreMoment};
use meridian_shard::{META_GROUP, fences_revision, label_of, log};
use tokio::sync::mpsc;

use crate::days::{KnownDays, send_groups};
use crate::entry_id::last_entries;
use crate::export_sources::ExportSources;
use crate::frames::FrameSender;
use crate::progress::{Progress, ShardSourceError, StoredProgress, contents, in_use};
use crate::records::{ancestry, identity, last_s};
use crate::remote_export::{RemoteExport, RemoteParts};
use crate::stream::{BackupGaps, BackupOrigin, FileContent, Note, Summary};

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
        "the data of region {region} are moving to another shard: try again in a moment; \
         `meridian region list` shows the state"
    )]
    Moving { region: String },
    #[error("this node lacks entries of some shards: try again, or ask another node with --api")]
    Behind,
    #[error("another node cannot send the shards that this node does not store ({0}): try again")]
    Remote(#[from] ShardSourceError),
}

impl OperationError for ExportError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Moving { .. } => OperationErrorKind::Conflict,
            Self::NoStore | Self::Behind | Self::Remote(_) => OperationErrorKind::Unavailable,
        }
    }
}

/// Lets this node read its shards for the backups of nodes that do not store them.
pub fn answer_other_nodes(node: &Node) {
    if let Some(storage) = node.cluster.groups.backend.storage() {
        node.shards.questions.register(Progress(storage.clone()));
        node.shards
            .questions
            .register(StoredProgress(storage.clone()));
        node.shards.questions.register(RemoteExport {
            storage: storage.clone(),
            vitals: Arc::downgrade(&node.cluster.vitals),
            open: Default::default(),
        });
    }
}

/// Begins to send the data of the cluster. The frames are those of `super::stream`. Without
/// `known`, the receiver is of an earlier release, which can store neither days nor gaps.
pub async fn export(
    node: &Arc<Node>,
    paths: AuthPaths,
    known: Option<KnownDays>,
) -> Result<mpsc::Receiver<Bytes>, ExportError> {
    let storage = node.cluster.groups.backend.storage().cloned();
    let storage = storage.ok_or(ExportError::NoStore)?;
    // Before any node fixes its moment, because the moments must be close to each other. After a
    // failure, the moment of this node fails with the same error.
    let written = storage.clone();
    let _failed = runtime::blocking(move || StoreMoment::prepare(&written)).await;
    // Before the check, so that the end notices each move that begins after it.
    let (groups, closing) = (group_names(node), closing_shards(node));
    if let Some(region) = moving_region(node) {
        return Err(ExportError::Moving { region });
    }
    let begun_ms = node.cluster.tracking.dispatch.clocks.now_ms();
    let begin = || begin_parts(node, &storage, known.as_ref());
    let (own, remote, gaps) = match begin().await {
        // A shard that has just lost its majority seems to have a leader for a moment.
        Err(_) => begin().await?,
        Ok(begun) => begun,
    };
    let (frames, ready) = FrameSender::channel(&node.cluster.vitals);
    let export = Export {
        node: Arc::clone(node),
        paths,
        storage,
        groups,
        closing,
        own,
        known,
        gaps,
        remote,
        frames,
        begun_ms,
    };
    tokio::task::spawn_blocking(move || export.run());
    Ok(ready)
}

/// Chooses the replicas, and lets the other nodes begin. Also returns the shards of this node.
async fn begin_parts(
    node: &Node,
    storage: &Storage,
    known: Option<&KnownDays>,
) -> Result<(Vec<String>, RemoteParts, BackupGaps), ExportError> {
    let sources = ExportSources::choose(node, storage).await;
    let sources = sources.filter(|sources| known.is_some() || sources.are_whole());
    let sources = sources.filter(|_| node.shards.are_open());
    let ExportSources { shards, gaps, .. } = sources.ok_or(ExportError::Behind)?;
    let remote = RemoteParts::begin(&node.shards, shards.others, known, &gaps).await?;
    Ok((shards.own, remote, gaps))
}

/// The meta group and all shards, also those without a replica here.
fn group_names(node: &Node) -> Vec<String> {
    let shards = node.shards.iter().map(|shard| shard.name.clone());
    shards.chain([META_GROUP.to_owned()]).collect()
}

/// A region whose data are moving between shards, if there is one. The steps after that may wait
/// for an absent node or a consumer without a limit, and a restored cluster continues them.
fn moving_region(node: &Node) -> Option<String> {
    let changing = {
        let meta = node.cluster.meta.lock();
        let changing = (meta.regions()).filter(|region| !region.settled || region.removing);
        Vec::from_iter(changing.map(|region| (region.clone(), meta.shards_after(region))))
    };
    let has_taken_back = |name: &String, region: &String| {
        let shard = node.shards.named(name);
        shard.is_some_and(|shard| shard.outline().taken_back().contains(region))
    };
    let has_moved = |(region, after): &&(log::Region, Vec<String>)| {
        let Some(shard) = node.shards.named(&region.name) else {
            return false;
        };
        match region.removing {
            // An empty shard in the place of a missing one would not be closed.
            true => !shard.is_down() && after.iter().all(|name| has_taken_back(name, &shard.name)),
            false => shard.outline().is_open(),
        }
    };
    let (moving, _) = changing.iter().find(|region| !has_moved(region))?;
    Some(label_of(moving).to_owned())
}

/// The shards that are being removed.
fn closing_shards(node: &Node) -> Vec<String> {
    let meta = node.cluster.meta.lock();
    let closing = meta.regions().filter(|region| region.removing);
    closing.map(|region| region.name.clone()).collect()
}

/// Sends one backup. Blocks on the disk, and on the receiver.
struct Export {
    node: Arc<Node>,
    paths: AuthPaths,
    storage: Storage,
    /// The meta group and all shards, at the beginning.
    groups: Vec<String>,
    /// The shards that were being removed then.
    closing: Vec<String>,
    /// The shards that this node reads itself.
    own: Vec<String>,
    known: Option<KnownDays>,
    gaps: BackupGaps,
    remote: RemoteParts,
    frames: FrameSender,
    /// See [`Summary::begun_ms`].
    begun_ms: i64,
}

impl Export {
    fn run(&self) {
        let last = self.send_all().unwrap_or_else(|error| {
            tracing::warn!(%error, "Could not complete a backup");
            Note::Failed(error.to_string())
        });
        self.frames.end(&last);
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
        self.frames.send(Note::Begin(origin).to_frame())?;
        if !self.gaps.is_empty() {
            self.frames.send(Note::Gaps(self.gaps.clone()).to_frame())?;
        }
        let known = self.known.as_ref();
        let send =
            |groups: &[String]| send_groups(&self.storage, groups, known, &self.frames, || ());
        let mut entries = send(&self.own)?;
        let leaderless = Vec::from_iter(self.gaps.leaderless.iter().cloned());
        let used = in_use(&node.shards, &self.own, &leaderless);
        let own = contents(&node.shards, &used).map_err(io::Error::other)?;
        let (mut devices, mut fences) = (own.devices, own.fences_revision);
        for part in self.remote.send(&self.frames)? {
            devices += part.devices;
            fences = fences.max(part.fences_revision);
            entries.extend(part.last_entries);
        }
        self.wait_for_fences(fences)?;
        entries.extend(send(&[META_GROUP.to_owned()])?);
        let mut expected = (self.groups.iter()).filter(|group| !self.gaps.missing.contains(*group));
        if let Some(empty) = expected.find(|group| !entries.contains_key(*group)) {
            return Err(io::Error::other(format!(
                "the replica of {empty} has moved to another node meanwhile: try again"
            )));
        }
        let is_same = group_names(node) == self.groups && closing_shards(node) == self.closing;
        if !is_same || moving_region(node).is_some() {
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

    /// Waits until the store has the `newest` fences of the shards in the meta group, too.
    fn wait_for_fences(&self, newest: u64) -> io::Result<()> {
        let begun = runtime::now();
        while fences_revision(&StateSource(&self.storage.reader(META_GROUP))) < newest {
            if runtime::since(begun) > CATCH_UP_TIMEOUT {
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
        let mut file = self.frames.begin(content)?;
        file.write_all(text.as_bytes())?;
        file.flush()
    }
}
