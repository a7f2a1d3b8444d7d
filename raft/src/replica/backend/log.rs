//! Passes the calls for a log to the log store, or to a simulation.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::alias::VoteOf;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::watch;

use crate::codec::{ConsensusEntry, Id, Types};
use crate::replica::log_store::LogStore;
use crate::replica::stand_in::SimulatedLog;

/// The log of a replica. [`LogStore`] describes the methods. Cheap to clone.
#[derive(Clone)]
pub(crate) enum ReplicaLog {
    Disk(LogStore),
    Simulated(SimulatedLog),
}

impl ReplicaLog {
    pub(crate) fn on_disk(&self) -> Option<&LogStore> {
        match self {
            ReplicaLog::Disk(log) => Some(log),
            ReplicaLog::Simulated(_) => None,
        }
    }

    pub(crate) fn last(&self) -> Option<Id> {
        match self {
            ReplicaLog::Disk(log) => log.last(),
            ReplicaLog::Simulated(log) => log.last(),
        }
    }

    pub(crate) fn vote(&self) -> Option<VoteOf<Types>> {
        match self {
            ReplicaLog::Disk(log) => log.vote(),
            ReplicaLog::Simulated(log) => log.vote(),
        }
    }

    pub(crate) fn purged(&self) -> Option<Id> {
        match self {
            ReplicaLog::Disk(log) => log.purged(),
            ReplicaLog::Simulated(log) => log.purged(),
        }
    }

    pub(crate) fn flushes(&self) -> watch::Receiver<Option<Id>> {
        match self {
            ReplicaLog::Disk(log) => log.flushes(),
            ReplicaLog::Simulated(log) => log.flushing.subscribe(),
        }
    }

    /// Estimates the disk space of the entries from `index` on. A simulated log needs none.
    pub(crate) fn bytes_from(&self, index: u64) -> u64 {
        self.on_disk().map_or(0, |log| log.bytes_from(index))
    }

    /// A simulated log is flushed by its number of entries alone.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.on_disk().map_or(0, LogStore::bytes_since_snapshot)
    }
}

impl RaftLogReader<Types> for ReplicaLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<ConsensusEntry>> {
        match self {
            ReplicaLog::Disk(log) => log.try_get_log_entries(range).await,
            ReplicaLog::Simulated(log) => log.entries(range),
        }
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<ConsensusEntry>> {
        match self {
            ReplicaLog::Disk(log) => log.limited_get_log_entries(start, end).await,
            ReplicaLog::Simulated(log) => log.entries(start..end),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        match self {
            ReplicaLog::Disk(log) => log.read_vote().await,
            ReplicaLog::Simulated(log) => Ok(log.vote()),
        }
    }
}

impl RaftLogStorage<Types> for ReplicaLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        match self {
            ReplicaLog::Disk(log) => log.get_log_state().await,
            ReplicaLog::Simulated(log) => Ok(LogState {
                last_purged_log_id: log.purged(),
                last_log_id: log.last(),
            }),
        }
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        match self {
            ReplicaLog::Disk(log) => log.save_vote(vote).await,
            ReplicaLog::Simulated(log) => log.save_vote(vote).await,
        }
    }

    async fn save_committed(&mut self, committed: Option<Id>) -> io::Result<()> {
        match self {
            ReplicaLog::Disk(log) => return log.save_committed(committed).await,
            ReplicaLog::Simulated(log) => log.save_committed(committed),
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<Id>> {
        match self {
            ReplicaLog::Disk(log) => log.read_committed().await,
            ReplicaLog::Simulated(log) => Ok(log.committed()),
        }
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = ConsensusEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        match self {
            ReplicaLog::Disk(log) => return log.append(entries, callback).await,
            ReplicaLog::Simulated(log) => log.append(entries, callback),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<Id>) -> io::Result<()> {
        match self {
            ReplicaLog::Disk(log) => log.truncate_after(last).await,
            ReplicaLog::Simulated(log) => log.truncate_after(last).await,
        }
    }

    async fn purge(&mut self, upto: Id) -> io::Result<()> {
        match self {
            ReplicaLog::Disk(log) => log.purge(upto).await,
            ReplicaLog::Simulated(log) => log.purge(upto).await,
        }
    }
}
