//! Backups that a cluster makes by itself.
//!
//! The leader of the group `meta` makes them, so exactly one node does it, and the next leader
//! takes over. That group also has the time of the last backup. A backup is also made ahead of its
//! time if the last one is damaged, missing or incomplete, or if the copy of the log has a gap.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use crate::archive::Archive;
use crate::archive_error::ArchiveError;
use crate::checks::{self, OtherClusterSearch, look_for};
use crate::creation::{Created, Creation, CreationError, Frames};
use crate::export::{ExportError, export};
use crate::export_sources::ExportSources;
use crate::manifest::InvalidBackupTime;
use crate::records::{LastBackup, Series, Uncopied, identity, last_scheduled_s, note};
use crate::retention::{RetentionRules, prune};
use crate::schedule_state::{BackupPresence, BackupSchedule, POLL_INTERVAL, cluster_time, now_s};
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
/// Time between two checks whether the data that the last backup lacks are back.
const COMPLETION_INTERVAL: Duration = Duration::from_secs(30);

/// Code of the problem that the scheduled backup has failed.
const FAILED: &str = "backup_failed";
/// Code of the problem that the last scheduled backup has gaps.
const INCOMPLETE: &str = "backup_incomplete";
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
    /// The last one could not get all data.
    Incomplete,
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
    TimeNotNoted(#[from] CommandRefusal),
    #[error(transparent)]
    NotRecorded(#[from] LeadError),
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
    /// For [`BackupCause::Incomplete`].
    completion: Instant,
}

/// Whether a backup is due at `now_s`, by the time of the last one. Both are epoch seconds. A last
/// one in the far future was made with a wrong clock.
fn is_due(last_s: Option<u64>, now_s: u64, every: Duration) -> bool {
    last_s.is_none_or(|last_s| now_s.abs_diff(last_s) >= every.as_secs())
}

/// The duty to make each backup that is due.
struct ScheduledBackups {
    schedule: Arc<BackupSchedule>,
    node: Arc<Node>,
    not_before: NotBefore,
    /// Whether a backup has begun, and has no result yet.
    is_unfinished: bool,
}

impl Duty for ScheduledBackups {
    const NAME: &'static str = "backups";
    const INTERVAL: Duration = POLL_INTERVAL;
    /// A failure becomes the problem [`FAILED`].
    type Error = Infallible;

    fn has_work(&mut self) -> bool {
        self.report_gaps();
        self.schedule.cause(&self.node, &self.not_before).is_some()
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), Infallible> {
        // A new leader may have learned only now that the last one has made the backup.
        let Some(cause) = self.schedule.cause(&self.node, &self.not_before) else {
            return Ok(());
        };
        if cause == BackupCause::Incomplete && !self.has_all_sources().await {
            self.not_before.completion = runtime::now() + COMPLETION_INTERVAL;
            return Ok(());
        }
        let begun = runtime::now();
        self.is_unfinished = true;
        match self.attempt(lead, cause).await {
            Ok(()) => self.succeeded(cause, begun),
            Err(error) if lead.is_current() => self.failed(&error),
            Err(error) => {
                tracing::info!(%error, "Leaving the scheduled backup to the next leader");
            }
        }
        self.is_unfinished = false;
        // A backup is named by the second in which it begins, so the next one needs another second.
        runtime::sleep(POLL_INTERVAL).await;
        Ok(())
    }

    fn stand_by(&mut self) {
        if std::mem::take(&mut self.is_unfinished) {
            tracing::info!("Leaving the scheduled backup to the next leader");
        }
        self.node.cluster.problems.resolve(FAILED, "");
        self.node.cluster.problems.resolve(INCOMPLETE, "");
        self.node.cluster.problems.resolve(NOT_PRUNED, "");
    }
}

impl ScheduledBackups {
    fn new(schedule: &Arc<BackupSchedule>, node: &Arc<Node>) -> Self {
        metrics::counter!("meridian_backups_failed_total").increment(0);
        metrics::counter!("meridian_backups_damaged_total").increment(0);
        let now = runtime::now();
        ScheduledBackups {
            schedule: Arc::clone(schedule),
            node: Arc::clone(node),
            not_before: NotBefore {
                any: now,
                regular: now,
                repair: now,
                completion: now,
            },
            is_unfinished: false,
        }
    }

    fn report_gaps(&self) {
        let problems = &self.node.cluster.problems;
        let Some(last) = LastBackup::read(&self.node).filter(|last| !last.gaps.is_empty()) else {
            return problems.resolve(INCOMPLETE, "");
        };
        let reason = format!("{} is incomplete: {}", last.name, last.gaps.join("; "));
        let next_step = "start the lost nodes, or recover these shards; the cluster then makes a \
                         new backup, and keeps the last one with their data meanwhile";
        problems.report(INCOMPLETE, "", reason, next_step.to_owned());
    }

    async fn has_all_sources(&self) -> bool {
        let Some(storage) = self.node.cluster.groups.backend.storage() else {
            return false;
        };
        let sources = ExportSources::choose(&self.node, storage).await;
        sources.is_some_and(|sources| sources.are_whole())
    }

    /// Makes a backup in a task of its own, because a panic must not end the node.
    ///
    /// Dropping the future ends the task, its uploads and its export. The next backup uses the
    /// chunks that were stored until then, and [`prune`] deletes the unused ones.
    async fn attempt(&self, lead: &Lead, cause: BackupCause) -> Result<(), ScheduledBackupError> {
        let (schedule, node) = (Arc::clone(&self.schedule), Arc::clone(&self.node));
        let mut task = JoinSet::new();
        task.spawn(schedule.back_up(node, lead.clone(), cause));
        task.join_next().await.expect("the set has a task")?
    }

    fn succeeded(&mut self, cause: BackupCause, begun: Instant) {
        let every = self.schedule.options.every;
        self.not_before.regular = begun + every;
        if matches!(cause, BackupCause::Unreadable | BackupCause::Gap) {
            self.not_before.repair = runtime::now() + every.min(RETRY_DELAY_MAX);
        }
        self.node.cluster.problems.resolve(FAILED, "");
        *self.schedule.failure.lock() = None;
    }

    fn failed(&mut self, error: &ScheduledBackupError) {
        metrics::counter!("meridian_backups_failed_total").increment(1);
        let reason = format!("the scheduled backup has failed: {error}");
        let next_step = "remove the cause; the next attempt follows within ten minutes";
        let problems = &self.node.cluster.problems;
        problems.report(FAILED, "", reason, next_step.to_owned());
        let earlier = self.schedule.failure.lock().replace(error.to_string());
        let pause = earlier.map_or(FIRST_RETRY_DELAY, |_| RETRY_DELAY_MAX);
        self.not_before.any = runtime::now() + self.schedule.options.every.min(pause);
    }
}

impl BackupSchedule {
    /// Starts the tasks of a node: the backups, their checks, the copy of the log, and the archive
    /// of the history.
    pub fn start(self: &Arc<Self>, node: &Arc<Node>) {
        let reader = Arc::new(history::ChunkReader::new(self.options.clone()));
        let keeper = &node.cluster.regions.replicas.history;
        keeper.archive.get_or_init(|| Arc::clone(&reader) as _);
        let lost_chunks = history::AskLostChunks(Arc::clone(&reader));
        node.shards.questions.register(lost_chunks);
        node.spawn(history::run(self.options.clone(), Arc::clone(node), reader));
        node.start_duty(ScheduledBackups::new(self, node));
        node.start_duty(OtherClusterSearch::new(self.options.clone(), node));
        node.spawn(checks::run(Arc::clone(self), Arc::clone(node)));
        if let Some(every) = self.options.log_every {
            node.spawn(log::run(Arc::clone(self), Arc::clone(node), every));
        }
    }

    /// The reason to begin a backup now, if there is any.
    fn cause(&self, node: &Node, not_before: &NotBefore) -> Option<BackupCause> {
        let now = runtime::now();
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
        } else if now >= not_before.regular
            && is_due(last_scheduled_s(node), now_s(node), self.options.every)
        {
            Some(BackupCause::Time)
        } else {
            (now >= not_before.completion && !last.gaps.is_empty())
                .then_some(BackupCause::Incomplete)
        }
    }

    async fn back_up(
        self: Arc<Self>,
        node: Arc<Node>,
        lead: Lead,
        cause: BackupCause,
    ) -> Result<(), ScheduledBackupError> {
        let archive = Arc::new(self.options.open()?);
        let is_full = cause == BackupCause::Damage;
        let creation = Creation::begin(Arc::clone(&archive), is_full, cluster_time(&node)).await?;
        let frames = export(&node, self.paths.clone(), Some(creation.known_days())).await?;
        let created = creation.run(decoded(frames)).await?;
        tracing::info!(
            backup = created.name,
            ?cause,
            bytes = created.manifest.bytes(),
            read_bytes = created.read_bytes,
            added_bytes = created.added_bytes,
            "The scheduled backup is complete"
        );
        if created.manifest.gaps.is_empty() {
            note(&node, created.manifest.taken_s()?).await?;
        }
        let mut last = self.record(&node, &created).await;
        last.note(&lead).await?;
        let interval = self.options.every * BACKUPS_PER_VERIFICATION;
        if is_full
            || is_due(
                last.verified_s,
                now_s(&node),
                interval.min(VERIFICATION_INTERVAL_MAX),
            )
        {
            let damaged = archive.verify(&created.manifest).await;
            last.verified_s = Some(now_s(&node));
            last.is_damaged = !damaged.is_empty();
            last.note(&lead).await?;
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
        let (mut earlier, mut uncopied) = (LastBackup::read(node), Uncopied::new());
        let complete_s = match manifest.gaps.is_empty() {
            true => manifest.taken_s().ok(),
            false => earlier.as_ref().and_then(|last| last.complete_s),
        };
        if let Some(last) = &earlier {
            let is_here =
                look_for(&self.options, last).await.ok() == Some(BackupPresence::Readable);
            let progress = last.series.progress(node);
            if is_here {
                uncopied = progress.uncopied;
            }
            if !is_here || progress.has_gap {
                earlier = None;
            }
        }
        let new_series = || Series::after(name, manifest, &uncopied);
        LastBackup {
            cluster_id: manifest.origin.cluster_id.clone(),
            name: name.clone(),
            key: manifest.key.clone(),
            complete_s,
            verified_s: earlier.as_ref().and_then(|last| last.verified_s),
            is_damaged: false,
            gaps: manifest.gaps.in_words(),
            missing: manifest.gaps.missing.clone(),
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
        let pruned = match prune(archive, cluster_time(node), rules).await {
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

/// The frames of an export. The export ends when they are dropped.
fn decoded(mut frames: mpsc::Receiver<Bytes>) -> Frames {
    let frames = stream::poll_fn(move |context| frames.poll_recv(context));
    let read = |frame: Bytes| Frame::read(&mut &frame[..]).map_err(CreationError::Stream);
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
