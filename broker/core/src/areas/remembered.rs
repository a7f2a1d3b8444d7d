//! Limits the memory of one client's geo-subscriptions.
//!
//! Each subscription remembers the devices in its area. All subscriptions of a client share one
//! number of devices, so that many areas cost no more than a large one.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Devices in all areas of a client, up to about 300 bytes each. A device in two areas counts
/// twice.
pub(super) const DEVICES_MAX: usize = 500_000;

/// The number of devices that the subscriptions of a client remember.
#[derive(Debug, Default)]
pub struct AreaDeviceCount(AtomicUsize);

impl AreaDeviceCount {
    /// Replaces the number of one subscription. Returns whether the client has room for all.
    pub(super) fn replace(&self, before: usize, now: usize) -> bool {
        // Wraps around if there are fewer devices than before, and so does the sum.
        let change = now.wrapping_sub(before);
        let sum = self.0.fetch_add(change, Ordering::Relaxed);
        sum.wrapping_add(change) <= DEVICES_MAX
    }
}

/// Tells a client why its subscriptions have ended.
#[must_use]
pub fn too_many_devices() -> String {
    format!(
        "the areas of this client have more than {DEVICES_MAX} devices: subscribe to smaller areas, or to the topics \
         of the positions"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subscriptions_of_a_client_share_the_limit() {
        let remembered = AreaDeviceCount::default();
        assert!(remembered.replace(0, DEVICES_MAX - 1));
        assert!(remembered.replace(0, 1));
        assert!(!remembered.replace(1, 2));
        assert!(remembered.replace(2, 0));
        assert!(remembered.replace(DEVICES_MAX - 1, DEVICES_MAX));
    }
}
