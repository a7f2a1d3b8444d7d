//! Decides whether a state machine may keep changed rows to itself, and gets them from it.
//!
//! `state machine ─► **unsaved rows** ─► collected`. A row that changes often is then encoded once
//! for each write to RocksDB. The changes of a group are *whole* while its machine has no such row.
//! Only whole changes may reach RocksDB, so rows stay unsaved only while the others are deferred.

use std::ops::Range;

use super::changes::BatchChanges;

/// An estimate of the memory of an unsaved row, and of its size when it is saved.
const ROW_BYTES: usize = 640;
/// The rows of one step. They take a fraction of a millisecond, in which nothing is applied.
pub(crate) const SAVED_ROWS_MAX: usize = 256;

/// The changed rows that a state machine has not written yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnsavedRows {
    /// Their number.
    pub count: usize,
    /// The changes that have replaced one of them, since their number was last 0.
    pub replaced: usize,
}

impl UnsavedRows {
    pub(crate) fn bytes(self) -> usize {
        self.count * ROW_BYTES
    }
}

/// The state machine of a group, as the store sees it.
pub(crate) trait RowSource: Send + Sync {
    /// Passes up to `count_max` unsaved rows to `collect`, with those that are left. No batch is
    /// applied meanwhile. Returns false if the rows are lost, because the machine has panicked.
    fn save(&self, count_max: usize, collect: &mut dyn FnMut(BatchChanges, UnsavedRows)) -> bool;

    /// The value of a row after the last collected batch, if the row may be unsaved.
    fn row(&self, key: &[u8]) -> Option<Vec<u8>>;
}

/// Whether the collected changes of a group are whole, and whether the next ones must be.
#[derive(Default)]
pub(super) struct Wholeness {
    /// The rows that the collected changes lack.
    pub(super) unsaved: UnsavedRows,
    /// The callers that are about to write the state.
    pub(super) writers: usize,
    /// Whether the group has deferred rows, which no running write may pass to RocksDB.
    is_deferring: bool,
    /// Whether a waiting batch cannot be deferred.
    has_urgent: bool,
    /// The offset behind all collected events.
    next_event: u64,
}

impl Wholeness {
    /// Notes the changes of applied commands. Returns false, and notes nothing, if they must not
    /// lack the `unsaved` rows.
    pub(super) fn admit(&mut self, changes: &BatchChanges, unsaved: UnsavedRows) -> bool {
        let Range { start, end } = changes.put_events().unwrap_or(self.next_event..0);
        let is_urgent =
            self.has_urgent || !changes.has_only_single_rows() || start < self.next_event;
        if unsaved.count > 0 && (is_urgent || !self.is_deferring || self.writers > 0) {
            return false;
        }
        (self.has_urgent, self.next_event) = (is_urgent, self.next_event.max(end));
        true
    }

    /// Notes that the waiting batches are taken. Returns whether RocksDB may get them.
    pub(super) fn begin_write(&mut self) -> bool {
        let is_whole = self.unsaved.count == 0;
        self.has_urgent = false;
        self.is_deferring &= !is_whole;
        is_whole
    }

    pub(super) fn end_write(&mut self, has_deferred_rows: bool) {
        self.is_deferring = has_deferred_rows;
    }
}
