//! The parts of a device's state that a history needs, to judge its positions again.
//!
//! `state ─► **judged state** ─► another engine, with the late positions ─► **adopt**`.

use std::borrow::Cow;
use std::sync::Arc;

use super::GeoEngine;
use crate::coordinate::Coordinate;
use crate::device::{StateError, TrackedDevice};
use crate::driving::Driving;
use crate::fix::Fix;
use crate::notes::{DecodedNotes, DeviceNotes};
use crate::receiver::{self, Shift};

/// The stored state of a device that has a position, without an engine.
#[derive(Debug, Clone, PartialEq)]
pub struct DeviceRecord {
    /// Its last accepted fix.
    pub last: Fix,
    /// Its region.
    pub region: String,
    /// Number of its changes of shard.
    pub moves: u64,
    /// The fences that it is inside of, each with the time of the entry.
    pub visits: Vec<(Arc<str>, i64)>,
    /// See [`GeoEngine::notes`].
    pub notes: Vec<u8>,
}

impl DeviceRecord {
    /// Reads the result of [`GeoEngine::device_state`]. `None` if the device has no position, or
    /// has left.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let device = TrackedDevice::from_bytes(bytes).ok()?;
        let inside = device.visits.into_iter().filter(|visit| visit.inside);
        Some(DeviceRecord {
            last: device.last,
            region: device.region.into(),
            moves: device.moves,
            visits: inside
                .map(|visit| (visit.fence, visit.entered_ms))
                .collect(),
            notes: device.notes.bytes().into_owned(),
        })
    }
}

impl GeoEngine {
    /// Bytes that the caller keeps with a device. They are stored with its state, and move to
    /// another shard with it. `None` if the device has no position here.
    #[must_use]
    pub fn notes(&self, device: &str) -> Option<Cow<'_, [u8]>> {
        Some(self.devices.get(device)?.device.notes.bytes())
    }

    /// The same, to be changed. All calls for one engine must name the same type.
    pub fn notes_mut<T: DecodedNotes>(&mut self, device: &str) -> Option<&mut T> {
        Some(self.devices.get_mut(device)?.device.notes.decoded())
    }

    /// Deletes the result of [`GeoEngine::notes`].
    pub fn clear_notes(&mut self, device: &str) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked.device.notes = DeviceNotes::default();
        }
    }

    /// For suppressed fixes that follow the last one of a device: the place and the accuracy that
    /// count instead of those of each fix, if it is within the error of the receiver.
    #[must_use]
    pub fn places_of(
        &self,
        device: &str,
        suppressed: &[Fix],
    ) -> Vec<Option<(Coordinate, Option<f64>)>> {
        let Some(mut last) = self.last_fix(device).cloned() else {
            return Vec::new();
        };
        let place_of = |fix: &Fix| {
            let shift = receiver::shift(&last, fix, self.settings.min_distance_m);
            let is_within = self.doubts_places() && shift == Shift::Within;
            last = match is_within {
                true => receiver::at_last_place(&last, fix),
                false => fix.clone(),
            };
            is_within.then_some((last.at, last.accuracy_m))
        };
        suppressed.iter().map(place_of).collect()
    }

    /// The part of a device's state that follows from its positions alone.
    /// [`GeoEngine::restore_device`] and [`GeoEngine::adopt`] read it.
    #[must_use]
    pub fn judged_state(&self, device: &str) -> Option<Vec<u8>> {
        let state = &self.devices.get(device)?.device;
        let last = Fix {
            attrs: None,
            ..state.last.clone()
        };
        let judged = TrackedDevice {
            reported: state.reported,
            stop: state.stop,
            halt: state.halt,
            motor: state.motor,
            ignition: state.ignition,
            alarm: state.alarm.clone(),
            visits: state.visits.clone(),
            driving: Driving::default().with_speed_of(state.driving),
            outliers: state.outliers.clone(),
            pace: state.pace,
            ..TrackedDevice::first(&state.region, &last)
        };
        Some(judged.to_bytes())
    }

    /// Goes on from the [`GeoEngine::judged_state`] of another engine. The odometer stays, because
    /// consumers subtract its readings; and so do alarm and ignition, which need no position.
    ///
    /// # Errors
    /// If the bytes are no valid state. Nothing changes then.
    pub fn adopt(&mut self, device: &str, judged: &[u8]) -> Result<(), StateError> {
        let judged = TrackedDevice::from_bytes(judged)?;
        let Some(tracked) = self.devices.get_mut(device) else {
            return Ok(());
        };
        tracked.horizon = None;
        let state = &mut tracked.device;
        if state.last.ts_ms == judged.last.ts_ms {
            state.last.at = judged.last.at;
            state.last.accuracy_m = judged.last.accuracy_m;
        } else {
            state.last = judged.last;
        }
        state.reported = judged.reported;
        state.stop = judged.stop;
        (state.halt, state.motor) = (judged.halt, judged.motor);
        state.visits = judged.visits;
        state.driving = state.driving.with_speed_of(judged.driving);
        state.outliers = judged.outliers;
        state.pace = judged.pace;
        self.positions.put(device, &state.region, &state.last);
        if let Some(proximity) = self.proximity.as_mut().filter(|_| !tracked.is_aside) {
            proximity.put(device, &state.region, state.reported);
        }
        self.schedule(device);
        Ok(())
    }
}
