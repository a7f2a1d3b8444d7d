//! Stores a backup while a node sends it.
//!
//! `stream ─► **chunks that the last backup lacks** ─► archive ─► manifest`. Until the manifest is
//! there, the backup does not exist, so it can be interrupted at any moment.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_raft::{ExportCheck, background_work, in_place};
use meridian_sinks::objects::StoredObject;
use tokio::task::JoinSet;

use crate::ancestry::Backup;
use crate::archive::{Archive, Listed, newest};
use crate::archive_error::ArchiveError;
use crate::days::KnownDays;
use crate::manifest::{Chunk, Manifest, StoredFile};
use crate::stream::{FileContent, Frame, Note, ShardDay};

/// Frames that may wait to be stored.
pub const FRAMES_MAX: usize = 4;
/// Chunks that are written at the same time.
const WRITES_MAX: usize = 4;
/// Longest duration of a backup.
pub(crate) const BACKUP_TIMEOUT: Duration = Duration::from_secs(86_400);
/// A backup uses the chunks that an interrupted one has written within this time, seconds. They are
/// not deleted as long as the backup can take.
const RESUMED_MAX_S: i64 = 43_200;

/// The parts of the stream, as they arrive.
pub(crate) type Frames = BoxStream<'static, Result<Frame, CreationError>>;

/// Why a backup was not completed.
#[derive(Debug, thiserror::Error)]
pub enum CreationError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The node cannot be reached, or has refused or given up the export.
    #[error("{reason}")]
    Node { reason: String },
    #[error("could not read the backup from the node: {0}")]
    Stream(#[source] io::Error),
    #[error("the node has ended the backup early: see its log")]
    EndedEarly,
    #[error("the node has sent an unexpected answer: use the `meridian` of its release")]
    Unexpected,
    #[error("{0} were damaged on their way from the node: try again")]
    Garbled(FileContent),
    #[error("there is a backup {name} already: try again")]
    Exists { name: String },
    #[error("the backup took longer than a day: is the storage too slow?")]
    TooSlow,
    #[error("the backup {base} was deleted meanwhile, and this one needs its data: try again")]
    BaseDeleted { base: String },
}

/// A backup that begins.
pub struct Creation {
    archive: Arc<Archive>,
    begun: Instant,
    taken_at: String,
    /// The complete backup whose chunks can be used.
    base: Option<String>,
    /// Stored chunks, by their names.
    known: HashMap<String, Chunk>,
    /// The days of `base` whose chunks are all stored.
    days: HashMap<ShardDay, StoredFile>,
    /// The complete backups in the folder.
    backups: Vec<Backup>,
}

/// A complete backup.
pub struct Created {
    pub name: String,
    pub manifest: Manifest,
    /// The size of the chunks that earlier backups did not have.
    pub added_bytes: u64,
    /// The size of the data that the nodes have read and sent.
    pub read_bytes: u64,
}

impl Creation {
    /// Checks that the archive can be written, and looks for data that it has already. `is_full`:
    /// store all data again, because some may be damaged. The backup is named after `now`.
    ///
    /// # Errors
    /// The archive cannot be read or written.
    pub async fn begin(
        archive: Arc<Archive>,
        is_full: bool,
        now: SystemTime,
    ) -> Result<Self, ArchiveError> {
        archive.probe().await?;
        let begun = runtime::now();
        let Listed {
            backups,
            unreadable,
        } = archive.list().await?;
        for error in unreadable {
            tracing::warn!(error, "Ignoring a damaged backup");
        }
        let mut creation = Creation {
            archive,
            begun,
            taken_at: humantime::format_rfc3339_seconds(now).to_string(),
            base: None,
            known: HashMap::new(),
            days: HashMap::new(),
            backups,
        };
        if !is_full {
            let stored = creation.archive.stored_chunks().await?;
            in_place(|| creation.find_known(&stored));
        }
        Ok(creation)
    }

    /// Finds the chunks of the newest backup, and those of interrupted ones.
    fn find_known(&mut self, stored: &[StoredObject]) {
        let backups = &self.backups;
        let cipher = &self.archive.cipher;
        let complete: HashSet<&str> = backups.iter().map(|(name, _)| name.as_str()).collect();
        let recent_s = wall_ms() / 1000 - RESUMED_MAX_S;
        for object in stored.iter().filter(|object| object.written_s > recent_s) {
            if let Some((of, name)) = object.name.split_once('/')
                && !complete.contains(of)
                && let Some(bytes) = object.bytes.checked_sub(cipher.stored_bytes(0))
            {
                let chunk = Chunk {
                    of: of.to_owned(),
                    name: name.to_owned(),
                    bytes,
                };
                self.known.insert(chunk.name.clone(), chunk);
            }
        }
        let sizes: HashMap<&str, u64> = stored
            .iter()
            .map(|object| (object.name.as_str(), object.bytes))
            .collect();
        let Some((name, manifest)) = newest(backups) else {
            return;
        };
        if manifest.key.as_deref() != cipher.key_id() {
            return;
        }
        // A chunk that is missing or cut off is stored again.
        let is_stored =
            |chunk: &Chunk| sizes.get(&*chunk.object()) == Some(&cipher.stored_bytes(chunk.bytes));
        for chunk in manifest.chunks().filter(|chunk| is_stored(chunk)) {
            self.known.insert(chunk.name.clone(), chunk.clone());
        }
        for file in &manifest.files {
            if let FileContent::Day(day) = &file.content
                && file.chunks.iter().all(is_stored)
            {
                self.days.insert(day.clone(), file.clone());
            }
        }
        self.base = Some(name.clone());
    }

