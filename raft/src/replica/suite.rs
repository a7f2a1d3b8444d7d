//! Runs openraft's own tests of log stores and state machines on this implementation.

use std::io;

use futures::Stream;
use meridian_proto::raft::v1;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, Snapshot, StorageError};
use tempfile::TempDir;

use crate::codec::{self, Id, Types};
use crate::database::writer::WriteCallback;
use crate::replica::fingerprint::Fingerprints;
use crate::replica::log_store::LogStore;
use crate::replica::machine::{Flusher, Machine};
use crate::replica::snapshot::{IncomingSnapshot, Piece, Received, SnapshotData, produce};
use crate::state_machine::{Committed, StateMachine};
use crate::storage::{StateReader, StateWrites, Storage, StorageOptions};

const GROUP: &str = "g";

struct EmptyStateMachine;

impl StateMachine for EmptyStateMachine {
    type Reply = ();

    fn apply(&mut self, entries: &[Committed], _writes: &mut StateWrites) -> Vec<()> {
        vec![(); entries.len()]
    }

    fn restore(&mut self, _reader: &StateReader) {}
}

/// The suite passes a node's current snapshot to another node itself, so the snapshot must be a
/// complete file. This wrapper creates the file as a transfer between nodes does.
struct TransferredSnapshots {
    machine: Machine,
    storage: Storage,
}

