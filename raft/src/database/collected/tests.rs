mod unsaved;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rocksdb::IteratorMode;

use super::RowWrite;
use crate::database::Family;
use crate::database::event_blocks::BLOCKS_VERSION;
use crate::database::keys::{applied_key, numbered, prefix, user_prefix};
use crate::database::state_batches::EARLY_EVENTS_VERSION;
use crate::replica::snapshot::read_rows;
use crate::storage::{StateWrites, Storage, StorageOptions};
use crate::versions::{READ, Versions};

fn open(folder: &tempfile::TempDir) -> Storage {
    let options = StorageOptions {
        fsync: false,
        min_free: Some(1 << 20),
        ..StorageOptions::default()
    };
    // The store begins with a row for each event, as one of release 0.2 has them.
    let versions = Versions::of_release(BLOCKS_VERSION - 1, READ);
    Storage::open_as(folder.path(), options, versions).expect("opens")
}

fn change(storage: &Storage, group: &str, change: impl FnOnce(&mut StateWrites)) {
    let mut writes = StateWrites::with_capacity(0);
    change(&mut writes);
    writes.commit(storage, group, b"applied").expect("taken");
}

fn rows_in(storage: &Storage, column: Family) -> usize {
    let (store, all) = (&storage.inner, IteratorMode::Start);
    store.db.iterator_cf(&store.column(column), all).count()
}

/// The state that a group must have, with a seeded source of changes.
#[derive(Default, Clone)]
struct Model {
    /// Few changes keep the rows from being deferred.
    is_calm: bool,
    random: u64,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    events: BTreeMap<u64, Vec<u8>>,
    first: u64,
    next: u64,
}

impl Model {
    fn below(&mut self, end: u64) -> u64 {
        self.random = (self.random.wrapping_mul(0x5851_f42d_4c95_7f2d)).wrapping_add(1);
        (self.random >> 33) % end
    }

    fn value(&mut self) -> Vec<u8> {
        let length = [0, 1, 200, 200, 3000, 20_000][self.below(6) as usize];
        vec![self.below(256) as u8; length]
    }

    fn step(&mut self, writes: &mut StateWrites) {
        let (key, other) = (vec![self.below(12) as u8], vec![self.below(12) as u8]);
        let (value, offset) = (self.value(), self.below(self.next - self.first + 1));
        let offset = self.first + offset;
        match self.below(20) {
            5 | 7 | 8 if self.is_calm && self.below(20) > 0 => {}
            0..4 => {
                writes.put(&key, &value);
                self.rows.insert(key, value);
            }
            4 => {
                writes.delete(&key);
                self.rows.remove(&key);
            }
            5 => {
                writes.delete_range(&key, &other);
                self.rows
                    .retain(|known, _| !(&key..&other).contains(&known));
            }
            6 => {
                writes.purge_events_below(offset);
                self.events = self.events.split_off(&offset);
                self.first = offset;
            }
            kind => {
                let offset = if kind < 9 { offset } else { self.next };
                writes.append_event(offset, &value);
                self.events.insert(offset, value);
                self.next = self.next.max(offset + 1);
            }
        }
    }

    fn check_events(&mut self, storage: &Storage) {
        let (from, max) = (self.below(self.next + 2), self.below(40) as usize);
        let read = storage.reader("g").events(from, max).expect("readable");
        let read = read.iter().map(|(offset, record)| (offset, &record[..]));
        let expected = self.events.range(from..).take(max);
        let expected = expected.map(|(offset, record)| (offset, &record[..]));
        assert!(read.eq(expected), "{max} events from {from}");
    }

    fn check_rows(&self, storage: &Storage) {
        let mut read = BTreeMap::new();
        let reader = storage.reader("g");
        reader.scan(&[], &mut |key, value| {
            read.insert(key.to_vec(), value.to_vec());
        });
        assert!(read == self.rows, "{:?}", read.keys());
    }

    fn check_some_rows(&mut self, storage: &Storage) {
        let (from, to) = (vec![self.below(6) as u8], vec![6 + self.below(7) as u8]);
        let (is_reverse, max) = (self.below(2) == 0, 1 + self.below(8) as usize);
        let (reader, mut read) = (storage.reader("g"), Vec::new());
        assert!(reader.get(&from).as_ref() == self.rows.get(&from));
        reader.scan_range(&from..&to, is_reverse, &mut |key, value| {
            read.push((key.to_vec(), value.to_vec()));
            read.len() < max
        });
        let mut expected = Vec::from_iter(self.rows.range(from..to));
        if is_reverse {
            expected.reverse();
        }
        let read = read.iter().map(|(key, value)| (key, value));
        assert!(read.eq(expected.into_iter().take(max)));
        self.check_ranges(storage, max);
    }

