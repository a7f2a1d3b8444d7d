//! All backups of one folder.
//!
//! `NAME/manifest.json` is a backup, and `chunks/NAME/…` are the data that it has added. Later
//! backups refer to these, so they stay when the backup is deleted. `log/` has the copy of the log,
//! and `history/` the tracks of old days.

use std::fmt;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use meridian_raft::{ExportCheck, long_work};
use meridian_sinks::SinkError;
use meridian_sinks::objects::{BucketOptions, Folder, StoredObject};

use crate::cipher::Cipher;
use crate::manifest::{self, Chunk, Manifest, StoredFile};
use crate::stream::FileContent;

/// The folder of all chunks.
pub const CHUNKS: &str = "chunks";
/// The folder of the copies of the logs of all clusters.
pub(crate) const LOG: &str = "log";
/// The folder of the archive of the history.
pub(crate) const HISTORY: &str = "history";
/// Chunks that are read at the same time.
const READ_AHEAD: usize = 4;
/// How long a request to a bucket is repeated while the server fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// The same for the first request of a command, so that a wrong address is reported soon.
const FIRST_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two attempts.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Where backups are kept.
#[derive(Debug, Clone)]
pub enum ArchiveLocation {
    /// A folder of this machine.
    Disk(PathBuf),
    /// A folder in S3-compatible object storage.
    Bucket(Box<BucketOptions>),
}

impl fmt::Display for ArchiveLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ArchiveLocation::Disk(path) => path.display().fmt(f),
            ArchiveLocation::Bucket(options) => f.write_str(&options.place()),
        }
    }
}

/// See the module.
pub struct Archive {
    pub(crate) folder: Folder,
    pub(crate) cipher: Cipher,
    retry_timeout: Duration,
    /// See [`Archive::bytes_read`].
    bytes_read: AtomicU64,
    /// See [`Archive::log_bytes_read`].
    pub(crate) log_bytes_read: AtomicU64,
}

/// Why a file of a backup could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A chunk is missing or has changed.
    #[error("{0}")]
    Damaged(String),
    /// The storage or the output fails.
    #[error("{0}")]
    Failed(String),
}

/// The result of a request to delete an object.
#[derive(Debug)]
pub(crate) enum Deletion {
    Done,
    /// The server keeps the object, as a bucket with Object Lock does for a while. With its words.
    Refused(String),
}

/// The complete backups, by their names.
#[derive(Default)]
pub struct Listed {
    pub backups: Vec<(String, Manifest)>,
    /// The damage of the other ones, with their places.
    pub unreadable: Vec<String>,
}

impl Archive {
    /// Opens the folder of the backups, which must exist.
    ///
    /// # Errors
    /// There is no such folder, or a secret cannot be read.
    pub fn open(place: &ArchiveLocation, cipher: Cipher) -> Result<Self, String> {
        let (folder, retry_timeout) = match place {
            ArchiveLocation::Disk(path) if !path.is_dir() => {
                let path = path.display();
                return Err(format!(
                    "there is no folder {path}: create or mount it, or correct its name"
                ));
            }
            // A disk does not repair itself.
            ArchiveLocation::Disk(path) => (Folder::on_disk(path), Duration::ZERO),
            ArchiveLocation::Bucket(options) => (Folder::in_bucket(options), RETRY_TIMEOUT),
        };
        Ok(Archive {
            folder: folder.map_err(|error| error.to_string())?,
            cipher,
            retry_timeout,
            bytes_read: AtomicU64::new(0),
            log_bytes_read: AtomicU64::new(0),
        })
    }

    /// The same archive for a caller that repeats failed requests itself.
    pub(crate) fn without_retries(self) -> Self {
        Archive {
            retry_timeout: Duration::ZERO,
            ..self
        }
    }

    /// Whether the key of this archive, or the lack of one, is that of a backup.
    pub fn can_read(&self, manifest: &Manifest) -> bool {
        manifest.key.as_deref() == self.cipher.key_id()
    }

    /// Whether a folder of this machine is a single backup, and not a folder of backups.
    pub fn is_backup(folder: &Path) -> bool {
        folder.join(manifest::NAME).exists()
    }

