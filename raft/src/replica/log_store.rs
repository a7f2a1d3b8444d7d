//! One group's log on the node's store.
//!
//! `openraft ─► **log store** ─► writer`. Entries can be read as soon as they are submitted: a
//! cache holds at least all entries that are not yet on disk. They count as stored only after the
//! writer has flushed them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use prost::Message as _;
use tokio::sync::oneshot;

use crate::attachment::Attachment;
use crate::codec::{self, ConsensusEntry, Id, ProposedPayload, Types};
use crate::database::writer::{ColumnChange, WriteCallback, WriteSubmission};
use crate::long_work::long_copy;
use crate::storage::Storage;
use crate::stored_log::{LogReader, LogUpdate, Mark};

/// Maximum of cached entries. They are usually read soon after they are written.
const CACHED_MAX: usize = 512;
const CACHED_BYTES_MAX: usize = 32 << 20;

/// Maximum of command bytes in one message to a follower.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The log of one group.
#[derive(Clone)]
pub(crate) struct LogStore {
    storage: Storage,
    group: Arc<str>,
    shared: Arc<Mutex<LogStoreState>>,
    /// The last entry of the newest flush of the states, which may not have ended.
    flushing: tokio::sync::watch::Sender<Option<Id>>,
}

#[derive(Default)]
struct LogStoreState {
    cache: BTreeMap<u64, ConsensusEntry>,
    cached_bytes: usize,
    last: Option<Id>,
    vote: Option<VoteOf<Types>>,
    /// Not yet written to disk.
    committed: Option<Id>,
    /// See [`crate::GroupOptions::stores_each_commit`].
    stores_each_commit: bool,
    purged: Option<Id>,
    /// The index with which an empty log has begun. openraft allows another one than 0.
    first_index: u64,
    /// Counts purges and truncations, so that a read notices one that began meanwhile.
    removals: u64,
    /// Bytes appended since the last snapshot. [`crate::group`] decides by them when to purge.
    bytes_since_snapshot: u64,
}

impl LogStore {
    pub(crate) fn open(storage: &Storage, group: &str) -> io::Result<Self> {
        let store = LogStore {
            storage: storage.clone(),
            group: group.into(),
            shared: Arc::new(Mutex::new(LogStoreState::default())),
            flushing: Default::default(),
        };
        let purged = store.stored_id(Mark::Purged)?;
        let mut last = None;
        store.read(|logs| {
            let from = logs.last_index(group)?.unwrap_or(0);
            logs.entries(group, from..u64::MAX, 0, &mut |stored| {
                last = Some(decode(stored.value)?.log_id());
                Ok(false)
            })
        })?;
        let vote = store.stored_vote()?;
        {
            let mut shared = store.shared();
            shared.last = last.max(purged);
            shared.vote = vote;
            shared.purged = purged;
        }
        Ok(store)
    }

    /// Writes the commit mark from now on as soon as it moves.
    pub(crate) fn store_each_commit(&self) {
        self.shared().stores_each_commit = true;
    }

    /// The change that stores the commit mark, if the mark has moved since the last such change.
    fn take_commit_mark(&self) -> Option<ColumnChange> {
        let committed = self.shared().committed.take()?;
        Some(self.change(mark(Mark::Committed, &codec::id_to_disk(&committed))))
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<Id> {
        self.shared().last
    }

    /// The last vote. No entry of a newer leader was applied.
    pub(crate) fn vote(&self) -> Option<VoteOf<Types>> {
        self.shared().vote
    }

    /// The last entry that was purged.
    pub(crate) fn purged(&self) -> Option<Id> {
        self.shared().purged
    }

    /// Counts the entries after `applied` as if they had been appended now. Called when the log is
    /// opened, because they are applied again. Otherwise the log of a node that crashes often would
    /// grow, and each start would apply more.
    pub(crate) fn count_behind(&self, applied: Option<&Id>) {
        let bytes = self.bytes_from(applied.map_or(0, |id| id.index() + 1));
        self.shared().bytes_since_snapshot = bytes;
    }

    /// Estimates the disk space of the entries from `index` on.
    pub(crate) fn bytes_from(&self, index: u64) -> u64 {
        (self.storage.inner).read_logs(|logs| logs.bytes_from(&self.group, index))
    }

    /// Notes that the state up to `last` is being flushed, or was installed.
    pub(crate) fn note_flush(&self, last: Option<Id>) {
        self.shared().bytes_since_snapshot = 0;
        self.flushing.send_replace(last);
    }

    /// Follows [`LogStore::note_flush`].
    pub(crate) fn flushes(&self) -> tokio::sync::watch::Receiver<Option<Id>> {
        self.flushing.subscribe()
    }

    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.shared().bytes_since_snapshot
    }

