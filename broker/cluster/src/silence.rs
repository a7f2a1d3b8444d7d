//! The rule by which the witness and each node that stands by agree to a takeover.
//!
//! `leases ─► **silence** ─► verdict`. A node serves only while it has a lease of the witness, or
//! of half of the nodes that stand by. A takeover needs the witness and more than half of these
//! nodes, so it begins after the last lease has ended. Pure code.

use std::time::{Duration, Instant};

use meridian_proto::cluster::v1;

/// A node takes over by itself only if it had all data until so shortly before the last lease.
const TAKEOVER_LAG_MAX: Duration = Duration::from_secs(10);

/// The time since the site that serves has asked for a lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseSilence {
    since: Instant,
    /// The silence that the granted leases rely on.
    promised: Duration,
}

impl LeaseSilence {
    /// Leases of an earlier run are not known, so the silence begins with the start.
    pub(super) fn since(since: Instant) -> Self {
        let promised = Duration::ZERO;
        LeaseSilence { since, promised }
    }

    pub(super) fn length(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    /// Records a granted lease.
    pub(super) fn end(&mut self, lease: &v1::Lease, now: Instant) {
        let left = self.promised.saturating_sub(self.length(now));
        self.promised = left.max(Duration::from_millis(lease.takeover_after_ms));
        self.since = now;
    }

    /// The reason to refuse a takeover, if any.
    pub(super) fn objection(&self, takeover: &v1::Takeover, now: Instant) -> Option<String> {
        let silent = self.length(now);
        let wanted = Duration::from_millis(takeover.takeover_after_ms);
        if silent < wanted.max(self.promised) {
            return Some("the other site still answers".to_owned());
        }
        match takeover.lag_ms.map(Duration::from_millis) {
            None => Some("the node has not caught up since its start".to_owned()),
            Some(lag) if lag > silent + TAKEOVER_LAG_MAX => {
                Some("the node lacks more than the last seconds of the other site".to_owned())
            }
            Some(_) => None,
        }
    }
}

/// The verdict for a request with this objection, or without any.
pub(super) fn verdict(objection: Option<String>) -> v1::Verdict {
    v1::Verdict {
        granted: objection.is_none(),
        reason: objection.unwrap_or_default(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_waits_for_the_longest_lease_and_needs_the_data_until_the_last_one() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lease = |seconds: u64| v1::Lease {
            takeover_after_ms: 1000 * seconds,
            ..Default::default()
        };
        let agrees = |silence: &LeaseSilence, lag_s: Option<u64>, now_s| {
            let takeover = v1::Takeover {
                takeover_after_ms: 20_000,
                lag_ms: lag_s.map(|lag_s| 1000 * lag_s),
                ..Default::default()
            };
            silence.objection(&takeover, at(now_s)).is_none()
        };
        let mut silence = LeaseSilence::since(start);
        assert!(
            !agrees(&silence, Some(19), 19),
            "an earlier run may have granted one"
        );
        assert!(agrees(&silence, Some(20), 20));
        silence.end(&lease(60), at(100));
        silence.end(&lease(20), at(101));
        assert!(
            !agrees(&silence, Some(58), 159),
            "the first node relies on a minute"
        );
        assert!(agrees(&silence, Some(69), 160));
        assert!(!agrees(&silence, Some(70), 160), "it was cut off before");
        assert!(!agrees(&silence, None, 160));
    }
}
