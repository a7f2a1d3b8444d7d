//! Holds the fixes of one device back on the leader, so that its state stays as it is for a moment.

use tokio::sync::watch;

/// The key of the device whose fixes are not judged now.
#[derive(Debug, Default)]
pub(crate) struct DeviceHold(watch::Sender<Option<String>>);

/// Ends the hold when it is dropped.
pub(crate) struct DeviceHoldGuard<'a>(&'a DeviceHold);

impl DeviceHold {
    /// Begins a hold. A shard has only one at a time.
    pub(crate) fn begin(&self, device: &str) -> DeviceHoldGuard<'_> {
        let before = self.0.send_replace(Some(device.to_owned()));
        assert!(before.is_none(), "one task of a shard holds devices");
        DeviceHoldGuard(self)
    }

    pub(crate) fn holds(&self, device: &str) -> bool {
        self.0.borrow().as_deref() == Some(device)
    }

    /// Whether there is a hold of any device.
    pub(crate) fn is_active(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits until `device` is not held.
    pub(crate) async fn wait_for(&self, device: &str) {
        let mut held = self.0.subscribe();
        while self.holds(device) && held.changed().await.is_ok() {}
    }
}

impl Drop for DeviceHoldGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_replace(None);
    }
}
