//! A simulated log as openraft uses it. It flushes and waits where the real one does.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::{LogChange, ReplicaStandIn};
use crate::codec::{self, ConsensusEntry, Id, Types};

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SimulatedLog {
    replica: Arc<dyn ReplicaStandIn>,
    /// See [`crate::GroupOptions::stores_each_commit`].
    stores_each_commit: bool,
    /// The commit mark, while it waits for the next append.
    unwritten_commit: Arc<Mutex<Option<v1::LogId>>>,
    /// The last entry of the newest flush of the state, which may not have ended.
    pub(crate) flushing: watch::Sender<Option<Id>>,
}

impl SimulatedLog {
    pub(crate) fn new(replica: Arc<dyn ReplicaStandIn>, stores_each_commit: bool) -> Self {
        SimulatedLog {
            replica,
            stores_each_commit,
            unwritten_commit: Arc::default(),
            flushing: watch::Sender::default(),
        }
    }

    pub(crate) fn last(&self) -> Option<Id> {
        self.replica.marks().last.as_ref().map(codec::id_from_disk)
    }

    pub(crate) fn purged(&self) -> Option<Id> {
        let purged = self.replica.marks().purged;
        purged.as_ref().map(codec::id_from_disk)
    }

    pub(crate) fn vote(&self) -> Option<VoteOf<Types>> {
        let vote = self.replica.marks().vote;
        vote.as_ref().map(codec::vote_from_disk)
    }

    pub(crate) fn committed(&self) -> Option<Id> {
        let committed = self.replica.marks().committed;
        committed.as_ref().map(codec::id_from_disk).min(self.last())
    }

    pub(crate) fn entries(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<ConsensusEntry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let entries = self.replica.entries(start..end.max(start));
        entries.into_iter().map(codec::entry_from_disk).collect()
    }

    pub(crate) fn append(
        &self,
        entries: impl IntoIterator<Item = ConsensusEntry>,
        callback: IOFlushed<Types>,
    ) {
        let append = |entry| LogChange::Append(codec::entry_to_disk(&entry));
        let commit = self.unwritten_commit.lock().take().map(LogChange::Commit);
        let changes = entries.into_iter().map(append).chain(commit).collect();
        let flushed = move || callback.io_completed(Ok(()));
        self.replica.write(changes, Box::new(flushed));
    }

    pub(crate) fn save_committed(&self, committed: Option<Id>) {
        let committed = committed.as_ref().map(codec::id_to_disk);
        if self.stores_each_commit {
            let changes = committed.into_iter().map(LogChange::Commit).collect();
            self.replica.write(changes, Box::new(|| ()));
        } else {
            *self.unwritten_commit.lock() = committed;
        }
    }

    pub(crate) async fn save_vote(&self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write(LogChange::Vote(codec::vote_to_disk(vote))).await
    }

    pub(crate) async fn truncate_after(&self, last: Option<Id>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index() + 1);
        self.write(LogChange::Truncate(from)).await
    }

    pub(crate) async fn purge(&self, upto: Id) -> io::Result<()> {
        self.write(LogChange::Purge(codec::id_to_disk(&upto))).await
    }

    /// Returns when the change is flushed.
    async fn write(&self, change: LogChange) -> io::Result<()> {
        let (sender, flushed) = oneshot::channel();
        let notify = move || {
            // The group may have stopped.
            let _stopped = sender.send(());
        };
        self.replica.write(vec![change], Box::new(notify));
        flushed.await.map_err(io::Error::other)
    }
}