    /// Reads at most `max` rows of each range. Some ranges touch, and others have rows between.
    fn check_ranges(&mut self, storage: &Storage, max: usize) {
        let (mut ranges, mut end) = (Vec::new(), 0);
        while end < 12 {
            let start = end + self.below(3) as u8;
            end = start + 1 + self.below(4) as u8;
            ranges.push(vec![start]..vec![end]);
        }
        let mut read = vec![Vec::new(); ranges.len()];
        storage.reader("g").scan_ranges(&ranges, |at, key, value| {
            read[at].push((key.to_vec(), value.to_vec()));
            read[at].len() < max
        });
        for (keys, read) in ranges.into_iter().zip(read) {
            let read = read.iter().map(|(key, value)| (key, value));
            assert!(read.eq(self.rows.range(keys).take(max)));
        }
    }

    /// Snapshots, backups and fingerprints get these rows.
    fn check_moment(&self, storage: &Storage) {
        let mut read = Vec::new();
        let moment = storage.inner.moment().expect("written");
        let mut visit = |_, key: &[u8], value: &[u8]| {
            read.push(([&prefix("g"), key].concat(), value.to_vec()));
            Ok(true)
        };
        assert!(read_rows(storage, &moment, "g", Vec::new(), &mut visit).expect("readable"));
        let mut expected = vec![(applied_key("g"), b"applied".to_vec())];
        for (key, value) in &self.rows {
            expected.push(([&user_prefix("g"), &key[..]].concat(), value.clone()));
        }
        for (offset, record) in &self.events {
            expected.push((numbered(&prefix("g"), *offset), record.clone()));
        }
        assert!(read == expected, "{} of {}", read.len(), expected.len());
    }
}

#[test]
fn readers_get_all_changes_whenever_these_are_written() {
    for seed in 0..12 {
        let folder = tempfile::tempdir().expect("a folder");
        let mut storage = open(&folder);
        let mut model = Model {
            random: seed,
            is_calm: seed % 2 == 0,
            ..Model::default()
        };
        for neighbour in ["f", "g0"] {
            change(&storage, neighbour, |writes| writes.append_event(3, b"x"));
        }
        for batch in 0..300 {
            if batch == 10 * seed {
                storage.versions().raise(BLOCKS_VERSION).expect("noted");
            }
            if batch == 20 * seed {
                (storage.versions().raise(EARLY_EVENTS_VERSION)).expect("noted");
            }
            change(&storage, "g", |writes| {
                (0..model.below(12)).for_each(|_| model.step(writes));
            });
            match model.below(60) {
                0 => {
                    drop(storage);
                    storage = open(&folder);
                }
                1..4 => model.check_moment(&storage),
                4..8 => model.check_rows(&storage),
                8..24 => model.check_events(&storage),
                24..40 => model.check_some_rows(&storage),
                _ => {}
            }
        }
        model.check_moment(&storage);
        for neighbour in ["f", "g0"] {
            let events = storage.reader(neighbour).events(0, 9).expect("readable");
            assert_eq!(events, [(3, "x".into())]);
        }
    }
}

#[test]
fn events_share_rows_only_when_the_release_before_cannot_open_the_store_any_more() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    let append = |offsets: std::ops::Range<u64>| {
        change(&storage, "g", |writes| {
            offsets.for_each(|offset| writes.append_event(offset, &[7; 100]));
        });
        storage.write_collected("g").expect("written");
        rows_in(&storage, Family::Events)
    };
    assert_eq!(append(0..1000), 1000);
    storage.versions().raise(BLOCKS_VERSION).expect("noted");
    assert_eq!(append(1000..2000), 1007);
}

#[test]
fn changes_are_written_without_a_reader() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    change(&storage, "g", |writes| writes.put(b"key", b"value"));
    let begun = Instant::now();
    while rows_in(&storage, Family::State) < 2 || storage.inner.collected.bytes() > 0 {
        assert!(begun.elapsed() < Duration::from_secs(30), "they stay");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn the_memory_of_changes_is_limited_without_the_thread() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    storage.inner.collected.wake.lock().take();
    for group in ["a", "b", "c"].into_iter().cycle().take(60) {
        change(&storage, group, |writes| writes.put(b"k", &[1; 1 << 20]));
        assert!(storage.inner.collected.bytes() <= super::COLLECTED_BYTES_MAX);
    }
}

#[test]
fn a_small_change_does_not_wait_for_the_long_write_of_another_group() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    let collected = &storage.inner.collected;
    let (large, small) = (collected.of("large"), collected.of("small"));
    // Neither group can be written while the turns are held.
    let turns = (large.turn.lock(), small.turn.lock());
    std::thread::scope(|threads| {
        let value = vec![1; super::COLLECTED_BYTES_MAX];
        let (storage, (done, has_ended)) = (&storage, std::sync::mpsc::channel());
        threads.spawn(move || change(storage, "large", |writes| writes.put(b"k", &value)));
        while collected.bytes() == 0 {
            std::thread::yield_now();
        }
        threads.spawn(move || {
            change(storage, "small", |writes| writes.put(b"k", b"v"));
            done.send(()).expect("the test waits");
        });
        let ended = has_ended.recv_timeout(Duration::from_secs(30));
        drop(turns);
        assert_eq!(ended, Ok(()));
    });
}

