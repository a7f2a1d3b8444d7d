//! The clocks of a node, which differ from the true time.

use super::Nanos;

const MILLION: u64 = 1_000_000;

/// The clocks of one node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Clock {
    /// Drift, parts per million. Positive if the clock is fast.
    pub drift_ppm: i64,
    /// Lead of the wall clock, milliseconds.
    pub wall_offset_ms: i64,
}

impl Clock {
    /// Time of the monotonic clock at `true_time`.
    #[must_use]
    pub fn local(&self, true_time: Nanos) -> Nanos {
        scaled(true_time, self.rate(), MILLION, 0)
    }

    /// The true time at which the monotonic clock shows `local`, rounded up.
    #[must_use]
    pub fn true_time(&self, local: Nanos) -> Nanos {
        scaled(local, MILLION, self.rate(), self.rate() - 1)
    }

    /// Nanoseconds of the monotonic clock in a true millisecond.
    fn rate(&self) -> u64 {
        MILLION.saturating_add_signed(self.drift_ppm)
    }
}

/// `(nanos * by + plus) / over`, without the slow division of 128 bits.
fn scaled(nanos: Nanos, by: u64, over: u64, plus: u64) -> Nanos {
    let (whole, rest) = (nanos / over, nanos % over);
    let whole = whole.saturating_mul(by);
    whole.saturating_add((rest * by + plus) / over)
}