    fn shared(&self) -> MutexGuard<'_, LogStoreState> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads from the disk. A failure ends the process.
    fn read<T>(&self, read: impl FnOnce(&dyn LogReader) -> io::Result<T>) -> io::Result<T> {
        let store = &self.storage.inner;
        store
            .read_logs(read)
            .map_err(|error| store.unreadable(error))
    }

    fn stored_id(&self, mark: Mark) -> io::Result<Option<Id>> {
        let id = self.read(|logs| logs.mark(&self.group, mark))?;
        let id = id.map(v1::LogId::decode).transpose();
        Ok(id
            .map_err(io::Error::other)?
            .as_ref()
            .map(codec::id_from_disk))
    }

    fn stored_vote(&self) -> io::Result<Option<VoteOf<Types>>> {
        let vote = self.read(|logs| logs.mark(&self.group, Mark::Vote))?;
        let vote = vote.map(v1::Vote::decode).transpose();
        let mut vote = vote.map_err(io::Error::other)?;
        if vote.is_none() {
            let tombstone = self.storage.tombstone(&self.group)?;
            vote = tombstone.and_then(|tombstone| tombstone.vote);
        }
        // Without fsync, a power cut may leave a state that is newer than the vote.
        if !self.storage.fsync
            && let Some(applied) = self.storage.applied(&self.group)?
            && let Some(last) = v1::Applied::decode(&applied[..])
                .map_err(io::Error::other)?
                .last
            && vote
                .as_ref()
                .is_none_or(|vote| (vote.term, vote.node) < (last.term, last.node))
        {
            vote = Some(vote_for_leader_of(&last));
        }
        Ok(vote.as_ref().map(codec::vote_from_disk))
    }

    async fn submit(&self, changes: Vec<ColumnChange>, done: WriteCallback) -> io::Result<()> {
        self.storage
            .queue
            .send(WriteSubmission { changes, done })
            .await
            .map_err(|_| io::Error::other("the store has failed and accepts no more writes"))
    }

    async fn submit_and_wait(&self, changes: Vec<ColumnChange>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.submit(changes, WriteCallback::Notify(sender)).await?;
        receiver
            .await
            .map_err(|_| io::Error::other("the store has failed"))
    }

    fn change(&self, change: LogUpdate) -> ColumnChange {
        ColumnChange::Log(Arc::clone(&self.group), change)
    }
}

impl LogStore {
    /// Appends `entries` and writes `vote` in one write, for a group that is not open.
    pub(crate) async fn write_offline(
        &self,
        entries: Vec<ConsensusEntry>,
        vote: &VoteOf<Types>,
    ) -> io::Result<()> {
        let vote = mark(Mark::Vote, &codec::vote_to_disk(vote));
        let changes = entries.iter().map(encode).chain([vote]);
        let changes = changes.map(|change| self.change(change)).collect();
        self.submit_and_wait(changes).await
    }

