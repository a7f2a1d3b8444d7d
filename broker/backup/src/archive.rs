//! All backups of one folder.
//!
//! `NAME/manifest.json` is a backup, and `chunks/NAME/…` are the data that it has added. Later
//! backups refer to these, so they stay when the backup is deleted. `log/` has the copy of the log,
//! and `history/` the tracks of old days.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use meridian_base::runtime;
use meridian_raft::{ExportCheck, ExportRows, Restoration, background_work, in_place, long_work};
use meridian_shard::META_GROUP;
use meridian_sinks::SinkError;
use meridian_sinks::objects::{BucketOptions, Folder, StoredObject};
use meridian_thread_safe::ThreadSafe;
use tokio::runtime::Handle;

use crate::archive_error::{ArchiveDamage, ArchiveError, BackupChoiceError, CopyError};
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

/// Gets the key and the value of a row.
type VisitBackupRow<'a> = &'a mut (dyn FnMut(&[u8], &[u8]) + Send);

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
#[derive(ThreadSafe)]
pub struct Archive {
    pub(crate) folder: Folder,
    pub(crate) cipher: Cipher,
    retry_timeout: Duration,
    /// See [`Archive::bytes_read`].
    bytes_read: AtomicU64,
    /// See [`Archive::log_bytes_read`].
    pub(crate) log_bytes_read: AtomicU64,
}

/// The result of a request to delete an object.
#[derive(Debug)]
pub(crate) enum Deletion {
    Done,
    /// The server keeps the object, as a bucket with Object Lock does for a while. With its words.
    Refused(String),
}

