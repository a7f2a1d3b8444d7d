//! The options of the schedule, and the state that its three tasks share: the backups, their
//! checks, and the copy of the log.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;

use crate::archive::{Archive, ArchiveLocation};
use crate::archive_error::ArchiveError;
use crate::cipher::Cipher;
use crate::export::AuthPaths;
use crate::records::LastBackup;

/// How often a node looks whether a backup is due.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The schedule in the configuration of a node.
#[derive(Debug, Clone)]
pub struct ScheduleOptions {
    /// Where the backups are kept.
    pub place: ArchiveLocation,
    /// Time from one backup to the next one.
    pub every: Duration,
    /// How long a backup is kept.
    pub keep: Duration,
    /// The file of the key, if the backups are encrypted.
    pub key_file: Option<PathBuf>,
    /// Time from one object with new entries of the log to the next one; `None`: no such copy.
    pub log_every: Option<Duration>,
    /// Age at which the tracks of a day move to the folder; `None`: they stay on the nodes.
    pub archive_after: Option<Duration>,
}

impl ScheduleOptions {
    /// Opens the folder, with the secrets that their files have now.
    pub(crate) fn open(&self) -> Result<Archive, ArchiveError> {
        Archive::open(&self.place, Cipher::new(self.key_file.as_deref())?)
    }
}

/// The schedule of a running node.
#[derive(ThreadSafe)]
pub struct BackupSchedule {
    pub options: ScheduleOptions,
    pub(crate) paths: AuthPaths,
    /// The last error of this node, until a backup succeeds.
    pub(crate) failure: Mutex<Option<String>>,
    pub(crate) checked: Mutex<Option<BackupCheck>>,
    pub(crate) sending: Mutex<Sending>,
}

impl BackupSchedule {
    pub fn new(options: ScheduleOptions, paths: AuthPaths) -> Self {
        BackupSchedule {
            options,
            paths,
            failure: Mutex::new(None),
            checked: Mutex::new(None),
            sending: Mutex::default(),
        }
    }

    /// The last error of this node, until a backup succeeds.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// How this node sends the log.
    pub fn sending(&self) -> Sending {
        self.sending.lock().clone()
    }

    /// Whether the last check of this node has found a backup of the same series as `last`.
    pub(crate) fn has_found_series_of(&self, last: &LastBackup) -> bool {
        self.checked.lock().as_ref().is_some_and(|checked| {
            checked.found == BackupPresence::Readable
                && checked.backup.series.first == last.series.first
        })
    }
}

/// The last backup of the cluster, as this node finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupPresence {
    Readable,
    /// It is not in this node's folder.
    Missing,
    /// It has another key than this node.
    OtherKey,
}

/// The last check of this node that had a result.
#[derive(Debug, Clone)]
pub(crate) struct BackupCheck {
    pub(crate) backup: LastBackup,
    pub(crate) found: BackupPresence,
}

/// The state of a node's sender, for operators.
#[derive(Debug, Clone, Default)]
pub struct Sending {
    /// Since when entries wait to be sent.
    pub(crate) waiting_since: Option<Instant>,
    /// When the last object was sent, epoch milliseconds.
    pub sent_ms: Option<i64>,
    /// The last error, until a round succeeds.
    pub failure: Option<String>,
}

impl Sending {
    /// How long the oldest entry has waited that this node has to send.
    pub fn lag(&self) -> Duration {
        let since = self.waiting_since;
        since.map(runtime::since).unwrap_or_default()
    }
}

/// The present time by the median of all nodes' clocks. By a clock that is far ahead, nearly all
/// backups would be old enough for their deletion.
pub(crate) fn cluster_time(node: &Node) -> SystemTime {
    let now_ms = node.cluster.tracking.dispatch.clocks.now_ms();
    UNIX_EPOCH + Duration::from_millis(u64::try_from(now_ms).unwrap_or_default())
}

/// The same in epoch seconds.
pub(crate) fn now_s(node: &Node) -> u64 {
    let since = cluster_time(node).duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}
