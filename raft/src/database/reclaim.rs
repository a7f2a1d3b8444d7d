//! Frees the disk space of purged events while the disk is nearly full. Otherwise RocksDB frees it
//! at its next compaction, which never comes without writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::database::{Database, Family};

/// Whether the store is compacting.
#[derive(Default)]
pub(crate) struct Reclaiming(AtomicBool);

/// Compacts the tables of the purged events from key `from` to before `to`, in its own thread, one
/// range at a time. Events that are purged meanwhile are compacted with the next purge.
pub(crate) fn reclaim(store: &Arc<Database>, from: Vec<u8>, to: Vec<u8>) {
    if store.reclaiming.0.swap(true, Ordering::AcqRel) {
        return;
    }
    let merging = Arc::clone(store);
    let merges = move || {
        let events = merging.column(Family::Events);
        merging.db.compact_range_cf(&events, Some(from), Some(to));
        merging.reclaiming.0.store(false, Ordering::Release);
    };
    let thread = std::thread::Builder::new().name("reclaim".to_owned());
    if let Err(error) = thread.spawn(merges) {
        store.reclaiming.0.store(false, Ordering::Release);
        tracing::warn!(%error, "Could not release the disk space of deleted events yet");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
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

    #[test]
    fn where_the_disk_is_full_purged_events_give_their_room_back_at_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = StorageOptions {
            min_free: Some(1 << 30),
            // Groups keep replicating down to half of `min_free`.
            measure: std::sync::Arc::new(|_| {
                let (total, free) = (10 << 30, 700 << 20);
                Ok(Volume { total, free })
            }),
            ..StorageOptions::default()
        };
        let storage = Storage::open(folder.path(), options).expect("opens");
        assert_eq!(storage.space().level(), SpaceLevel::Low);
        let mut noise = 1_u64;
        let mut writes = StateWrites::new(&storage, "g");
        for offset in 0..2000 {
            let record: Vec<u8> = std::iter::repeat_with(|| {
                noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                (noise >> 56) as u8
            })
            .take(10_000)
            .collect();
            writes.append_event(offset, &record);
        }
        writes.commit(b"applied").expect("written");
        storage.flush_states().expect("flushed");
        let before = tables_bytes(folder.path());
        assert!(before > 19_000_000, "{before}");
        let mut writes = StateWrites::new(&storage, "g");
        writes.purge_events_below(1900);
        writes.commit(b"applied").expect("written");
        let started = Instant::now();
        while tables_bytes(folder.path()) > before / 10 {
            assert!(started.elapsed() < Duration::from_secs(30), "it stays");
            std::thread::sleep(Duration::from_millis(20));
        }
        let left = storage.reader("g").events(1900, 200).expect("readable");
        assert_eq!(left.len(), 100);
    }
}
