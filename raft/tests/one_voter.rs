//! A group of one voter: acknowledged commands survive a restart, and a store that must not be
//! opened is left unchanged.
#![allow(clippy::print_stdout, reason = "figures for runs by hand")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_raft::{
    Committed, FingerprintOf, Group, GroupInit, GroupOptions, OpenError, StateMachine, StateReader,
    StateWrites, Storage, StorageOptions, Transport,
};

use crate::support::files::copied;
use crate::support::{WAIT_TIMEOUT, store_options};

/// Chains all commands into one number, which shows lost, repeated and swapped commands.
#[derive(Default)]
struct Chain {
    value: u64,
    count: u64,
}

impl StateMachine for Chain {
    type Reply = (u64, u64);

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<(u64, u64)> {
        let mut replies = Vec::new();
        for entry in entries {
            for byte in &entry.payload {
                self.value = (self.value ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
            }
            writes.append_event(self.count, &entry.payload);
            self.count += 1;
            replies.push((self.count, self.value));
        }
        writes.put(
            b"chain",
            &[self.count.to_be_bytes(), self.value.to_be_bytes()].concat(),
        );
        replies
    }

    fn restore(&mut self, reader: &StateReader) {
        reader.scan(b"chain", &mut |_, row| {
            self.count = u64::from_be_bytes(row[..8].try_into().expect("16 bytes"));
            self.value = u64::from_be_bytes(row[8..].try_into().expect("16 bytes"));
        });
    }
}

/// A place of the log.
#[derive(Clone, Copy)]
struct LogPlace {
    moves_logs: bool,
    extension: &'static str,
}
const IN_FILES: LogPlace = LogPlace {
    moves_logs: true,
    extension: "raft",
};
const IN_ROCKSDB: LogPlace = LogPlace {
    moves_logs: false,
    extension: "log",
};

fn new_store(path: &Path, place: LogPlace) -> Storage {
    let options = StorageOptions {
        moves_logs: place.moves_logs,
        ..store_options()
    };
    Storage::open(path, options).expect("opens")
}

async fn open(storage: &Storage, flush_after_entries: u64) -> Group<Chain> {
    let options = GroupOptions {
        flush_after_entries,
        keep_entries: 10,
        ..GroupOptions::new(NodeId(1))
    };
    open_with(storage, &options).await
}

async fn open_with(storage: &Storage, options: &GroupOptions) -> Group<Chain> {
    let alone = Transport::alone(NodeId(1));
    let group = Group::open(
        storage,
        "hel",
        options,
        Chain::default(),
        &alone,
        GroupInit::Bootstrap,
    )
    .await
    .expect("opens");
    group.wait_until_leader(WAIT_TIMEOUT).await.expect("leads");
    group
}

/// Waits until a state was flushed and the log below it purged. Both run beside the proposals, and
/// may end after them.
async fn purged(group: &Group<Chain>) {
    let purged = async {
        while group.status().purged_index == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), purged)
        .await
        .expect("the flush lets the log be purged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commands_of_100_proposers_survive_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let started = Instant::now();
    // One flush per 3,000 entries: the log is purged during the test, and its end is replayed.
    let group = open(&storage, 3000).await;
    println!("led after {:?}", started.elapsed());
    let started = Instant::now();
    let proposers: Vec<_> = (0..100u8)
        .map(|proposer| {
            let group = group.clone();
            tokio::spawn(async move {
                let mut last = (0, 0);
                for _ in 0..100 {
                    last = group
                        .propose(Bytes::from(vec![proposer; 200]))
                        .await
                        .expect("applied");
                }
                last
            })
        })
        .collect();
    let mut last = (0, 0);
    for proposer in proposers {
        last = last.max(proposer.await.expect("no panic"));
    }
    assert_eq!(last.0, 10_000);
    println!(
        "10,000 proposals of 200 bytes from 100 proposers: {:.0}/s",
        10_000.0 / started.elapsed().as_secs_f64()
    );
    purged(&group).await;
    group.shutdown().await;
    drop(group);
    let crashed = copied(folder.path());

    let storage = Storage::open(crashed.path(), store_options()).expect("opens the copy");
    let group = open(&storage, 3000).await;
    let again = group.propose(Bytes::new()).await.expect("applied");
    assert_eq!(
        again,
        (10_001, last.1),
        "an empty command leaves the chain as it was"
    );
    assert!(
        group.status().purged_index > 0,
        "the log begins where it was purged"
    );
    let events = storage.reader("hel").events(9_990, 100).expect("readable");
    assert_eq!(
        events.iter().map(|event| event.0).collect::<Vec<_>>(),
        (9_990..=10_000).collect::<Vec<_>>()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_were_flushed_before_a_kill_are_purged_at_the_next_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = open(&storage, 1_000_000).await;
    for _ in 0..200 {
        group.propose(Bytes::new()).await.expect("applied");
    }
    assert_eq!(group.status().purged_index, 0);
    group.shutdown().await;
    drop(group);
    storage.close();
    let killed = copied(folder.path());

    let storage = Storage::open(killed.path(), store_options()).expect("opens");
    let group = open(&storage, 1_000_000).await;
    purged(&group).await;
    assert!((180..200).contains(&group.status().purged_index));
    assert_eq!(group.propose(Bytes::new()).await.expect("applied").0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_are_applied_again_at_a_start_count_towards_the_next_flush() {
    let options = GroupOptions {
        flush_after_bytes: 3 << 20,
        keep_entries: 10,
        ..GroupOptions::new(NodeId(1))
    };
    // Writes two thirds of the bytes that trigger a flush.
    let write = async |group: &Group<Chain>| {
        for _ in 0..200 {
            let proposed = group.propose(Bytes::from(vec![7; 10_000])).await;
            proposed.expect("applied");
        }
    };
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = open_with(&storage, &options).await;
    write(&group).await;
    let killed = copied(folder.path());
    group.shutdown().await;

    let storage = Storage::open(killed.path(), store_options()).expect("opens");
    let group = open_with(&storage, &options).await;
    write(&group).await;
    purged(&group).await;
    group.shutdown().await;
}

#[tokio::test]
async fn a_second_process_is_refused_clearly() {
    let folder = tempfile::tempdir().expect("a folder");
    let _first = Storage::open(folder.path(), store_options()).expect("opens");
    let second = Storage::open(folder.path(), store_options()).err();
    assert!(
        matches!(second, Some(OpenError::InUse { .. })),
        "{second:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_lost_flushed_entries_is_not_continued() {
    lose_flushed_entries(IN_FILES).await;
    lose_flushed_entries(IN_ROCKSDB).await;
}

async fn lose_flushed_entries(place: LogPlace) {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), place);
    let group = open(&storage, 1_000_000).await;
    for number in 0..200_u32 {
        let payload = Bytes::copy_from_slice(&number.to_be_bytes());
        group.propose(payload).await.expect("acknowledged");
    }
    // The files as a kill would leave them.
    let killed = copied(folder.path());
    group.shutdown().await;
    let logs = |folder: &Path| {
        let files = fs::read_dir(folder).expect("listed").flatten();
        let logs = files.map(|file| file.path());
        let logs = logs.filter(|path| path.extension().is_some_and(|end| end == place.extension));
        logs.max_by_key(|path| fs::metadata(path).expect("there").len())
            .expect("a log")
    };
    let whole = fs::read(logs(killed.path())).expect("readable");
    // Three kinds of damage: the second half is missing, the last byte is missing, or one bit of
    // the last byte is flipped.
    let mut flipped = whole.clone();
    *flipped.last_mut().expect("long") ^= 1;
    let (half, short) = (&whole[..whole.len() / 2], &whole[..whole.len() - 1]);
    for damaged in [half, short, &flipped] {
        let copy = copied(killed.path());
        let log = logs(copy.path());
        fs::write(&log, damaged).expect("written");
        match Storage::open(copy.path(), store_options()).err() {
            Some(OpenError::Lost { mark, reached, .. }) => assert!(reached < mark),
            other => panic!("{} bytes: {other:?}", damaged.len()),
        }
        assert_eq!(fs::read(&log).expect("still there"), damaged, "untouched");
    }
    let opened = Storage::open(killed.path(), store_options());
    assert!(opened.is_ok(), "{:?}", opened.err());
}

#[test]
fn a_store_belongs_to_one_node_permanently() {
    let folder = tempfile::tempdir().expect("a folder");
    let open = || Storage::open(folder.path(), store_options());
    let storage = open().expect("opens");
    let incarnation = storage.identify(NodeId(7)).expect("new");
    assert_eq!(storage.identify(NodeId(7)).expect("the same"), incarnation);
    drop(storage);
    let storage = reopened(open);
    assert_eq!(storage.identify(NodeId(7)).expect("the same"), incarnation);
    let refused = storage.identify(NodeId(8)).expect_err("another's");
    assert!(
        matches!(
            refused,
            OpenError::OtherNode {
                found: NodeId(7),
                asked: NodeId(8),
                ..
            }
        ),
        "{refused}"
    );
    let elsewhere = tempfile::tempdir().expect("a folder");
    let other = Storage::open(elsewhere.path(), store_options()).expect("opens");
    assert_ne!(other.identify(NodeId(7)).expect("new"), incarnation);
}

#[test]
fn a_store_that_differs_from_the_others_is_not_opened_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let (sender, ended) = std::sync::mpsc::channel();
    let options = StorageOptions {
        on_failure: std::sync::Arc::new(move |reason| {
            let _receiver_dropped = sender.send(reason.to_owned());
        }),
        ..Default::default()
    };
    let storage = Storage::open(folder.path(), options).expect("opens");
    storage.mark_diverged("entry 5 of hel differs");
    assert_eq!(ended.recv().expect("told"), "entry 5 of hel differs");
    drop(storage);
    let started = Instant::now();
    loop {
        match Storage::open(folder.path(), store_options()) {
            Err(OpenError::Diverged { reason, .. }) => {
                assert_eq!(reason, "entry 5 of hel differs");
                return;
            }
            // The writer may still hold the store.
            Err(OpenError::InUse { .. }) if started.elapsed() < WAIT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("it was opened"),
        }
    }
}

/// Opens a store as soon as its previous user has closed it.
fn reopened(open: impl Fn() -> Result<Storage, OpenError>) -> Storage {
    let started = Instant::now();
    loop {
        match open() {
            Ok(storage) => return storage,
            Err(OpenError::InUse { .. }) if started.elapsed() < WAIT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_refused_by_its_name_and_left_alone() {
    damage_a_command(IN_FILES).await;
    damage_a_command(IN_ROCKSDB).await;
}

async fn damage_a_command(place: LogPlace) {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), place);
    let group = open(&storage, 3000).await;
    for number in 0..50u8 {
        let proposed = group.propose(Bytes::from(vec![number; 200])).await;
        proposed.expect("applied");
    }
    group.shutdown().await;
    drop(group);
    let damaged = copied(folder.path());
    let files = std::fs::read_dir(damaged.path()).expect("listed");
    let paths = files.map(|file| file.expect("readable").path());
    let log = paths
        .filter(|path| path.extension().is_some_and(|end| end == place.extension))
        .max()
        .expect("a log");
    let mut bytes = std::fs::read(&log).expect("readable");
    // Inside a command, far from the end: a crash does not cause such damage.
    let at = bytes.windows(100).position(|window| window == [20; 100]);
    bytes[at.expect("a command") + 50] ^= 1;
    std::fs::write(&log, &bytes).expect("written");
    let refused = Storage::open(damaged.path(), store_options()).err();
    let refused = refused.expect("damage is not believed").to_string();
    let name = log.file_name().expect("a name").to_string_lossy();
    assert!(refused.contains(&*name), "{refused}");
    assert_eq!(std::fs::read(&log).expect("still there"), bytes);
}

/// Damages a small table in different places. Most of it is metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_table_is_refused_by_its_name_if_the_store_cannot_be_opened_with_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = open(&storage, 100).await;
    for number in 0..150u8 {
        let proposed = group.propose(Bytes::from(vec![number; 20])).await;
        proposed.expect("applied");
    }
    let is_table = |path: &PathBuf| path.extension().is_some_and(|end| end == "sst");
    let tables = |folder: &Path| {
        let files = fs::read_dir(folder).expect("listed").flatten();
        let mut tables: Vec<PathBuf> = files.map(|file| file.path()).filter(is_table).collect();
        tables.sort();
        tables
    };
    purged(&group).await;
    group.shutdown().await;
    drop(group);
    let mut refusals = 0;
    let whole = copied(folder.path());
    let length = fs::read(&tables(whole.path())[0]).expect("readable").len();
    for at in (0..length).step_by(9) {
        let damaged = copied(whole.path());
        let table = &tables(damaged.path())[0];
        let mut bytes = fs::read(table).expect("readable");
        bytes[at] ^= 8;
        fs::write(table, bytes).expect("written");
        if let Err(refused) = Storage::open(damaged.path(), store_options()) {
            let refused = refused.to_string();
            let name = table.file_name().expect("a name").to_string_lossy();
            assert!(refused.contains(&*name), "byte {at}: {refused}");
            refusals += 1;
        }
    }
    assert!(refusals > 10, "{refusals}");
}

/// Leaves the tables of the events in their final form. Otherwise RocksDB rewrites them in the
/// background when the store is used again, and finds a damage first.
fn compact_events(folder: &Path) {
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, folder).expect("listed");
    let store = rocksdb::DB::open_cf(&options, folder, columns).expect("opens");
    let events = store.cf_handle("events").expect("a column");
    let mut whole = rocksdb::CompactOptions::default();
    whole.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
    store.compact_range_cf_opt(&events, None::<&[u8]>, None::<&[u8]>, &whole);
}

/// A replica that cannot read all of its data must not count as a replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_only_a_fingerprint_comes_to_read_is_a_failure() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = open(&storage, 1000).await;
    for number in 0..1500_u32 {
        let payload: Vec<u8> = (0..200)
            .map(|at| (number.wrapping_mul(2_654_435_761) >> (at % 24)) as u8)
            .collect();
        group.propose(payload.into()).await.expect("applied");
    }
    purged(&group).await;
    group.shutdown().await;
    drop(group);
    let damaged = copied(folder.path());
    compact_events(damaged.path());
    let tables = fs::read_dir(damaged.path()).expect("listed").flatten();
    let (table, mut bytes) = tables
        .filter(|file| file.path().extension().is_some_and(|end| end == "sst"))
        .map(|file| (file.path(), fs::read(file.path()).expect("readable")))
        // Each table names its column family after its rows.
        .filter(|(_, bytes)| bytes.windows(6).any(|name| name == b"events"))
        .max_by_key(|(_, bytes)| bytes.len())
        .expect("a table of events");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).expect("written");

    let failures = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&failures);
    let options = StorageOptions {
        on_failure: Arc::new(move |reason| reported.lock().unwrap().push(reason.to_owned())),
        ..store_options()
    };
    let storage = Storage::open(damaged.path(), options).expect("opens");
    let group = open(&storage, 1_000_000).await;
    let index = group.take_fingerprints().await.expect("asked for");
    let taken = async {
        while matches!(
            group.fingerprint(index),
            FingerprintOf::Unknown | FingerprintOf::Pending
        ) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), taken)
        .await
        .expect("it ends");
    let failures = failures.lock().unwrap().join("; ");
    let name = table.file_name().expect("a file").to_string_lossy();
    assert!(failures.contains(&*name), "{name}: {failures:?}");
}

