use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::{crash, make_due, open_deferring, rows_in};
use crate::database::Family;
use crate::database::collected::RowWrite;
use crate::database::keys::user_prefix;
use crate::database::unsaved_rows::{SAVED_ROWS_MAX, UnsavedRows};
use crate::replica::shared_machine::SharedMachine;
use crate::state_machine::{Committed, StateMachine};
use crate::storage::{StateReader, StateWrites, Storage};

/// More than two steps of saved rows.
const DEVICES: u64 = 2 * SAVED_ROWS_MAX as u64 + 100;
const FIX: &str = "fix";
const DELETE_RANGE: &str = "delete a range";
const ERASE_EVENT: &str = "erase an event";
const PANIC: &str = "panic";
/// The row with the index of the last command. Its key is behind those of the devices.
const INDEX: &[u8] = b"index";

/// Each command is a fix of the next device, whose row has the index of the command.
#[derive(Default)]
struct Fleet {
    rows: BTreeMap<u64, u64>,
    unsaved: BTreeSet<u64>,
    replaced: usize,
    saved: Arc<AtomicUsize>,
}

impl StateMachine for Fleet {
    type Reply = ();

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<()> {
        for Committed { index, payload, .. } in entries {
            self.rows.insert(index % DEVICES, *index);
            self.replaced += usize::from(!self.unsaved.insert(index % DEVICES));
            writes.put(INDEX, &index.to_be_bytes());
            writes.append_event(*index, b"position");
            match std::str::from_utf8(payload).expect("a command") {
                DELETE_RANGE => writes.delete_range(b"x", b"y"),
                ERASE_EVENT => writes.append_event(index / 2, b""),
                command => assert_eq!(command, FIX),
            }
        }
        vec![(); entries.len()]
    }

    fn unsaved_rows(&self) -> UnsavedRows {
        UnsavedRows {
            count: self.unsaved.len(),
            replaced: self.replaced,
        }
    }

    fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        let device = u64::from_be_bytes(key.try_into().ok()?);
        Some(self.rows.get(&device)?.to_be_bytes().into())
    }

    fn save_rows(&mut self, count_max: usize, writes: &mut StateWrites) {
        for device in std::iter::from_fn(|| self.unsaved.pop_first()).take(count_max) {
            writes.put(&device.to_be_bytes(), &self.rows[&device].to_be_bytes());
            self.saved.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn restore(&mut self, _: &StateReader) {}
}

struct Replica {
    machine: Arc<SharedMachine>,
    saved: Arc<AtomicUsize>,
    next: u64,
}

impl Replica {
    fn new(storage: &Storage) -> Self {
        let fleet = Box::<Fleet>::default();
        Replica {
            saved: Arc::clone(&fleet.saved),
            machine: SharedMachine::new(fleet, storage, "g"),
            next: 0,
        }
    }

    /// A replica whose rows are deferred, and all unsaved.
    fn unsaved(storage: &Storage) -> Self {
        let mut replica = Replica::new(storage);
        replica.apply(storage, FIX, 1);
        storage.inner.write_all(RowWrite::Later).expect("taken");
        // The thread of the store takes the changes now and then, and needs them whole meanwhile.
        while storage.inner.collected.of("g").unsaved().count == 0 {
            replica.apply(storage, FIX, 2 * DEVICES);
        }
        replica
    }

    fn apply(&mut self, storage: &Storage, command: &'static str, count: u64) {
        let commands = Vec::from_iter((self.next..self.next + count).map(|index| Committed {
            index,
            payload: command.into(),
            attachment: None,
        }));
        let writes = (StateWrites::with_capacity(0), &b"applied"[..]);
        let applied = self.machine.apply(&commands, writes, (storage, "g"));
        assert_eq!(applied.expect("taken").len(), commands.len());
        self.next += count;
    }
}

/// The number of the commands whose state RocksDB has. Panics if it has a mixture of states.
fn stored_commands(storage: &Storage) -> u64 {
    let (moment, column) = (
        storage.inner.db.snapshot(),
        storage.inner.column(Family::State),
    );
    let number = |key: &[u8]| {
        let row = moment.get_cf(&column, [&user_prefix("g"), key].concat());
        let row = row.expect("readable")?;
        Some(u64::from_be_bytes(row.try_into().expect("a number")))
    };
    let commands = number(INDEX).map_or(0, |index| index + 1);
    for device in 0..DEVICES {
        let earlier = commands.checked_sub(device + 1);
        let last = earlier.map(|earlier| commands - 1 - earlier % DEVICES);
        assert_eq!(number(&device.to_be_bytes()), last, "after {commands}");
    }
    commands
}

#[test]
fn a_row_that_changes_often_is_saved_once_for_each_write() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let mut replica = Replica::unsaved(&storage);
    let saved = replica.saved.load(Ordering::Relaxed);
    for _ in 0..10 {
        replica.apply(&storage, FIX, DEVICES);
        storage.inner.write_free_groups().expect("taken");
        let (reader, last) = (storage.reader("g"), replica.next - 1);
        for key in [INDEX, &(last % DEVICES).to_be_bytes()] {
            assert_eq!(
                reader.get_with_unsaved(key),
                Some(last.to_be_bytes().into())
            );
        }
    }
    storage.flush_state_of("other").expect("flushed");
    assert_eq!(rows_in(&storage, Family::State), 0);
    storage.flush_state_of("g").expect("flushed");
    assert_eq!(stored_commands(&storage), replica.next);
    let saved = replica.saved.load(Ordering::Relaxed) - saved;
    assert_eq!(saved as u64, DEVICES);
    assert_eq!(storage.inner.collected.bytes(), 0);
}

