//! Reads one shard from the backups, for a cluster that has lost all its replicas.
//!
//! `backup, copy of the log ─► **shard backup** ─► scratch store ─► recovery of the shard`.

use std::cmp::Reverse;
use std::io;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_node::node::Node;
use meridian_raft::{Restoration, last_applied};
use tokio::runtime::Handle;

use crate::archive::Archive;
use crate::archive_error::{ArchiveError, CopyError};
use crate::entry_id::last_entries;
use crate::gaps::best_of;
use crate::log::{LogReplayError, Plan, replay};
use crate::manifest::{Manifest, StoredFile};
use crate::records::identity;
use crate::schedule_state::BackupSchedule;

/// The newest data of one shard in the backups.
pub struct ShardBackup {
    /// The name of the backup.
    pub name: String,
    /// The backup has the changes from before this time, epoch milliseconds.
    pub taken_ms: i64,
    /// The size of the shard.
    pub bytes: u64,
    /// A sentence about each day that the backup lacks, and about each unreadable backup.
    pub warnings: Vec<String>,
    shard: String,
    archive: Archive,
    manifest: Manifest,
}

/// Why a shard cannot be read from the backups.
#[derive(Debug, thiserror::Error)]
pub enum ShardRestoreError {
    #[error(
        "{place} has no backup of this cluster with the shard {shard} and the key of this node: \
         `meridian backup list` shows the backups"
    )]
    NoBackup { place: String, shard: String },
    #[error("the backup is of a newer release: {reason}")]
    NewerRelease { reason: String },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error(transparent)]
    Log(#[from] LogReplayError),
    #[error(transparent)]
    Store(#[from] io::Error),
}

impl OperationError for ShardRestoreError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::NoBackup { .. }
            | Self::NewerRelease { .. }
            | Self::Copy(CopyError::Damaged(_)) => OperationErrorKind::Conflict,
            _ => OperationErrorKind::Unavailable,
        }
    }
}

impl BackupSchedule {
    /// Finds the backup of this cluster with the newest state of `shard`. Reads only manifests.
    ///
    /// # Errors
    /// There is none, or the storage fails.
    pub async fn newest_state_of(
        &self,
        node: &Node,
        shard: &str,
    ) -> Result<ShardBackup, ShardRestoreError> {
        let archive = self.options.open()?;
        let (listed, cluster_id) = (archive.list().await?, identity(node));
        let (mut backups, mut warnings) = (listed.backups, listed.unreadable);
        backups.retain(|(_, of)| {
            of.origin.cluster_id == cluster_id
                && archive.can_read(of)
                && of.groups().contains(shard)
        });
        backups.sort_by_key(|(_, manifest)| Reverse(manifest.begun_ms()));
        let (newest, older) = backups
            .split_first()
            .ok_or_else(|| ShardRestoreError::NoBackup {
                place: archive.place().to_owned(),
                shard: shard.to_owned(),
            })?;
        let (best, taken_ms) = best_of(shard, &newest.1, older);
        let (name, mut manifest) = best.unwrap_or(newest).clone();
        manifest.gaps.days.retain(|day| day.shard == shard);
        warnings.extend(manifest.take_lacking_days(older));
        let bytes = manifest.files_of(shard).map(StoredFile::bytes).sum();
        let shard = shard.to_owned();
        Ok(ShardBackup {
            name,
            taken_ms,
            bytes,
            warnings,
            shard,
            archive,
            manifest,
        })
    }
}

impl ShardBackup {
    /// Adds the shard to `restoration`, with the copy of its log as far as that has no gap. Returns
    /// the time before which it has all changes. Needs a blocking thread of the runtime.
    ///
    /// # Errors
    /// The backup is damaged, or the storage or the data directory fails.
    pub fn restore(&self, restoration: &Restoration) -> Result<i64, ShardRestoreError> {
        let ShardBackup {
            shard,
            archive,
            manifest,
            ..
        } = self;
        let (runtime, storage) = (Handle::current(), restoration.storage());
        let raised = storage.versions().raise(manifest.data_version);
        raised.map_err(|reason| ShardRestoreError::NewerRelease { reason })?;
        for file in manifest.files_of(shard) {
            archive.restore_file(&runtime, file, restoration)?;
        }
        let last = last_applied(storage, std::slice::from_ref(shard))?;
        let last = last.ok_or_else(|| io::Error::other(format!("{shard} has no state")))?;
        let plan = Plan::new(&last_entries(last), None).only_for(shard);
        let plan =
            runtime.block_on(plan.read(archive, &manifest.origin.cluster_id, self.taken_ms))?;
        for damage in &plan.damaged {
            tracing::warn!(shard, damage, "The copy of the log has a damaged object");
        }
        replay(&runtime, archive, &plan, restoration)?;
        manifest.mark_lacking_days(restoration)?;
        let complete_ms = plan.complete_ms(&[(shard.clone(), self.taken_ms)].into());
        Ok(complete_ms.unwrap_or(self.taken_ms))
    }
}
