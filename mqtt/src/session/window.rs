//! Decides how many messages a client may have without answering them.
//!
//! A program needs thousands to take the positions of a fleet, and a small device has room for few.
//! A client that states its Receive Maximum is taken at its word. For the others, the window
//! follows the speed of their answers.

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use super::SessionLimits;

/// A window doubles if the client answers all of it within this time, while more messages wait.
const GROWTH_LATENCY_MAX: Duration = Duration::from_millis(250);
/// A window halves for each such time in which the client has not answered all of it.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// The window of one connection.
#[derive(Debug)]
pub(super) struct SendWindow {
    size: u16,
    size_min: u16,
    size_max: u16,
    /// The answers since `measured_since`.
    answers: u16,
    /// Whether messages have waited for room since then.
    was_full: bool,
    /// Set from the first time that the window was full.
    measured_since: Option<Instant>,
}

impl SendWindow {
    pub(super) fn new(limits: &SessionLimits, receive_maximum: Option<NonZeroU16>) -> Self {
        let (size_min, size_max) = match receive_maximum {
            Some(stated) => {
                let size = stated.get().min(limits.window_max);
                (size, size)
            }
            None => (limits.max_inflight, limits.window_max),
        };
        SendWindow {
            size: size_min,
            size_min,
            size_max,
            answers: 0,
            was_full: false,
            measured_since: None,
        }
    }

    pub(super) fn size(&self) -> usize {
        usize::from(self.size)
    }

    pub(super) fn size_max(&self) -> usize {
        usize::from(self.size_max)
    }

    pub(super) fn count_answer(&mut self) {
        self.answers = self.answers.saturating_add(1);
    }

    /// Adapts the size before messages are sent. `demand`: the messages that are unanswered or
    /// wait.
    pub(super) fn adapt(&mut self, demand: usize, now: Instant) {
        let is_full = demand > self.size();
        self.was_full |= is_full;
        if let Some(since) = self.measured_since {
            let elapsed = now.saturating_duration_since(since);
            if elapsed >= SHRINK_INTERVAL {
                let halvings = elapsed.div_duration_f32(SHRINK_INTERVAL) as u32;
                self.size = self.size.unbounded_shr(halvings).max(self.size_min);
            } else if self.answers < self.size {
                return;
            } else if self.was_full && elapsed <= GROWTH_LATENCY_MAX {
                self.size = self.size.saturating_mul(2).min(self.size_max);
            }
        }
        (self.answers, self.was_full) = (0, demand > self.size());
        self.measured_since = (is_full || self.size > self.size_min).then_some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::limits;

    fn window(window_max: u16, stated: u16) -> SendWindow {
        let limits = SessionLimits {
            max_inflight: 32,
            window_max,
            ..(*limits()).clone()
        };
        SendWindow::new(&limits, NonZeroU16::new(stated))
    }

    /// The size after 20,000 answers, one each `pause_us`, while `demand` messages are there.
    fn size_after(window: &mut SendWindow, now: &mut Instant, pause_us: u64, demand: usize) -> u16 {
        for _ in 0..20_000 {
            window.adapt(demand, *now);
            *now += Duration::from_micros(pause_us);
            window.count_answer();
        }
        window.size
    }

    #[test]
    fn a_window_grows_only_as_far_as_the_client_is_fast_and_the_limits_allow() {
        for (window_max, stated, pause_us, demand, size) in [
            (4096, 0, 10, 100_000, 4096),
            (4096, 0, 1000, 100_000, 256),
            (4096, 0, 10_000, 100_000, 32),
            (4096, 0, 10, 5, 32),
            (32, 0, 10, 100_000, 32),
            (32, 500, 10, 100_000, 32),
            (4096, 5, 10, 100_000, 5),
            (4096, 500, 10_000, 100_000, 500),
        ] {
            let mut window = window(window_max, stated);
            let found = size_after(&mut window, &mut Instant::now(), pause_us, demand);
            assert_eq!(found, size, "{window_max} {stated} {pause_us} {demand}");
        }
    }

    #[test]
    fn a_window_shrinks_when_the_client_slows_down_or_rests() {
        let (mut window, mut now) = (window(4096, 0), Instant::now());
        assert_eq!(size_after(&mut window, &mut now, 10, 100_000), 4096);
        assert_eq!(size_after(&mut window, &mut now, 1000, 100_000), 512);
        window.adapt(1, now + Duration::from_secs(3600));
        assert_eq!(window.size, 32);
    }
}
