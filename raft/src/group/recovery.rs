//! Continues one group from one replica, while the other groups of the node run.
//!
//! `all replicas: **retire** ─► one replica: **continue alone** ─► snapshots to the others`. A
//! retired replica keeps its data, but neither campaigns nor follows a former leader. The new log
//! begins far behind the old one, so each other replica takes its state for a newer one.

use std::collections::BTreeMap;
use std::io;

use futures::future::BoxFuture;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use prost::Message as _;

use super::AnyGroup;
use super::generation::{TERMS_PER_GENERATION, generation_of};
use crate::codec;
use crate::database::Family;
use crate::database::keys::vacancy_key;
use crate::database::writer::ColumnChange;
use crate::replica::fingerprint::Fingerprints;
use crate::replica::log_store::{LogStore, records_behind};
use crate::replica::machine::{Machine, read_applied};
use crate::replica::snapshot::{self, IncomingSnapshot};
use crate::replica::term_starts::TermStarts;
use crate::state_machine::{AnyMachine, StateMachine};
use crate::storage::{StateReader, StateWrites, Storage};
use crate::stored_log::{LogUpdate, Mark};

/// The log of a generation begins at a multiple of this index.
const ENTRIES_PER_GENERATION: u64 = 1_000_000_000_000;
/// Bytes of commands that are applied together.
const BATCH_BYTES_MAX: usize = 4 << 20;

impl AnyGroup {
    /// The last entry of this node's log; `None` if the replica is empty or missing.
    #[must_use]
    pub fn last_entry(&self) -> Option<v1::LogId> {
        let last = self.read(|replica| replica.handler.upgrade()?.data().1.log.last())?;
        last.as_ref().map(codec::id_to_disk)
    }

    /// Stops the replica and keeps its data. The group is vacant until they are opened again. The
    /// future must be awaited to its end.
    pub fn close_replica(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Ok(slot) = self.slot() {
                slot.close_replica().await;
            }
        })
    }
}

