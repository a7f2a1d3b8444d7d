//! Brings the states of many devices into the processor's cache, before their fixes are applied.
//!
//! A device sends seldom, so each part of its state has left the cache, and a fix would wait for
//! one part after the other. In a short loop over many devices, these waits overlap.

use std::hint::black_box;

use super::GeoEngine;
use crate::device::TrackedDevice;

const CACHE_LINE_BYTES: usize = 64;

impl GeoEngine {
    /// Reads what applying the next fixes of `devices` needs. Changes nothing.
    pub fn prefetch(&self, devices: &[&str]) {
        for state in self.prefetch_states(devices) {
            read_lines(&state.notes);
        }
        self.positions.prefetch(devices);
    }

    /// Reads what [`GeoEngine::admit`] needs for the next fixes of `devices`. Changes nothing.
    pub fn prefetch_for_admission(&self, devices: &[&str]) {
        self.prefetch_states(devices);
    }

    fn prefetch_states(&self, devices: &[&str]) -> Vec<&TrackedDevice> {
        let known = Vec::from_iter(devices.iter().filter_map(|key| self.devices.get(*key)));
        // A state covers a dozen cache lines, and these fields are spread over them.
        for tracked in &known {
            let state = &tracked.device;
            black_box((tracked.is_aside, tracked.horizon.is_some(), tracked.noted));
            black_box((state.moves, state.last.ts_ms, state.last.speed_mps));
            black_box((state.notes.len(), state.recent.pages, state.visits.len()));
            black_box((state.region.len(), state.halt.is_some(), state.pace));
            black_box((state.odometer_m, state.stop.stopped, state.driving));
        }
        let states = Vec::from_iter(known.into_iter().map(|tracked| &tracked.device));
        for state in &states {
            black_box(state.presence.carriers().first().copied());
            read_lines(&state.recent.ids);
        }
        states
    }
}

fn read_lines<T: Copy>(values: &[T]) {
    for value in values.iter().step_by(CACHE_LINE_BYTES / size_of::<T>()) {
        black_box(*value);
    }
}
