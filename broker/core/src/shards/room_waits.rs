//! Measures how long senders wait for room in a queue.
//!
//! `queue ─► **room waits** ─► overload`. Room comes once for each batch, and a batch of an
//! overloaded node can take seconds. So the waits that have not ended yet count, too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The waits at one queue.
#[derive(Debug, Default)]
pub(super) struct RoomWaits(Mutex<WaitTimes>);

#[derive(Debug, Default)]
struct WaitTimes {
    /// The beginnings of the present waits, by their numbers.
    present: BTreeMap<u64, Instant>,
    next: u64,
    longest_ended: Duration,
}

/// One wait, until it is dropped.
pub(super) struct RoomWait<'a> {
    waits: &'a RoomWaits,
    number: u64,
}

impl RoomWaits {
    pub(super) fn begin(&self, now: Instant) -> RoomWait<'_> {
        let mut times = self.0.lock();
        let number = times.next;
        times.next += 1;
        times.present.insert(number, now);
        RoomWait {
            waits: self,
            number,
        }
    }

    /// The longest wait that has got its room since the last call.
    pub(super) fn take_longest_ended(&self) -> Duration {
        std::mem::take(&mut self.0.lock().longest_ended)
    }

    /// The time for which the first sender in line has waited.
    pub(super) fn longest_present(&self, now: Instant) -> Duration {
        let oldest = self.0.lock().present.values().next().copied();
        now.saturating_duration_since(oldest.unwrap_or(now))
    }
}

impl RoomWait<'_> {
    pub(super) fn succeed(self, now: Instant) {
        let mut times = self.waits.0.lock();
        let waited = now.saturating_duration_since(times.present[&self.number]);
        times.longest_ended = times.longest_ended.max(waited);
    }
}

impl Drop for RoomWait<'_> {
    fn drop(&mut self) {
        self.waits.0.lock().present.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_counts_while_it_lasts_and_once_more_if_it_succeeds() {
        let (waits, start) = (RoomWaits::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let [given_up, served] = [0, 2].map(|seconds| waits.begin(at(seconds)));
        assert_eq!(waits.longest_present(at(5)).as_secs(), 5);
        drop(given_up);
        assert_eq!(waits.longest_present(at(5)).as_secs(), 3);
        assert_eq!(waits.take_longest_ended(), Duration::ZERO);
        served.succeed(at(6));
        assert_eq!(waits.longest_present(at(7)), Duration::ZERO);
        assert_eq!(
            [(); 2].map(|()| waits.take_longest_ended().as_secs()),
            [4, 0]
        );
    }
}