    /// The available entries from `start` to before `end`, with at most `bytes_max` of commands,
    /// but at least one entry. A hole is an error: a reader must not get other entries instead.
    pub(crate) fn entries(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<ConsensusEntry>> {
        loop {
            let shared = self.shared();
            let behind = |id: Option<Id>| id.map_or(0, |id| id.index() + 1);
            let range = start.max(behind(shared.purged)).max(shared.first_index)
                ..end.min(behind(shared.last));
            if range.is_empty() {
                return Ok(Vec::new());
            }
            let cached = shared
                .cache
                .range(range.clone())
                .map(|(_, entry)| entry.clone())
                .collect();
            let removals = shared.removals;
            drop(shared);
            let entries = self.stored_and_cached(range.clone(), cached, bytes_max)?;
            if self.shared().removals != removals {
                continue;
            }
            return match first_missing(&entries, range, bytes_max == usize::MAX) {
                None => Ok(entries),
                Some(index) => Err(io::Error::other(format!(
                    "the log of {} lacks its entry {index}: replace this node",
                    self.group
                ))),
            };
        }
    }

    /// The entries of the range that only the disk has, and then the `cached` ones.
    fn stored_and_cached(
        &self,
        Range { start, end }: Range<u64>,
        cached: Vec<ConsensusEntry>,
        bytes_max: usize,
    ) -> io::Result<Vec<ConsensusEntry>> {
        let on_disk_end = cached.first().map_or(end, |entry| entry.log_id().index());
        let mut entries: Vec<ConsensusEntry> = Vec::new();
        let mut bytes = 0;
        let mut fits = |entry: &ConsensusEntry, is_first: bool| {
            bytes += payload_bytes(entry);
            is_first || bytes <= bytes_max
        };
        if start < on_disk_end {
            self.read(|logs| {
                logs.entries(&self.group, start..on_disk_end, bytes_max, &mut |stored| {
                    let mut entry = decode(stored.value)?;
                    if let Some(attachment) = attachment_of(&mut entry) {
                        let known = &self.storage.inner.attachments;
                        *attachment = known.load(&attachment.id, stored.attachment)?;
                    }
                    let has_room = fits(&entry, entries.is_empty());
                    entries.extend(has_room.then_some(entry));
                    Ok(has_room)
                })
            })?;
            // The cached entries would not follow without a gap.
            if (entries.last()).is_some_and(|last| last.log_id().index() + 1 < on_disk_end) {
                return Ok(entries);
            }
        }
        for entry in cached {
            if !fits(&entry, entries.is_empty()) {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// The first index of `range` that `entries` lack. Unless `needs_all`, they may end early.
fn first_missing(entries: &[ConsensusEntry], range: Range<u64>, needs_all: bool) -> Option<u64> {
    let mut indexes = entries.iter().map(|entry| entry.log_id().index());
    let count = if needs_all {
        usize::MAX
    } else {
        entries.len().max(1)
    };
    range
        .take(count)
        .find(|wanted| indexes.next() != Some(*wanted))
}

/// The records of a log without entries that goes on behind entry `last`.
pub(crate) fn records_behind(group: &str, last: &v1::LogId) -> Vec<ColumnChange> {
    let vote = vote_for_leader_of(last);
    let marks = [mark(Mark::Vote, &vote), mark(Mark::Purged, last)];
    Vec::from(marks.map(|change| ColumnChange::Log(group.into(), change)))
}

fn vote_for_leader_of(entry: &v1::LogId) -> v1::Vote {
    v1::Vote {
        term: entry.term,
        node: entry.node,
        committed: true,
    }
}

fn mark(mark: Mark, value: &impl prost::Message) -> LogUpdate {
    LogUpdate::Mark(mark, value.encode_to_vec().into())
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<ConsensusEntry>, io::Error> {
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
        self.entries(start, end, usize::MAX)
    }

    /// Returns at least one entry, and no more than fit into a message of [`MESSAGE_BYTES_MAX`].
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<ConsensusEntry>, io::Error> {
        self.entries(start, end, MESSAGE_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        self.stored_vote()
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let shared = self.shared();
        Ok(LogState {
            last_purged_log_id: shared.purged,
            last_log_id: shared.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        self.shared().vote = Some(*vote);
        let change = self.change(mark(Mark::Vote, &codec::vote_to_disk(vote)));
        self.submit_and_wait(vec![change]).await
    }

    /// Keeps the commit mark for the next append. For most groups, it is a hint for the next start,
    /// and not worth a write of its own.
    async fn save_committed(&mut self, committed: Option<Id>) -> Result<(), io::Error> {
        self.shared().committed = committed;
        if !self.shared().stores_each_commit {
            return Ok(());
        }
        // Without waiting for the flush, so that a slow disk does not delay the heartbeats.
        let (done, _unawaited) = oneshot::channel();
        let changes = self.take_commit_mark().into_iter().collect();
        self.submit(changes, WriteCallback::Notify(done)).await
    }

    async fn read_committed(&mut self) -> Result<Option<Id>, io::Error> {
        let committed = self.stored_id(Mark::Committed)?;
        let last = self.shared().last;
        // The mark may have reached the disk in another flush than the entries, but never before
        // them.
        Ok(committed.min(last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = ConsensusEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // A node that catches up gets entries faster than it applies them. No truncation runs
        // beside this call, so the disk has the same entries as the cache.
        if self.shared().cached_bytes > CACHED_BYTES_MAX {
            self.trim_cache(u64::MAX)?;
        }
        self.storage.space().count_append();
        let mut entries: Vec<ConsensusEntry> = entries.into_iter().collect();
        for attachment in entries.iter_mut().filter_map(attachment_of) {
            *attachment = self.storage.inner.attachments.share(Arc::clone(attachment));
        }
        let bytes: usize = entries.iter().map(payload_bytes).sum();
        let encoded: Vec<LogUpdate> = long_copy(bytes, || entries.iter().map(encode).collect());
        let mut changes = Vec::with_capacity(entries.len() + 1);
        {
            let mut shared = self.shared();
            shared.cached_bytes += bytes;
            for (entry, change) in entries.into_iter().zip(encoded) {
                let id = entry.log_id();
                shared.bytes_since_snapshot += change.bytes() as u64;
                changes.push(self.change(change));
                shared.cache.insert(id.index(), entry);
                if shared.last.is_none() {
                    shared.first_index = id.index();
                }
                shared.last = Some(id);
            }
        }
        changes.extend(self.take_commit_mark());
        let done = WriteCallback::Flushed(callback);
        self.submit(changes, done).await
    }

    async fn truncate_after(&mut self, last: Option<Id>) -> Result<(), io::Error> {
        let from = last.map_or(0, |last| last.index() + 1);
        {
            let mut shared = self.shared();
            shared.removals += 1;
            shared.cache.split_off(&from);
            shared.cached_bytes = shared.cache.values().map(payload_bytes).sum();
            // Truncating after the end must not move the end.
            shared.last = shared.last.min(last);
        }
        let removal = self.change(LogUpdate::Remove(from..u64::MAX));
        self.submit_and_wait(vec![removal]).await
    }

    async fn purge(&mut self, upto: Id) -> Result<(), io::Error> {
        {
            let mut shared = self.shared();
            shared.removals += 1;
            shared.purged = shared.purged.max(Some(upto));
            shared.last = shared.last.max(Some(upto));
            shared.cache = shared.cache.split_off(&(upto.index() + 1));
            shared.cached_bytes = shared.cache.values().map(payload_bytes).sum();
        }
        let purged = self.change(mark(Mark::Purged, &codec::id_to_disk(&upto)));
        let removal = self.change(LogUpdate::Remove(0..upto.index() + 1));
        self.submit_and_wait(vec![purged, removal]).await
    }
}

impl LogStore {
    #[cfg(test)]
    pub(crate) fn cached_bytes(&self) -> usize {
        self.shared().cached_bytes
    }

    /// Drops the cached entries up to `applied` that are on disk. They are rarely read again soon.
    /// An entry is applied when any majority has it, so this node may not have written it yet.
    pub(crate) fn trim_cache(&self, applied: u64) -> io::Result<()> {
        let is_small = |it: &LogStoreState| {
            it.cached_bytes <= CACHED_BYTES_MAX && it.cache.len() <= CACHED_MAX
        };
        if is_small(&self.shared()) {
            return Ok(());
        }
        if let Some(written) = self.read(|logs| logs.last_index(&self.group))? {
            let mut shared = self.shared();
            shared.cache = shared.cache.split_off(&(applied.min(written) + 1));
            shared.cached_bytes = shared.cache.values().map(payload_bytes).sum();
        }
        Ok(())
    }
}

/// Size of an entry's command, with its attachment.
pub(crate) fn payload_bytes(entry: &ConsensusEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(ProposedPayload::Command(command)) => command.len(),
        EntryPayload::Normal(ProposedPayload::Attached(command, attachment)) => {
            command.len() + attachment.bytes.len()
        }
        EntryPayload::Normal(ProposedPayload::Fingerprint)
        | EntryPayload::Blank
        | EntryPayload::Membership(_) => 0,
    }
}

fn attachment_of(entry: &mut ConsensusEntry) -> Option<&mut Arc<Attachment>> {
    match &mut entry.payload {
        EntryPayload::Normal(ProposedPayload::Attached(_, attachment)) => Some(attachment),
        _ => None,
    }
}

/// The change that stores an entry. Its value has only the id of its attachment.
fn encode(entry: &ConsensusEntry) -> LogUpdate {
    let mut stored = codec::entry_to_disk(entry);
    if let Some(v1::entry::Payload::Attached(attached)) = &mut stored.payload {
        attached.attachment = Bytes::new();
    }
    let attachment = match &entry.payload {
        EntryPayload::Normal(ProposedPayload::Attached(_, held)) => Some(Arc::clone(held)),
        _ => None,
    };
    LogUpdate::Entry {
        index: entry.log_id().index(),
        value: stored.encode_to_vec().into(),
        attachment,
    }
}

fn decode(value: Bytes) -> io::Result<ConsensusEntry> {
    codec::entry_from_disk(v1::Entry::decode(value).map_err(io::Error::other)?)
}
