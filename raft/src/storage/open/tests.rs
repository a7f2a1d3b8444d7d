//! The move of the logs from RocksDB to log files, and starts with log files.

use std::fs;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::raft::v1;
use openraft::RaftLogReader as _;
use openraft::entry::{EntryPayload, RaftEntry as _};
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use prost::Message as _;
use rocksdb::IteratorMode;

use super::*;
use crate::attachment::Attachment;
use crate::codec::{self, ConsensusEntry, ProposedPayload};
use crate::database::keys::FORMAT_KEY;
use crate::database::log_move::copy_logs;
use crate::database::writer::ColumnChange;
use crate::database::{FORMAT_WITH_LOG_FILES, FORMAT_WITH_LOG_TABLES};
use crate::offline::stored_states::StoredStates;
use crate::replica::log_store::LogStore;
use crate::storage::StateWrites;
use crate::storage::damage::{manifest, write_ahead_logs};
use crate::stored_log::Mark;

const GROUPS: [&str; 2] = ["hel", "oulu"];

fn open(path: &Path) -> Result<Storage, OpenError> {
    Storage::open(path, StorageOptions::default())
}

fn open_with_tables(path: &Path) -> Storage {
    Storage::open(path, StorageOptions::with_log_tables()).unwrap()
}

fn id(index: u64) -> v1::LogId {
    let (term, node) = (3, 1);
    v1::LogId { term, node, index }
}

fn entries(indexes: Range<u64>, bytes: usize) -> Vec<ConsensusEntry> {
    let entry = |index: u64| {
        let command = Bytes::from(vec![index as u8; bytes]);
        let payload = match index % 4 {
            0 => ProposedPayload::Attached(command, Arc::new(Attachment::new("fences".into()))),
            _ => ProposedPayload::Command(command),
        };
        ConsensusEntry::new(
            codec::id_from_disk(&id(index)),
            EntryPayload::Normal(payload),
        )
    };
    indexes.map(entry).collect()
}

/// Gives each group a vote, a flushed state up to entry 2, and the entries 3 to 9 of `bytes` each.
async fn fill(storage: &Storage, bytes: usize) {
    for group in GROUPS {
        let mut log = LogStore::open(storage, group).unwrap();
        let vote = v1::Vote {
            term: 3,
            node: 1,
            committed: true,
        };
        log.save_vote(&codec::vote_from_disk(&vote)).await.unwrap();
        log.blocking_append(entries(0..10, bytes)).await.unwrap();
        let applied = v1::Applied {
            last: Some(id(2)),
            ..v1::Applied::default()
        };
        let writes = StateWrites::with_capacity(0);
        writes
            .commit(storage, group, &applied.encode_to_vec())
            .unwrap();
        storage.flush_states().unwrap();
        log.purge(codec::id_from_disk(&id(2))).await.unwrap();
    }
}

async fn append(storage: &Storage, indexes: Range<u64>, bytes: usize) {
    for group in GROUPS {
        let mut log = LogStore::open(storage, group).unwrap();
        let appended = log.blocking_append(entries(indexes.clone(), bytes)).await;
        appended.unwrap();
    }
}

fn assert_whole(storage: &Storage, end: u64, bytes: usize) {
    for group in GROUPS {
        let log = LogStore::open(storage, group).unwrap();
        assert_eq!(log.vote().map(|vote| vote.leader_id.term), Some(3));
        assert_eq!(log.purged().map(|id| id.index()), Some(2));
        assert_eq!(log.last().map(|id| id.index()), Some(end - 1));
        assert!(log.entries(0, u64::MAX, usize::MAX).unwrap() == entries(3..end, bytes));
        assert!(storage.has_group(group).unwrap());
    }
}

/// Whether the logs are in files. Checks that they are nowhere else then.
fn has_log_files(storage: &Storage) -> bool {
    let store = &storage.inner;
    let format = store.db.get(FORMAT_KEY).unwrap().unwrap();
    if format == FORMAT_WITH_LOG_TABLES.as_bytes() {
        return false;
    }
    assert_eq!(format, FORMAT_WITH_LOG_FILES.as_bytes());
    for column in [Family::Log, Family::Meta] {
        let rows = store
            .db
            .iterator_cf(&store.column(column), IteratorMode::Start);
        assert_eq!(rows.count(), 0, "{column:?}");
    }
    true
}

