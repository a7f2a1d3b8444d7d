//! The engine's state of one device, and its binary encoding.
//!
//! The encoding is canonical: equal states have equal bytes, so replicas can compare hashes.
//! Decoding never panics: any bytes give a state or an error.

mod told;

use std::sync::Arc;

use compact_str::CompactString;
use told::Told;
pub use told::{CALLS_FOR_HELP, calls_for_help};

use crate::alert::{AlertFacts, AlertKind};
use crate::bytes::{ByteReader, ByteWriter};
use crate::distance::distance_m;
use crate::driving::Driving;
use crate::fix::Fix;
use crate::halt::Halt;
use crate::motor::Motor;
use crate::movement::{Stop, TimedPoint};
use crate::notes::DeviceNotes;
use crate::overspeed::Overspeed;
use crate::presence::Presence;
use crate::received_parts::ReceivedParts;
use crate::remembered::{IDS_MAX, RecentIds, SentId};
use crate::suppressed::Suppressed;
use crate::visit::Visit;

/// Limit of remembered fixes while only new positions count.
const RECENT_MAX: usize = 32;

/// State of a device that has never changed its shard.
const VERSION: u8 = 1;
/// State of a device that has changed its shard. The number of changes comes first.
const VERSION_MOVED: u8 = 2;
/// Record of a device that was released to another shard.
pub(crate) const VERSION_RELEASED: u8 = 3;
/// A device with a state of the driving rules: the count of moves and that state come first.
const VERSION_DRIVING: u8 = 4;
/// A device with outliers: the count of moves, the state of the driving rules and the outliers come
/// first.
const VERSION_OUTLIERS: u8 = 5;
/// A device that has sent a large message in parts: they follow the outliers, of which there may be
/// none.
const VERSION_PARTS: u8 = 6;
/// A device while every message counts: the times of its statements and its pace come after the
/// parts, of which there may be none.
const VERSION_TOLD: u8 = 7;
/// A device that has sent no position yet. The state of a device with a position follows, whose
/// position has no meaning.
const VERSION_UNPLACED: u8 = 8;
/// A device with notes. They come first, and the state of any other version follows.
const VERSION_NOTES: u8 = 9;
/// A device with a halt or a known motor. Both follow the notes, and precede the other versions.
const VERSION_TRAVEL: u8 = 10;
/// A device with a hold, which precedes the versions above.
const VERSION_HOLD: u8 = 11;
/// A device with long ids. Their upper halves precede all other versions.
const VERSION_LONG_IDS: u8 = 12;

/// The reason why bytes are no valid device state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// Written by a newer version.
    #[error("device state of unknown version {0}")]
    UnknownVersion(u8),
    /// Incomplete, too long, or otherwise invalid.
    #[error("malformed device state")]
    Malformed,
}

/// The state of a device after its last accepted fix.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TrackedDevice {
    pub(crate) region: CompactString,
    pub(crate) last: Fix,
    /// The last reported position.
    pub(crate) reported: TimedPoint,
    pub(crate) stop: Stop,
    pub(crate) halt: Option<Halt>,
    pub(crate) motor: Motor,
    /// Sum of the distances between accepted fixes, in metres.
    pub(crate) odometer_m: f64,
    /// Number of accepted fixes since the last reported one.
    pub(crate) suppressed: u64,
    pub(crate) ignition: Option<bool>,
    pub(crate) alarm: Option<Box<str>>,
    pub(crate) visits: Vec<Visit>,
    /// The latest fixes and alarms.
    pub(crate) recent: RecentIds,
    pub(crate) presence: Presence,
    pub(crate) driving: Driving,
    /// Its fixes since the last accepted one that are too far from it, but agree with each other.
    pub(crate) outliers: Vec<Fix>,
    /// Number of the device's changes of shard. Of two states of a device, the one with more is
    /// newer.
    pub(crate) moves: u64,
    /// The parts of its latest large messages, until later messages show that it does not send them
    /// again.
    pub(crate) parts: Option<Box<ReceivedParts>>,
    pub(crate) told: Told,
    pub(crate) pace: SilenceTimers,
    /// See [`GeoEngine::notes`](crate::GeoEngine::notes).
    pub(crate) notes: DeviceNotes,
    pub(crate) hold: Option<Box<Hold>>,
}

