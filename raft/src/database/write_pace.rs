//! Spreads the preparation of a large batch for RocksDB over time.
//!
//! The deferred rows of a fleet take a core for a tenth of a second. In one piece, that work would
//! delay the positions of several batch ticks on a small machine.

use std::time::Duration;

/// The rows between two pauses. They take a fraction of a millisecond.
const STEP_ROWS: usize = 512;
const STEP_DELAY: Duration = Duration::from_millis(2);

/// The pace of one write.
pub(super) struct WritePace<'a> {
    rows: usize,
    may_pause: &'a dyn Fn() -> bool,
}

impl<'a> WritePace<'a> {
    /// Pauses after each step for which `may_pause` is true.
    pub(super) fn new(may_pause: &'a dyn Fn() -> bool) -> Self {
        WritePace { rows: 0, may_pause }
    }

    /// Never pauses.
    pub(super) fn full_speed() -> Self {
        WritePace::new(&|| false)
    }

    /// Counts the work on one row, and may block the thread.
    pub(super) fn count_row(&mut self) {
        self.rows += 1;
        if self.rows.is_multiple_of(STEP_ROWS) && (self.may_pause)() {
            std::thread::sleep(STEP_DELAY);
        }
    }
}
