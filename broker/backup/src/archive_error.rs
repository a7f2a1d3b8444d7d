//! Why the folder of the backups, or an object in it, cannot be used.

use std::io;
use std::path::PathBuf;

use meridian_sinks::SinkError;
use tokio::task::JoinError;

use crate::cipher::{BackupKeyError, EncryptionFailed};
use crate::manifest::{self, ManifestDamage};
use crate::stream::FileContent;
use crate::time_text::time_text;

/// Why the folder cannot be opened, read or written. Its objects may be whole.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("there is no folder {path}: create or mount it, or correct its name")]
    NoFolder { path: PathBuf },
    #[error(transparent)]
    Key(#[from] BackupKeyError),
    #[error(transparent)]
    Storage(#[from] SinkError),
    #[error(transparent)]
    Encoding(serde_json::Error),
    #[error(transparent)]
    Compression(io::Error),
    #[error(transparent)]
    Encryption(#[from] EncryptionFailed),
    /// The task that prepares or writes an object has panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// The storage works, but the object at `place` is not as it was written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveDamage {
    #[error("{place} is missing")]
    Missing { place: String },
    #[error("{place} is damaged: its checksum is wrong")]
    Chunk { place: String },
    #[error("{place} is damaged")]
    LogObject { place: String },
    #[error("{place} is damaged, or has another key than backup.key_file")]
    HistoryChunk { place: String },
    #[error("{place}/{} {source}", manifest::NAME)]
    Manifest {
        place: String,
        source: ManifestDamage,
    },
}

/// Why a file of a backup could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(transparent)]
    Damaged(#[from] ArchiveDamage),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Output(io::Error),
}

/// Why the folder at `place` has no backup that fits a request.
#[derive(Debug, thiserror::Error)]
pub enum BackupChoiceError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Damaged(#[from] ArchiveDamage),
    /// One of the unreadable backups may be the newest one.
    #[error("{}\nName another backup to use that one.", unreadable.join("\n"))]
    NewestUnknown { unreadable: Vec<String> },
    #[error(
        "{place} has no complete backup {name}: `meridian backup list` names the complete ones"
    )]
    UnknownName { place: String, name: String },
    #[error("{place} is a single backup: name the folder above it, and then the backup")]
    SingleBackup { place: String },
    #[error(
        "{place} has no complete backup: correct the folder, or create one with \
         `meridian backup create`"
    )]
    Empty { place: String },
    #[error("{place}/{name} is encrypted with another key than that of --key-file")]
    OtherKey { place: String, name: String },
    #[error("{place}/{name} is encrypted: name the file of its key with --key-file")]
    NeedsKey { place: String, name: String },
    #[error(
        "{place}/{name} is not encrypted: if you trust its origin, omit the key (--key-file, or \
         backup.key_file in --config)"
    )]
    NotEncrypted { place: String, name: String },
    #[error(
        "{name} has data until {}, which is after --until: name an older backup, or none",
        time_text(*ended_ms)
    )]
    TooNew { name: String, ended_ms: i64 },
    #[error(
        "{place} has no backup of this cluster from before {}: `meridian backup list` shows their \
         times",
        time_text(*until_ms)
    )]
    AllTooNew { place: String, until_ms: i64 },
    #[error(
        "{place} has backups of several clusters, and the newest one may have begun empty:\n  {}\n\
         Nothing was restored. Repeat the command with the identity of the right cluster, or with \
         the name of a backup. `meridian backup list` shows all of them.",
        clusters.join("\n  ")
    )]
    SeveralClusters {
        place: String,
        clusters: Vec<String>,
    },
    #[error("{damage}\nNo older backup can replace {content}: restore an older backup as a whole.")]
    NoReplacement {
        damage: String,
        content: FileContent,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cipher, Manifest};

    #[test]
    fn a_damaged_manifest_is_named_with_its_file_and_its_damage() {
        let text = br#"{"sha256": "0a", "manifest": {}}"#;
        let damage = ArchiveDamage::Manifest {
            place: "/backups/one".to_owned(),
            source: Manifest::parse(text, &Cipher::new(None).unwrap()).unwrap_err(),
        };
        assert_eq!(
            BackupChoiceError::from(damage).to_string(),
            "/backups/one/manifest.json is damaged: its checksum is wrong"
        );
    }
}
