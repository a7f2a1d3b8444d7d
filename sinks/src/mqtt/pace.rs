//! The number of messages that are sent in a second, for remote brokers that limit it.
//!
//! Some brokers answer further messages with an error, others with nothing. The pace then falls to
//! the number that the broker has accepted, and rises again later.

use std::time::Duration;

use tokio::time::Instant;

/// Number of batches in a row at one pace after which a higher one is tried.
const BATCHES_BEFORE_MORE: u32 = 16;
const SECOND: Duration = Duration::from_secs(1);

/// The pace of one sink.
#[derive(Debug)]
pub(super) struct SendPace {
    /// The configured limit.
    max: usize,
    /// Messages in a second.
    messages: usize,
    /// Batches that were accepted completely since the last change.
    batches: u32,
    /// Time from which the next batch may begin.
    next: Option<Instant>,
    /// Whether the last batch had to wait.
    waited: bool,
}

impl SendPace {
    pub(super) fn new(rate: Option<u32>) -> Self {
        let max = rate.map_or(usize::MAX, |rate| rate.max(1) as usize);
        SendPace {
            max,
            messages: max,
            batches: 0,
            next: None,
            waited: false,
        }
    }

    /// The largest batch that may be sent now.
    pub(super) fn per_second(&self) -> usize {
        self.messages
    }

    /// Begins a batch of `size` messages at `now`. Returns the time to wait before.
    pub(super) fn begin(&mut self, now: Instant, size: usize) -> Duration {
        let wait = match self.next {
            Some(next) if self.messages < usize::MAX => next.saturating_duration_since(now),
            _ => Duration::ZERO,
        };
        self.waited = !wait.is_zero();
        let count = |messages: usize| u32::try_from(messages).unwrap_or(u32::MAX);
        // A batch smaller than the pace uses only its share of the second.
        let share = match self.messages {
            usize::MAX => SECOND,
            messages => SECOND * count(size.min(messages)) / count(messages),
        };
        self.next = Some(now + wait + share);
        wait
    }

    /// The remote broker has accepted only this many messages.
    pub(super) fn fall(&mut self, accepted: usize) {
        self.messages = accepted.clamp(1, self.max);
        self.batches = 0;
    }

    /// The remote broker has accepted all `sent` messages.
    pub(super) fn hold(&mut self, sent: usize) {
        let is_full = sent >= self.messages || self.waited;
        if !is_full || self.messages == self.max {
            return;
        }
        self.batches += 1;
        if self.batches >= BATCHES_BEFORE_MORE {
            self.messages = self.messages.saturating_mul(2).min(self.max);
            self.batches = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(pace: &mut SendPace, now: Instant, size: usize) -> (usize, Duration) {
        (pace.per_second(), pace.begin(now, size))
    }

    #[test]
    fn the_pace_follows_what_the_broker_accepts_and_stays_below_the_configured_one() {
        let started = Instant::now();
        let mut pace = SendPace::new(None);
        for _ in 0..3 {
            assert_eq!(
                begin(&mut pace, started, 1000),
                (usize::MAX, Duration::ZERO)
            );
            pace.hold(1000);
        }
        pace.fall(100);
        assert_eq!(begin(&mut pace, started, 1000), (100, SECOND));
        assert_eq!(
            begin(&mut pace, started + 3 * SECOND, 1000),
            (100, Duration::ZERO)
        );
        pace.hold(7);
        for _ in 0..BATCHES_BEFORE_MORE {
            assert_eq!(pace.messages, 100);
            pace.hold(100);
        }
        assert_eq!(pace.messages, 200);
        let mut pace = SendPace::new(Some(150));
        pace.fall(0);
        assert_eq!(pace.messages, 1);
        (0..1000).for_each(|_| pace.hold(150));
        assert_eq!(pace.messages, 150);
    }

    #[test]
    fn batches_smaller_than_the_pace_follow_each_other_sooner() {
        let started = Instant::now();
        let mut pace = SendPace::new(Some(5000));
        assert_eq!(begin(&mut pace, started, 1000), (5000, Duration::ZERO));
        assert_eq!(begin(&mut pace, started, 1000), (5000, SECOND / 5));
        pace.fall(2000);
        for _ in 0..BATCHES_BEFORE_MORE {
            let _begun = begin(&mut pace, started, 1000);
            pace.hold(1000);
        }
        assert_eq!(pace.messages, 4000);
    }
}
