//! Connections that this node has closed, and why. A node that is refused tries again every second,
//! and each reason is worth one warning.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A reason that did not occur for this time no longer exists. It is new when it occurs again.
const REASON_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum of remembered reasons. Further ones always count as new.
const REASONS_MAX: usize = 1024;

/// The last occurrence of each reason, by the address of the other node.
#[derive(Default)]
pub(crate) struct RefusedPeers(Mutex<HashMap<(IpAddr, String), Instant>>);

impl RefusedPeers {
    /// Records that a connection from `from` was closed at `now`. Returns whether the reason is
    /// new.
    pub(crate) fn is_new(&self, from: IpAddr, reason: &str, now: Instant) -> bool {
        let mut reasons = self.0.lock();
        reasons.retain(|_, last| now.saturating_duration_since(*last) < REASON_LIFETIME);
        let key = (from, without_time(reason).to_owned());
        if reasons.len() >= REASONS_MAX && !reasons.contains_key(&key) {
            return true;
        }
        reasons.insert(key, now).is_none()
    }
}

/// The part of a reason that is the same in each attempt. rustls adds the present time if a
/// certificate has expired, or is not valid yet.
pub(crate) fn without_time(reason: &str) -> &str {
    let parts = reason.split_once(": verification time ");
    parts.map_or(reason, |(lasting, _)| lasting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_new_once_until_it_has_not_occurred_for_a_while() {
        let refusals = RefusedPeers::default();
        let from = IpAddr::from([192, 0, 2, 1]);
        let start = Instant::now();
        let is_new =
            |reason, after_s| refusals.is_new(from, reason, start + Duration::from_secs(after_s));
        assert!(is_new("wrong node", 0));
        assert!((1..100).all(|after_s| !is_new("wrong node", after_s)));
        assert!(is_new("wrong cluster", 100));
        assert!(is_new("wrong node", 200));
    }
}
