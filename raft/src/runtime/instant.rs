//! The monotonic clock of this node.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use super::stand_in;

/// A longer wait is cut to this time, because the clock could overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// An instant on the clock of the operating system, or on that of a simulated node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(pub(crate) std::time::Instant);

impl Instant {
    pub(crate) fn now() -> Self {
        Instant(match stand_in::current() {
            Some(runtime) => runtime.now(),
            None => tokio::time::Instant::now().into_std(),
        })
    }

    pub(super) fn after(wait: Duration) -> Self {
        Instant::now() + wait.min(TIMEOUT_MAX)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        Instant::now() - *self
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Instant::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Instant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Instant)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, duration: Duration) -> Instant {
        Instant(self.0 - duration)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}
