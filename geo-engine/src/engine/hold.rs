//! Devices that may keep their positions for a while, and then send them together.
//!
//! `quiet ─► **hold** ─► next message, or the clock`. The last fix of such a device is not its
//! present place, so neither its silence nor a change of the fences is judged until the hold ends.

use std::sync::Arc;

use super::{GeoEngine, QuietZone};
use crate::device::Hold;
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::visit::PendingFenceChange;

/// The longest time for which a device may keep its positions, in seconds.
pub const HOLD_S_MAX: u32 = 900;
/// A hold lasts this much longer than the device was told, in milliseconds. That is enough for a
/// new connection and a new leader.
pub const HOLD_GRACE_MS: i64 = 30_000;

impl GeoEngine {
    /// Lets a device keep its positions after `sent` for up to `max_s`, if they can raise no alert.
    /// `now_ms` is the log's clock.
    pub fn begin_hold(
        &mut self,
        device: &str,
        (sent, max_s): (&Fix, u32),
        fences_revision: u64,
        now_ms: i64,
    ) -> Option<QuietZone> {
        let quiet = self.quiet(device, sent, max_s.min(HOLD_S_MAX))?;
        let time_ms = i64::from(quiet.time_s) * 1_000;
        if sent.ts_ms.saturating_add(time_ms) <= now_ms {
            return None;
        }
        let hold = Hold {
            // Counted from now, because the clock of the device may be behind.
            until_ms: now_ms.saturating_add(time_ms + HOLD_GRACE_MS),
            fences_revision,
        };
        self.set_hold(device, Some(hold));
        Some(quiet)
    }

    /// The hold of a device.
    #[must_use]
    pub fn hold(&self, device: &str) -> Option<Hold> {
        // Most shards have no hold, and need no search.
        self.holds.first()?;
        let tracked = self.devices.get(device).filter(|known| !known.is_aside)?;
        tracked.device.hold.as_deref().copied()
    }

    /// Replaces the result of [`GeoEngine::hold`].
    pub fn set_hold(&mut self, device: &str, hold: Option<Hold>) {
        let Some(tracked) = self.devices.get_mut(device) else {
            return;
        };
        if let Some(former) = std::mem::replace(&mut tracked.device.hold, hold.map(Box::new)) {
            self.holds.remove(&(former.until_ms, device.into()));
        }
        self.schedule(device);
    }

    /// The end and the device of the hold that ends first.
    pub fn first_hold(&mut self) -> Option<(i64, Box<str>)> {
        loop {
            let (until_ms, device) = self.holds.first()?;
            if self
                .hold(device)
                .is_some_and(|hold| hold.until_ms == *until_ms)
            {
                return Some((*until_ms, device.clone()));
            }
            // The device was deleted, or has left.
            self.holds.pop_first();
        }
    }

    /// Exchanges the fences and their review, to judge kept positions by the fences of their time.
    /// The caller puts the result back before it turns to another device.
    pub fn swap_fences(
        &mut self,
        (fences, change): (Arc<FenceIndex>, Option<PendingFenceChange>),
    ) -> (Arc<FenceIndex>, Option<PendingFenceChange>) {
        (
            std::mem::replace(&mut self.fences, fences),
            std::mem::replace(&mut self.fence_change, change),
        )
    }
}