    /// The days that the node need not send.
    pub fn known_days(&self) -> KnownDays {
        KnownDays::of(self.days.keys())
    }

    /// Stores what arrives.
    ///
    /// # Errors
    /// The node or the archive fails. What was stored until then is deleted together with old
    /// backups.
    pub async fn run(self, mut frames: Frames) -> Result<Created, CreationError> {
        let Frame::Note(Note::Begin(mut origin)) = next(&mut frames).await? else {
            return Err(CreationError::Unexpected);
        };
        origin.inherit(&self.backups);
        let name = format!(
            "{}-node{}",
            self.taken_at.replace(['-', ':'], ""),
            origin.node
        );
        if self.archive.has(&name).await? {
            return Err(CreationError::Exists { name });
        }
        let mut manifest = Manifest::new(self.taken_at, origin, &self.archive.cipher);
        let mut chunks = Chunks {
            archive: Arc::clone(&self.archive),
            of: name.clone(),
            known: self.known,
            days: self.days,
            writes: JoinSet::new(),
            added_bytes: 0,
            read_bytes: 0,
        };
        chunks.receive(&mut frames, &mut manifest).await?;
        while !chunks.writes.is_empty() {
            chunks.finish_write().await?;
        }
        if runtime::since(self.begun) > BACKUP_TIMEOUT {
            return Err(CreationError::TooSlow);
        }
        if let Some(base) = self.base
            && !self.archive.has(&base).await?
        {
            return Err(CreationError::BaseDeleted { base });
        }
        manifest.choose_format();
        self.archive.complete(&name, &manifest).await?;
        Ok(Created {
            name,
            manifest,
            added_bytes: chunks.added_bytes,
            read_bytes: chunks.read_bytes,
        })
    }
}

/// The chunks of the new backup.
struct Chunks {
    archive: Arc<Archive>,
    /// The name of the backup.
    of: String,
    known: HashMap<String, Chunk>,
    days: HashMap<ShardDay, StoredFile>,
    writes: JoinSet<Result<(), ArchiveError>>,
    added_bytes: u64,
    read_bytes: u64,
}

impl Chunks {
    /// Stores the files of the stream, and lists them in the manifest.
    async fn receive(
        &mut self,
        frames: &mut Frames,
        manifest: &mut Manifest,
    ) -> Result<(), CreationError> {
        let mut open: Option<(StoredFile, ExportCheck)> = None;
        loop {
            let note = match next(frames).await? {
                Frame::Data(content) => {
                    let (file, check) = open.as_mut().ok_or(CreationError::Unexpected)?;
                    check.add(&content);
                    self.read_bytes += content.len() as u64;
                    file.chunks.push(self.add(content).await?);
                    continue;
                }
                Frame::Note(Note::Failed(reason)) => return Err(CreationError::Node { reason }),
                Frame::Note(note) => note,
            };
            if let Some((file, check)) = open.take() {
                if file.content.group().is_some() && !check.is_whole() {
                    return Err(CreationError::Garbled(file.content));
                }
                manifest.files.push(file);
            }
            match note {
                Note::File(content) => {
                    let chunks = Vec::new();
                    open = Some((StoredFile { content, chunks }, ExportCheck::default()));
                }
                Note::Unchanged(day) => {
                    let file = self.days.remove(&day).ok_or(CreationError::Unexpected)?;
                    manifest.files.push(file);
                }
                Note::Lacking(day) => manifest.gaps.days.push(day),
                Note::Gaps(gaps) => manifest.gaps = gaps,
                Note::End {
                    data_version,
                    left_out,
                    summary,
                } => {
                    manifest.summary = summary;
                    manifest.data_version = data_version;
                    manifest.left_out = left_out;
                    return Ok(());
                }
                Note::Begin(_) | Note::Failed(_) => return Err(CreationError::Unexpected),
            }
        }
    }

