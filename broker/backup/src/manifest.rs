//! The manifest of a backup: the chunks of each file, in their order. It is written last, so a
//! backup without one is incomplete and does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::cipher::{Cipher, sha256};
use crate::stream::{BackupGaps, BackupOrigin, FileContent, ShardDay, Summary};

/// The name of its file.
pub(crate) const NAME: &str = "manifest.json";
/// Version of the structure of a backup.
const FORMAT: u32 = 3;
/// That of a backup without separate days and without gaps, which earlier releases can restore.
const PLAIN_FORMAT: u32 = 2;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u32,
    /// Time of the data, RFC 3339.
    pub taken_at: String,
    pub origin: BackupOrigin,
    /// See `super::stream::Note::End`.
    pub data_version: u32,
    pub left_out: Vec<String>,
    /// Identifies the key, if the data are encrypted.
    pub key: Option<String>,
    pub files: Vec<StoredFile>,
    #[serde(default)]
    pub summary: Option<Summary>,
    #[serde(default)]
    pub gaps: BackupGaps,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    pub content: FileContent,
    pub(crate) chunks: Vec<Chunk>,
}

/// A part of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// The backup that has added it.
    pub(crate) of: String,
    /// See [`Cipher::name`].
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// The content of the manifest's file.
#[derive(Serialize, Deserialize)]
struct ManifestFile {
    sha256: String,
    /// See [`Cipher::signature`].
    signature: Option<String>,
    manifest: Box<RawValue>,
}

/// Why a manifest cannot be read. The text continues the name of its file.
#[derive(Debug, thiserror::Error)]
pub enum ManifestDamage {
    #[error("is damaged: {0}")]
    Json(#[from] serde_json::Error),
    #[error("is damaged: its checksum is wrong")]
    Checksum,
    #[error(
        "has the format {format}, but this release reads only {PLAIN_FORMAT} and {FORMAT}: \
         use the release {release}"
    )]
    Format { format: u32, release: String },
    #[error("was changed without the key of the backup")]
    Signature,
}

/// The time in a manifest cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("the time {0} is no RFC 3339 time")]
pub struct InvalidBackupTime(String);

impl Manifest {
    /// An empty one.
    pub(crate) fn new(taken_at: String, origin: BackupOrigin, cipher: &Cipher) -> Self {
        Manifest {
            format: PLAIN_FORMAT,
            taken_at,
            origin,
            data_version: 0,
            left_out: Vec::new(),
            key: cipher.key_id().map(str::to_owned),
            files: Vec::new(),
            summary: None,
            gaps: BackupGaps::default(),
        }
    }

    /// Time of the data, epoch seconds.
    pub fn taken_s(&self) -> Result<u64, InvalidBackupTime> {
        let time = humantime::parse_rfc3339(&self.taken_at).ok();
        let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let since = since.ok_or_else(|| InvalidBackupTime(self.taken_at.clone()));
        Ok(since?.as_secs())
    }

    /// The backup has all changes from before this time, epoch milliseconds.
    pub fn begun_ms(&self) -> i64 {
        let taken_ms = || i64::try_from(self.taken_s().unwrap_or_default() * 1000).unwrap_or(0);
        let summary = self.summary.as_ref();
        summary.map_or_else(taken_ms, |summary| summary.begun_ms)
    }

    /// It has no change from after this time. Earlier releases recorded only the second in which
    /// the backup began.
    pub(crate) fn ended_ms(&self) -> i64 {
        let summary = self.summary.as_ref();
        summary.map_or_else(|| self.begun_ms() + 1000, |summary| summary.ended_ms)
    }

    /// The groups whose states it has.
    pub fn groups(&self) -> BTreeSet<&str> {
        self.files
            .iter()
            .filter_map(|file| file.content.group())
            .collect()
    }

    /// The state of a group, and then its days.
    pub(crate) fn files_of(&self, group: &str) -> impl Iterator<Item = &StoredFile> {
        self.files
            .iter()
            .filter(move |file| file.content.group() == Some(group))
    }

    /// The file of a day, in any version.
    pub(crate) fn file_of_day(&self, wanted: &ShardDay) -> Option<&StoredFile> {
        self.files.iter().find(|file| {
            matches!(&file.content, FileContent::Day(of) if of.shard == wanted.shard && of.day == wanted.day)
        })
    }

    /// Whether an `older` backup has more of a group, because this one has a gap there.
    pub(crate) fn is_behind(&self, older: &Manifest, group: &str) -> bool {
        let index = |of: &Manifest| Some(of.summary.as_ref()?.last_entries.get(group)?.index);
        self.gaps.missing.contains(group) && older.files_of(group).next().is_some()
            || self.gaps.leaderless.contains(group) && index(self) < index(older)
    }

    /// By group: it has all changes from before this time. Groups with gaps have no such time.
    pub fn complete_ms(&self) -> BTreeMap<String, i64> {
        let groups = self.groups().into_iter();
        let led = groups.filter(|group| !self.gaps.leaderless.contains(*group));
        led.map(|group| (group.to_owned(), self.begun_ms()))
            .collect()
    }

    /// Keeps earlier releases from a backup that they would restore or prune wrongly.
    pub(crate) fn choose_format(&mut self) {
        let has_days = (self.files.iter()).any(|file| matches!(file.content, FileContent::Day(_)));
        if has_days || !self.gaps.is_empty() {
            self.format = FORMAT;
        }
    }

    /// Size of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(StoredFile::bytes).sum()
    }

    /// All chunks of all files.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.files.iter().flat_map(|file| &file.chunks)
    }

    /// Reads the content of the manifest's file. With the key of the backup, the signature is
    /// checked, too.
    pub(crate) fn parse(text: &[u8], cipher: &Cipher) -> Result<Self, ManifestDamage> {
        let checked: ManifestFile = serde_json::from_slice(text)?;
        let text = checked.manifest.get();
        if sha256(text.as_bytes()) != checked.sha256 {
            return Err(ManifestDamage::Checksum);
        }
        let ManifestFormat { format, origin } = serde_json::from_str(text)?;
        if !(PLAIN_FORMAT..=FORMAT).contains(&format) {
            return Err(ManifestDamage::Format {
                format,
                release: origin.release,
            });
        }
        let manifest: Manifest = serde_json::from_str(text)?;
        let is_own = manifest.key.is_some() && manifest.key.as_deref() == cipher.key_id();
        if is_own && cipher.signature(text.as_bytes()) != checked.signature {
            return Err(ManifestDamage::Signature);
        }
        Ok(manifest)
    }

    /// The content of the manifest's file.
    pub(crate) fn to_bytes(&self, cipher: &Cipher) -> Result<Bytes, serde_json::Error> {
        let text = serde_json::to_string(self)?;
        let checked = ManifestFile {
            sha256: sha256(text.as_bytes()),
            signature: cipher.signature(text.as_bytes()),
            manifest: RawValue::from_string(text)?,
        };
        let text = serde_json::to_vec(&checked)?;
        Ok(text.into())
    }
}

impl Chunk {
    /// The name of its object, as in [`super::Archive::stored_chunks`].
    pub(crate) fn object(&self) -> String {
        format!("{}/{}", self.of, self.name)
    }
}

/// The keys that a manifest of any format has.
#[derive(Deserialize)]
struct ManifestFormat {
    format: u32,
    origin: BackupOrigin,
}

impl StoredFile {
    /// Its size.
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).sum()
    }
}