fn table_count(storage: &Storage, column: Family) -> usize {
    let store = &storage.inner;
    let metadata = (store.db).get_column_family_metadata_cf(&store.column(column));
    metadata.file_count
}

/// A store that has moved its logs, with the entries up to 10.
async fn moved(path: &Path) -> Storage {
    fill(&open_with_tables(path), 100).await;
    let storage = open(path).unwrap();
    append(&storage, 10..11, 100).await;
    storage
}

#[tokio::test]
async fn logs_that_stay_in_rocksdb_are_continued_there() {
    let folder = tempfile::tempdir().unwrap();
    fill(&open_with_tables(folder.path()), 100).await;
    let storage = open_with_tables(folder.path());
    append(&storage, 10..11, 100).await;
    assert_whole(&storage, 11, 100);
    assert!(!has_log_files(&storage));
    let mut files = fs::read_dir(folder.path()).unwrap().flatten();
    assert!(!files.any(|file| file.file_name().to_string_lossy().contains("raft")));
}

#[tokio::test]
async fn logs_move_to_files_at_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let storage = moved(folder.path()).await;
    assert!(has_log_files(&storage));
    assert_whole(&storage, 11, 100);
    let stored = StoredStates::open(folder.path()).unwrap();
    assert_eq!(stored.groups().unwrap(), GROUPS);
    let mut commands = Vec::new();
    let read = stored.commands("hel", &mut |command| commands.push(command[0]));
    read.unwrap();
    assert_eq!(commands, [3, 5, 6, 7, 9, 10]);
    drop(storage);
    assert_whole(&open(folder.path()).unwrap(), 11, 100);
}

#[test]
fn a_new_store_leaves_no_table_of_logs_that_its_next_start_would_compact() {
    let folder = tempfile::tempdir().unwrap();
    let storage = open(folder.path()).unwrap();
    storage.flush_states().unwrap();
    assert_eq!(table_count(&storage, Family::Log), 0);
}

#[test]
fn the_states_are_flushed_ahead_of_the_close_unless_the_disk_is_nearly_full() {
    for (free, tables) in [(8 << 30, 1), (700 << 20, 0)] {
        let (folder, total) = (tempfile::tempdir().unwrap(), 10 << 30);
        let options = StorageOptions {
            min_free: Some(1 << 30),
            measure: Arc::new(move |_| Ok(Volume { total, free })),
            ..StorageOptions::default()
        };
        let storage = Storage::open(folder.path(), options).unwrap();
        let writes = StateWrites::with_capacity(0);
        writes.commit(&storage, "hel", b"applied").unwrap();
        storage.prepare_close();
        assert_eq!(table_count(&storage, Family::State), tables);
    }
}

#[tokio::test]
async fn large_logs_move_at_the_next_start_with_enough_space() {
    const BYTES: usize = 1 << 20;
    let folder = tempfile::tempdir().unwrap();
    let storage = open_with_tables(folder.path());
    fill(&storage, BYTES).await;
    append(&storage, 10..11, BYTES).await;
    assert!(!has_log_files(&storage));
    drop(storage);
    let (total, free) = (1 << 30, 20 << 20);
    let tight = StorageOptions {
        min_free: Some(16 << 20),
        measure: Arc::new(move |_| Ok(Volume { total, free })),
        ..StorageOptions::default()
    };
    assert!(!has_log_files(
        &Storage::open(folder.path(), tight).unwrap()
    ));
    let storage = open(folder.path()).unwrap();
    assert!(has_log_files(&storage));
    assert_whole(&storage, 11, BYTES);
    let tables = storage.inner.db.live_files().unwrap();
    assert!(tables.iter().map(|table| table.size).sum::<usize>() < BYTES);
}

