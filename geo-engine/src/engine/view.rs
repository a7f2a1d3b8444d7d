//! The state of a device for queries.

use std::sync::Arc;

use super::GeoEngine;
use super::handover::Residence;
use crate::device::TrackedDevice;
use crate::fix::Fix;
use crate::presence::PresenceStatus;

/// The state of a device.
#[derive(Debug, Clone, PartialEq)]
pub struct DeviceView {
    /// The region that it publishes to.
    pub region: String,
    /// Its last accepted fix.
    pub last: Fix,
    /// Whether the device is online.
    pub presence: PresenceStatus,
    /// Time of its last fix by the log's clock, in epoch milliseconds.
    pub heard_ms: Option<i64>,
    /// Whether the device has stopped.
    pub stopped: bool,
    /// Time of the first fix at the current place, in epoch milliseconds.
    pub since_ms: i64,
    /// Sum of the distances between its accepted fixes, metres.
    pub odometer_m: f64,
    /// Ids of the fences that contain the device, sorted.
    pub fences: Vec<Arc<str>>,
}

impl DeviceView {
    fn of(device: &TrackedDevice) -> Self {
        let inside = device.visits.iter().filter(|visit| visit.inside);
        DeviceView {
            region: device.region.to_string(),
            last: device.last.clone(),
            presence: device.presence.status(),
            heard_ms: device.presence.last_received_ms(),
            stopped: device.stop.stopped,
            since_ms: device.stop.anchor.ts_ms,
            odometer_m: device.odometer_m,
            fences: inside.map(|visit| Arc::clone(&visit.fence)).collect(),
        }
    }
}

impl GeoEngine {
    /// The state of a device; `None` if another shard has it.
    #[must_use]
    pub fn view(&self, device: &str) -> Option<DeviceView> {
        let tracked = self.devices.get(device).filter(|known| !known.is_aside)?;
        Some(DeviceView::of(&tracked.device))
    }

    /// Like [`GeoEngine::view`], but a released device has the state of its release until that copy
    /// is deleted. The new shard may have a newer one.
    #[must_use]
    pub fn last_view(&self, device: &str) -> Option<DeviceView> {
        match self.residence(device) {
            Residence::Released { state, .. } => {
                Some(DeviceView::of(&TrackedDevice::from_bytes(state?).ok()?))
            }
            _ => self.view(device),
        }
    }
}
