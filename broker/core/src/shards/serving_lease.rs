//! The time until which no other region can have taken over.
//!
//! `witness, nodes that stand by ─► **serving lease** ─► leader`. A leader appends nothing without
//! it, so a region that was paused acknowledges nothing when it continues.

use std::time::Instant;

use meridian_base::runtime;
use parking_lot::Mutex;

/// See the module. It is not required at first.
#[derive(Debug, Default)]
pub struct ServingLease(Mutex<LeaseState>);

#[derive(Debug, Default)]
struct LeaseState {
    is_required: bool,
    until: Option<Instant>,
}

impl ServingLease {
    /// Whether this node may acknowledge messages now.
    pub fn permits(&self) -> bool {
        let state = self.0.lock();
        !state.is_required || state.until.is_some_and(|until| runtime::now() < until)
    }

    /// Sets whether another region could take over by itself.
    pub fn require(&self, is_required: bool) {
        self.0.lock().is_required = is_required;
    }

    /// Records that no site takes over before `until`.
    pub fn extend(&self, until: Instant) {
        let mut state = self.0.lock();
        state.until = state.until.max(Some(until));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_required_lease_permits_only_until_its_latest_end() {
        let lease = ServingLease::default();
        assert!(lease.permits());
        lease.require(true);
        lease.extend(runtime::now());
        assert!(!lease.permits());
        lease.extend(runtime::now() + Duration::from_secs(3600));
        lease.extend(runtime::now());
        assert!(lease.permits());
    }
}
