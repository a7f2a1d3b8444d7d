//! Decides which buckets of devices have their turn for a note of suppressed fixes.
//!
//! One note for a whole fleet that stands would delay the positions of the devices that drive. So a
//! large fleet is noted in many small notes at an even pace. Each bucket has a turn in each
//! interval, and a small fleet needs only one entry for all of them.

use std::ops::Range;
use std::time::{Duration, Instant};

use meridian_shard::SEEN_BUCKETS;

/// A note for fewer devices would cost less than its log entry.
const NOTED_DEVICES_MIN: usize = 300;

/// See the module.
pub(super) struct SeenTurns {
    /// For each bucket, the time of its last turn.
    noted_at: [Instant; SEEN_BUCKETS],
    /// The bucket that has waited longest. The others follow it in the order of their numbers.
    next: usize,
    /// The part of a bucket that the last turn has left. Dropped ones would add up to a large turn.
    owed: f64,
}

impl SeenTurns {
    pub(super) fn new(now: Instant) -> Self {
        SeenTurns {
            noted_at: [now; SEEN_BUCKETS],
            next: 0,
            owed: 0.0,
        }
    }

    /// The buckets to note now, if so many `devices` have suppressed fixes. Their numbers count
    /// modulo [`SEEN_BUCKETS`].
    pub(super) fn take(
        &mut self,
        now: Instant,
        interval: Duration,
        devices: usize,
    ) -> Range<usize> {
        let age = |bucket: usize| now - self.noted_at[bucket % SEEN_BUCKETS];
        let all = self.next..self.next + SEEN_BUCKETS;
        let since_last_turn = age(all.end - 1).min(interval);
        let at_even_pace =
            self.owed + (since_last_turn * SEEN_BUCKETS as u32).div_duration_f64(interval);
        let overdue = all.take_while(|bucket| age(*bucket) >= interval).count();
        let worth_a_note = (SEEN_BUCKETS * NOTED_DEVICES_MIN).div_ceil(devices.max(1));
        if overdue == 0 && (at_even_pace as usize) < worth_a_note {
            return self.next..self.next;
        }
        let count = overdue.max(at_even_pace as usize).max(worth_a_note);
        let buckets = self.next..self.next + count.min(SEEN_BUCKETS);
        for bucket in buckets.clone() {
            self.noted_at[bucket % SEEN_BUCKETS] = now;
        }
        self.next = buckets.end % SEEN_BUCKETS;
        self.owed = (at_even_pace - count as f64).max(0.0);
        buckets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pauses between ticks, which repeat: nearly the planned one, and that of a busy node.
    const TICKS_MS: [u64; 3] = [249, 251, 300];

    /// The numbers of the buckets in each note. Panics if a bucket waits longer than an interval.
    fn notes(interval_s: u64, devices_by_tick: impl Iterator<Item = usize>) -> Vec<usize> {
        let (mut now, interval) = (Instant::now(), Duration::from_secs(interval_s));
        let (mut turns, mut noted_at) = (SeenTurns::new(now), [now; SEEN_BUCKETS]);
        let ticks = devices_by_tick.zip(TICKS_MS.into_iter().cycle());
        let counts = ticks.map(|(devices, pause_ms)| {
            now += Duration::from_millis(pause_ms);
            let buckets = turns.take(now, interval, devices);
            for bucket in buckets.clone() {
                noted_at[bucket % SEEN_BUCKETS] = now;
            }
            assert!(noted_at.iter().all(|at| now - *at < interval));
            buckets.len()
        });
        counts.filter(|count| *count > 0).collect()
    }

    #[test]
    fn a_small_fleet_has_one_note_in_each_interval() {
        for devices in [0, 1, 300] {
            assert_eq!(notes(30, [devices; 350].into_iter()), [SEEN_BUCKETS; 3]);
        }
    }

    #[test]
    fn a_large_fleet_is_noted_in_small_parts_and_about_once_in_each_interval() {
        for (interval_s, devices, most) in [(30, 15_000, 6), (30, 150_000, 6), (5, 15_000, 12)] {
            let counts = notes(interval_s, [devices; 1200].into_iter());
            assert!(counts.iter().max() <= Some(&most), "{counts:?}");
            let intervals = 400 * TICKS_MS.iter().sum::<u64>() / 1000 / interval_s;
            let rounds = counts.iter().sum::<usize>() / SEEN_BUCKETS;
            assert!(rounds as u64 <= intervals + intervals / 10, "{rounds}");
        }
    }

    #[test]
    fn a_fleet_that_has_shrunk_has_one_note_in_each_interval_again() {
        let counts = notes(30, [15_000; 200].into_iter().chain([10; 350]));
        assert!(counts.ends_with(&[SEEN_BUCKETS; 3]), "{counts:?}");
    }
}
