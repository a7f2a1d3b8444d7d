//! Brings the states of many devices into the processor's cache, before their fixes are applied.

use meridian_prefetch::{likely_entries, prefetch};

use super::GeoEngine;
use crate::device::TrackedDevice;

impl GeoEngine {
    /// Prefetches what applying the next fixes of `devices` needs.
    pub fn prefetch(&self, devices: &[&str]) {
        let states = self.prefetch_states(devices);
        self.positions.prefetch(devices);
        for state in states.clone() {
            prefetch_lists(state);
            state.notes.prefetch();
        }
        states.for_each(|state| state.notes.prefetch_parts());
    }

    /// Prefetches what [`GeoEngine::admit`] needs for the next fixes of `devices`.
    pub fn prefetch_for_admission(&self, devices: &[&str]) {
        self.prefetch_states(devices).for_each(prefetch_lists);
    }

    fn prefetch_states(&self, devices: &[&str]) -> impl Iterator<Item = &TrackedDevice> + Clone {
        let known = likely_entries(&self.devices, devices.iter());
        (known.iter()).for_each(|(_, tracked)| prefetch(tracked.as_ref()));
        known.into_iter().map(|(_, tracked)| &tracked.device)
    }
}

fn prefetch_lists(state: &TrackedDevice) {
    prefetch(state.presence.carriers());
    prefetch(&*state.recent.ids);
    prefetch(&*state.visits);
}
