//! The devices whose state has changed since the caller has last stored it.
//!
//! `observe ─► **unsaved** ─► store`. A device that sends several fixes meanwhile is encoded once.

use compact_str::CompactString;

use super::GeoEngine;

/// The result of [`GeoEngine::note_unsaved`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsavedChange {
    /// The state was saved before this change.
    First,
    /// It was unsaved already.
    Further,
}

impl GeoEngine {
    /// Notes that the state of a device has changed. Returns `None` for a device that has no
    /// position here: the caller must store its [`GeoEngine::device_state`] at once.
    pub fn note_unsaved(&mut self, device: &str) -> Option<UnsavedChange> {
        let tracked = self.devices.get_mut(device)?;
        if std::mem::replace(&mut tracked.is_unsaved, true) {
            return Some(UnsavedChange::Further);
        }
        self.unsaved.push_back(device.into());
        Some(UnsavedChange::First)
    }

    /// Number of the unsaved devices, and of those that were removed or replaced while unsaved.
    #[must_use]
    pub fn unsaved_count(&self) -> usize {
        self.unsaved.len()
    }

    /// Lowers [`GeoEngine::unsaved_count`] by one. Returns the key and the state to store, unless
    /// that device was removed or replaced.
    pub fn save_next(&mut self) -> Option<(CompactString, Vec<u8>)> {
        let device = self.unsaved.pop_front()?;
        let tracked = self.devices.get_mut(&device)?;
        if !std::mem::take(&mut tracked.is_unsaved) {
            return None;
        }
        tracked.device.notes.encode();
        let state = tracked.device.to_bytes();
        tracked.note_saved(&state);
        Some((device, state))
    }

    /// Panics if a state has changed without [`GeoEngine::note_unsaved`]. Each replica saves at its
    /// own times, so some would store that change, and others would not.
    pub fn check_saved(&self) {
        #[cfg(debug_assertions)]
        for (device, tracked) in &self.devices {
            assert!(
                tracked.is_unsaved || tracked.saved == tracked.device.to_bytes(),
                "the state of {device} has changed, but is not noted as unsaved"
            );
        }
    }
}

impl super::Tracked {
    /// Remembers the stored bytes for [`GeoEngine::check_saved`].
    pub(super) fn note_saved(&mut self, _state: &[u8]) {
        #[cfg(debug_assertions)]
        _state.clone_into(&mut self.saved);
    }
}
