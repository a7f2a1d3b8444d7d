//! Finds out long before a restoration whether it would work.
//!
//! Each node looks for the cluster's last backup in its own folder, and compares the key. So a node
//! with another folder or key is noticed before it makes a backup that the others cannot read. The
//! leader of the meta group also looks for backups of other clusters.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead};
use meridian_node::node::Node;
use meridian_shard::standby::standbys;

use crate::ancestry::ClusterBackups;
use crate::archive_error::ArchiveError;
use crate::records::LastBackup;
use crate::schedule_state::{
    BackupCheck, BackupPresence, BackupSchedule, POLL_INTERVAL, ScheduleOptions, now_s,
};

/// Interval between two checks of the same backup.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same after a check has failed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two searches for other clusters, which read all manifests, while there is none.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3600);

/// Code of the problem that this node could not restore the last backup.
const UNREADABLE: &str = "backup_unreadable";
/// Code of the problem that the folder has backups of another cluster.
const OTHER_CLUSTER: &str = "backup_other_cluster";

/// Looks for `last` with the folder and the key of this node.
pub(crate) async fn look_for(
    options: &ScheduleOptions,
    last: &LastBackup,
) -> Result<BackupPresence, ArchiveError> {
    let archive = options.open()?.without_retries();
    if archive.cipher.key_id() != last.key.as_deref() {
        return Ok(BackupPresence::OtherKey);
    }
    Ok(match archive.has(&last.name).await? {
        true => BackupPresence::Readable,
        false => BackupPresence::Missing,
    })
}

/// When a check is to be repeated, unless a new backup comes earlier.
#[derive(Default)]
struct Next(Option<(String, Instant)>);

impl Next {
    fn is_due(&self, last: &LastBackup) -> bool {
        let next = self.0.as_ref();
        next.is_none_or(|(name, at)| *name != last.name || *at <= runtime::now())
    }

    fn after(pause: Duration, last: &LastBackup) -> Self {
        Next(Some((last.name.clone(), runtime::now() + pause)))
    }
}

/// Checks from time to time whether this node could restore the last backup.
pub(crate) async fn run(schedule: Arc<BackupSchedule>, node: Arc<Node>) {
    let problems = &node.cluster.problems;
    let mut check = Next::default();
    loop {
        runtime::sleep(POLL_INTERVAL).await;
        let Some(last) = LastBackup::read(&node) else {
            continue;
        };
        // A site that stands by may have a bucket of its own, for the time after a promotion.
        if standbys(&node.cluster.meta.lock()).contains(&node.id) {
            problems.resolve(UNREADABLE, "");
        } else if check.is_due(&last) {
            check = Next::after(check_last(&schedule, &node, &last).await, &last);
        }
    }
}

/// Reports whether this node could restore `last`. Returns the time until the next check.
async fn check_last(schedule: &BackupSchedule, node: &Node, last: &LastBackup) -> Duration {
    let found = look_for(&schedule.options, last).await;
    if let Ok(found) = found {
        let backup = last.clone();
        *schedule.checked.lock() = Some(BackupCheck { backup, found });
    }
    let (name, place) = (&last.name, &schedule.options.place);
    let (reason, next_step) = match found {
        Ok(BackupPresence::Readable) => {
            node.cluster.problems.resolve(UNREADABLE, "");
            return CHECK_INTERVAL;
        }
        Ok(BackupPresence::Missing) => (
            format!("the last backup, {name}, is not in {place} of this node"),
            "let backup.path of all nodes name the same bucket, or a folder that they share",
        ),
        Ok(BackupPresence::OtherKey) => (
            format!("the last backup, {name}, has another key than this node"),
            "give all nodes the same backup.key_file, and keep a copy of each key that was in use",
        ),
        Err(error) => (
            format!("this node cannot look for the last backup: {error}"),
            "repair the storage, or correct [backup] in the configuration of this node",
        ),
    };
    let problems = &node.cluster.problems;
    problems.report(UNREADABLE, "", reason, next_step.to_owned());
    RECHECK_INTERVAL
}

/// The duty to look for backups of other clusters in the folder.
pub(crate) struct OtherClusterSearch {
    options: ScheduleOptions,
    node: Arc<Node>,
    next: Next,
}

impl OtherClusterSearch {
    pub(crate) fn new(options: ScheduleOptions, node: &Arc<Node>) -> Self {
        OtherClusterSearch {
            options,
            node: Arc::clone(node),
            next: Next::default(),
        }
    }
}

impl Duty for OtherClusterSearch {
    const NAME: &'static str = "the search for backups of other clusters";
    const INTERVAL: Duration = POLL_INTERVAL;
    /// A storage that fails becomes the problem [`UNREADABLE`].
    type Error = Infallible;

    fn has_work(&mut self) -> bool {
        LastBackup::read(&self.node).is_some_and(|last| self.next.is_due(&last))
    }

    async fn round(&mut self, _lead: &Lead) -> Result<(), Infallible> {
        if let Some(last) = LastBackup::read(&self.node) {
            let pause = search_others(&self.options, &self.node, &last).await;
            self.next = Next::after(pause, &last);
        }
        Ok(())
    }

    fn stand_by(&mut self) {
        self.node.cluster.problems.resolve(OTHER_CLUSTER, "");
        self.next = Next::default();
    }
}

/// Reports other clusters in the folder that this one has not replaced. One whose last backup is
/// older than `keep` is no news any more. Returns the time until the next search.
async fn search_others(options: &ScheduleOptions, node: &Node, last: &LastBackup) -> Duration {
    let listed = async { options.open()?.without_retries().list().await };
    let backups = match listed.await {
        Ok(listed) => listed.backups,
        Err(error) => {
            // `check_last` reports a storage that fails.
            tracing::debug!(%error, "Could not look for backups of other clusters");
            return CHECK_INTERVAL;
        }
    };
    let all = ClusterBackups::all(&backups);
    let others = all.iter().filter(|cluster| {
        cluster.id != last.cluster_id
            && !cluster.is_replaced(&all)
            && now_s(node).saturating_sub(cluster.last_s) < options.keep.as_secs()
    });
    let others: Vec<String> = others.map(ClusterBackups::in_words).collect();
    let problems = &node.cluster.problems;
    if others.is_empty() {
        problems.resolve(OTHER_CLUSTER, "");
        return SEARCH_INTERVAL;
    }
    let reason = format!(
        "{} has backups that this cluster does not continue, of {}",
        options.place,
        others.join("; ")
    );
    let next_step = "if this cluster began empty by mistake, stop it and restore the other one; \
                     otherwise give each cluster its own backup.path, or delete the other backups \
                     with `meridian backup prune --cluster IDENTITY`";
    problems.report(OTHER_CLUSTER, "", reason, next_step.to_owned());
    CHECK_INTERVAL
}
