//! The [`AnyMachine`] of a group, which the store may ask for its unsaved rows between two batches.
//!
//! `log ─► **shared machine** ─► collected`: see [`crate::database::unsaved_rows`].

use std::io;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::database::changes::BatchChanges;
use crate::database::unsaved_rows::{RowSource, SAVED_ROWS_MAX, UnsavedRows};
use crate::long_work::{in_place, long_work};
use crate::state_machine::{AnyMachine, AnyReply, Committed};
use crate::storage::{StateReader, StateWrites, Storage};

/// See the module.
pub(crate) struct SharedMachine(Mutex<LockedMachine>);

struct LockedMachine {
    user: Box<dyn AnyMachine>,
    /// The number of its unsaved rows that the store knows. `None` while it changes, so also after
    /// a panic: its rows then fit no applied index.
    unsaved_count: Option<usize>,
}

impl SharedMachine {
    pub(crate) fn new(user: Box<dyn AnyMachine>, storage: &Storage, group: &str) -> Arc<Self> {
        let unsaved_count = Some(0);
        let machine = Arc::new(SharedMachine(Mutex::new(LockedMachine {
            user,
            unsaved_count,
        })));
        let source: Weak<SharedMachine> = Arc::downgrade(&machine);
        storage.inner.collected.of(group).set_source(source);
        machine
    }

    /// Rebuilds the machine from the store, which must have all its rows.
    pub(crate) fn restore(&self, reader: &StateReader) {
        self.0.lock().user.restore(reader);
    }

    /// Whether the last batch has left rows unsaved.
    pub(crate) fn has_unsaved_rows(&self) -> bool {
        self.0.lock().unsaved_count > Some(0)
    }

    /// Applies `commands`, and commits their changes with `writes` and the record `applied`.
    pub(crate) fn apply(
        &self,
        commands: &[Committed],
        (mut writes, applied): (StateWrites, &[u8]),
        (storage, group): (&Storage, &str),
    ) -> io::Result<Vec<AnyReply>> {
        let mut machine = self.0.lock();
        machine.unsaved_count = None;
        let replies = match commands {
            [] => Vec::new(),
            _ => machine.user.apply(commands, &mut writes),
        };
        let mut unsaved = machine.user.unsaved_rows();
        let backlog = loop {
            if let Some(backlog) = writes.try_commit((storage, group), applied, unsaved)? {
                break backlog;
            }
            unsaved = machine.save_all(unsaved, &mut writes);
        };
        machine.unsaved_count = Some(unsaved.count);
        // The next step may ask for the unsaved rows.
        drop(machine);
        backlog.relieve(storage).map(|()| replies)
    }
}

impl LockedMachine {
    /// Saves in steps, because others may wait for the locks of the machine.
    fn save_all(&mut self, unsaved: UnsavedRows, writes: &mut StateWrites) -> UnsavedRows {
        long_work(unsaved.bytes(), || {
            for _ in 0..unsaved.count.div_ceil(SAVED_ROWS_MAX) {
                self.user.save_rows(SAVED_ROWS_MAX, writes);
            }
        });
        let left = self.user.unsaved_rows();
        assert_eq!(left.count, 0, "the state machine keeps rows unsaved");
        left
    }
}

impl RowSource for SharedMachine {
    fn save(&self, count_max: usize, collect: &mut dyn FnMut(BatchChanges, UnsavedRows)) -> bool {
        let mut machine = self.0.lock();
        let unsaved = machine.user.unsaved_rows();
        if machine.unsaved_count.take() != Some(unsaved.count) {
            return false;
        }
        let count = unsaved.count.min(count_max);
        let mut writes = StateWrites::with_capacity(UnsavedRows { count, ..unsaved }.bytes());
        machine.user.save_rows(count, &mut writes);
        let left = machine.user.unsaved_rows();
        collect(writes.take_changes(), left);
        machine.unsaved_count = Some(left.count);
        // The next step follows at once, and must not pass a batch that waits.
        MutexGuard::unlock_fair(machine);
        true
    }

    fn row(&self, key: &[u8]) -> Option<Vec<u8>> {
        let free = self.0.try_lock();
        let machine = free.unwrap_or_else(|| in_place(|| self.0.lock()));
        machine
            .unsaved_count
            .and_then(|_| machine.user.unsaved_row(key))
    }
}
