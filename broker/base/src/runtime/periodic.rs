//! The pause between two rounds of periodic work.
//!
//! A node has dozens of tasks that look for work several times a second. Waking a thread for one of
//! them costs more than its look, so they wake together.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use super::{now, sleep_until, world};

/// Distance between the moments at which periodic tasks wake.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// The first of these moments.
static FIRST_WAKE: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for `interval`, or for up to 50 ms less. Work that must not begin early uses
/// [`sleep`](super::sleep).
pub async fn sleep_interval(interval: Duration) {
    let now = now();
    // A simulated run must follow from its seed, and not from the start of its process.
    let first_wake = world().map_or_else(|| *FIRST_WAKE, |_| now + interval);
    sleep_until(end_of_pause(now, interval, first_wake)).await;
}

fn end_of_pause(now: Instant, interval: Duration, first_wake: Instant) -> Instant {
    let latest = now + interval;
    // A short pause could vanish, and its loop would never rest.
    if interval < 2 * WAKE_INTERVAL {
        return latest;
    }
    let past_wake_ns = (latest - first_wake).as_nanos() % WAKE_INTERVAL.as_nanos();
    latest - Duration::from_nanos_u128(past_wake_ns)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of a pause, with all times in milliseconds after the first wake.
    fn end_ms(now_ms: u64, interval_ms: u64) -> u128 {
        let first = Instant::now();
        let [passed, interval] = [now_ms, interval_ms].map(Duration::from_millis);
        (end_of_pause(first + passed, interval, first) - first).as_millis()
    }

    #[test]
    fn tasks_that_pause_at_different_times_wake_together_and_never_late() {
        let ends = [(401, 100), (449, 100), (263, 250), (0, 500)];
        assert_eq!(ends.map(|(now, interval)| end_ms(now, interval)), [500; 4]);
    }

    #[test]
    fn a_short_pause_keeps_its_length() {
        assert_eq!([end_ms(1, 20), end_ms(49, 99)], [21, 148]);
    }
}
