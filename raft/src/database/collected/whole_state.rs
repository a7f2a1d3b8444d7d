//! Makes the collected changes of a group whole, so that RocksDB may get them.
//!
//! `state machine ─► **whole state** ─► collected`: see [`crate::database::unsaved_rows`]. The lock
//! of the machine comes before the turn of its group, so no caller may hold a turn.

use std::io;
use std::sync::{Arc, Weak};

use super::{GroupChanges, RowWrite};
use crate::database::Database;
use crate::database::unsaved_rows::{RowSource, SAVED_ROWS_MAX, UnsavedRows};
use crate::database::write_pace::WritePace;
use crate::long_work::in_place;

/// While this exists, the changes of its group stay whole.
pub(super) struct WholeState<'a>(&'a GroupChanges);

impl Drop for WholeState<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().wholeness.writers -= 1;
    }
}

impl GroupChanges {
    /// Sets the state machine that applies the commands of this group from now on.
    pub(crate) fn set_source(&self, source: Weak<dyn RowSource>) {
        *self.source.lock() = Some(source);
    }

    fn source(&self) -> Option<Arc<dyn RowSource>> {
        self.source.lock().as_ref().and_then(Weak::upgrade)
    }

    /// The value of a row of the state machine, unless the collected changes are sure to have it.
    pub(crate) fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        let source = self.source().filter(|_| self.unsaved().count > 0);
        source?.row(key)
    }

    pub(super) fn unsaved(&self) -> UnsavedRows {
        self.waiting.lock().wholeness.unsaved
    }
}

impl Database {
    /// Collects up to `count_max` unsaved rows of `group`. Returns false if they are lost.
    pub(crate) fn save_rows(&self, group: &GroupChanges, count_max: usize) -> bool {
        // The caller may be the machine itself, which restores its state.
        if group.unsaved().count == 0 {
            return true;
        }
        let source = group.source();
        let collect = &mut |changes, left| {
            (self.collected).add(&mut group.waiting.lock(), changes, left);
        };
        // A machine that has stopped meanwhile has saved its rows.
        source.is_some_and(|source| source.save(count_max, collect)) || group.unsaved().count == 0
    }

    /// Collects all unsaved rows of `group`. Returns `None` if they are lost. RocksDB then keeps
    /// the state that it has, as after a crash.
    pub(super) fn try_whole_state<'a>(
        &self,
        group: &'a GroupChanges,
        rows: RowWrite,
    ) -> io::Result<Option<WholeState<'a>>> {
        let may_pause = || rows.is_paced() && self.collected.has_time_for(group);
        let mut pace = WritePace::new(&may_pause);
        // The group goes on between the steps, and leaves few new rows for the last one.
        let mut steps = 0..group.unsaved().count / SAVED_ROWS_MAX;
        let mut save_most = || {
            while steps.next().is_some() && self.save_rows(group, SAVED_ROWS_MAX) {
                // Otherwise the steps would pile up, and end the pauses.
                if rows.is_paced() {
                    drop(self.take_turn(group, RowWrite::Later)?);
                    (0..SAVED_ROWS_MAX).for_each(|_| pace.count_row());
                }
            }
            io::Result::Ok(())
        };
        if group.unsaved().count >= SAVED_ROWS_MAX {
            in_place(&mut save_most)?;
        }
        group.waiting.lock().wholeness.writers += 1;
        let whole = WholeState(group);
        Ok(self.save_rows(group, usize::MAX).then_some(whole))
    }

    /// The same for a caller that cannot go on without the state.
    pub(super) fn whole_state<'a>(
        &self,
        group: &'a GroupChanges,
        rows: RowWrite,
    ) -> io::Result<WholeState<'a>> {
        self.try_whole_state(group, rows)?.ok_or_else(|| {
            let name = group.name();
            io::Error::other(format!(
                "the replica of {name} has stopped after a panic, and its newest state is only in \
                 its log: restart this node"
            ))
        })
    }
}