/// A device may have positions that it has not sent yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// The end of the wait for them, by the log's clock.
    pub until_ms: i64,
    /// The revision of the fences that the device was last compared with.
    pub fences_revision: u64,
}

/// The times by which a device that is silent still changes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct SilenceTimers {
    /// Time between its last two positions, in milliseconds; 0 before the second one.
    pub(crate) interval_ms: i64,
    /// Time up to which its silence has been judged, by its clock.
    pub(crate) judged_ms: i64,
}

impl SilenceTimers {
    pub(crate) fn new(interval_ms: i64) -> Self {
        SilenceTimers {
            interval_ms,
            judged_ms: 0,
        }
    }
}

impl TrackedDevice {
    pub(crate) fn first(region: &str, fix: &Fix) -> Self {
        TrackedDevice {
            region: region.into(),
            last: fix.clone(),
            reported: TimedPoint::of(fix),
            stop: Stop::new(fix),
            halt: None,
            motor: Motor::Unknown,
            odometer_m: 0.0,
            suppressed: 0,
            ignition: None,
            alarm: None,
            visits: Vec::new(),
            recent: RecentIds::default(),
            presence: Presence::default(),
            driving: Driving::default(),
            outliers: Vec::new(),
            moves: 0,
            parts: None,
            told: Told::default(),
            pace: SilenceTimers::default(),
            notes: DeviceNotes::default(),
            hold: None,
        }
    }

    /// Records a message with fixes. `part` identifies it if it is a part of a large one.
    pub(crate) fn receive(&mut self, part: Option<u64>) {
        match part {
            Some(part) => self.parts.get_or_insert_default().add(part),
            None => _ = self.parts.take_if(|parts| !parts.age()),
        }
    }

    /// Records a fix at `now_ms` of the log's clock. Returns an alert if the device was offline.
    pub(crate) fn mark_online(&mut self, now_ms: i64) -> Option<AlertFacts> {
        let silence_ms = self.presence.silence_ms(now_ms);
        self.presence.mark_online(now_ms).then(|| AlertFacts {
            dwell_ms: silence_ms,
            ..AlertFacts::new(AlertKind::DeviceOnline, Some(&self.last))
        })
    }

    /// Merges fixes that changed nothing and were acknowledged without an entry. `counts_messages`:
    /// see [`GeoEngine::count_every_message`](crate::GeoEngine::count_every_message).
    pub(crate) fn merge(&mut self, pending: &Suppressed, counts_messages: bool) {
        if pending.last.ts_ms <= self.last.ts_ms {
            return;
        }
        if counts_messages {
            let count = i64::try_from(pending.count).unwrap_or(i64::MAX).max(1);
            self.pace = SilenceTimers::new((pending.last.ts_ms - self.last.ts_ms) / count);
            pending.ids.iter().for_each(|id| self.recent.add(*id));
        } else {
            self.remember(&pending.last);
        }
        self.last = pending.last.clone();
        self.odometer_m += pending.distance_m;
        self.suppressed += pending.count;
        self.outliers = Vec::new();
    }

    /// Remembers a fix while only new positions count.
    pub(crate) fn remember(&mut self, fix: &Fix) {
        let ids = &mut self.recent.ids;
        ids.drain(..(ids.len() + 1).saturating_sub(RECENT_MAX));
        ids.push(hash(fix));
    }

    pub(crate) fn remembers(&self, fix: &Fix) -> bool {
        self.recent.has(hash(fix))
    }

    /// Whether the state exists only while every message counts.
    fn has_told(&self) -> bool {
        self.told != Told::default()
            || self.pace != SilenceTimers::default()
            || self.recent.pages > 0
            || self.recent.ids.len() > RECENT_MAX
    }

