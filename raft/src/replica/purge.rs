//! Purges the log of a group behind its flushed state.
//!
//! `flush of the states ─► **purge** ─► openraft ─► log store`. Entries stay while the copy of the
//! log or a member that gets a snapshot needs them. openraft would purge them during a snapshot.
//! The member would then need another snapshot, and under load it would never catch up.
//!
//! For a member that is away, the leader delays a purge until the next flush. A flush may come at
//! any moment, so a restart of a few seconds could otherwise need a snapshot.

use std::ops::Range;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use crate::codec::Types;
use crate::replica::backend::{ReplicaLog, ReplicaMachine, ReplicaSpace};
use crate::replica::log_copy::LogCopy;
use crate::replica::snapshot::SnapshotTargets;
use crate::runtime;

/// Interval between two checks while entries are kept for a copy or a member.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct LogPurge {
    pub(crate) raft: Raft<Types, ReplicaMachine>,
    pub(crate) log: ReplicaLog,
    pub(crate) space: ReplicaSpace,
    pub(crate) copy: Option<LogCopy>,
    pub(crate) targets: SnapshotTargets,
    /// See [`crate::GroupOptions::keep_entries`].
    pub(crate) keep_entries: u64,
    /// The entries up to this one go in spite of `keep_entries`, because they have deleted data.
    pub(crate) wanted: watch::Receiver<Option<u64>>,
}

impl LogPurge {
    /// Runs until the group stops.
    pub(crate) async fn run(mut self) {
        let (mut flushes, mut levels) = (self.log.flushes(), self.space.watch());
        let mut last_flush = self.flushed_index();
        let mut earlier_flush = last_flush;
        loop {
            let flushed = self.flushed_index();
            if flushed != last_flush {
                (earlier_flush, last_flush) = (last_flush, flushed);
            }
            let wanted = flushed.min(*self.wanted.borrow_and_update());
            let kept = self.kept_entries(flushed);
            let [unneeded_earlier, unneeded] = [earlier_flush, last_flush]
                .map(|flush| wanted.max(flush.and_then(|at| at.checked_sub(kept))));
            let mut upto = unneeded.and_then(|unneeded| self.purgeable(unneeded));
            if self.may_have_member_in(unneeded_earlier..unneeded) && !self.space.is_tight() {
                upto = upto.min(unneeded_earlier);
            }
            let purged = self.log.purged().map(|id| id.index());
            if let Some(upto) = upto.filter(|upto| Some(*upto) > purged)
                && self.raft.trigger().purge_log(upto).await.is_err()
            {
                return;
            }
            if upto.max(purged) < unneeded {
                runtime::sleep(PURGE_INTERVAL).await;
                continue;
            }
            let changed = tokio::select! {
                biased;
                changed = flushes.changed() => changed,
                changed = self.wanted.changed() => changed,
                Ok(()) = levels.changed() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
            let flushing = *flushes.borrow_and_update();
            let wait = self.raft.wait(None);
            let done = wait.metrics(|now| now.snapshot >= flushing, "a flush of the states");
            if done.await.is_err() {
                return;
            }
        }
    }

    fn flushed_index(&self) -> Option<u64> {
        let flushed = self.raft.metrics().borrow_watched().snapshot;
        flushed.map(|id| id.index())
    }

    /// The number of entries up to `flushed` that stay. Large ones could fill the disk, and no
    /// further entry would displace them, because the node then refuses publications.
    fn kept_entries(&self, flushed: Option<u64>) -> u64 {
        let (Some(flushed), Some(bytes_max)) = (flushed, self.space.log_bytes_max()) else {
            return self.keep_entries;
        };
        let bytes_of_last = |count| self.log.bytes_from((flushed + 1).saturating_sub(count));
        let unflushed_bytes = bytes_of_last(0);
        let mut kept = self.keep_entries;
        while kept > 0 && bytes_of_last(kept) > unflushed_bytes + bytes_max {
            kept /= 2;
        }
        kept
    }

    /// Whether this node leads, and the log of a member may end at one of `indexes`. A new leader
    /// does not know where the log of an absent member ends.
    fn may_have_member_in(&self, indexes: Range<Option<u64>>) -> bool {
        let members = self.raft.metrics().borrow_watched().replication.clone();
        let mut members = members.into_iter().flatten();
        members.any(|(_, last)| last.is_none_or(|id| indexes.contains(&Some(id.index()))))
    }

    /// The last entry that may be purged, if the state does not need those up to `unneeded`.
    fn purgeable(&self, unneeded: u64) -> Option<u64> {
        let upto = match &self.copy {
            Some(copy) => copy.purgeable(unneeded, self.space.level())?,
            None => unneeded,
        };
        let members = self.raft.metrics().borrow_watched().replication.clone();
        let matched = |member| Some(members.as_ref()?.get(&member)?.map(|id| id.index()));
        let held = self.targets.last_held(matched, unneeded);
        // Clients come first: they are refused on a disk that is low on space.
        let held = held.filter(|_| !self.space.is_tight());
        Some(held.map_or(upto, |held| held.min(upto)))
    }
}