#[test]
fn a_deleted_group_gets_none_of_its_last_changes_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    change(&storage, "g", |writes| writes.append_event(0, b"event"));
    storage.delete_group("g").expect("deleted");
    storage.flush_states().expect("flushed");
    assert!(!storage.has_group("g").expect("readable"));
    assert_eq!(rows_in(&storage, Family::Events), 0);
}

fn open_deferring(folder: &tempfile::TempDir) -> Storage {
    let storage = open(folder);
    (storage.versions().raise(EARLY_EVENTS_VERSION)).expect("noted");
    storage
}

/// Changes a row as a fix does, and does the work of the thread.
fn apply_fix(storage: &Storage, offset: u64, key: &[u8], value: &[u8]) {
    change(storage, "g", |writes| {
        writes.put(key, value);
        writes.append_event(offset, b"position");
    });
    storage.inner.write_all(RowWrite::WhenDue).expect("taken");
}

/// Closes the store as if it had crashed right after RocksDB had flushed its memory tables.
fn crash(storage: Storage) {
    let group = storage.inner.collected.of("g");
    let turn = group.turn.lock();
    group.waiting.lock().failure = Some("crashed".to_owned());
    drop(turn);
    drop(storage);
}

#[test]
fn after_a_crash_the_rows_and_the_events_are_those_of_one_entry() {
    let mut lost_batches = 0;
    for seed in 0..4 {
        let folder = tempfile::tempdir().expect("a folder");
        let mut storage = open_deferring(&folder);
        let mut states = vec![Model::default()];
        for batch in 0..150 {
            let mut model = states.last().expect("a state").clone();
            (model.random, model.is_calm) = (1000 * seed + batch, true);
            let number = vec![states.len() as u8];
            change(&storage, "g", |writes| {
                (0..model.below(12)).for_each(|_| model.step(writes));
                writes.put(b"number", &number);
            });
            model.rows.insert(b"number".to_vec(), number);
            model.check_some_rows(&storage);
            states.push(model);
            if batch == 0 {
                storage.write_collected("g").expect("written");
            } else if batch % 25 == 24 {
                crash(storage);
                storage = open(&folder);
                let kept = usize::from(storage.reader("g").get(b"number").expect("a row")[0]);
                lost_batches += states.split_off(kept + 1).len();
                states[kept].check_moment(&storage);
            }
        }
    }
    assert!(lost_batches > 100, "only {lost_batches} were deferred");
}

#[test]
fn readers_and_the_flushes_of_other_groups_leave_the_rows_deferred() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let reader = storage.reader("g");
    for offset in 0..5 {
        apply_fix(&storage, offset, b"van", &[offset as u8]);
        assert_eq!(reader.get(b"van"), Some(vec![offset as u8]));
        assert_eq!(reader.events(offset, 9).expect("readable").len(), 1);
        assert!(reader.lacking_sections().is_empty());
        let (_, applied) = storage.inner.applied_moment().expect("readable");
        assert_eq!(applied[&prefix("g")], b"applied");
    }
    storage.flush_state_of("other").expect("flushed");
    assert_eq!(rows_in(&storage, Family::State), 0);
    storage.flush_state_of("g").expect("flushed");
    assert_eq!(rows_in(&storage, Family::State), 2);
    assert_eq!(rows_in(&storage, Family::Events), 5);
    assert_eq!(storage.inner.collected.bytes(), 0);
}

#[test]
fn a_moment_writes_the_deferred_rows_of_its_own_groups_only() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    apply_fix(&storage, 0, b"van", b"state");
    for (group, rows) in [("other", 0), ("g", 2)] {
        let names = [group.to_owned()];
        let _moment = storage.inner.moment_of_groups(&names).expect("written");
        assert_eq!(rows_in(&storage, Family::State), rows, "{group}");
    }
}

#[test]
fn a_group_goes_on_before_the_rows_of_a_paced_moment_are_written_and_does_not_change_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    apply_fix(&storage, 0, b"van", b"deferred");
    change(&storage, "g", |writes| writes.put(b"bus", b"waiting"));
    let go_on = || {
        assert_eq!(rows_in(&storage, Family::State), 0);
        change(&storage, "g", |writes| writes.put(b"van", b"later"));
    };
    let (store, group) = (&storage.inner, storage.inner.collected.of("g"));
    let moment = store.paced_moment_of(&group, go_on).expect("written");
    storage.write_collected("g").expect("written");
    for (key, value) in [("van", "deferred"), ("bus", "waiting")] {
        let key = [&user_prefix("g"), key.as_bytes()].concat();
        let found = moment.get_cf(&store.column(Family::State), key);
        assert_eq!(found.expect("readable"), Some(value.into()));
    }
    assert_eq!(storage.reader("g").get(b"van"), Some("later".into()));
}

