//! Spreads the compaction of the log files over time.
//!
//! `writer ─► **pace** ─► compaction`. Appends wait during a step, and all replicas purge the same
//! entries. At full speed, a pass would delay each PUBACK for seconds. It would also copy the
//! entries of groups that are about to purge them.

use std::time::{Duration, Instant};

/// Bytes that a step may copy, at least. That takes a few milliseconds.
const STEP_BYTES_MIN: usize = 256 << 10;
/// A pause is so many times as long as the step before it, up to [`STEP_DELAY_MAX`].
const STEP_DELAY_FACTOR: u32 = 20;
const STEP_DELAY_MAX: Duration = Duration::from_millis(250);
/// A pause ends when so many bytes were appended, because the files would outgrow the compaction.
const APPENDED_BYTES_MAX: usize = 1 << 20;

/// When the next step of a pass is made, and how large it is.
#[derive(Default)]
pub(crate) struct CompactionPace {
    paused_until: Option<Instant>,
    /// Since the last step.
    appended_bytes: usize,
}

impl CompactionPace {
    pub(crate) fn note_append(&mut self, bytes: usize) {
        self.appended_bytes = self.appended_bytes.saturating_add(bytes);
    }

    /// The end of the present pause; `None` if the next step is due.
    pub(crate) fn pause_end(&self, now: Instant) -> Option<Instant> {
        (self.paused_until).filter(|end| now < *end && self.appended_bytes < APPENDED_BYTES_MAX)
    }

    /// Bytes that the next step may copy. Twice the appended ones keep up with any load.
    pub(crate) fn step_bytes(&self) -> usize {
        STEP_BYTES_MIN.max(self.appended_bytes.saturating_mul(2))
    }

    /// Begins the pause after a step.
    pub(crate) fn note_step(&mut self, begun: Instant, ended: Instant) {
        let delay = STEP_DELAY_MAX.min((ended - begun) * STEP_DELAY_FACTOR);
        (self.paused_until, self.appended_bytes) = (Some(ended + delay), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_pause_follows_the_length_of_its_step_up_to_a_limit() {
        let (mut pace, begun) = (CompactionPace::default(), Instant::now());
        assert_eq!(pace.pause_end(begun), None);
        for (step_ms, pause_ms) in [(3, 60), (5000, 250)] {
            let ended = begun + step_ms * MS;
            pace.note_step(begun, ended);
            assert_eq!(pace.pause_end(ended), Some(ended + pause_ms * MS));
            assert_eq!(pace.pause_end(ended + pause_ms * MS), None);
        }
    }

    #[test]
    fn heavy_appends_end_a_pause_and_enlarge_the_step() {
        let (mut pace, now) = (CompactionPace::default(), Instant::now());
        pace.note_step(now, now + MS);
        pace.note_append(10_000);
        assert!(pace.pause_end(now + MS).is_some());
        assert_eq!(pace.step_bytes(), STEP_BYTES_MIN);
        pace.note_append(5_000_000);
        assert_eq!(pace.pause_end(now + MS), None);
        assert_eq!(pace.step_bytes(), 10_020_000);
    }
}
