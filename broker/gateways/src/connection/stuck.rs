//! Clients that do not take the data that they are sent. Nothing is read from them meanwhile.
//!
//! Their silence therefore says nothing. The broker measures whether they take any data: a slow
//! client does so now and then, a client that is gone does not.

use std::time::{Duration, Instant};

/// Shortest time without progress after which a client counts as gone. One that writes to its own
/// disk, say, needs a while.
const STUCK_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// A client with more data to take than may wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stuck {
    /// Bytes that the client has not taken, including those in the system's buffer.
    left: usize,
    /// When the client last took some.
    since: Instant,
}

impl Stuck {
    pub(super) fn new(left: usize, now: Instant) -> Self {
        Stuck { left, since: now }
    }

    /// Records how many bytes are left now.
    pub(super) fn update(&mut self, left: usize, now: Instant) {
        if left < self.left {
            self.since = now;
        }
        self.left = left;
    }

    /// Whether the client counts as gone. `timeout` is the time for which it may be silent; `None`
    /// means for ever.
    pub(super) fn is_gone(&self, timeout: Option<Duration>, now: Instant) -> bool {
        let longest = timeout.map(|timeout| timeout.max(STUCK_TIMEOUT_MIN));
        longest.is_some_and(|longest| now.saturating_duration_since(self.since) >= longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_client_that_takes_some_data_stays_and_one_that_takes_none_is_gone() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let timeout = Some(Duration::from_secs(3));
        let mut stuck = Stuck::new(1_000_000, start);
        for minute in 1..100 {
            stuck.update(1_000_000 - minute, after(59 * minute as u64));
            assert!(!stuck.is_gone(timeout, after(59 * minute as u64 + 59)));
        }
        let last = 59 * 99;
        // More waiting data are no sign of life.
        stuck.update(2_000_000, after(last + 30));
        stuck.update(2_000_000, after(last + 60));
        assert!(stuck.is_gone(timeout, after(last + 60)));
        assert!(!stuck.is_gone(Some(Duration::from_secs(90)), after(last + 60)));
        assert!(!stuck.is_gone(None, after(last + 60)));
    }
}