#[test]
fn no_row_is_deferred_while_the_release_before_can_open_the_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    (storage.versions().raise(EARLY_EVENTS_VERSION - 1)).expect("noted");
    apply_fix(&storage, 0, b"van", b"state");
    assert_eq!(rows_in(&storage, Family::State), 2);
    assert_eq!(rows_in(&storage, Family::Events), 1);
}

#[test]
fn the_group_that_fills_the_memory_for_deferred_rows_writes_its_own() {
    let folder = tempfile::tempdir().expect("a folder");
    let (storage, value) = (open_deferring(&folder), vec![1; 1 << 20]);
    let collected = &storage.inner.collected;
    change(&storage, "a", |writes| writes.append_event(0, b"event"));
    for offset in 0..20 {
        apply_fix(&storage, offset, &[offset as u8], &value);
        assert!(collected.bytes() <= collected.deferred_bytes_max + 2 * value.len());
    }
    let is_written = |group| collected.of(group).turn.lock().is_empty();
    assert_eq!([is_written("a"), is_written("g")], [false, true]);
}

#[test]
fn more_changes_may_wait_while_many_deferred_rows_are_written() {
    let folder = tempfile::tempdir().expect("a folder");
    let (storage, value) = (open_deferring(&folder), vec![1; super::COLLECTED_BYTES_MAX]);
    let group = storage.inner.collected.of("g");
    apply_fix(&storage, 0, b"fleet", &value[..value.len() / 4]);
    let turn = group.turn.lock();
    std::thread::scope(|threads| {
        let (storage, (done, has_ended)) = (&storage, std::sync::mpsc::channel());
        threads.spawn(move || {
            let mut writes = StateWrites::with_capacity(value.len() + 100);
            writes.put(b"k", &value);
            writes.commit(storage, "g", b"applied").expect("taken");
            done.send(()).expect("the test waits");
        });
        let ended = has_ended.recv_timeout(Duration::from_secs(30));
        drop(turn);
        assert_eq!(ended, Ok(()));
    });
}

/// Copies the deferred rows of `g` until they are due, as readers do.
fn make_due(storage: &Storage) {
    let group = storage.inner.collected.of("g");
    let mut rows = group.turn.lock();
    assert!(!rows.is_empty());
    while !rows.is_due(Instant::now()) {
        assert!(!rows.copy(&[0][..]..&[u8::MAX][..]).is_empty());
    }
}

#[test]
fn the_thread_writes_all_due_rows() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    apply_fix(&storage, 0, b"van", b"state");
    change(&storage, "g", |writes| {
        (0..2000_u16).for_each(|key| writes.put(&key.to_be_bytes(), b"state"));
    });
    storage.inner.write_all(RowWrite::Later).expect("taken");
    assert_eq!(rows_in(&storage, Family::State), 0);
    make_due(&storage);
    let begun = Instant::now();
    while storage.inner.collected.bytes() > 0 {
        assert!(begun.elapsed() < Duration::from_secs(30), "they stay");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(rows_in(&storage, Family::State), 2002);
}

#[test]
fn the_thread_passes_a_group_that_another_thread_is_writing() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open(&folder);
    let collected = &storage.inner.collected;
    let busy = collected.of("a");
    let _turn = busy.lock_turn();
    change(&storage, "b", |writes| writes.put(b"van", b"state"));
    let begun = Instant::now();
    while collected.bytes.load(Ordering::Relaxed) > 0 {
        assert!(collected.has_time_for(&busy), "the thread ends the pauses");
        assert!(begun.elapsed() < Duration::from_secs(30), "they stay");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_write_makes_no_pause_while_a_reader_waits_or_changes_pile_up() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    // The thread of the store does not know this group, and so never waits for it.
    let collected = super::CollectedChanges::new(None);
    let group = collected.of("g");
    std::thread::scope(|threads| {
        let (_turn, begun) = (group.lock_turn(), Instant::now());
        assert!(collected.has_time_for(&group));
        threads.spawn(|| storage.inner.current_row(&group, b"van").expect("readable"));
        while collected.has_time_for(&group) {
            assert!(begun.elapsed() < Duration::from_secs(30), "it pauses");
            std::thread::yield_now();
        }
    });
    assert!(collected.has_time_for(&group));
    (collected.bytes).store(super::COLLECTED_BYTES_MAX / 2, Ordering::Relaxed);
    assert!(!collected.has_time_for(&group));
}
