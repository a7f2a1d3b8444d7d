//! Writes, reads and deletes the chunks of the archive. They are compressed, and named and
//! encrypted like those of a backup.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use meridian_base::runtime::{self, try_join_all};
use meridian_proto::NodeId;
use meridian_shard::history::ChunkSource;
use meridian_shard::log;
use meridian_sinks::SinkError;
use meridian_sinks::objects::{Folder, StoredObject};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::runtime::Handle;

use crate::archive::{Archive, Deletion, HISTORY};
use crate::archive_error::{ArchiveDamage, ArchiveError};
use crate::schedule_state::ScheduleOptions;

/// Size of the chunks that stay in memory, besides the last one. A question reads the same chunk
/// many times.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// How long a question waits for one chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// After the storage has failed, questions fail at once for this time.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Objects that are deleted at the same time.
const DELETIONS_MAX: usize = 8;

impl Archive {
    /// The folder of a path of the archive, and its last part. That is empty for a folder.
    fn history_place<'a>(&self, path: &'a str) -> (Folder, &'a str) {
        within(self.folder.within(HISTORY), path)
    }

    /// Stores a chunk in the folder `upload`, and returns its name.
    pub(super) async fn store_history(
        self: Arc<Self>,
        upload: &str,
        chunk: log::ArchiveChunk,
    ) -> Result<String, ArchiveError> {
        let archive = Arc::clone(&self);
        let pack = move || {
            let content = chunk.encode_to_vec();
            let mut packed = DeflateEncoder::new(Vec::new(), Compression::fast());
            let packed = packed.write_all(&content).and_then(|()| packed.finish());
            let sealed = (archive.cipher).seal(packed.map_err(ArchiveError::Compression)?)?;
            Ok::<_, ArchiveError>((archive.cipher.name(&content), sealed))
        };
        let (name, sealed) = tokio::task::spawn_blocking(pack).await??;
        let (folder, _) = self.history_place(upload);
        self.put(&folder, &name, sealed.into()).await?;
        Ok(name)
    }

    /// The folder and the name of the mark of a node. The name depends on the key.
    fn node_mark(&self, node: NodeId) -> (Folder, String) {
        let name = self.cipher.name(format!("node {node}").as_bytes());
        (self.folder.within(HISTORY), format!("node-{node}-{name}"))
    }

    /// Leaves a sign that a node uses this folder with this key.
    pub(super) async fn mark_node(&self, node: NodeId) -> Result<(), ArchiveError> {
        let (folder, name) = self.node_mark(node);
        self.put(&folder, &name, "meridian".into()).await
    }

    pub(super) async fn has_node_mark(&self, node: NodeId) -> Result<bool, ArchiveError> {
        let (folder, name) = self.node_mark(node);
        self.repeat(|| folder.has(&name)).await
    }

    /// Whether a node has ever used this folder with another key. Lists all objects.
    pub(super) async fn has_mark_of_other_key(&self) -> Result<bool, ArchiveError> {
        let is_other = |name: &str| {
            let (node, _) = name.strip_prefix("node-")?.split_once('-')?;
            Some(!name.contains('/') && self.node_mark(NodeId(node.parse().ok()?)).1 != name)
        };
        let objects = self.history_objects().await?;
        Ok(objects.iter().any(|of| is_other(&of.name) == Some(true)))
    }

    /// All chunks and marks.
    pub(super) async fn history_objects(&self) -> Result<Vec<StoredObject>, ArchiveError> {
        let folder = self.folder.within(HISTORY);
        self.repeat(|| folder.objects()).await
    }

    /// Reads a chunk with one attempt. The inner error is damage.
    pub(super) async fn read_history(
        &self,
        path: &str,
    ) -> Result<Result<log::ArchiveChunk, ArchiveDamage>, SinkError> {
        let (folder, name) = self.history_place(path);
        let (place, mut stored) = (format!("{}/{name}", folder.place()), Vec::new());
        if !folder.read(name, &mut stored).await? {
            return Ok(Err(ArchiveDamage::Missing { place }));
        }
        let chunk = self.unpack_history(name, stored);
        Ok(chunk.ok_or(ArchiveDamage::HistoryChunk { place }))
    }

    /// `None` if the stored bytes are not those of the chunk `name`.
    fn unpack_history(&self, name: &str, stored: Vec<u8>) -> Option<log::ArchiveChunk> {
        let (packed, mut content) = (self.cipher.open(stored)?, Vec::new());
        let mut unpacked = DeflateDecoder::new(&packed[..]);
        unpacked.read_to_end(&mut content).ok()?;
        let content = (self.cipher.name(&content) == name).then_some(content)?;
        log::ArchiveChunk::decode(bytes::Bytes::from(content)).ok()
    }

    /// Deletes an object, or all objects of a folder. Returns false if the server keeps one, as a
    /// bucket with Object Lock does for a while.
    pub(super) async fn delete_history(&self, path: &str) -> Result<bool, ArchiveError> {
        let (folder, name) = self.history_place(path);
        let names = match name {
            "" => {
                let objects = self.repeat(|| folder.objects()).await?;
                objects.into_iter().map(|object| object.name).collect()
            }
            name => vec![name.to_owned()],
        };
        for some in names.chunks(DELETIONS_MAX) {
            let mut deletions = Vec::new();
            for path in some {
                let (folder, name) = within(folder.clone(), path);
                deletions.push(async move { self.remove(|| folder.delete(name)).await });
            }
            let results = try_join_all(deletions).await?;
            if !results
                .iter()
                .all(|result| matches!(result, Deletion::Done))
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn within(folder: Folder, path: &str) -> (Folder, &str) {
    let mut parts = path.split('/');
    let name = parts.next_back().unwrap_or_default();
    (parts.fold(folder, |folder, part| folder.within(part)), name)
}

/// Why a chunk cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum HistoryChunkError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Damaged(#[from] ArchiveDamage),
    #[error(transparent)]
    Outage(#[from] StorageOutage),
}

/// A failed request. All reads return it for [`RETRY_DELAY`].
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum StorageOutage {
    #[error(transparent)]
    Failed(Arc<SinkError>),
    #[error("{place} was not read within {READ_TIMEOUT:?}")]
    TimedOut { place: String },
}

/// Reads chunks for threads that may block.
pub(crate) struct ChunkReader {
    options: ScheduleOptions,
    runtime: Handle,
    /// Oldest first, each with its path and its size.
    cache: Mutex<VecDeque<(String, usize, Arc<log::ArchiveChunk>)>>,
    failed: Mutex<Option<(Instant, StorageOutage)>>,
}

impl ChunkReader {
    pub(crate) fn new(options: ScheduleOptions) -> Self {
        ChunkReader {
            options,
            runtime: Handle::current(),
            cache: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    /// Reads a chunk from the storage, also if it is in memory.
    pub(super) fn read(&self, path: &str) -> Result<log::ArchiveChunk, HistoryChunkError> {
        let failed = self.failed.lock().clone();
        if let Some((_, error)) = failed.filter(|(at, _)| runtime::since(*at) < RETRY_DELAY) {
            return Err(error.into());
        }
        let archive = self.options.open()?;
        let request = async {
            match runtime::timeout(READ_TIMEOUT, archive.read_history(path)).await {
                Ok(read) => read.map_err(|error| StorageOutage::Failed(Arc::new(error))),
                Err(_) => Err(StorageOutage::TimedOut {
                    place: format!("{}/{HISTORY}/{path}", archive.place()),
                }),
            }
        };
        let chunk = self.runtime.block_on(request).inspect_err(|error| {
            *self.failed.lock() = Some((runtime::now(), error.clone()));
        })?;
        Ok(chunk?)
    }
}

impl ChunkSource for ChunkReader {
    fn chunk(&self, path: &str) -> Result<Arc<log::ArchiveChunk>, String> {
        if let Some((_, _, chunk)) = self.cache.lock().iter().rfind(|(known, ..)| known == path) {
            return Ok(Arc::clone(chunk));
        }
        let chunk = Arc::new(self.read(path).map_err(|error| error.to_string())?);
        let mut cache = self.cache.lock();
        while cache.iter().map(|(_, bytes, _)| bytes).sum::<usize>() > CACHE_BYTES_MAX {
            cache.pop_front();
        }
        cache.push_back((path.to_owned(), chunk.encoded_len(), Arc::clone(&chunk)));
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ArchiveLocation;

    fn chunk(text: &str) -> log::ArchiveChunk {
        let row = log::HistoryRow {
            key: text.repeat(100).into(),
            ..Default::default()
        };
        log::ArchiveChunk { rows: vec![row] }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn chunks_are_read_until_they_or_their_folder_are_deleted_and_damage_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let options = ScheduleOptions {
            place: ArchiveLocation::Disk(folder.path().to_owned()),
            every: Duration::ZERO,
            keep: Duration::ZERO,
            key_file: None,
            log_every: None,
            archive_after: None,
        };
        let archive = Arc::new(options.open().unwrap());
        let mut paths = Vec::new();
        for upload in [
            "hel#2/1-1/1-1/",
            "hel#2/1-1/2-1/",
            "hel#2/1-10/1-1/",
            "tku/1-1/1-1/",
        ] {
            let stored = Arc::clone(&archive).store_history(upload, chunk(upload));
            paths.push(format!("{upload}{}", stored.await.unwrap()));
        }
        let reader = ChunkReader::new(options);
        let read = |at: usize| tokio::task::block_in_place(|| reader.read(&paths[at]));
        assert_eq!(read(1).unwrap(), chunk("hel#2/1-1/2-1/"));
        let listed = archive.history_objects().await.unwrap();
        assert!(listed.iter().all(|object| paths.contains(&object.name)));
        archive.mark_node(NodeId(1)).await.unwrap();
        assert!(!archive.has_mark_of_other_key().await.unwrap());
        std::fs::write(folder.path().join("history/node-1-0a"), "meridian").unwrap();
        assert!(archive.has_mark_of_other_key().await.unwrap());

        for _ in 0..2 {
            assert!(archive.delete_history("hel#2/1-1/").await.unwrap());
        }
        assert_eq!([0, 1, 2].map(|at| read(at).is_ok()), [false, false, true]);
        assert!(archive.delete_history(&paths[2]).await.unwrap());
        assert!(read(2).unwrap_err().to_string().ends_with("is missing"));

        let file = folder.path().join(HISTORY).join(&paths[3]);
        let mut other = DeflateEncoder::new(Vec::new(), Compression::fast());
        other.write_all(&chunk("other").encode_to_vec()).unwrap();
        std::fs::write(file, other.finish().unwrap()).unwrap();
        assert!(read(3).unwrap_err().to_string().contains("is damaged"));
    }
}
