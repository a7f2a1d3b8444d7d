//! Moves the state of a device to another shard.
//!
//! `old shard: **release** ─► new shard: **take** ─► old shard: **settle**`. A device counts its
//! changes of shard. A repeated or late step has an old count and changes nothing, so any node can
//! repeat each step.

use std::ops::Bound;

use super::{GeoEngine, Suppressed, Tracked};
use crate::bytes::{ByteReader, ByteWriter};
use crate::device::{StateError, TrackedDevice, VERSION_RELEASED};
use crate::key_selection::KeySelection;

/// A device that another shard has taken over or is about to take over.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Released {
    /// Number of the device's earlier changes of shard.
    moves: u64,
    /// The new shard.
    to: Box<str>,
    /// The device's region in the new shard.
    region: Box<str>,
    /// See [`HandoverTarget::erasures`].
    erasures: u64,
    /// The released state, until the new shard has it.
    state: Option<Vec<u8>>,
}

/// The place that a released device goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandoverTarget<'a> {
    /// The new shard.
    pub shard: &'a str,
    /// The device's region there.
    pub region: &'a str,
    /// How often devices had been deleted in the new shard before the release. A deleted device
    /// that is created again counts its moves from 0. This number tells its releases from earlier
    /// ones.
    pub erasures: u64,
}

/// The location of a device's state, as far as one shard knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Residence<'a> {
    /// The device is unknown here.
    Unknown,
    /// The device's region is moving to another shard, or has moved.
    Aside {
        /// Number of the device's earlier changes of shard.
        moves: u64,
    },
    /// The device is in this shard.
    Here {
        /// Number of the device's changes of shard.
        moves: u64,
        /// The region of its last accepted fix.
        region: &'a str,
        /// Time of that fix, in epoch milliseconds.
        last_ms: i64,
    },
    /// Another shard has taken over the device, or is about to.
    Released {
        /// Number of the device's earlier changes of shard.
        moves: u64,
        /// The new shard.
        to: &'a str,
        /// The device's region in the new shard.
        region: &'a str,
        /// See [`HandoverTarget::erasures`].
        erasures: u64,
        /// The released state; `None` once the new shard has it.
        state: Option<&'a [u8]>,
    },
}

impl Residence<'_> {
    /// Number of the device's changes of shard, as recorded here.
    #[must_use]
    pub fn moves(&self) -> Option<u64> {
        match self {
            Residence::Unknown => None,
            Residence::Aside { moves }
            | Residence::Here { moves, .. }
            | Residence::Released { moves, .. } => Some(*moves),
        }
    }
}

impl Released {
    pub(super) fn is_one(bytes: &[u8]) -> bool {
        bytes.first() == Some(&VERSION_RELEASED)
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut writer = ByteWriter::default();
        writer.u8(VERSION_RELEASED);
        writer.u64(self.moves);
        writer.text(&self.to);
        writer.text(&self.region);
        writer.option(self.state.as_deref(), ByteWriter::bytes);
        if self.erasures > 0 {
            writer.u64(self.erasures);
        }
        writer.finish()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes.get(1..)?);
        let mut released = Released {
            moves: reader.u64()?,
            to: reader.text()?.into(),
            region: reader.text()?.into(),
            erasures: 0,
            state: reader.option(ByteReader::bytes)?.map(<[u8]>::to_vec),
        };
        if !reader.is_empty() {
            released.erasures = reader.u64().filter(|erasures| *erasures > 0)?;
        }
        reader.is_empty().then_some(released)
    }
}

impl GeoEngine {
    /// Whether a device of this engine has ever changed its shard.
    #[must_use]
    pub fn has_moved_devices(&self) -> bool {
        !self.released.is_empty() || self.arrived > 0
    }