    /// The folder, for messages.
    pub fn place(&self) -> &str {
        self.folder.place()
    }

    /// Writes a small object, which proves that the folder can be written, and deletes it if the
    /// server permits that.
    ///
    /// # Errors
    /// In the words of the server.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        self.repeat_first(|| self.folder.write_probe()).await?;
        let deleted = self.remove(|| self.folder.delete_probe()).await;
        deleted.map(drop)
    }

    /// Reads all manifests.
    ///
    /// # Errors
    /// The folder cannot be listed.
    pub async fn list(&self) -> Result<Listed, String> {
        let names = self.repeat_first(|| self.folder.folders()).await?;
        let mut listed = Listed::default();
        for name in names {
            if [CHUNKS, LOG, HISTORY].contains(&name.as_str()) {
                continue;
            }
            match self.manifest(&name).await? {
                Some(Ok(manifest)) => listed.backups.push((name, manifest)),
                Some(Err(damage)) => listed.unreadable.push(damage),
                // Another folder.
                None => {}
            }
        }
        Ok(listed)
    }

    /// Reads the manifest of the backup `name`; `None` if there is none. The inner error is damage.
    async fn manifest(&self, name: &str) -> Result<Option<Result<Manifest, String>>, String> {
        let backup = &self.folder.within(name);
        let read = || async move {
            let mut text = Vec::new();
            let is_there = backup.read(manifest::NAME, &mut text).await;
            is_there.map(|is_there| is_there.then_some(text))
        };
        let Some(text) = self.repeat_first(read).await? else {
            return Ok(None);
        };
        let named = |damage| format!("{}/{} {damage}", backup.place(), manifest::NAME);
        Ok(Some(Manifest::parse(&text, &self.cipher).map_err(named)))
    }

    /// Finds a backup that can be read with the key of this archive, by default the newest one.
    ///
    /// # Errors
    /// There is none, or it needs another key.
    pub async fn find(&self, name: Option<&str>) -> Result<(String, Manifest), String> {
        let found = match name {
            Some(name) => {
                let manifest = self.manifest(name).await?.transpose()?;
                manifest.map(|manifest| (name.to_owned(), manifest))
            }
            None => {
                let Listed {
                    backups,
                    unreadable,
                } = self.list().await?;
                // It may be the newest one.
                if !unreadable.is_empty() {
                    let damaged = unreadable.join("\n");
                    return Err(format!("{damaged}\nName another backup to use that one."));
                }
                newest(&backups).cloned()
            }
        };
        let Some((name, manifest)) = found else {
            return Err(self.without_backup(name).await);
        };
        if self.can_read(&manifest) {
            return Ok((name, manifest));
        }
        let mistake = match (manifest.key.is_some(), self.cipher.key_id()) {
            (true, Some(_)) => "is encrypted with another key than that of --key-file",
            (true, None) => "is encrypted: name the file of its key with --key-file",
            (false, _) => {
                "is not encrypted: if you trust its origin, omit the key (--key-file, or backup.key_file in --config)"
            }
        };
        Err(format!("{}/{name} {mistake}", self.place()))
    }

    /// The reason why [`Archive::find`] finds nothing.
    async fn without_backup(&self, name: Option<&str>) -> String {
        let place = self.place();
        if let Some(name) = name {
            return format!(
                "{place} has no complete backup {name}: `meridian backup list` names the complete ones"
            );
        }
        match self.folder.has(manifest::NAME).await {
            Ok(true) => {
                format!("{place} is a single backup: name the folder above it, and then the backup")
            }
            Ok(false) => format!(
                "{place} has no complete backup: correct the folder, or create one with `meridian backup create`"
            ),
            Err(error) => error.to_string(),
        }
    }

    /// Completes the backup `name`.
    pub(crate) async fn complete(&self, name: &str, manifest: &Manifest) -> Result<(), String> {
        let backup = self.folder.within(name);
        let text = manifest.to_bytes(&self.cipher)?;
        self.put(&backup, manifest::NAME, text).await
    }

    /// Whether there is a complete backup `name`. Repeats the request for a while if the server
    /// fails: a new backup, which may have taken hours, depends on the answer.
    pub(crate) async fn has(&self, name: &str) -> Result<bool, String> {
        let backup = self.folder.within(name);
        self.repeat(|| backup.has(manifest::NAME)).await
    }

    /// Deletes the backup `name`, but not its chunks.
    pub(crate) async fn delete(&self, name: &str) -> Result<Deletion, String> {
        let backup = self.folder.within(name);
        self.remove(|| backup.delete(manifest::NAME)).await
    }

    /// All stored chunks, also those that belong to no backup. Their names begin with that of the
    /// backup that has added them.
    pub(crate) async fn stored_chunks(&self) -> Result<Vec<StoredObject>, String> {
        let chunks = self.folder.within(CHUNKS);
        self.repeat(|| chunks.objects()).await
    }

    /// Deletes a stored chunk.
    pub(crate) async fn delete_chunk(&self, chunk: &StoredObject) -> Result<Deletion, String> {
        let (of, name) = chunk.name.split_once('/').unwrap_or(("", &chunk.name));
        let mut folder = self.folder.within(CHUNKS);
        if !of.is_empty() {
            folder = folder.within(of);
        }
        self.remove(|| folder.delete(name)).await
    }

    /// Deletes the remains of killed processes that are older than `before_s`, epoch seconds.
    pub(crate) async fn delete_unfinished(&self, before_s: i64) -> Result<(), String> {
        for name in [CHUNKS, LOG, HISTORY] {
            let deleted = self.folder.within(name).delete_unfinished(before_s).await;
            deleted.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Writes an object.
    pub(crate) async fn put(
        &self,
        folder: &Folder,
        name: &str,
        content: Bytes,
    ) -> Result<(), String> {
        self.repeat(|| folder.put(name, content.clone())).await
    }

    /// Sends a request that deletes an object.
    pub(crate) async fn remove<F>(&self, request: impl Fn() -> F) -> Result<Deletion, String>
    where
        F: Future<Output = Result<(), SinkError>>,
    {
        match repeat(self.retry_timeout, request).await {
            Ok(()) => Ok(Deletion::Done),
            Err(SinkError::Blocked(refusal)) => Ok(Deletion::Refused(refusal)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends a request, and repeats it for a while if the server fails.
    pub(crate) async fn repeat<T, F>(&self, request: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, SinkError>>,
    {
        let answer = repeat(self.retry_timeout, request).await;
        answer.map_err(|error| error.to_string())
    }

    /// The same for a request that may be the first one of a command.
    async fn repeat_first<T, F>(&self, request: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, SinkError>>,
    {
        let answer = repeat(self.retry_timeout.min(FIRST_RETRY_TIMEOUT), request).await;
        answer.map_err(|error| error.to_string())
    }

    /// Stores a chunk.
    pub(crate) async fn store(
        self: Arc<Self>,
        chunk: Chunk,
        content: Vec<u8>,
    ) -> Result<(), String> {
        let archive = Arc::clone(&self);
        let sealed = tokio::task::spawn_blocking(move || archive.cipher.seal(content)).await;
        let sealed = Bytes::from(sealed.map_err(|error| error.to_string())??);
        let folder = self.folder.within(CHUNKS).within(&chunk.of);
        self.put(&folder, &chunk.name, sealed).await
    }

    /// Reads a chunk, and checks that it has not changed.
    async fn read(&self, chunk: &Chunk) -> Result<Vec<u8>, CopyError> {
        let folder = self.folder.within(CHUNKS).within(&chunk.of);
        let place = format!("{}/{}", folder.place(), chunk.name);
        let stored = self.repeat(|| folder.get(&chunk.name)).await;
        let damaged = |how: &str| CopyError::Damaged(format!("{place} is {how}"));
        let stored = stored.map_err(CopyError::Failed)?;
        let stored = stored.ok_or_else(|| damaged("missing"))?;
        // A node serves clients meanwhile.
        let content = long_work(stored.len(), || {
            let content = self.cipher.open(stored.into());
            content.filter(|content| self.cipher.name(content) == chunk.name)
        });
        let content = content.ok_or_else(|| damaged("damaged: its checksum is wrong"))?;
        self.bytes_read.fetch_add(chunk.bytes, Ordering::Relaxed);
        Ok(content)
    }

    /// Bytes of files that were read from this archive until now.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Bytes of the copy of the log that were read until now.
    pub fn log_bytes_read(&self) -> u64 {
        self.log_bytes_read.load(Ordering::Relaxed)
    }

    /// The chunks of a file, in their order.
    fn contents(&self, file: &StoredFile) -> impl Stream<Item = Result<Vec<u8>, CopyError>> {
        let reads: Vec<_> = file.chunks.iter().map(|chunk| self.read(chunk)).collect();
        stream::iter(reads).buffered(READ_AHEAD)
    }

    /// Copies a file of a backup to `out`.
    ///
    /// # Errors
    /// A chunk is missing or damaged, or `out` fails.
    pub async fn copy(
        &self,
        file: &StoredFile,
        out: &mut (dyn Write + Send),
    ) -> Result<(), CopyError> {
        let mut contents = std::pin::pin!(self.contents(file));
        while let Some(content) = contents.next().await {
            let written = out.write_all(&content?);
            written.map_err(|error| CopyError::Failed(error.to_string()))?;
        }
        Ok(())
    }

    /// Reads all files of a backup. Returns what is damaged.
    pub async fn verify(&self, manifest: &Manifest) -> Vec<String> {
        let mut damaged = Vec::new();
        for file in &manifest.files {
            damaged.extend(self.verify_file(file).await);
        }
        damaged
    }

    /// Reads one file of a backup. Returns what is damaged.
    pub(crate) async fn verify_file(&self, file: &StoredFile) -> Vec<String> {
        let mut damaged = Vec::new();
        let mut check = ExportCheck::default();
        let mut contents = std::pin::pin!(self.contents(file));
        while let Some(content) = contents.next().await {
            match content {
                Ok(content) => check.add(&content),
                Err(error) => {
                    damaged.push(format!("{error} (a part of {})", file.content));
                    // Each further chunk would take as long to fail.
                    if matches!(error, CopyError::Failed(_)) {
                        break;
                    }
                }
            }
        }
        if damaged.is_empty() && matches!(file.content, FileContent::Group(_)) && !check.is_whole()
        {
            damaged.push(format!("the parts of {} do not fit together", file.content));
        }
        damaged
    }
}

/// Sends a request until it succeeds, needs an operator, or has failed for `retry_timeout`. A
/// request that stalls may take longer than that, so the time counts from the first failure.
async fn repeat<T, F>(retry_timeout: Duration, request: impl Fn() -> F) -> Result<T, SinkError>
where
    F: Future<Output = Result<T, SinkError>>,
{
    let mut failed_at = None;
    loop {
        match request().await {
            Err(SinkError::Retry(error))
                if failed_at.get_or_insert_with(Instant::now).elapsed() < retry_timeout =>
            {
                tracing::debug!(error, "The storage of the backups fails; trying again");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            answer => return answer,
        }
    }
}

/// The newest backup. The name does not tell the time: an administrator may have renamed it.
pub(crate) fn newest(backups: &[(String, Manifest)]) -> Option<&(String, Manifest)> {
    let backups = backups.iter();
    backups.max_by(|(_, one), (_, other)| one.taken_at.cmp(&other.taken_at))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn a_new_backup_waits_while_the_storage_fails_for_a_moment() {
        let folder = tempfile::tempdir().unwrap();
        let place = ArchiveLocation::Disk(folder.path().to_owned());
        let mut archive = Archive::open(&place, Cipher::new(None).unwrap()).unwrap();
        archive.retry_timeout = RETRY_TIMEOUT;
        let backup = folder.path().join("one");
        std::fs::create_dir(&backup).unwrap();
        // A link to itself exists, and cannot be opened.
        let file = backup.join(manifest::NAME);
        symlink(&file, &file).unwrap();
        let repair = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            std::fs::remove_file(&file).unwrap();
        };
        let (is_there, ()) = tokio::join!(archive.has("one"), repair);
        assert_eq!(is_there, Ok(false));
    }
}
