//! Frees the disk space of deleted rows while the disk is nearly full, and that of a dropped
//! replica. Otherwise RocksDB frees it at its next compaction, which never comes without writes.

use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use crate::database::{Database, Family};

/// A column family, with the first key and the end of a range.
pub(crate) type KeyRange = (Family, Vec<u8>, Vec<u8>);

#[derive(Default)]
pub(crate) struct Reclaiming {
    /// The ranges that wait for a compaction; `None` while no thread compacts.
    waiting: Mutex<Option<Vec<KeyRange>>>,
    /// The threads that may not have ended yet.
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Reclaiming {
    fn next(&self) -> Option<KeyRange> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|ranges| ranges.is_empty());
        waiting.as_mut().map(|ranges| ranges.remove(0))
    }
}

/// Compacts the tables of deleted ranges of keys, one after the other, in a thread of its own.
pub(crate) fn reclaim(store: &Arc<Database>, ranges: Vec<KeyRange>) {
    let mut waiting = store.reclaiming.waiting.lock();
    if let Some(waiting) = &mut *waiting {
        // Each purge of events contains the one before.
        waiting.retain(|old| ranges.iter().all(|new| (new.0, &new.1) != (old.0, &old.1)));
        waiting.extend(ranges);
        return;
    }
    let merging = Arc::clone(store);
    let merges = move || {
        while let Some((column, from, to)) = merging.reclaiming.next() {
            let column = merging.column(column);
            merging.db.compact_range_cf(&column, Some(from), Some(to));
        }
    };
    let thread = std::thread::Builder::new().name("reclaim".to_owned());
    match thread.spawn(merges) {
        Ok(thread) => {
            *waiting = Some(ranges);
            let mut threads = store.reclaiming.threads.lock();
            threads.retain(|thread| !thread.is_finished());
            threads.push(thread);
        }
        Err(error) => {
            tracing::warn!(%error, "Could not release the disk space of deleted rows yet");
        }
    }
}

/// On drop, ends the compactions and waits for their thread. Otherwise that thread would close the
/// store, perhaps while the process already tears down the memory of RocksDB.
pub(crate) struct ReclaimGuard(pub(crate) Arc<Database>);

impl Drop for ReclaimGuard {
    fn drop(&mut self) {
        let Reclaiming { waiting, threads } = &self.0.reclaiming;
        if waiting.lock().take().is_some() {
            // A compaction may take minutes.
            self.0.db.cancel_all_background_work(false);
        }
        for thread in std::mem::take(&mut *threads.lock()) {
            // The panic was printed, and a later compaction frees the space.
            let _panicked = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use crate::database::space::{SpaceLevel, Volume};
    use crate::storage::{StateWrites, Storage, StorageOptions};

    fn tables_bytes(folder: &Path) -> u64 {
        let files = std::fs::read_dir(folder).expect("listed").flatten();
        let tables = files.filter(|file| file.path().extension().is_some_and(|end| end == "sst"));
        tables
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum()
    }

    /// Opens a store on a full disk, and gives it 2,000 events of 10 KB.
    fn full_store(folder: &Path) -> Storage {
        let options = StorageOptions {
            min_free: Some(1 << 30),
            // Groups keep replicating down to half of `min_free`.
            measure: Arc::new(|_| {
                let (total, free) = (10 << 30, 700 << 20);
                Ok(Volume { total, free })
            }),
            ..StorageOptions::default()
        };
        let storage = Storage::open(folder, options).expect("opens");
        assert_eq!(storage.space().level(), SpaceLevel::Low);
        let mut noise = 1_u64;
        let mut writes = StateWrites::with_capacity(0);
        for offset in 0..2000 {
            let record: Vec<u8> = std::iter::repeat_with(|| {
                noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                (noise >> 56) as u8
            })
            .take(10_000)
            .collect();
            writes.append_event(offset, &record);
        }
        writes.commit(&storage, "g", b"applied").expect("written");
        storage.flush_states().expect("flushed");
        storage
    }

    fn purge_below(storage: &Storage, offset: u64) {
        let mut writes = StateWrites::with_capacity(0);
        writes.purge_events_below(offset);
        writes.commit(storage, "g", b"applied").expect("written");
    }

    #[test]
    fn the_last_drop_closes_a_store_that_is_freeing_space() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = full_store(folder.path());
        let database = Arc::downgrade(&storage.inner);
        purge_below(&storage, 1000);
        drop(storage);
        assert_eq!(database.strong_count(), 0);
        let storage = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
        let left = storage.reader("g").events(1000, 2000).expect("readable");
        assert_eq!(left.len(), 1000);
    }

    #[test]
    fn where_the_disk_is_full_purged_events_give_their_room_back_at_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = full_store(folder.path());
        let before = tables_bytes(folder.path());
        assert!(before > 19_000_000, "{before}");
        purge_below(&storage, 1900);
        let started = Instant::now();
        while tables_bytes(folder.path()) > before / 10 {
            assert!(started.elapsed() < Duration::from_secs(30), "it stays");
            std::thread::sleep(Duration::from_millis(20));
        }
        let left = storage.reader("g").events(1900, 200).expect("readable");
        assert_eq!(left.len(), 100);
    }
}
