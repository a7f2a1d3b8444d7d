//! Backups: copies of a running cluster, in a folder or in S3-compatible object storage.
//!
//! `store ─► **export** ─► stream ─► **creation** ─► chunks ─► manifest`. A chunk has the rows that
//! lie next to each other in the store. A chunk that the last backup has is not stored again.
//! Commands and the schedule of the cluster use the same archive. Between two backups, `log`
//! copies the entries of all groups there.

// Most public fields have a name and a type that say all.
#![allow(missing_docs)]

mod ancestry;
mod archive;
mod archive_error;
mod checks;
mod choice;
mod cipher;
mod creation;
mod days;
mod entry_id;
mod export;
mod export_sources;
mod frames;
mod gaps;
mod history;
mod log;
mod manifest;
mod progress;
mod records;
mod remote_export;
mod retention;
mod schedule;
mod schedule_state;
mod shard_backup;
mod stream;
mod time_text;

pub use archive::{Archive, ArchiveLocation, CHUNKS};
pub use archive_error::{ArchiveDamage, ArchiveError, BackupChoiceError, CopyError};
pub use choice::{Chosen, choose};
pub use cipher::{BackupKeyError, Cipher};
pub use creation::{Created, Creation, CreationError, FRAMES_MAX};
pub use days::KnownDays;
pub use entry_id::last_entries;
pub use export::{AuthPaths, ExportError, answer_other_nodes, export};
pub use history::{ArchiveIndex, GiveUpError, GivenUp, VerifiedHistory, give_up};
pub use log::{LogReplayError, Plan, UNCOPIED_BYTES_MAX, replay};
pub use manifest::{Manifest, StoredFile};
pub use records::{LastBackup, ancestry_entry, last_s, last_scheduled_s, note};
pub use retention::{KEEP_AGE_MIN, PruneError, RetentionRules, prune};
pub use schedule_state::{BackupSchedule, ScheduleOptions};
pub use shard_backup::{ShardBackup, ShardRestoreError};
pub use stream::{FileContent, Frame};
pub use time_text::time_text;