    /// The location of a device's state, as far as it is known here.
    #[must_use]
    pub fn residence(&self, device: &str) -> Residence<'_> {
        match self.devices.get(device).map(Box::as_ref) {
            Some(tracked) if tracked.is_aside => Residence::Aside {
                moves: tracked.device.moves,
            },
            Some(Tracked { device, .. }) => Residence::Here {
                moves: device.moves,
                region: &device.region,
                last_ms: device.last.ts_ms,
            },
            None => match self.released.get(device) {
                Some(released) => Residence::Released {
                    moves: released.moves,
                    to: &released.to,
                    region: &released.region,
                    erasures: released.erasures,
                    state: released.state.as_deref(),
                },
                None => Residence::Unknown,
            },
        }
    }

    /// Releases a device to another shard. This one accepts no more fixes of it, but still shows
    /// its position. Returns false if the device is not here, or has changed its shard since
    /// `moves`.
    pub fn release(
        &mut self,
        device: &str,
        moves: u64,
        to: HandoverTarget<'_>,
        pending: Option<&Suppressed>,
    ) -> bool {
        let is_here =
            matches!(self.residence(device), Residence::Here { moves: now, .. } if now == moves);
        if !is_here {
            return false;
        }
        if let Some(pending) = pending {
            self.touch(device, pending);
        }
        self.set_aside(device);
        if let Some(tracked) = self.devices.remove(device) {
            self.unlist(device, &tracked);
            let released = Released {
                moves,
                to: to.shard.into(),
                region: to.region.into(),
                erasures: to.erasures,
                state: Some(tracked.device.to_bytes()),
            };
            self.released.insert(device.into(), released);
            self.leaving.insert(device.into());
        }
        true
    }

    /// Releases a device that the new shard did not take: its region has left that shard, or
    /// devices were deleted there since the release. Returns false if the release is out of date or
    /// settled.
    pub fn release_again(&mut self, device: &str, moves: u64, to: HandoverTarget<'_>) -> bool {
        let released = self.released.get_mut(device);
        let released = released.filter(|known| known.moves == moves && known.state.is_some());
        let Some(released) = released else {
            return false;
        };
        released.moves += 1;
        released.to = to.shard.into();
        released.region = to.region.into();
        released.erasures = to.erasures;
        true
    }

    /// Takes over a device that another shard has released, into `region`. `moves` includes this
    /// change. Returns false if this shard has had the device since.
    ///
    /// # Errors
    /// If `state` is invalid. Nothing changes then.
    pub fn take(
        &mut self,
        device: &str,
        region: &str,
        moves: u64,
        state: &[u8],
    ) -> Result<bool, StateError> {
        if self.residence(device).moves() >= Some(moves) {
            return Ok(false);
        }
        let state = TrackedDevice {
            region: region.into(),
            moves,
            ..TrackedDevice::from_bytes(state)?
        };
        self.remove_released(device);
        self.restore_device(device, &state.to_bytes())?;
        Ok(true)
    }

    /// Deletes the state of a released device after the new shard has confirmed it. Only a record
    /// of the release stays. Returns false if that was done before, or if it was another release.
    pub fn settle_released(&mut self, device: &str, moves: u64, erasures: u64) -> bool {
        let released = self.released.get_mut(device);
        let released = released.filter(|known| (known.moves, known.erasures) == (moves, erasures));
        let is_new = released
            .and_then(|released| released.state.take())
            .is_some();
        if is_new {
            self.leaving.remove(device);
            self.positions.remove(device);
        }
        is_new
    }

    /// The region that a released device had here, until its state is deleted.
    #[must_use]
    pub fn released_region(&self, device: &str) -> Option<Box<str>> {
        // Not from the position cache, which may be newer on the leader.
        let state = self.released.get(device)?.state.as_deref()?;
        Some(TrackedDevice::from_bytes(state).ok()?.region.into())
    }

    /// Moves the device to another region without a fix.
    pub fn change_region(&mut self, device: &str, region: &str) {
        let Some(tracked) = self.devices.get_mut(device) else {
            return;
        };
        // Other fences may apply in the new region, so the next fix must be compared with them.
        tracked.horizon = None;
        let state = &mut tracked.device;
        state.region = region.into();
        self.positions.put(device, region, &state.last);
        if let Some(proximity) = self.proximity.as_mut().filter(|_| !tracked.is_aside) {
            proximity.put(device, region, state.reported);
        }
        self.note_step(device);
    }

    /// The devices that were released here and not yet confirmed by their new shard, sorted.
    pub fn leaving_devices(&self) -> impl Iterator<Item = &str> {
        self.leaving.iter().map(|device| &**device)
    }

    /// The selected keys after `after` of all devices that have left this shard, sorted.
    pub fn released_among(&self, keys: &KeySelection, after: &str) -> impl Iterator<Item = &str> {
        let entries_from =
            |from: Bound<&str>| self.released.range::<str, _>((from, Bound::Unbounded));
        keys.walk(after, entries_from).map(|(device, _)| &**device)
    }

    /// Panics if the list of the leaving devices disagrees with the records of the releases.
    pub(super) fn check_leaving(&self) {
        let with_state = self.released.iter().filter(|(_, one)| one.state.is_some());
        assert!(with_state.map(|(device, _)| device).eq(&self.leaving));
    }

    pub(super) fn remove_released(&mut self, device: &str) {
        self.released.remove(device);
        self.leaving.remove(device);
    }

    pub(super) fn restore_released(
        &mut self,
        device: &str,
        bytes: &[u8],
    ) -> Result<(), StateError> {
        let released = Released::from_bytes(bytes).ok_or(StateError::Malformed)?;
        let state = released.state.as_deref().map(TrackedDevice::from_bytes);
        let state = state.transpose()?;
        // The device is here no more, if it was.
        self.remove_device(device);
        if let Some(state) = state {
            self.positions.put(device, &state.region, &state.last);
            self.leaving.insert(device.into());
        }
        self.released.insert(device.into(), released);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::Coordinate;
    use crate::fix::Fix;
    use crate::movement::Settings;

    fn engine() -> GeoEngine {
        GeoEngine::new(Settings {
            min_distance_m: 50.0,
            max_silence_ms: None,
            max_speed_mps: None,
            max_future_ms: i64::MAX,
        })
    }

    fn fix(ts_ms: i64) -> Fix {
        Fix::new(
            ts_ms,
            Coordinate::from_degrees(60.0, 25.0).expect("a place"),
        )
    }

    fn to(name: &str) -> HandoverTarget<'_> {
        HandoverTarget {
            shard: name,
            region: name,
            erasures: 7,
        }
    }

    fn state_of(engine: &GeoEngine) -> Vec<u8> {
        match engine.residence("d") {
            Residence::Released { state, .. } => state.expect("not taken yet").to_vec(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_device_goes_to_another_shard_and_back_with_all_that_is_known_of_it() {
        let (mut old, mut new) = (engine(), engine());
        old.observe("d", "north", &fix(1), None, false, 1);
        let before = old.device_state("d").expect("known");
        let take = |engine: &mut GeoEngine, region, moves, state: &[u8]| {
            engine.take("d", region, moves, state).expect("a state")
        };
        let seen = Suppressed {
            count: 2,
            last: fix(5),
            distance_m: 3.0,
            ids: Vec::new(),
        };
        assert!(
            !old.release("d", 1, to("south"), None),
            "it has not moved yet"
        );
        assert!(old.release("d", 0, to("south"), Some(&seen)));
        assert!(!old.release("d", 0, to("east"), None), "it is released");
        assert!(
            old.positions().get("d").is_some(),
            "until the other shard shows it"
        );
        assert_eq!(old.released_region("d").as_deref(), Some("north"));
        assert!(take(&mut new, "south", 1, &state_of(&old)));
        assert!(!take(&mut new, "south", 1, &before), "it comes again");
        assert_eq!(new.odometer_m("d"), Some(3.0));
        assert!(!old.settle_released("d", 0, 6), "of a deleted device");
        assert!(old.settle_released("d", 0, 7) && !old.settle_released("d", 0, 7));
        assert!(old.positions().get("d").is_none());
        assert_eq!(old.released_region("d"), None);
        assert_eq!(old.leaving_devices().count(), 0);

        assert!(new.release("d", 1, to("north"), None));
        assert!(!take(&mut new, "south", 1, &before), "too late");
        assert!(take(&mut old, "north", 2, &state_of(&new)));
        let expected = Residence::Here {
            moves: 2,
            region: "north",
            last_ms: 5,
        };
        assert_eq!(old.residence("d"), expected);
    }

    #[test]
    fn the_released_state_of_a_device_survives_a_restart() {
        let mut engine = engine();
        engine.observe("d", "north", &fix(1), None, false, 1);
        engine.release("d", 0, to("south"), None);
        for is_settled in [false, true] {
            if is_settled {
                engine.settle_released("d", 0, 7);
            }
            let state = engine.device_state("d").expect("a record");
            let mut restored = self::engine();
            restored
                .restore_device("d", &state)
                .expect("what was written");
            assert_eq!(restored.residence("d"), engine.residence("d"));
            for one in [&engine, &restored] {
                one.check_leaving();
                assert_eq!(one.leaving_devices().count(), usize::from(!is_settled));
            }
            assert_eq!(restored.positions().len(), engine.positions().len());
            assert_eq!(restored.device_state("d"), Some(state));
        }
    }
}
