//! Backups that a cluster makes by itself.
//!
//! The leader of the group `meta` makes them, so exactly one node does it, and the next leader
//! takes over. That group also has the time of the last backup. A backup is also made ahead of its
//! time if the last one is damaged or missing, or if the copy of the log has a gap.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use meridian_cluster::QUORUM_TIMEOUT;
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use crate::archive::Archive;
use crate::archive_error::ArchiveError;
use crate::checks::{self, look_for};
use crate::creation::{Created, Creation, CreationError, Frames};
use crate::export::{ExportError, export};
use crate::manifest::InvalidBackupTime;
use crate::records::{LastBackup, Series, identity, last_s, note};
use crate::retention::{RetentionRules, prune};
use crate::schedule_state::{BackupPresence, BackupSchedule, POLL_INTERVAL, now_s};
use crate::stream::Frame;
use crate::{history, log};

/// Longest time from a failed backup to the next attempt.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// The same after the first failure, which may have met a change of leaders.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(10);
/// One of so many backups is read again, to find damaged data.
const BACKUPS_PER_VERIFICATION: u32 = 7;
/// Longest time from one verification to the next one, if a backup is made then.
const VERIFICATION_INTERVAL_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Code of the problem that the scheduled backup has failed.
const FAILED: &str = "backup_failed";
/// Code of the problem that old backups cannot be deleted.
const NOT_PRUNED: &str = "backup_not_pruned";

/// The reason for a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackupCause {
    /// The cluster has none under its present identity.
    First,
    /// The last one is old enough.
    Time,
    /// The last one is damaged.
    Damage,
    /// This node cannot read the last one.
    Unreadable,
    /// The copy of the log has a gap.
    Gap,
}

