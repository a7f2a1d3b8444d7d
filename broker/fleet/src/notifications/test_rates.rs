//! Limits the messages that tests of rules and reports send from this node, for each tenant.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Messages after a long rest. One test has up to 40.
const BURST_MESSAGES: u32 = 60;
/// The time after which one more message is allowed.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(6);

/// See the module. The provider counts as one more tenant.
#[derive(Default)]
pub struct TestRates {
    /// By tenant, the time at which it has its whole burst again.
    rested_at: Mutex<HashMap<Option<String>, Instant>>,
}

/// A test was refused, and has sent nothing.
#[derive(Debug, thiserror::Error)]
#[error("tests of rules and reports have sent too many messages: try again in {wait_s} s")]
pub struct TooManyTests {
    pub wait_s: u64,
}

impl TestRates {
    /// Counts the messages of a test, if all of them are allowed.
    pub fn take(
        &self,
        tenant: Option<&str>,
        messages: usize,
        now: Instant,
    ) -> Result<(), TooManyTests> {
        let mut all = self.rested_at.lock();
        all.retain(|_, at| *at > now);
        let rested_at = all.entry(tenant.map(str::to_owned)).or_insert(now);
        let later = *rested_at + MESSAGE_INTERVAL * messages as u32;
        let wait = later.saturating_duration_since(now + MESSAGE_INTERVAL * BURST_MESSAGES);
        if !wait.is_zero() {
            return Err(TooManyTests {
                wait_s: wait.as_secs() + 1,
            });
        }
        *rested_at = later;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_test_costs_nothing_and_passes_after_its_wait() {
        let (rates, now) = (TestRates::default(), Instant::now());
        rates.take(Some("acme"), 40, now).unwrap();
        let TooManyTests { wait_s } = rates.take(Some("acme"), 40, now).unwrap_err();
        rates.take(None, 40, now).unwrap();
        let later = now + Duration::from_secs(wait_s);
        rates.take(Some("acme"), 40, later).unwrap();
        assert!(rates.take(Some("acme"), 1, later).is_err());
    }
}
