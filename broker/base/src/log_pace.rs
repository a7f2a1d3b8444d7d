//! Limits how many log lines remote clients can cause.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::runtime;

/// Lets few log lines through, and counts the others.
#[derive(Debug)]
pub struct LogPace {
    /// Time after which there is room for another line.
    interval: Duration,
    /// Lines that may be written at once after a pause.
    burst: u32,
    lines: Mutex<PacedLines>,
}

#[derive(Debug)]
struct PacedLines {
    /// When the room of all written lines is free again.
    free_at: Instant,
    left_out: u64,
}

impl LogPace {
    /// Allows `lines_per_s` lines a second, and those of two seconds at once.
    #[must_use]
    pub fn new(lines_per_s: u32) -> Self {
        Self::with_burst(lines_per_s, 2 * lines_per_s)
    }

    /// Allows `lines_per_s` lines a second, and `burst` lines at once after a pause.
    #[must_use]
    pub fn with_burst(lines_per_s: u32, burst: u32) -> Self {
        LogPace {
            interval: Duration::from_secs(1) / lines_per_s,
            burst,
            lines: Mutex::new(PacedLines {
                free_at: runtime::now(),
                left_out: 0,
            }),
        }
    }

    /// Returns `None` if no line may be written now, or else how many were left out since the last
    /// one.
    pub fn take(&self) -> Option<u64> {
        self.take_at(runtime::now())
    }

    fn take_at(&self, now: Instant) -> Option<u64> {
        let mut lines = self.lines.lock();
        let free_at = lines.free_at.max(now) + self.interval;
        if free_at > now + self.burst * self.interval {
            lines.left_out += 1;
            return None;
        }
        lines.free_at = free_at;
        Some(std::mem::take(&mut lines.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_line_says_how_many_were_left_out() {
        let (pace, now) = (LogPace::with_burst(2, 5), Instant::now());
        let written: Vec<_> = (0..8).map(|_| pace.take_at(now)).collect();
        assert_eq!(written, [[Some(0); 5].as_slice(), &[None; 3]].concat());
        let later = now + Duration::from_millis(499);
        assert_eq!(pace.take_at(later), None);
        assert_eq!(pace.take_at(later + Duration::from_millis(1)), Some(4));
        assert_eq!(pace.take_at(later + Duration::from_millis(1)), None);
        let after_a_pause = now + Duration::from_secs(100);
        assert_eq!(pace.take_at(after_a_pause), Some(1));
        assert_eq!(
            (0..8)
                .filter_map(|_| pace.take_at(after_a_pause))
                .sum::<u64>(),
            0
        );
    }
}
