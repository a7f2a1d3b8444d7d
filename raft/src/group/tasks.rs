//! The tasks of a group: heartbeats, flushes of its states, and the leader that it follows.

use std::time::Duration;

use meridian_proto::NodeId;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{GroupOptions, heartbeats};
use crate::codec::Types;
use crate::database::space::SpaceLevel;
use crate::replica::backend::{ReplicaLog, ReplicaMachine, ReplicaSpace};
use crate::replica::log_copy::LogCopy;
use crate::replica::purge::LogPurge;
use crate::replica::snapshot::SnapshotTargets;
use crate::runtime;

/// Interval at which a group checks whether its log has grown enough to be purged.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// While the disk is low on space, a group also flushes a few entries, but only in every nth check.
/// They may have deleted many rows, and RocksDB frees no space before it has that in a table.
const CHECKS_PER_LOW_FLUSH: u32 = 6;

/// The tasks of a group, which end when the group stops.
#[derive(Default)]
pub(super) struct GroupTasks {
    pub(super) tracker: TaskTracker,
    pub(super) stopped: CancellationToken,
    /// See [`LogPurge::wanted`].
    pub(super) purge_wanted: watch::Sender<Option<u64>>,
}

impl GroupTasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped.clone();
        let task = stopped.run_until_cancelled_owned(task);
        drop(runtime::spawn(self.tracker.track_future(task)));
    }

    /// Starts the task that purges the log. Returns the copy of the log, if the options ask for
    /// one.
    pub(super) fn start_purge(
        &self,
        (raft, log): (&Raft<Types, ReplicaMachine>, &ReplicaLog),
        space: &ReplicaSpace,
        targets: SnapshotTargets,
        options: &GroupOptions,
    ) -> Option<LogCopy> {
        let copy = log.on_disk().zip(options.uncopied_bytes_max);
        let copy = copy.map(|(log, bytes)| LogCopy::new(log.clone(), bytes));
        let purge = LogPurge {
            raft: raft.clone(),
            log: log.clone(),
            space: space.clone(),
            copy: copy.clone(),
            targets,
            keep_entries: options.keep_entries,
            wanted: self.purge_wanted.subscribe(),
        };
        self.spawn(purge.run());
        copy
    }

    /// Starts the tasks that each group has, as the last ones. One of them tells `leader` of each
    /// change.
    pub(super) fn start(
        &self,
        raft: &Raft<Types, ReplicaMachine>,
        log: ReplicaLog,
        space: &ReplicaSpace,
        flush_after_bytes: u64,
        leader: watch::Sender<Option<NodeId>>,
    ) {
        self.spawn(heartbeats::run(raft.clone(), leader.subscribe()));
        self.spawn(upkeep(raft.clone(), log, space.clone(), flush_after_bytes));
        self.spawn(watch_leader(raft.clone(), leader));
        self.tracker.close();
    }
}

/// Flushes the states when the log has grown by bytes rather than by entries, or when the disk
/// needs the space of the log.
async fn upkeep(
    raft: Raft<Types, ReplicaMachine>,
    log: ReplicaLog,
    space: ReplicaSpace,
    flush_after_bytes: u64,
) {
    for check in (0..CHECKS_PER_LOW_FLUSH).cycle() {
        runtime::sleep(UPKEEP_INTERVAL).await;
        let flush_after_bytes = match space.level() {
            SpaceLevel::Low if check == 0 => 1,
            _ => flush_after_bytes.min(space.log_bytes_max().unwrap_or(u64::MAX)),
        };
        if log.bytes_since_snapshot() >= flush_after_bytes
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
        if raft.metrics().borrow_watched().running_state.is_err() {
            return;
        }
    }
}

async fn watch_leader(
    raft: Raft<Types, ReplicaMachine>,
    leader_sender: watch::Sender<Option<NodeId>>,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let leader = metrics.borrow_watched().current_leader.map(NodeId);
        leader_sender.send_if_modified(|known| std::mem::replace(known, leader) != leader);
        if metrics.changed().await.is_err() {
            leader_sender.send_replace(None);
            return;
        }
    }
}