    /// Distance in metres and time in milliseconds from the last accepted fix to `fix`.
    pub(crate) fn step(last: &Fix, fix: &Fix) -> (f64, i64) {
        (distance_m(last.at, fix.at), fix.ts_ms - last.ts_ms)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let notes = self.notes.bytes();
        // Enough for most devices.
        let mut writer =
            ByteWriter::with_capacity(384 + notes.len() + size_of_val(&*self.recent.ids));
        if self.recent.has_long_ids() {
            writer.u8(VERSION_LONG_IDS);
            self.recent.write_upper_halves(&mut writer);
        }
        self.write_hold_and_notes(&notes, &mut writer);
        self.write_travel(&mut writer);
        if self.has_told() {
            writer.u8(VERSION_TOLD);
            writer.u64(self.moves);
            self.driving.write(&mut writer);
            self.write_outliers(&mut writer);
            let parts = self.parts.as_deref();
            writer.option(parts, |writer, parts| parts.write(writer));
            self.told.write(&mut writer);
            writer.i64(self.pace.interval_ms);
            writer.i64(self.pace.judged_ms);
            writer.u32(self.recent.pages);
        } else if !self.outliers.is_empty() || self.parts.is_some() {
            writer.u8(match self.parts {
                Some(_) => VERSION_PARTS,
                None => VERSION_OUTLIERS,
            });
            writer.u64(self.moves);
            self.driving.write(&mut writer);
            self.write_outliers(&mut writer);
            if let Some(parts) = &self.parts {
                parts.write(&mut writer);
            }
        } else if self.driving != Driving::default() {
            writer.u8(VERSION_DRIVING);
            writer.u64(self.moves);
            self.driving.write(&mut writer);
        } else if self.moves == 0 {
            writer.u8(VERSION);
        } else {
            writer.u8(VERSION_MOVED);
            writer.u64(self.moves);
        }
        writer.text(&self.region);
        writer.fix(&self.last);
        writer.moment(self.reported);
        writer.moment(self.stop.anchor);
        writer.bool(self.stop.stopped);
        writer.f64(self.odometer_m);
        writer.u64(self.suppressed);
        writer.option(self.ignition, ByteWriter::bool);
        writer.option(self.alarm.as_deref(), ByteWriter::text);
        self.write_visits(&mut writer);
        writer.u8(self.recent.ids.len() as u8);
        self.recent
            .ids
            .iter()
            .for_each(|id| writer.u32(id.lower_half()));
        self.presence.write(&mut writer);
        writer.finish()
    }

    fn write_hold_and_notes(&self, notes: &[u8], writer: &mut ByteWriter) {
        if let Some(hold) = &self.hold {
            writer.u8(VERSION_HOLD);
            writer.i64(hold.until_ms);
            writer.u64(hold.fences_revision);
        }
        if !notes.is_empty() {
            writer.u8(VERSION_NOTES);
            writer.bytes(notes);
        }
    }

    fn has_travel(&self) -> bool {
        self.halt.is_some() || self.motor != Motor::Unknown
    }

    fn write_travel(&self, writer: &mut ByteWriter) {
        if self.has_travel() {
            writer.u8(VERSION_TRAVEL);
            writer.option(self.halt, |writer, halt| halt.write(writer));
            self.motor.write(writer);
        }
    }

    fn write_visits(&self, writer: &mut ByteWriter) {
        writer.u32(self.visits.len() as u32);
        for visit in &self.visits {
            writer.text(&visit.fence);
            writer.u8(u8::from(visit.inside)
                | u8::from(visit.dwelt) << 1
                | u8::from(visit.speeding) << 2
                | u8::from(visit.against_since_ms.is_some()) << 3
                | u8::from(visit.overspeed.is_some()) << 4);
            writer.i64(visit.entered_ms);
            writer.u32(visit.against);
            if let Some(since_ms) = visit.against_since_ms {
                writer.i64(since_ms);
            }
            if let Some(overspeed) = visit.overspeed {
                overspeed.write(writer);
            }
        }
    }

    pub(crate) fn to_unplaced_bytes(&self) -> Vec<u8> {
        let mut bytes = self.to_bytes();
        bytes.insert(0, VERSION_UNPLACED);
        bytes
    }