#[tokio::test]
async fn an_interrupted_move_begins_again() {
    for kept_bytes in [Some(0), Some(20), Some(500), None] {
        let folder = tempfile::tempdir().unwrap();
        let storage = open_with_tables(folder.path());
        fill(&storage, 100).await;
        let options = append_options(storage.space(), true, Arc::new(|_| {}));
        drop(copy_logs(&storage.inner, options).unwrap());
        if let Some(length) = kept_bytes {
            let file = fs::File::options()
                .write(true)
                .open(folder.path().join("000001.raft"));
            file.unwrap().set_len(length).unwrap();
        }
        // The copy is outdated, as after a start without space for the move.
        append(&storage, 10..11, 100).await;
        drop(storage);
        let storage = open(folder.path()).unwrap();
        assert!(has_log_files(&storage));
        assert_whole(&storage, 11, 100);
    }
}

#[tokio::test]
async fn without_fsync_a_state_that_has_outlived_its_vote_brings_the_vote_back() {
    let folder = tempfile::tempdir().unwrap();
    let options = StorageOptions {
        fsync: false,
        ..StorageOptions::default()
    };
    let storage = Storage::open(folder.path(), options).unwrap();
    let applied = v1::Applied {
        last: Some(id(2)),
        ..v1::Applied::default()
    };
    let writes = StateWrites::with_capacity(0);
    writes
        .commit(&storage, "hel", &applied.encode_to_vec())
        .unwrap();
    let vote = LogStore::open(&storage, "hel").unwrap().read_vote().await;
    assert_eq!(vote.unwrap().map(|vote| vote.leader_id.term), Some(3));
}

#[tokio::test]
async fn a_move_that_was_recorded_counts_without_its_watermark() {
    let folder = tempfile::tempdir().unwrap();
    drop(moved(folder.path()).await);
    fs::remove_file(folder.path().join("raft.watermark")).unwrap();
    assert_whole(&open(folder.path()).unwrap(), 11, 100);
}

/// Otherwise the node would go on with the logs as they were before the move.
#[tokio::test]
async fn log_files_are_not_replaced_if_rocksdb_has_lost_the_record_of_the_move() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    // Without states, closing writes no tables, and the record is the last one of its file.
    let storage = open(path).unwrap();
    append(&storage, 0..3, 100).await;
    drop(storage);
    let before = fs::read(path.join("000001.raft")).unwrap();
    let name = write_ahead_logs(path).pop().unwrap();
    let log = fs::read(path.join(&name)).unwrap();
    fs::write(path.join(&name), &log[..log.len() - 1]).unwrap();
    let refused = open(path).err().unwrap().to_string();
    assert!(refused.contains(&name), "{refused}");
    fs::remove_file(path.join(WATERMARK)).unwrap();
    let refused = open(path).err().unwrap().to_string();
    assert!(refused.contains("the record of the log files"), "{refused}");
    fs::remove_file(path.join("CURRENT")).unwrap();
    assert!(matches!(open(path), Err(OpenError::Damaged { .. })));
    assert_eq!(fs::read(path.join("000001.raft")).unwrap(), before);
}

#[tokio::test]
async fn a_manifest_that_lacks_a_state_behind_which_the_log_was_purged_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let storage = open(folder.path()).unwrap();
    fill(&storage, 100).await;
    drop(storage);
    let name = manifest(folder.path());
    let whole = fs::read(folder.path().join(&name)).unwrap();
    for length in (0..whole.len()).step_by(7) {
        fs::write(folder.path().join(&name), &whole[..length]).unwrap();
        match open(folder.path()) {
            Ok(storage) => {
                let has_state = |group: &&str| storage.applied(group).unwrap().is_some();
                return assert!(GROUPS.iter().all(has_state), "{length} bytes");
            }
            Err(error) => assert!(error.to_string().contains(&name), "{length}: {error}"),
        }
    }
}

