//! Each kind of write meets a disk that is really full.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use bytes::Bytes;

use super::small_disk::SmallDisk;
use super::*;
use crate::database::writer::ColumnChange;
use crate::random::random;
use crate::storage::StateWrites;
use crate::stored_log::{LogUpdate, Mark};
use crate::{Storage, StorageOptions, Volume};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const EVENT_BYTES: usize = 100_000;
/// Less than each test writes.
const REST_BYTES: u64 = 32 << 10;

/// Bytes that cannot be compressed.
fn noise() -> Vec<u8> {
    let words = (0..EVENT_BYTES / 8).map(|_| random());
    words.flat_map(u64::to_be_bytes).collect()
}

/// Gives RocksDB these events in one batch.
fn append(storage: &Storage, offsets: Range<u64>) {
    let (mut writes, record) = (StateWrites::with_capacity(0), noise());
    offsets.for_each(|offset| writes.append_event(offset, &record));
    writes.commit(storage, "g", b"applied").unwrap();
    storage.write_collected("g").unwrap();
}

fn events(storage: &Storage) -> usize {
    storage.reader("g").events(0, usize::MAX).unwrap().len()
}

/// The receiver gets a value when a flush has failed: only then does a thread of RocksDB measure.
fn open_watched(disk: &SmallDisk) -> (Storage, Receiver<()>) {
    let (sender, failed) = sync_channel(1);
    let measure = move |path: &std::path::Path| {
        if std::fs::read_to_string("/proc/thread-self/comm")?.starts_with("rocksdb") {
            let _known_already = sender.try_send(());
        }
        Volume::of(path)
    };
    let options = StorageOptions {
        measure: Arc::new(measure),
        ..SmallDisk::options()
    };
    (disk.open(options), failed)
}

/// Starts `write` on a disk that has no room for it.
fn start_when_full(
    disk: &SmallDisk,
    storage: &Storage,
    write: impl FnOnce(&Storage) -> io::Result<()> + Send + 'static,
) -> JoinHandle<io::Result<()>> {
    disk.leave(REST_BYTES);
    let storage = storage.clone();
    spawn(move || write(&storage))
}

/// The options for a disk that fills between each measurement and the write.
fn surprised() -> StorageOptions {
    let (total, free) = (64 << 20, 64 << 20);
    StorageOptions {
        measure: Arc::new(move |_| Ok(Volume { total, free })),
        ..SmallDisk::options()
    }
}

#[test]
fn states_are_written_and_read_while_a_flush_waits_for_space() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (storage, failed) = open_watched(&disk);
    append(&storage, 0..10);
    let flush = start_when_full(&disk, &storage, Storage::flush_states);
    failed.recv_timeout(WAIT_TIMEOUT).unwrap();
    append(&storage, 10..11);
    assert_eq!(events(&storage), 11);
    assert!(!flush.is_finished());
    disk.clear();
    flush.join().unwrap().unwrap();
    storage.close();
    assert_eq!(events(&disk.open(SmallDisk::options())), 11);
}

#[test]
fn small_and_large_batches_outlast_a_failed_flush_that_rocksdb_has_begun() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (storage, failed) = open_watched(&disk);
    // More than a memory table of this volume, so that the next write begins a flush.
    append(&storage, 0..90);
    disk.leave(REST_BYTES);
    append(&storage, 90..91);
    failed.recv_timeout(WAIT_TIMEOUT).unwrap();
    disk.clear();
    let is_refused = || check_resumed(&storage.inner.db).is_err();
    (0..6000)
        .find(|_| {
            std::thread::sleep(Duration::from_millis(10));
            is_refused()
        })
        .expect("RocksDB stops its writes before it resumes");
    let store = Arc::clone(&storage.inner);
    let small = spawn(move || store.put_record(b"\0small", b"value"));
    append(&storage, 91..111);
    small.join().unwrap().unwrap();
    storage.close();
    let storage = disk.open(SmallDisk::options());
    assert_eq!(events(&storage), 111);
    assert_eq!(storage.inner.db.get(b"\0small").unwrap().unwrap(), b"value");
}

#[test]
fn a_record_that_does_not_fit_into_the_write_ahead_log_is_written_later() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (storage, value) = (disk.open(SmallDisk::options()), noise());
    let written = value.clone();
    let put = move |storage: &Storage| storage.inner.put_record(b"\0large", &written);
    let writer = start_when_full(&disk, &storage, put);
    disk.wait_until_full();
    disk.clear();
    writer.join().unwrap().unwrap();
    drop(storage);
    let storage = disk.open(SmallDisk::options());
    assert!(storage.inner.db.get(b"\0large").unwrap() == Some(value));
}

#[test]
fn a_frame_that_does_not_fit_into_the_log_file_is_written_later() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (storage, value) = (disk.open(surprised()), Bytes::from(noise()));
    let vote = ColumnChange::Log("g".into(), LogUpdate::Mark(Mark::Vote, value.clone()));
    let writer = start_when_full(&disk, &storage, |storage| {
        storage.write_blocking(vec![vote])
    });
    disk.wait_until_full();
    disk.clear();
    writer.join().unwrap().unwrap();
    drop(storage);
    let storage = disk.open(SmallDisk::options());
    let stored = storage.inner.read_logs(|logs| logs.mark("g", Mark::Vote));
    assert!(stored.unwrap().as_deref() == Some(&value[..]));
}

#[test]
fn a_stop_ends_the_wait_of_a_flush_and_the_store_opens_again() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let (storage, failed) = open_watched(&disk);
    append(&storage, 0..1);
    storage.flush_states().unwrap();
    append(&storage, 1..10);
    let flush = start_when_full(&disk, &storage, Storage::flush_states);
    failed.recv_timeout(WAIT_TIMEOUT).unwrap();
    storage.stop_waiting();
    let error = flush.join().unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    let mut last = StateWrites::with_capacity(0);
    last.append_event(10, b"event");
    last.commit(&storage, "g", b"applied").unwrap();
    storage.write_collected("g").unwrap_err();
    storage.close();
    disk.clear();
    assert_eq!(events(&disk.open(SmallDisk::options())), 1);
}

#[test]
fn a_command_without_a_running_node_gets_the_error_at_once() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let storage = disk.open(StorageOptions::default());
    append(&storage, 0..10);
    disk.leave(REST_BYTES);
    let error = storage.flush_states().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}