/// Transfers a state without the transport.
fn transferred(storage: &Storage) -> io::Result<Received> {
    let (sender, mut pieces) = tokio::sync::mpsc::channel(64);
    produce(storage, GROUP, &sender)?;
    let mut incoming = None;
    while let Ok(piece) = pieces.try_recv() {
        match piece {
            Piece::Begin(applied) => {
                let begin = v1::SnapshotBegin {
                    snapshot: 1,
                    vote: Some(v1::Vote::default()),
                    applied: Some(applied),
                };
                incoming = Some(IncomingSnapshot::create(&storage.inner.path, GROUP, begin)?);
            }
            Piece::Chunk { number, rows } => {
                let chunk = v1::SnapshotChunk {
                    snapshot: 1,
                    number,
                    rows,
                };
                incoming.as_mut().expect("begun").chunk(&chunk)?;
            }
            Piece::End { chunks, checksum } => {
                let end = v1::SnapshotEnd {
                    snapshot: 1,
                    chunks,
                    checksum,
                };
                return incoming.expect("begun").finish(&end);
            }
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

impl RaftStateMachine<Types> for TransferredSnapshots {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Flusher;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<Id>, StoredMembershipOf<Types>), io::Error> {
        self.machine.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        self.machine.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Flusher {
        self.machine.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        self.machine.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, SnapshotData>>, io::Error> {
        let Some(own) = self.machine.get_current_snapshot().await? else {
            return Ok(None);
        };
        let storage = self.storage.clone();
        let received = tokio::task::spawn_blocking(move || transferred(&storage))
            .await
            .map_err(io::Error::other)??;
        Ok(Some(Snapshot {
            meta: own.meta,
            snapshot: SnapshotData::Received(received),
        }))
    }
}

/// Builds stores with these options, on a disk that stalls before each write of the log.
struct Builder(StorageOptions);

/// A store whose writes reach the disk only after a pause.
fn with_stalls(disk: &Storage) -> Storage {
    let (mut stalling, (queue, mut stalled)) = (disk.clone(), tokio::sync::mpsc::channel(64));
    stalling.queue = queue;
    // The store ends only when no sender of its queue is left.
    let writer = disk.queue.downgrade();
    tokio::spawn(async move {
        while let Some(submission) = stalled.recv().await {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            let Some(writer) = writer.upgrade() else {
                break;
            };
            assert!(writer.send(submission).await.is_ok());
        }
    });
    stalling
}

impl StoreBuilder<Types, LogStore, TransferredSnapshots, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, TransferredSnapshots), StorageError<Types>> {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(folder.path(), self.0.clone()).expect("opens");
        let log = LogStore::open(&with_stalls(&storage), GROUP).expect("opens");
        let machine = Machine::open(
            Box::new(EmptyStateMachine),
            storage.clone(),
            GROUP,
            log.clone(),
            Fingerprints::default(),
        )
        .expect("restored");
        Ok((folder, log, TransferredSnapshots { machine, storage }))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_files_keep_to_what_openraft_demands() {
    let builder = Builder(StorageOptions::default());
    Suite::test_all(builder).await.expect("all of it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_tables_keep_to_what_openraft_demands() {
    let builder = Builder(StorageOptions::with_log_tables());
    Suite::test_all(builder).await.expect("all of it");
}

fn entry(index: u64) -> codec::ConsensusEntry {
    entry_with(index, "command".into())
}

fn entry_with(index: u64, command: bytes::Bytes) -> codec::ConsensusEntry {
    let stored = v1::Entry {
        log_id: Some(v1::LogId {
            term: 1,
            node: 1,
            index,
        }),
        payload: Some(v1::entry::Payload::Command(command)),
    };
    codec::entry_from_disk(stored).expect("valid")
}

/// A node that was away gets the log faster than it applies it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_wait_to_be_applied_leave_the_memory_when_they_are_on_disk() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
    let mut log = LogStore::open(&disk, GROUP).expect("opens");
    let command = bytes::Bytes::from(vec![7; 4 << 20]);
    let large = |index| entry_with(index, command.clone());
    let vote = codec::vote_from_disk(&v1::Vote::default());
    for index in 0..12 {
        let appended = log.append([large(index)], IOFlushed::noop());
        appended.await.expect("submitted");
        // This waits for the disk.
        log.save_vote(&vote).await.expect("written");
    }
    assert!(log.cached_bytes() <= 36 << 20, "{}", log.cached_bytes());
    let read = log.entries(0, 12, usize::MAX).expect("read");
    assert!(read.into_iter().eq((0..12).map(large)));
}

/// The other voters commit entries while the disk of this node stalls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applied_entries_stay_readable_while_the_disk_stalls() {
    for options in [StorageOptions::with_log_tables(), StorageOptions::default()] {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Storage::open(folder.path(), options).expect("opens");
        let (mut stalling, (queue, mut stalled)) = (disk.clone(), tokio::sync::mpsc::channel(8));
        stalling.queue = queue;
        let mut log = LogStore::open(&stalling, GROUP).expect("opens");
        for indexes in [0..10, 10..5000] {
            log.append(indexes.map(entry), IOFlushed::noop())
                .await
                .expect("submitted");
        }
        // First no entry is on the disk, then ten are, and then all.
        for _ in 0..3 {
            log.trim_cache(4000).expect("trimmed");
            for first in [0, 15] {
                let read = log.entries(first, 5000, usize::MAX).expect("read");
                assert!(
                    read.into_iter().eq((first..5000).map(entry)),
                    "from {first}"
                );
            }
            if let Ok(mut submission) = stalled.try_recv() {
                let (done, written) = tokio::sync::oneshot::channel();
                submission.done = WriteCallback::Notify(done);
                assert!(disk.queue.send(submission).await.is_ok());
                written.await.expect("written");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hole_in_the_log_is_an_error_and_purged_entries_are_none() {
    for options in [StorageOptions::with_log_tables(), StorageOptions::default()] {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = Storage::open(folder.path(), options).expect("opens");
        let mut log = LogStore::open(&disk, GROUP).expect("opens");
        log.append((0..5000).map(entry), IOFlushed::noop())
            .await
            .expect("submitted");
        log.purge(entry(9).log_id).await.expect("purged");
        log.trim_cache(99).expect("trimmed");
        assert_eq!(log.entries(0, 200, usize::MAX).expect("read").len(), 190);
        // The disk loses entries, and the first store does not learn of it.
        let mut other = LogStore::open(&disk, GROUP).expect("opens");
        other
            .truncate_after(Some(entry(49).log_id))
            .await
            .expect("truncated");
        for (first, bytes_max) in [(20, usize::MAX), (50, usize::MAX), (50, 100)] {
            let error = log.entries(first, 200, bytes_max).expect_err("a hole");
            assert!(error.to_string().contains("lacks its entry 50"), "{error}");
        }
    }
}