#[test]
fn a_deletion_of_a_group_reaches_the_log_files_also_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let storage = runtime.unwrap().block_on(moved(folder.path()));
    storage.delete_group("hel").unwrap();
    assert!(!storage.has_group("hel").unwrap());
    // The first half of a deletion.
    let state = ColumnChange::DeleteRange(Family::State, b"oulu\0".into(), b"oulu\x01".into());
    let noted = ColumnChange::Put(Family::Meta, deleted_key("oulu"), Vec::new());
    storage.write_blocking(vec![state, noted]).unwrap();
    assert!(storage.has_group("oulu").unwrap());
    drop(storage);
    let storage = open(folder.path()).unwrap();
    for group in GROUPS {
        assert!(storage.has_deleted(group).unwrap() && !storage.has_group(group).unwrap());
        let vote = storage.inner.read_logs(|logs| logs.mark(group, Mark::Vote));
        assert_eq!(vote.unwrap(), None);
    }
}

#[test]
fn a_dropped_replica_leaves_only_its_vote_also_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let storage = runtime.unwrap().block_on(moved(folder.path()));
    let tombstone = v1::Tombstone {
        vote: Some(v1::Vote {
            term: 7,
            node: 2,
            committed: false,
        }),
        last: Some(id(9)),
        removed_at: 12,
    };
    storage.drop_replica("hel", &tombstone).unwrap();
    // The first half of a drop.
    let state = vacancies::state_deletion("oulu", &tombstone);
    storage.write_blocking(state).unwrap();
    assert!(storage.has_group("oulu").unwrap() && storage.is_dropping("oulu").unwrap());
    drop(storage);
    crate::wait_until_free(folder.path(), Duration::from_secs(30)).unwrap();
    let storage = open(folder.path()).unwrap();
    assert_eq!(storage.vacancies().unwrap(), GROUPS);
    for group in GROUPS {
        assert!(!storage.has_group(group).unwrap() && !storage.is_dropping(group).unwrap());
        assert_eq!(storage.tombstone(group).unwrap(), Some(tombstone));
        let log = LogStore::open(&storage, group).unwrap();
        assert_eq!(log.vote().map(|vote| vote.leader_id.term), Some(7));
        assert_eq!((log.last(), log.purged()), (None, None));
    }
}

#[tokio::test]
async fn the_writer_frees_the_files_of_purged_entries_and_more_when_the_disk_fills_up() {
    let folder = tempfile::tempdir().unwrap();
    // The files of such a volume have 1 MiB.
    let total = 256 << 20;
    let free = Arc::new(AtomicU64::new(total));
    let measured = Arc::clone(&free);
    let options = StorageOptions {
        measure: Arc::new(move |_| {
            let free = measured.load(Ordering::Relaxed);
            Ok(Volume { total, free })
        }),
        ..StorageOptions::default()
    };
    let storage = Storage::open(folder.path(), options).unwrap();
    fill(&storage, 100).await;
    let mut busy = LogStore::open(&storage, "busy").unwrap();
    for index in 0..100 {
        let appended = busy
            .blocking_append(entries(index..index + 1, 200_000))
            .await;
        appended.unwrap();
        busy.purge(codec::id_from_disk(&id(index))).await.unwrap();
    }
    let count = || {
        let files = fs::read_dir(folder.path()).unwrap().flatten();
        let names = files.map(|file| file.file_name().into_string().unwrap());
        (names.filter(|name| name.ends_with(".raft") || name == "raft.spare")).count()
    };
    assert!((2..=5).contains(&count()), "{}", count());
    free.store(total / 4, Ordering::Relaxed);
    let started = Instant::now();
    while count() > 1 {
        assert!(started.elapsed() < Duration::from_secs(60), "they stay");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_whole(&storage, 10, 100);
}

#[test]
fn the_drop_of_a_store_waits_for_the_thread_that_measures_its_volume() {
    let folder = tempfile::tempdir().unwrap();
    let user = Arc::new(());
    let used = Arc::clone(&user);
    let options = StorageOptions {
        measure: Arc::new(move |path| {
            let _used = &used;
            Volume::of(path)
        }),
        ..StorageOptions::default()
    };
    drop(Storage::open(folder.path(), options).unwrap());
    assert_eq!(Arc::strong_count(&user), 1, "a thread still runs");
    Storage::open(folder.path(), StorageOptions::default()).unwrap();
}