/// Why the chunks of a file are read.
#[derive(Debug, Clone, Copy)]
enum ReadReason {
    /// Clients may be waiting for the data.
    Restoration,
    /// The work gives way to clients.
    Verification,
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
    pub fn open(place: &ArchiveLocation, cipher: Cipher) -> Result<Self, ArchiveError> {
        let (folder, retry_timeout) = match place {
            ArchiveLocation::Disk(path) if !path.is_dir() => {
                return Err(ArchiveError::NoFolder { path: path.clone() });
            }
            // A disk does not repair itself.
            ArchiveLocation::Disk(path) => (Folder::on_disk(path), Duration::ZERO),
            ArchiveLocation::Bucket(options) => (Folder::in_bucket(options), RETRY_TIMEOUT),
        };
        Ok(Archive {
            folder: folder?,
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
    pub(crate) async fn probe(&self) -> Result<(), ArchiveError> {
        self.repeat_first(|| self.folder.write_probe()).await?;
        let deleted = self.remove(|| self.folder.delete_probe()).await;
        deleted.map(drop)
    }

    /// Reads all manifests.
    ///
    /// # Errors
    /// The folder cannot be listed.
    pub async fn list(&self) -> Result<Listed, ArchiveError> {
        let names = self.repeat_first(|| self.folder.folders()).await?;
        let mut listed = Listed::default();
        for name in names {
            if [CHUNKS, LOG, HISTORY].contains(&name.as_str()) {
                continue;
            }
            match self.manifest(&name).await? {
                Some(Ok(manifest)) => listed.backups.push((name, manifest)),
                Some(Err(damage)) => listed.unreadable.push(damage.to_string()),
                // Another folder.
                None => {}
            }
        }
        Ok(listed)
    }

    /// Reads the manifest of the backup `name`; `None` if there is none. The inner error is damage.
    async fn manifest(
        &self,
        name: &str,
    ) -> Result<Option<Result<Manifest, ArchiveDamage>>, ArchiveError> {
        let backup = &self.folder.within(name);
        let read = || async move {
            let mut text = Vec::new();
            let is_there = backup.read(manifest::NAME, &mut text).await;
            is_there.map(|is_there| is_there.then_some(text))
        };
        let Some(text) = self.repeat_first(read).await? else {
            return Ok(None);
        };
        let named = |source| ArchiveDamage::Manifest {
            place: backup.place().to_owned(),
            source,
        };
        let parsed = long_work(text.len(), || Manifest::parse(&text, &self.cipher));
        Ok(Some(parsed.map_err(named)))
    }

    /// Finds a backup that can be read with the key of this archive, by default the newest one.
    ///
    /// # Errors
    /// There is none, or it needs another key.
    pub async fn find(&self, name: Option<&str>) -> Result<(String, Manifest), BackupChoiceError> {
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
                if !unreadable.is_empty() {
                    return Err(BackupChoiceError::NewestUnknown { unreadable });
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
        let place = self.place().to_owned();
        Err(match (manifest.key.is_some(), self.cipher.key_id()) {
            (true, Some(_)) => BackupChoiceError::OtherKey { place, name },
            (true, None) => BackupChoiceError::NeedsKey { place, name },
            (false, _) => BackupChoiceError::NotEncrypted { place, name },
        })
    }

    /// The reason why [`Archive::find`] finds nothing.
    async fn without_backup(&self, name: Option<&str>) -> BackupChoiceError {
        let place = self.place().to_owned();
        if let Some(name) = name.map(str::to_owned) {
            return BackupChoiceError::UnknownName { place, name };
        }
        match self.folder.has(manifest::NAME).await {
            Ok(true) => BackupChoiceError::SingleBackup { place },
            Ok(false) => BackupChoiceError::Empty { place },
            Err(error) => ArchiveError::Storage(error).into(),
        }
    }

    /// Completes the backup `name`.
    pub(crate) async fn complete(
        &self,
        name: &str,
        manifest: &Manifest,
    ) -> Result<(), ArchiveError> {
        let backup = self.folder.within(name);
        let text = in_place(|| manifest.to_bytes(&self.cipher)).map_err(ArchiveError::Encoding)?;
        self.put(&backup, manifest::NAME, text).await
    }

    /// Whether there is a complete backup `name`. Repeats the request for a while if the server
    /// fails: a new backup, which may have taken hours, depends on the answer.
    pub(crate) async fn has(&self, name: &str) -> Result<bool, ArchiveError> {
        let backup = self.folder.within(name);
        self.repeat(|| backup.has(manifest::NAME)).await
    }

    /// Deletes the backup `name`, but not its chunks.
    pub(crate) async fn delete(&self, name: &str) -> Result<Deletion, ArchiveError> {
        let backup = self.folder.within(name);
        self.remove(|| backup.delete(manifest::NAME)).await
    }

    /// All stored chunks, also those that belong to no backup. Their names begin with that of the
    /// backup that has added them.
    pub(crate) async fn stored_chunks(&self) -> Result<Vec<StoredObject>, ArchiveError> {
        let chunks = self.folder.within(CHUNKS);
        self.repeat(|| chunks.objects()).await
    }

    /// Deletes a stored chunk.
    pub(crate) async fn delete_chunk(
        &self,
        chunk: &StoredObject,
    ) -> Result<Deletion, ArchiveError> {
        let (of, name) = chunk.name.split_once('/').unwrap_or(("", &chunk.name));
        let mut folder = self.folder.within(CHUNKS);
        if !of.is_empty() {
            folder = folder.within(of);
        }
        self.remove(|| folder.delete(name)).await
    }

    /// Deletes the remains of killed processes that are older than `before_s`, epoch seconds.
    pub(crate) async fn delete_unfinished(&self, before_s: i64) -> Result<(), ArchiveError> {
        for name in [CHUNKS, LOG, HISTORY] {
            self.folder.within(name).delete_unfinished(before_s).await?;
        }
        Ok(())
    }

    /// Writes an object.
    pub(crate) async fn put(
        &self,
        folder: &Folder,
        name: &str,
        content: Bytes,
    ) -> Result<(), ArchiveError> {
        self.repeat(|| folder.put(name, content.clone())).await
    }

    /// Sends a request that deletes an object.
    pub(crate) async fn remove<F>(&self, request: impl Fn() -> F) -> Result<Deletion, ArchiveError>
    where
        F: Future<Output = Result<(), SinkError>>,
    {
        match repeat(self.retry_timeout, request).await {
            Ok(()) => Ok(Deletion::Done),
            Err(SinkError::Blocked(refusal)) => Ok(Deletion::Refused(refusal)),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a request, and repeats it for a while if the server fails.
    pub(crate) async fn repeat<T, F>(&self, request: impl Fn() -> F) -> Result<T, ArchiveError>
    where
        F: Future<Output = Result<T, SinkError>>,
    {
        Ok(repeat(self.retry_timeout, request).await?)
    }

    /// The same for a request that may be the first one of a command.
    async fn repeat_first<T, F>(&self, request: impl Fn() -> F) -> Result<T, ArchiveError>
    where
        F: Future<Output = Result<T, SinkError>>,
    {
        Ok(repeat(self.retry_timeout.min(FIRST_RETRY_TIMEOUT), request).await?)
    }

    /// Stores a chunk.
    pub(crate) async fn store(
        self: Arc<Self>,
        chunk: Chunk,
        content: Vec<u8>,
    ) -> Result<(), ArchiveError> {
        let archive = Arc::clone(&self);
        let seal = move || background_work(content.len(), || archive.cipher.seal(content));
        let sealed = tokio::task::spawn_blocking(seal).await;
        let sealed = Bytes::from(sealed??);
        let folder = self.folder.within(CHUNKS).within(&chunk.of);
        self.put(&folder, &chunk.name, sealed).await
    }

    /// Reads a chunk, and checks that it has not changed.
    async fn read(&self, chunk: &Chunk, reason: ReadReason) -> Result<Vec<u8>, CopyError> {
        let folder = self.folder.within(CHUNKS).within(&chunk.of);
        let place = format!("{}/{}", folder.place(), chunk.name);
        let Some(stored) = self.repeat(|| folder.get(&chunk.name)).await? else {
            return Err(ArchiveDamage::Missing { place }.into());
        };
        let bytes = stored.len();
        let open = || {
            let content = self.cipher.open(stored.into());
            content.filter(|content| self.cipher.name(content) == chunk.name)
        };
        // A node serves clients meanwhile.
        let content = match reason {
            ReadReason::Restoration => long_work(bytes, open),
            ReadReason::Verification => background_work(bytes, open),
        };
        let content = content.ok_or(ArchiveDamage::Chunk { place })?;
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
    fn contents(
        &self,
        file: &StoredFile,
        reason: ReadReason,
    ) -> impl Stream<Item = Result<Vec<u8>, CopyError>> {
        let chunks = file.chunks.iter();
        let reads: Vec<_> = chunks.map(|chunk| self.read(chunk, reason)).collect();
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
        let mut contents = std::pin::pin!(self.contents(file, ReadReason::Restoration));
        while let Some(content) = contents.next().await {
            out.write_all(&content?).map_err(CopyError::Output)?;
        }
        Ok(())
    }

    /// Adds a state or a day of a backup to `restoration`. A state comes before its days. Blocks,
    /// so it must not be called from async code.
    ///
    /// # Errors
    /// A chunk is missing or damaged, or the data directory fails.
    pub fn restore_file(
        &self,
        runtime: &Handle,
        file: &StoredFile,
        restoration: &Restoration,
    ) -> Result<(), CopyError> {
        let Some(group) = file.content.group() else {
            return Ok(());
        };
        let path = restoration.path().join("restored-file");
        let failed = |error: io::Error| {
            let message = format!("{} in {}: {error}", file.content, path.display());
            CopyError::Output(io::Error::new(error.kind(), message))
        };
        runtime.block_on(self.copy(file, &mut File::create(&path).map_err(failed)?))?;
        let added = match file.content {
            FileContent::Day(_) => restoration.add_section(group, &path),
            _ => restoration.add(group, &path),
        };
        added
            .and_then(|()| std::fs::remove_file(&path))
            .map_err(failed)
    }

    /// Reads all files of a backup. Returns what is damaged.
    pub async fn verify(&self, manifest: &Manifest) -> Vec<String> {
        let mut damaged = Vec::new();
        for file in &manifest.files {
            damaged.extend(self.verify_file(file, None).await);
        }
        damaged
    }

    /// The same, and visits the key and the value of each row of the shards.
    pub async fn verify_rows(&self, manifest: &Manifest, visit: VisitBackupRow<'_>) -> Vec<String> {
        let mut damaged = Vec::new();
        for file in &manifest.files {
            damaged.extend(match file.content.group() {
                Some(META_GROUP) | None => self.verify_file(file, None).await,
                Some(_) => self.verify_file(file, Some(&mut *visit)).await,
            });
        }
        damaged
    }

    /// Reads one file of a backup. Returns what is damaged.
    pub(crate) async fn verify_file(
        &self,
        file: &StoredFile,
        mut visit: Option<VisitBackupRow<'_>>,
    ) -> Vec<String> {
        let mut damaged = Vec::new();
        let (mut check, mut rows) = (ExportCheck::default(), ExportRows::default());
        let mut contents = std::pin::pin!(self.contents(file, ReadReason::Verification));
        while let Some(content) = contents.next().await {
            match content {
                Ok(content) => {
                    check.add(&content);
                    if let Some(visit) = visit.as_mut().filter(|_| damaged.is_empty())
                        && let Err(error) = rows.add(&content, *visit)
                    {
                        damaged.push(format!("{} cannot be decoded: {error}", file.content));
                    }
                }
                Err(error) => {
                    damaged.push(format!("{error} (a part of {})", file.content));
                    // Each further chunk would take as long to fail.
                    if matches!(error, CopyError::Archive(_)) {
                        break;
                    }
                }
            }
        }
        if damaged.is_empty() && file.content.group().is_some() && !check.is_whole() {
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
                if runtime::since(*failed_at.get_or_insert_with(runtime::now)) < retry_timeout =>
            {
                tracing::debug!(error, "The storage of the backups fails; trying again");
                runtime::sleep(RETRY_DELAY).await;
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
            runtime::sleep(Duration::from_millis(200)).await;
            std::fs::remove_file(&file).unwrap();
        };
        let (is_there, ()) = tokio::join!(archive.has("one"), repair);
        assert!(!is_there.unwrap());
    }
}