type Write = fn(&Storage);

/// Each of them must leave the whole state in RocksDB.
const WRITES: [Write; 6] = [
    |storage| storage.write_collected("g").expect("written"),
    |storage| storage.flush_states().expect("flushed"),
    |storage| storage.inner.write_all_paced().expect("written"),
    |storage| drop(storage.inner.moment().expect("written")),
    |storage| {
        let group = storage.inner.collected.of("g");
        let moment = storage.inner.paced_moment_of(&group, || ());
        drop(moment.expect("written"));
    },
    |storage| {
        let group = storage.inner.collected.of("g");
        let changed = (storage.inner).change_state(&group, |_| Ok(Default::default()));
        changed.expect("written");
    },
];

#[test]
fn each_write_of_the_state_has_the_unsaved_rows() {
    for write in WRITES {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = open_deferring(&folder);
        let replica = Replica::unsaved(&storage);
        write(&storage);
        assert_eq!(stored_commands(&storage), replica.next);
    }
}

#[test]
fn the_thread_writes_the_unsaved_rows_with_the_due_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let replica = Replica::unsaved(&storage);
    storage.inner.write_all(RowWrite::Later).expect("taken");
    make_due(&storage);
    let begun = std::time::Instant::now();
    while stored_commands(&storage) < replica.next {
        assert!(begun.elapsed().as_secs() < 30, "they stay");
        storage.inner.write_free_groups().expect("written");
    }
}

#[test]
fn changes_that_cannot_be_deferred_take_the_unsaved_rows_with_them() {
    for command in [DELETE_RANGE, ERASE_EVENT] {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = open_deferring(&folder);
        let mut replica = Replica::unsaved(&storage);
        storage.inner.write_all(RowWrite::Later).expect("taken");
        replica.apply(&storage, command, 1);
        let urgent = replica.next;
        replica.apply(&storage, FIX, 5);
        storage.inner.write_all(RowWrite::Later).expect("taken");
        assert!(stored_commands(&storage) >= urgent, "{command}");
    }
}

#[test]
fn the_stored_state_is_that_of_one_command_whatever_is_written_meanwhile() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let mut replica = Replica::unsaved(&storage);
    let (is_done, mut unsaved_batches) = (AtomicBool::new(false), 0);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            let writes = WRITES.iter().cycle();
            for write in writes.take_while(|_| !is_done.load(Ordering::Relaxed)) {
                write(&storage);
                stored_commands(&storage);
            }
        });
        let applied = catch_unwind(AssertUnwindSafe(|| {
            for batch in 0..1500 {
                let command = [DELETE_RANGE, ERASE_EVENT].get(batch % 97).unwrap_or(&FIX);
                replica.apply(&storage, command, 1 + batch as u64 % 200);
                unsaved_batches += usize::from(replica.machine.has_unsaved_rows());
                if batch % 3 == 0 {
                    storage.inner.write_all(RowWrite::Later).expect("taken");
                }
            }
        }));
        is_done.store(true, Ordering::Relaxed);
        assert!(applied.is_ok());
    });
    assert!(unsaved_batches > 0);
    storage.write_collected("g").expect("written");
    assert_eq!(stored_commands(&storage), replica.next);
}

#[test]
fn a_crash_leaves_the_rows_and_the_events_of_the_last_write() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let mut replica = Replica::unsaved(&storage);
    storage.write_collected("g").expect("written");
    let written = replica.next;
    while !replica.machine.has_unsaved_rows() {
        replica.apply(&storage, FIX, 10);
        storage.inner.write_all(RowWrite::Later).expect("taken");
    }
    crash(storage);
    let storage = open_deferring(&folder);
    assert_eq!(stored_commands(&storage), written);
    let events = storage.reader("g").events(written - 1, 9);
    assert_eq!(events.expect("readable").len(), 1);
}

#[test]
fn after_a_panic_the_store_keeps_its_older_state_and_writes_the_other_groups() {
    let folder = tempfile::tempdir().expect("a folder");
    let storage = open_deferring(&folder);
    let mut replica = Replica::unsaved(&storage);
    let panicked = catch_unwind(AssertUnwindSafe(|| replica.apply(&storage, PANIC, 1)));
    assert!(panicked.is_err());
    super::change(&storage, "other", |writes| writes.put(b"k", b"v"));
    storage.flush_states().expect("flushed");
    assert_eq!(rows_in(&storage, Family::State), 2);
    // The log of the group must not be purged.
    let error = storage.flush_state_of("g").expect_err("rows are lost");
    assert!(error.to_string().ends_with("restart this node"), "{error}");
    drop((replica, storage));
    let storage = open_deferring(&folder);
    assert_eq!(stored_commands(&storage), 0);
    assert_eq!(rows_in(&storage, Family::Events), 0);
}
