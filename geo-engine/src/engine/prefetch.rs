//! Brings the states of many devices into the processor's cache, before their fixes are applied.
//!
//! A device sends seldom, so each part of its state has left the cache, and a fix would wait for
//! one part after the other. In a short loop over many devices, these waits overlap.

use std::hint::black_box;

use super::GeoEngine;

const CACHE_LINE_BYTES: usize = 64;

impl GeoEngine {
    /// Reads what the next fixes of `devices` need. Changes nothing.
    pub fn prefetch(&self, devices: &[&str]) {
        let known = Vec::from_iter(devices.iter().filter_map(|key| self.devices.get(*key)));
        for tracked in &known {
            let state = &tracked.device;
            black_box((
                tracked.is_aside,
                state.moves,
                state.last.ts_ms,
                state.last.speed_mps,
            ));
            black_box((state.notes.len(), state.recent.pages, state.visits.len()));
        }
        for tracked in known {
            let state = &tracked.device;
            black_box(state.region.bytes().next());
            black_box(state.presence.carriers().first().copied());
            read_lines(&state.notes);
            read_lines(&state.recent.ids);
        }
        self.positions.prefetch(devices);
    }
}

fn read_lines<T: Copy>(values: &[T]) {
    for value in values.iter().step_by(CACHE_LINE_BYTES / size_of::<T>()) {
        black_box(*value);
    }
}