    /// The bytes for [`TrackedDevice::from_bytes`], if these are of a device without a position.
    pub(crate) fn unplaced_bytes(bytes: &[u8]) -> Option<&[u8]> {
        let (version, rest) = bytes.split_first()?;
        (*version == VERSION_UNPLACED).then_some(rest)
    }

    fn write_outliers(&self, writer: &mut ByteWriter) {
        writer.u32(self.outliers.len() as u32);
        self.outliers.iter().for_each(|fix| writer.fix(fix));
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, StateError> {
        let Some((&VERSION_LONG_IDS, rest)) = bytes.split_first() else {
            return Self::from_bytes_with_short_ids(bytes);
        };
        let mut reader = ByteReader::new(rest);
        let halves = reader.bytes().ok_or(StateError::Malformed)?;
        let mut device = Self::from_bytes_with_short_ids(reader.rest())?;
        let read = device.recent.read_upper_halves(halves);
        read.map(|()| device).ok_or(StateError::Malformed)
    }

    fn from_bytes_with_short_ids(bytes: &[u8]) -> Result<Self, StateError> {
        let Some((&VERSION_HOLD, rest)) = bytes.split_first() else {
            return Self::from_bytes_without_hold(bytes);
        };
        let mut reader = ByteReader::new(rest);
        let hold = Hold {
            until_ms: reader.time_ms().ok_or(StateError::Malformed)?,
            fences_revision: reader.u64().ok_or(StateError::Malformed)?,
        };
        Ok(TrackedDevice {
            hold: Some(Box::new(hold)),
            ..Self::from_bytes_without_hold(reader.rest())?
        })
    }

    fn from_bytes_without_hold(bytes: &[u8]) -> Result<Self, StateError> {
        let Some((&VERSION_NOTES, rest)) = bytes.split_first() else {
            return Self::from_bytes_without_notes(bytes);
        };
        let mut reader = ByteReader::new(rest);
        let notes = reader.bytes().filter(|notes| !notes.is_empty());
        Ok(TrackedDevice {
            notes: DeviceNotes::of(notes.ok_or(StateError::Malformed)?.to_vec()),
            ..Self::from_bytes_without_notes(reader.rest())?
        })
    }

    fn from_bytes_without_notes(bytes: &[u8]) -> Result<Self, StateError> {
        let Some((&VERSION_TRAVEL, rest)) = bytes.split_first() else {
            return Self::from_bytes_without_travel(bytes);
        };
        let mut reader = ByteReader::new(rest);
        let device = TrackedDevice {
            halt: reader.option(Halt::read).ok_or(StateError::Malformed)?,
            motor: Motor::read(&mut reader).ok_or(StateError::Malformed)?,
            ..Self::from_bytes_without_travel(reader.rest())?
        };
        device
            .has_travel()
            .then_some(device)
            .ok_or(StateError::Malformed)
    }

    fn from_bytes_without_travel(bytes: &[u8]) -> Result<Self, StateError> {
        let Some((version, bytes)) = bytes.split_first() else {
            return Err(StateError::Malformed);
        };
        let mut reader = ByteReader::new(bytes);
        let device = match *version {
            VERSION => Self::read(&mut reader, RECENT_MAX),
            VERSION_MOVED => {
                let moves = reader.u64().filter(|moves| *moves > 0);
                moves.and_then(|moves| {
                    let device = Self::read(&mut reader, RECENT_MAX)?;
                    Some(TrackedDevice { moves, ..device })
                })
            }
            VERSION_DRIVING => reader.u64().and_then(|moves| {
                let driving = Driving::read(&mut reader)?;
                let device = Self::read(&mut reader, RECENT_MAX)?;
                (driving != Driving::default()).then_some(TrackedDevice {
                    moves,
                    driving,
                    ..device
                })
            }),
            VERSION_OUTLIERS => Self::read_with_outliers(&mut reader, false),
            VERSION_PARTS => Self::read_with_outliers(&mut reader, true),
            VERSION_TOLD => Self::read_told(&mut reader),
            version => return Err(StateError::UnknownVersion(version)),
        };
        device.ok_or(StateError::Malformed)
    }

    fn read_with_outliers(reader: &mut ByteReader<'_>, has_parts: bool) -> Option<Self> {
        let (moves, driving) = (reader.u64()?, Driving::read(reader)?);
        let outliers = Self::read_fixes(reader)?;
        let parts = match has_parts {
            true => Some(Box::new(ReceivedParts::read(reader)?)),
            false => None,
        };
        let device = Self::read(reader, RECENT_MAX)?;
        (has_parts || !outliers.is_empty()).then_some(TrackedDevice {
            moves,
            driving,
            outliers,
            parts,
            ..device
        })
    }

    fn read_fixes(reader: &mut ByteReader<'_>) -> Option<Vec<Fix>> {
        let mut fixes = Vec::new();
        for _ in 0..reader.u32()? {
            fixes.push(reader.fix()?);
        }
        Some(fixes)
    }

    fn read_told(reader: &mut ByteReader<'_>) -> Option<Self> {
        let (moves, driving) = (reader.u64()?, Driving::read(reader)?);
        let outliers = Self::read_fixes(reader)?;
        let parts = reader.option(ReceivedParts::read)?.map(Box::new);
        let told = Told::read(reader)?;
        let pace = SilenceTimers {
            interval_ms: reader.time_ms()?,
            judged_ms: reader.time_ms()?,
        };
        let pages = reader.u32()?;
        let mut device = TrackedDevice {
            moves,
            driving,
            outliers,
            parts,
            told,
            pace,
            ..Self::read(reader, IDS_MAX)?
        };
        device.recent.pages = pages;
        device.has_told().then_some(device)
    }

    fn read(reader: &mut ByteReader<'_>, recent_max: usize) -> Option<Self> {
        let mut device = TrackedDevice {
            region: reader.text()?.into(),
            last: reader.fix()?,
            reported: reader.moment()?,
            stop: Stop {
                anchor: reader.moment()?,
                stopped: reader.bool()?,
            },
            halt: None,
            motor: Motor::Unknown,
            odometer_m: reader.f64()?,
            suppressed: reader.u64()?,
            ignition: reader.option(ByteReader::bool)?,
            alarm: reader.option(ByteReader::text)?.map(Into::into),
            visits: Vec::new(),
            recent: RecentIds::default(),
            presence: Presence::default(),
            driving: Driving::default(),
            outliers: Vec::new(),
            moves: 0,
            parts: None,
            told: Told::default(),
            pace: SilenceTimers::default(),
            notes: DeviceNotes::default(),
            hold: None,
        };
        for _ in 0..reader.u32()? {
            let fence: Arc<str> = reader.text()?.into();
            let flags = reader.u8()?;
            let (entered_ms, against) = (reader.time_ms()?, reader.u32()?);
            let has_since = flags & 8 != 0;
            let against_since_ms = match has_since {
                true => Some(reader.time_ms()?),
                false => None,
            };
            let overspeed = match flags & 16 != 0 {
                true => Some(Overspeed::read(reader)?),
                false => None,
            };
            let in_order = device
                .visits
                .last()
                .is_none_or(|before: &Visit| before.fence < fence);
            if flags > 0b1_1111 || !in_order {
                return None;
            }
            let [inside, dwelt, speeding] = [1, 2, 4].map(|flag| flags & flag != 0);
            device.visits.push(Visit {
                fence,
                inside,
                entered_ms,
                dwelt,
                speeding,
                against,
                against_since_ms,
                overspeed,
            });
        }
        let recent = reader.u8()?;
        if usize::from(recent) > recent_max {
            return None;
        }
        for _ in 0..recent {
            device.recent.ids.push(SentId::short(reader.u32()?));
        }
        device.presence = Presence::read(reader)?;
        reader.is_empty().then_some(device)
    }
}

/// Identifies a fix with all that it says, while only new positions count.
fn hash(fix: &Fix) -> SentId {
    let mut writer = ByteWriter::default();
    writer.fix(fix);
    SentId::of(writer).storable(false)
}