/// Opens a group whose log has a copy, and flushes a state with 100 commands of 10 kB.
async fn flushed_with_copy(storage: &Storage, uncopied_bytes_max: u64) -> Group<Chain> {
    let options = GroupOptions {
        keep_entries: 10,
        uncopied_bytes_max: Some(uncopied_bytes_max),
        ..GroupOptions::new(NodeId(1))
    };
    let group = open_with(storage, &options).await;
    // The store must not compress them.
    let mut random: u64 = 1;
    let mut next = || {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        random.to_be_bytes()[0]
    };
    for _ in 0..100 {
        let command: Vec<u8> = (0..10_000).map(|_| next()).collect();
        group.propose(command.into()).await.expect("applied");
    }
    group.snapshot().await.expect("it runs");
    group
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_purged_only_as_far_as_its_copy_reaches() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = flushed_with_copy(&storage, 1 << 30).await;
    let copy = group.log_copy().expect("the options ask for it");
    copy.keep_from(40);
    purged(&group).await;
    assert_eq!(group.status().purged_index, 39);
    assert!(copy.read(39, 90, usize::MAX).expect("read").is_none());
    for (first, bytes_max, count) in [(40, usize::MAX, 51), (50, 25_000, 2), (60, 0, 1)] {
        let part = copy.read(first, 90, bytes_max).expect("read");
        let part = part.expect("the entries were kept");
        assert_eq!(part.previous.map(|id| id.index), Some(first - 1));
        assert_eq!(part.entries.len(), count);
    }
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_stands_still_does_not_keep_more_than_its_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = flushed_with_copy(&storage, 100_000).await;
    purged(&group).await;
    assert!(group.status().purged_index >= 80);
    let copy = group.log_copy().expect("the options ask for it");
    assert!(copy.read(0, 90, usize::MAX).expect("read").is_none());
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_an_entry_ends_when_the_entry_is_applied() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = new_store(folder.path(), IN_FILES);
    let group = open(&storage, 1000).await;
    // The status may not show the first entries of the leader yet.
    let index = group.status().last_index + 10;
    assert!(!group.has_applied(index, Duration::from_millis(20)).await);
    let proposed = async {
        for _ in 0..10 {
            group.propose(Bytes::new()).await.expect("applied");
        }
    };
    let (has_applied, ()) =
        tokio::join!(group.has_applied(index, Duration::from_secs(60)), proposed);
    assert!(has_applied && group.status().applied_index >= index);
    group.shutdown().await;
}
