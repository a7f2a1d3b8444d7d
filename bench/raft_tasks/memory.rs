//! The log and the state in memory, the same for the driver and for the tasks of openraft.

use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, StreamExt};
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::driver::Store;
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, LogIdOptionExt, LogState, RaftLogReader, RaftSnapshotBuilder};

const PROPOSAL_BYTES: usize = 200;
/// Older entries are dropped, so that page faults of a growing log are not measured.
const LOG_ENTRIES_MAX: usize = 256;

openraft::declare_raft_types!(
    /// The answer to a proposal is the number of proposals applied so far.
    pub Types: D = Proposal, R = u64
);

/// The content of an entry, which begins with its number. Clones share the bytes.
#[derive(Debug, Clone)]
pub struct Proposal(Arc<[u8; PROPOSAL_BYTES]>);

impl Proposal {
    /// The first proposal of a group has the number 1.
    pub fn new(number: u64) -> Self {
        let mut bytes = [0; PROPOSAL_BYTES];
        bytes[..size_of::<u64>()].copy_from_slice(&number.to_le_bytes());
        Self(Arc::new(bytes))
    }

    fn number(&self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("a proposal has a number"))
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "proposal {}", self.number())
    }
}

/// A store that panics if an entry is appended or applied out of order.
#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    vote: Option<VoteOf<Types>>,
    log: VecDeque<EntryOf<Types>>,
    applied: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
    applied_proposals: u64,
}

impl Content {
    fn last_id(&self) -> Option<LogIdOf<Types>> {
        self.log.back().map(|entry| entry.log_id)
    }
}

impl Memory {
    fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().expect("no check of the store has failed")
    }
}

impl Store<Types> for Memory {
    fn write_vote(&self, vote: VoteOf<Types>) {
        self.lock().vote = Some(vote);
    }

    fn write_entry(&self, entry: EntryOf<Types>) {
        let mut content = self.lock();
        let expected = content.last_id().next_index();
        assert_eq!(entry.log_id.index(), expected, "appended out of order");
        if content.log.len() == LOG_ENTRIES_MAX {
            content.log.pop_front();
        }
        content.log.push_back(entry);
    }

    fn read_entry(&self, index: u64) -> EntryOf<Types> {
        let log = &self.lock().log;
        log[(index - log[0].log_id.index()) as usize].clone()
    }

    fn apply_entry(&self, entry: EntryOf<Types>) -> u64 {
        let mut content = self.lock();
        let expected = content.applied.next_index();
        assert_eq!(entry.log_id.index(), expected, "applied out of order");
        content.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                content.members = StoredMembershipOf::<Types>::new(content.applied, members);
            }
            EntryPayload::Normal(proposal) => {
                content.applied_proposals += 1;
                let expected = content.applied_proposals;
                assert_eq!(proposal.number(), expected, "proposal out of order");
            }
        }
        content.applied_proposals
    }
}

/// The error of an operation that a lone voter without snapshots never needs.
fn unsupported<T>(operation: &str) -> io::Result<T> {
    let message = format!("the store in memory cannot {operation}; add that to memory.rs");
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

impl RaftLogReader<Types> for Memory {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let first = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = self.lock().last_id().next_index();
        let indexes = (first..end).take_while(|index| range.contains(index));
        Ok(indexes.map(|index| self.read_entry(index)).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for Memory {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: None,
            last_log_id: self.lock().last_id(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write_vote(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        for entry in entries {
            self.write_entry(entry);
        }
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, _: Option<LogIdOf<Types>>) -> io::Result<()> {
        unsupported("truncate its log")
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        unsupported("purge its log")
    }
}

impl RaftStateMachine<Types> for Memory {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let content = self.lock();
        Ok((content.applied, content.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, proposer)) = entries.next().await.transpose()? {
            let answer = self.apply_entry(entry);
            if let Some(proposer) = proposer {
                proposer.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        unsupported("install a snapshot")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Memory {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        unsupported("build a snapshot")
    }
}