    /// Begins to store a chunk, unless an earlier backup has it.
    async fn add(&mut self, content: Vec<u8>) -> Result<Chunk, ArchiveError> {
        let archive = Arc::clone(&self.archive);
        // Takes milliseconds, which clients of a node would notice.
        let named = tokio::task::spawn_blocking(move || {
            let name = background_work(content.len(), || archive.cipher.name(&content));
            (name, content)
        });
        let (name, content) = named.await?;
        if let Some(known) = self.known.get(&name) {
            return Ok(known.clone());
        }
        let chunk = Chunk {
            of: self.of.clone(),
            name,
            bytes: content.len() as u64,
        };
        while self.writes.len() >= WRITES_MAX {
            self.finish_write().await?;
        }
        self.added_bytes += chunk.bytes;
        let archive = Arc::clone(&self.archive);
        self.writes.spawn(archive.store(chunk.clone(), content));
        self.known.insert(chunk.name.clone(), chunk.clone());
        Ok(chunk)
    }

    /// Waits until one write has ended.
    async fn finish_write(&mut self) -> Result<(), ArchiveError> {
        match self.writes.join_next().await {
            Some(written) => written?,
            None => Ok(()),
        }
    }
}

async fn next(frames: &mut Frames) -> Result<Frame, CreationError> {
    frames.next().await.ok_or(CreationError::EndedEarly)?
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures::stream;
    use meridian_proto::NodeId;

    use super::*;
    use crate::ArchiveLocation;
    use crate::cipher::Cipher;
    use crate::retention::{RetentionRules, prune};
    use crate::stream::BackupOrigin;

    const DAY: Duration = Duration::from_secs(86_400);
    const MONTH: RetentionRules<'_> = RetentionRules {
        keep: Duration::from_secs(30 * 86_400),
        cluster: None,
    };

    fn open(folder: &Path, key_file: Option<&Path>) -> Arc<Archive> {
        let place = ArchiveLocation::Disk(folder.to_owned());
        let cipher = Cipher::new(key_file).ok().unwrap();
        Arc::new(Archive::open(&place, cipher).ok().unwrap())
    }

    /// The stream of a node with these parts of its file of users.
    fn sent(parts: &[&str]) -> Vec<Result<Frame, CreationError>> {
        let origin = BackupOrigin {
            node: NodeId(1),
            cluster_id: String::new(),
            release: "0.1.0".to_owned(),
            ancestry: Default::default(),
            last_backup_s: None,
        };
        let begin = [Note::Begin(origin), Note::File(FileContent::Users)].map(Frame::Note);
        let data = parts.iter().map(|part| Frame::Data((*part).into()));
        let end = Frame::Note(Note::End {
            data_version: 3,
            left_out: Vec::new(),
            summary: None,
        });
        begin.into_iter().chain(data).chain([end]).map(Ok).collect()
    }

    /// Makes a backup with data of `days` ago.
    async fn create(archive: &Arc<Archive>, days: u32, parts: &[&str], is_full: bool) -> Created {
        let taken_at = SystemTime::now() - days * DAY;
        let creation = Creation::begin(Arc::clone(archive), is_full, taken_at).await;
        creation
            .unwrap()
            .run(stream::iter(sent(parts)).boxed())
            .await
            .unwrap()
    }

    async fn content(archive: &Archive, backup: &Created) -> String {
        let mut content = Vec::new();
        let file = &backup.manifest.files[0];
        archive.copy(file, &mut content).await.unwrap();
        String::from_utf8(content).unwrap()
    }

    #[tokio::test]
    async fn a_backup_adds_only_new_data_and_outlives_the_ones_that_it_shares_data_with() {
        let folder = tempfile::tempdir().unwrap();
        let archive = open(folder.path(), None);
        let first = create(&archive, 90, &["ann,", "bob,"], false).await;
        let second = create(&archive, 60, &["ann,", "carl,"], false).await;
        assert_eq!((first.added_bytes, second.added_bytes), (8, 5));
        let third = create(&archive, 50, &["ann,", "carl,", "d"], false).await;
        assert_eq!(third.added_bytes, 1);
        let newest = archive.find(None).await.unwrap();
        assert_eq!(newest.0, third.name);
        let single = open(&folder.path().join(&third.name), None);
        let mistaken = single.find(None).await.unwrap_err().to_string();
        assert!(mistaken.contains("name the folder above it"), "{mistaken}");

        // The chunks were written today.
        let today = prune(&archive, SystemTime::now(), MONTH).await.unwrap();
        assert_eq!((today.backups.len(), today.bytes), (2, 0));
        let later = SystemTime::now() + 3 * DAY;
        let later = prune(&archive, later, MONTH).await.unwrap();
        assert_eq!((later.backups.len(), later.bytes), (0, 4));
        assert_eq!(archive.verify(&third.manifest).await, [] as [String; 0]);
        assert_eq!(archive.bytes_read(), third.manifest.bytes());
        assert_eq!(content(&archive, &third).await, "ann,carl,d");
    }

    #[tokio::test]
    async fn a_flipped_byte_is_found_and_named_and_a_full_backup_is_free_of_it() {
        let folder = tempfile::tempdir().unwrap();
        let archive = open(folder.path(), None);
        let first = create(&archive, 3, &["ann,", "bob,"], false).await;
        let chunks: Vec<Chunk> = first.manifest.chunks().cloned().collect();
        let file = folder.path().join("chunks").join(chunks[1].object());
        std::fs::write(&file, "bo`,").unwrap();
        let damaged = archive.verify(&first.manifest).await;
        assert!(
            damaged.len() == 1 && damaged[0].contains(&chunks[1].name),
            "{damaged:?}"
        );
        let second = create(&archive, 2, &["ann,", "bob,"], false).await;
        assert_eq!(archive.verify(&second.manifest).await.len(), 1);
        let full = create(&archive, 1, &["ann,", "bob,"], true).await;
        assert_eq!(content(&archive, &full).await, "ann,bob,");

        // The size shows this one.
        let file = folder
            .path()
            .join("chunks")
            .join(format!("{}/{}", full.name, chunks[1].name));
        std::fs::write(&file, "b").unwrap();
        let next = create(&archive, 0, &["ann,", "bob,"], false).await;
        assert_eq!(next.added_bytes, 4);
        assert_eq!(content(&archive, &next).await, "ann,bob,");
    }

    #[tokio::test]
    async fn an_interrupted_backup_does_not_count_and_is_deleted_later() {
        let folder = tempfile::tempdir().unwrap();
        let archive = open(folder.path(), None);
        let creation = Creation::begin(Arc::clone(&archive), false, SystemTime::now()).await;
        let mut frames = sent(&["ann,", "bob,"]);
        frames.pop();
        let stored = creation.unwrap().run(stream::iter(frames).boxed()).await;
        assert!(matches!(stored, Err(CreationError::EndedEarly)));
        let none = archive.find(None).await.unwrap_err().to_string();
        assert!(none.contains("has no complete backup"), "{none}");
        // A write that was killed, as the crate `object_store` names it.
        let killed = folder.path().join("chunks/killed");
        std::fs::create_dir_all(&killed).unwrap();
        std::fs::write(killed.join("0a#1"), "bo").unwrap();
        let chunks = folder.path().join("chunks");
        let later = SystemTime::now() + 3 * DAY;
        // A write may go on in its thread for a moment.
        let begun = runtime::now();
        while std::fs::read_dir(&chunks).is_ok_and(|mut left| left.next().is_some()) {
            assert!(
                runtime::since(begun) < Duration::from_secs(60),
                "remains stay"
            );
            prune(&archive, later, MONTH).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_backup_uses_what_an_interrupted_one_has_stored() {
        let folder = tempfile::tempdir().unwrap();
        let archive = open(folder.path(), None);
        let interrupted = create(&archive, 1, &["ann,", "bob,"], false).await;
        archive.delete(&interrupted.name).await.unwrap();
        let next = create(&archive, 0, &["ann,", "carl,"], false).await;
        assert_eq!(next.added_bytes, 5);
        assert_eq!(content(&archive, &next).await, "ann,carl,");
    }

    #[tokio::test]
    async fn encrypted_backups_are_read_only_with_their_key() {
        let folder = tempfile::tempdir().unwrap();
        let keys = tempfile::tempdir().unwrap();
        let [own, other] = ["0a", "0b"].map(|digits| {
            let file = keys.path().join(digits);
            std::fs::write(&file, digits.repeat(32)).unwrap();
            open(folder.path(), Some(&file))
        });
        let first = create(&own, 1, &["ann,", "bob,"], false).await;
        let second = create(&own, 0, &["ann,", "bob,"], false).await;
        assert_eq!((first.added_bytes, second.added_bytes), (8, 0));
        assert_eq!(content(&own, &second).await, "ann,bob,");
        let plain = open(folder.path(), None);
        for (archive, expected) in [(&other, "another key"), (&plain, "--key-file")] {
            let reason = archive.find(None).await.unwrap_err().to_string();
            assert!(reason.contains(expected), "{reason}");
            assert!(!archive.verify(&second.manifest).await.is_empty());
        }
    }

    #[test]
    fn a_missing_folder_is_named_with_the_next_step() {
        let folder = tempfile::tempdir().unwrap();
        let place = ArchiveLocation::Disk(folder.path().join("mistyped"));
        let reason = Archive::open(&place, Cipher::new(None).ok().unwrap());
        let reason = reason.err().unwrap().to_string();
        assert!(
            reason.contains("mistyped") && reason.contains("create"),
            "{reason}"
        );
    }
}