impl Storage {
    /// Retires the closed replica of `group`, and any later one, from all generations before
    /// `generation`. Can be repeated. Blocks.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn retire_replica(&self, group: &str, generation: u64) -> io::Result<()> {
        // The last writes of the closed replica may still be in the queue.
        self.write_blocking(Vec::new())?;
        let has_data = self.has_group(group).map_err(io::Error::other)?;
        if has_data {
            // A replica that is opened takes its state for flushed.
            self.flush_states()?;
        }
        if voted_generation(&LogStore::open(self, group)?) >= generation {
            return Ok(());
        }
        let term = generation * TERMS_PER_GENERATION;
        let vote = v1::Vote {
            term,
            ..Default::default()
        };
        let tombstone = v1::Tombstone {
            vote: Some(vote),
            last: Some(v1::LogId {
                term,
                ..Default::default()
            }),
            removed_at: 0,
        };
        // The tombstone comes first, because the replica must not campaign with the new term.
        let put = ColumnChange::Put(Family::Meta, vacancy_key(group), tombstone.encode_to_vec());
        self.write_blocking(vec![put])?;
        match has_data {
            true => self.write_vote(group, vote),
            false => Ok(()),
        }
    }

    /// Replaces the closed and retired replica of `group` by its state in `source`. Blocks.
    ///
    /// # Errors
    /// The replica is not retired for `generation`, or one of the stores fails.
    pub fn replace_replica(
        &self,
        (group, generation): (&str, u64),
        source: &Storage,
    ) -> io::Result<()> {
        self.retired_log(group, generation)?;
        let moment = source.inner.moment()?;
        let begin = v1::SnapshotBegin {
            vote: Some(v1::Vote::default()),
            applied: Some(snapshot::read_applied(source, &moment, group)?),
            ..Default::default()
        };
        let mut file = IncomingSnapshot::create(&self.inner.path, group, begin)?;
        let (mut checksum, mut chunks, mut written) = (crc32fast::Hasher::new(), 0, Ok(()));
        snapshot::read_chunks(source, &moment, group, &mut |rows| {
            checksum.update(&rows);
            written = file.chunk(&v1::SnapshotChunk {
                snapshot: 0,
                number: chunks,
                rows,
            });
            chunks += 1;
            written.is_ok()
        })?;
        written?;
        let received = file.finish(&v1::SnapshotEnd {
            snapshot: 0,
            chunks,
            checksum: checksum.finalize(),
        })?;
        // The tombstone keeps the vote.
        self.write_blocking(vec![ColumnChange::Log(group.into(), LogUpdate::Delete)])?;
        snapshot::install(self, group, received).map(|_| ())
    }

    /// Begins `generation` with the closed and retired replica of `group` as the only member.
    /// `machine` applies the whole log first, because any entry may have been acknowledged. Then
    /// `amend` changes the state. At most one node may do this for a generation. Blocks.
    ///
    /// # Errors
    /// The replica is empty or not retired for `generation`, or the store fails.
    pub fn continue_alone(
        &self,
        (group, generation): (&str, u64),
        (NodeId(node), address): (NodeId, &str),
        machine: impl StateMachine + Sync,
        amend: impl FnOnce(&StateReader, &mut StateWrites),
    ) -> io::Result<()> {
        let log = self.retired_log(group, generation)?;
        let last_index = self.apply_whole_log(group, &log, Box::new(machine))?;
        let first = v1::LogId {
            term: generation * TERMS_PER_GENERATION + 1,
            node,
            index: generation.max(last_index / ENTRIES_PER_GENERATION + 1) * ENTRIES_PER_GENERATION,
        };
        let vote = v1::Vote {
            term: first.term,
            node,
            committed: false,
        };
        self.write_vote(group, vote)?;
        let mut writes = StateWrites::with_capacity(0);
        amend(&self.reader(group), &mut writes);
        // Without the former leaders, no replica finds that this one contradicts its entries.
        let mut leaders = TermStarts::default();
        leaders.add(codec::id_from_disk(&first));
        writes.put_term_starts(&leaders.to_bytes());
        let applied = v1::Applied {
            last: Some(first),
            membership_log_id: Some(first),
            membership: Some(v1::Membership {
                configs: vec![v1::Voters { nodes: vec![node] }],
                nodes: BTreeMap::from([(node, address.to_owned())]),
            }),
        };
        self.move_gaps(group, first.index)?;
        writes.commit(self, group, &applied.encode_to_vec())?;
        // This flush decides. After a crash behind it, the start purges the old log.
        self.flush_states()?;
        let mut changes = records_behind(group, &first);
        let old_entries = LogUpdate::Remove(0..first.index);
        changes.push(ColumnChange::Log(group.into(), old_entries));
        self.write_blocking(changes)
    }

    /// The log of a replica that waits for `generation` to begin.
    fn retired_log(&self, group: &str, generation: u64) -> io::Result<LogStore> {
        let log = LogStore::open(self, group)?;
        let last_term = log.last().map_or(0, |last| codec::id_to_disk(&last).term);
        match voted_generation(&log) == generation && generation_of(last_term) < generation {
            true => Ok(log),
            false => Err(io::Error::other("another recovery has come between")),
        }
    }

    /// Returns the index of the last entry.
    fn apply_whole_log(
        &self,
        group: &str,
        log: &LogStore,
        machine: Box<dyn AnyMachine>,
    ) -> io::Result<u64> {
        let (storage, fingerprints) = (self.clone(), Fingerprints::default());
        let mut machine = Machine::open(machine, storage, group, log.clone(), fingerprints)?;
        loop {
            let applied = read_applied(self, group)?.0.map(|id| id.index());
            let next = applied.map_or(0, |index| index + 1);
            let entries = log.entries(next, u64::MAX, BATCH_BYTES_MAX)?;
            if entries.is_empty() {
                return applied.ok_or_else(|| io::Error::other("the replica is empty"));
            }
            machine.apply_entries(entries.into_iter().map(|entry| (entry, None)).collect())?;
        }
    }

    fn write_vote(&self, group: &str, vote: v1::Vote) -> io::Result<()> {
        let mark = LogUpdate::Mark(Mark::Vote, vote.encode_to_vec().into());
        self.write_blocking(vec![ColumnChange::Log(group.into(), mark)])
    }
}

fn voted_generation(log: &LogStore) -> u64 {
    generation_of(log.vote().map_or(0, |vote| vote.leader_id.term))
}