/// Why a scheduled backup has failed.
#[derive(Debug, thiserror::Error)]
enum ScheduledBackupError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Creation(#[from] CreationError),
    #[error(transparent)]
    Time(#[from] InvalidBackupTime),
    #[error(transparent)]
    NotNoted(#[from] CommandRefusal),
    #[error("{damage}; the next backup stores all data again")]
    Damaged { damage: String },
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

/// The earliest times of the next backup.
struct NotBefore {
    any: Instant,
    /// For [`BackupCause::Time`], also if the wall clock jumps.
    regular: Instant,
    /// For causes that a backup may not remove.
    repair: Instant,
}

/// Whether a backup is due at `now_s`, by the time of the last one. Both are epoch seconds. A last
/// one in the far future was made with a wrong clock.
fn is_due(last_s: Option<u64>, now_s: u64, every: Duration) -> bool {
    last_s.is_none_or(|last_s| now_s.abs_diff(last_s) >= every.as_secs())
}

impl BackupSchedule {
    /// Starts the tasks of a node: the backups, their checks, the copy of the log, and the archive
    /// of the history.
    pub fn start(self: &Arc<Self>, node: &Arc<Node>) {
        let reader = Arc::new(history::ChunkReader::new(self.options.clone()));
        let keeper = &node.cluster.regions.replicas.history;
        keeper.archive.get_or_init(|| Arc::clone(&reader) as _);
        node.spawn(history::run(self.options.clone(), Arc::clone(node), reader));
        node.spawn(Arc::clone(self).run(Arc::clone(node)));
        node.spawn(checks::run(Arc::clone(self), Arc::clone(node)));
        if let Some(every) = self.options.log_every {
            node.spawn(log::run(Arc::clone(self), Arc::clone(node), every));
        }
    }

    /// Makes backups whenever this node is the one to do it.
    async fn run(self: Arc<Self>, node: Arc<Node>) {
        metrics::counter!("meridian_backups_failed_total").increment(0);
        metrics::counter!("meridian_backups_damaged_total").increment(0);
        let (problems, every) = (&node.cluster.problems, self.options.every);
        let now = Instant::now();
        let mut not_before = NotBefore {
            any: now,
            regular: now,
            repair: now,
        };
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !node.cluster.meta.group().is_leader() {
                problems.resolve(FAILED, "");
                problems.resolve(NOT_PRUNED, "");
                continue;
            }
            let begun = Instant::now();
            let Some(cause) = self.confirmed_cause(&node, &not_before).await else {
                continue;
            };
            // In a task of its own: a panic must not end the node. It ends with this future.
            let mut attempt = JoinSet::new();
            attempt.spawn(Arc::clone(&self).back_up(Arc::clone(&node), cause));
            let failure = match attempt.join_next().await {
                None | Some(Ok(Ok(()))) => None,
                Some(Ok(Err(error))) => Some(error),
                Some(Err(error)) => Some(error.into()),
            };
            match &failure {
                None => {
                    not_before.regular = begun + every;
                    if matches!(cause, BackupCause::Unreadable | BackupCause::Gap) {
                        not_before.repair = Instant::now() + every.min(RETRY_DELAY_MAX);
                    }
                    problems.resolve(FAILED, "");
                }
                Some(error) if !node.cluster.meta.group().is_leader() => {
                    tracing::info!(%error, "Leaving the scheduled backup to the next leader");
                    continue;
                }
                Some(error) => {
                    let pause = self
                        .failure()
                        .map_or(FIRST_RETRY_DELAY, |_| RETRY_DELAY_MAX);
                    not_before.any = Instant::now() + every.min(pause);
                    metrics::counter!("meridian_backups_failed_total").increment(1);
                    let reason = format!("the scheduled backup has failed: {error}");
                    let next_step = "remove the cause; the next attempt follows within ten minutes";
                    problems.report(FAILED, "", reason, next_step.to_owned());
                }
            }
            *self.failure.lock() = failure.map(|error| error.to_string());
        }
    }

    async fn confirmed_cause(&self, node: &Node, not_before: &NotBefore) -> Option<BackupCause> {
        self.cause(node, not_before)?;
        // A new leader may not know yet that the last one has made the backup.
        let group = node.cluster.meta.group();
        group.linearize(QUORUM_TIMEOUT).await.ok()?;
        self.cause(node, not_before)
    }

    /// The reason to begin a backup now, if there is any.
    fn cause(&self, node: &Node, not_before: &NotBefore) -> Option<BackupCause> {
        let now = Instant::now();
        // A new cluster agrees on its identity within moments.
        if now < not_before.any || identity(node).is_empty() {
            return None;
        }
        let Some(last) = LastBackup::read(node) else {
            return Some(BackupCause::First);
        };
        let is_unreadable = self.checked.lock().as_ref().is_some_and(|checked| {
            checked.backup.name == last.name && checked.found != BackupPresence::Readable
        });
        let may_repair = now >= not_before.repair;
        if last.is_damaged {
            Some(BackupCause::Damage)
        } else if may_repair && is_unreadable {
            Some(BackupCause::Unreadable)
        } else if may_repair && last.series.progress(node).has_gap {
            Some(BackupCause::Gap)
        } else {
            let is_time = is_due(last_s(node), now_s(), self.options.every);
            (now >= not_before.regular && is_time).then_some(BackupCause::Time)
        }
    }

    async fn back_up(
        self: Arc<Self>,
        node: Arc<Node>,
        cause: BackupCause,
    ) -> Result<(), ScheduledBackupError> {
        let archive = Arc::new(self.options.open()?);
        let is_full = cause == BackupCause::Damage;
        let creation = Creation::begin(Arc::clone(&archive), is_full).await?;
        let frames = export(&node, self.paths.clone()).await?;
        let created = creation.run(while_leading(&node, frames)).await?;
        tracing::info!(
            backup = created.name,
            ?cause,
            bytes = created.manifest.bytes(),
            added_bytes = created.added_bytes,
            "The scheduled backup is complete"
        );
        note(&node, created.manifest.taken_s()?).await?;
        let mut last = self.record(&node, &created).await;
        last.note(&node).await?;
        let interval = self.options.every * BACKUPS_PER_VERIFICATION;
        if is_full
            || is_due(
                last.verified_s,
                now_s(),
                interval.min(VERIFICATION_INTERVAL_MAX),
            )
        {
            let damaged = archive.verify(&created.manifest).await;
            last.verified_s = Some(now_s());
            last.is_damaged = !damaged.is_empty();
            last.note(&node).await?;
            if let Some(damage) = damaged.into_iter().next() {
                metrics::counter!("meridian_backups_damaged_total").increment(1);
                // Older backups may be the only whole ones, so none is deleted.
                return Err(ScheduledBackupError::Damaged { damage });
            }
        }
        self.delete_old(&node, &archive).await;
        Ok(())
    }

    /// The record of a new backup. It continues the series of the last one, if that is in the same
    /// folder with the same key, and the copy of the log has no gap.
    async fn record(&self, node: &Node, created: &Created) -> LastBackup {
        let Created { name, manifest, .. } = created;
        let mut earlier = LastBackup::read(node);
        if let Some(last) = &earlier
            && (last.series.progress(node).has_gap
                || look_for(&self.options, last).await.ok() != Some(BackupPresence::Readable))
        {
            earlier = None;
        }
        let new_series = || {
            let entries = manifest.summary.iter().flat_map(|of| &of.last_entries);
            let begins = entries.map(|(group, last)| (group.clone(), last.index + 1));
            Series {
                first: name.clone(),
                begins: begins.collect(),
            }
        };
        LastBackup {
            cluster_id: manifest.origin.cluster_id.clone(),
            name: name.clone(),
            key: manifest.key.clone(),
            verified_s: earlier.as_ref().and_then(|last| last.verified_s),
            is_damaged: false,
            series: earlier.map_or_else(new_series, |last| last.series),
        }
    }

    /// A failure here is none of the backup, which is complete.
    async fn delete_old(&self, node: &Node, archive: &Archive) {
        let rules = RetentionRules {
            keep: self.options.keep,
            cluster: None,
        };
        let problems = &node.cluster.problems;
        let pruned = match prune(archive, SystemTime::now(), rules).await {
            Ok(pruned) => pruned,
            Err(error) => {
                let reason = format!("old backups could not be deleted: {error}");
                let next_step = "remove the cause; the next backup tries again";
                problems.report(NOT_PRUNED, "", reason, next_step.to_owned());
                return;
            }
        };
        problems.resolve(NOT_PRUNED, "");
        if !pruned.backups.is_empty() {
            let backups = pruned.backups.join(", ");
            tracing::info!(backups, bytes = pruned.bytes, "Deleted old backups");
        }
        if let Some(refusal) = pruned.refusal {
            tracing::warn!(
                refusal,
                "The storage keeps old data; trying again after the next backup"
            );
        }
    }
}

/// The frames of an export, until this node no longer leads.
fn while_leading(node: &Arc<Node>, mut frames: mpsc::Receiver<Bytes>) -> Frames {
    let node = Arc::clone(node);
    let frames = stream::poll_fn(move |context| frames.poll_recv(context));
    let read = move |frame: Bytes| {
        if !node.cluster.meta.group().is_leader() {
            let reason = "this node no longer leads the group meta".to_owned();
            return Err(CreationError::Node { reason });
        }
        Frame::read(&mut &frame[..]).map_err(CreationError::Stream)
    };
    frames.map(read).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_when_the_last_one_is_old_enough_or_of_a_wrong_clock() {
        let every = Duration::from_secs(3600);
        for (last_s, expected) in [
            (None, true),
            (Some(10_000), false),
            (Some(6_401), false),
            (Some(6_400), true),
            (Some(10_060), false),
            (Some(1_000_000), true),
        ] {
            assert_eq!(is_due(last_s, 10_000, every), expected, "{last_s:?}");
        }
    }
}
