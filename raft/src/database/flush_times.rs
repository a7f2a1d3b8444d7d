//! Duration of recent flushes of the Raft log. Shows whether this node's disk is slow.
//!
//! `writer ─► **flush times** ─► broker`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Number of recent flushes that count. One or two slow flushes do not make a slow disk.
const COUNTED: usize = 5;
/// Age after which a flush no longer counts.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(10);
/// Time that a sound disk may need for each MiB of a flush after the first. It does not count,
/// because a node that catches up writes far more at a time than the other nodes.
const MEBIBYTE_MARGIN: Duration = Duration::from_millis(50);

/// Durations of recent flushes. Cheap to clone.
#[derive(Clone, Default)]
pub struct FlushTimes {
    shared: Arc<Mutex<FlushSamples>>,
}

#[derive(Default)]
struct FlushSamples {
    /// End and duration of the last flushes.
    ended: VecDeque<(Instant, Duration)>,
    running: Option<RunningFlush>,
}

#[derive(Clone, Copy)]
struct RunningFlush {
    started: Instant,
    bytes: usize,
}

impl RunningFlush {
    fn counted_time(self) -> Duration {
        let further_mib = (self.bytes >> 20).saturating_sub(1);
        let margin = MEBIBYTE_MARGIN.saturating_mul(further_mib.try_into().unwrap_or(u32::MAX));
        self.started.elapsed().saturating_sub(margin)
    }
}

impl FlushTimes {
    pub(crate) fn begin(&self, bytes: usize) {
        let started = Instant::now();
        self.shared.lock().running = Some(RunningFlush { started, bytes });
    }

    /// Records the end of a flush, also in `histogram`.
    pub(crate) fn end(&self, histogram: &metrics::Histogram) {
        let mut shared = self.shared.lock();
        let Some(flush) = shared.running.take() else {
            return;
        };
        if shared.ended.len() == COUNTED {
            shared.ended.pop_front();
        }
        shared
            .ended
            .push_back((Instant::now(), flush.counted_time()));
        histogram.record(flush.started.elapsed());
    }

    /// Duration of the flush in progress so far, less a margin for a large one.
    pub(crate) fn running(&self) -> Option<Duration> {
        self.shared.lock().running.map(RunningFlush::counted_time)
    }

    /// Median duration of recent flushes, less a margin for large ones; `None` if there were too
    /// few. A flush in progress counts as soon as it has taken longer than the median.
    #[must_use]
    pub fn recent(&self) -> Option<Duration> {
        let shared = self.shared.lock();
        let valid = shared
            .ended
            .iter()
            .filter(|(at, _)| at.elapsed() < SAMPLE_LIFETIME);
        let ended: Vec<Duration> = valid.map(|(_, took)| *took).collect();
        recent(&ended, shared.running.map(RunningFlush::counted_time))
    }
}

fn recent(ended: &[Duration], running: Option<Duration>) -> Option<Duration> {
    let median = median(ended);
    match running {
        Some(running) if median.is_none_or(|median| running > median) => {
            let older = ended.len().saturating_sub(COUNTED - 1);
            let with_it: Vec<Duration> = ended[older..].iter().copied().chain([running]).collect();
            self::median(&with_it)
        }
        _ => median,
    }
}

/// Median of at least two times; `None` for fewer.
fn median(times: &[Duration]) -> Option<Duration> {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    (sorted.len() > 1).then(|| sorted[sorted.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flush_time_is_the_median_of_the_last_flushes() {
        let ms = Duration::from_millis;
        let of = |ended: &[u64], running: Option<u64>| {
            let ended: Vec<Duration> = ended.iter().map(|took| ms(*took)).collect();
            recent(&ended, running.map(ms))
        };
        assert_eq!(of(&[], None), None);
        assert_eq!(of(&[500], None), None, "one says nothing");
        assert_eq!(of(&[1, 1, 1, 500, 500], None), Some(ms(1)));
        assert_eq!(of(&[1, 1, 500, 500, 500], None), Some(ms(500)));
        assert_eq!(of(&[1, 1, 1, 500, 500], Some(300)), Some(ms(300)));
        assert_eq!(of(&[1, 1, 1, 1, 1], Some(9000)), Some(ms(1)));
        assert_eq!(of(&[500, 500, 500, 500, 500], Some(1)), Some(ms(500)));
        assert_eq!(of(&[500], Some(9000)), Some(ms(9000)));
    }

    #[test]
    fn the_time_that_a_large_flush_needs_for_its_size_does_not_count() {
        let took = Duration::from_secs(1);
        let margin_ms_of = |bytes| {
            let (times, started) = (FlushTimes::default(), Instant::now() - took);
            for _ in 0..2 {
                times.shared.lock().running = Some(RunningFlush { started, bytes });
                times.end(&metrics::Histogram::noop());
            }
            let counted = times.recent().expect("two");
            // The test itself may be delayed, by an unknown time up to this one.
            let delay = started.elapsed() - took;
            let at_least = took.saturating_sub(counted);
            at_least.as_millis()..=(took + delay - counted).as_millis() + 1
        };
        assert!(margin_ms_of(1 << 20).contains(&0));
        assert!(margin_ms_of(16 << 20).contains(&750));
    }

    #[test]
    fn the_end_of_a_flush_that_never_began_is_not_counted() {
        let times = FlushTimes::default();
        for _ in 0..2 {
            times.begin(1);
            times.end(&metrics::Histogram::noop());
        }
        let before = times.recent().expect("two");
        times.end(&metrics::Histogram::noop());
        assert_eq!(times.recent(), Some(before), "nothing was under way");
    }
}
