//! Tells by the ignition whether a vehicle drives, or is carried by a ferry or a tow truck.
//!
//! `accepted fix ─► **motor** ─► kind of the step, deviceTowed`. Only accepted positions count,
//! because a history has nothing else to judge a track again.

use crate::bytes::{ByteReader, ByteWriter};
use crate::coordinate::Coordinate;
use crate::distance::distance_m;
use crate::fix::Fix;
use crate::movement::{StopRules, TimedPoint};
use crate::receiver::is_standing;

/// A vehicle is towed beyond so many distances of a stop. Reflected signals reach beyond one.
const TOWED_RADII: f64 = 3.0;
/// A towed vehicle that was silent for this long has been put down, in milliseconds.
const PUT_DOWN_AFTER_MS: i64 = 6 * 3_600_000;

/// The motor of a vehicle, by its positions.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Motor {
    /// The ignition was never on. A tracker without that wire always reports it as off.
    #[default]
    Unknown,
    Running,
    /// Off, since the vehicle was at this place.
    Off(TimedPoint),
    /// Off, and the vehicle has left that place.
    Towed,
}

impl Motor {
    pub(crate) fn is_off(self) -> bool {
        matches!(self, Motor::Off(_) | Motor::Towed)
    }

    /// Whether the motor was off on the whole step to `fix`.
    pub(crate) fn is_off_until(self, fix: &Fix) -> bool {
        match fix.ignition {
            Some(false) => self.is_off(),
            Some(true) => self == Motor::Towed && is_standing(fix),
            None => false,
        }
    }

    /// The motor after the ignition of a fix.
    pub(crate) fn after(self, fix: &Fix) -> Self {
        match (self, fix.ignition) {
            (_, Some(true)) => Motor::Running,
            (Motor::Running, Some(false)) => Motor::Off(TimedPoint::of(fix)),
            _ => self,
        }
    }

    /// Applies a fix that has left `anchor`, where the device was seen until `seen_ms`. Returns
    /// whether towing begins.
    pub(crate) fn leave(
        &mut self,
        (anchor, seen_ms): (TimedPoint, i64),
        fix: &Fix,
        stops: StopRules,
    ) -> bool {
        let was_put_down =
            seen_ms - anchor.ts_ms >= stops.after_ms || fix.ts_ms - seen_ms >= PUT_DOWN_AFTER_MS;
        if *self == Motor::Towed && was_put_down {
            *self = Motor::Off(anchor);
        }
        let Motor::Off(parked) = *self else {
            return false;
        };
        if distance_m(parked.at, fix.at) > TOWED_RADII * stops.radius_m {
            *self = match fix.ignition {
                Some(false) => Motor::Towed,
                // The start may have been reported in a message without a place.
                _ => Motor::Running,
            };
        }
        *self == Motor::Towed
    }

    /// The distance from `at` within which no towing begins, in metres.
    pub(crate) fn to_towing_m(self, at: Coordinate, anchor: TimedPoint, stops: StopRules) -> f64 {
        let parked = match self {
            Motor::Unknown | Motor::Running => return f64::INFINITY,
            Motor::Off(parked) => parked,
            Motor::Towed => anchor,
        };
        TOWED_RADII * stops.radius_m - distance_m(parked.at, at)
    }

    pub(crate) fn write(self, writer: &mut ByteWriter) {
        match self {
            Motor::Unknown => writer.u8(0),
            Motor::Running => writer.u8(1),
            Motor::Towed => writer.u8(2),
            Motor::Off(parked) => {
                writer.u8(3);
                writer.moment(parked);
            }
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        match reader.u8()? {
            0 => Some(Motor::Unknown),
            1 => Some(Motor::Running),
            2 => Some(Motor::Towed),
            3 => reader.moment().map(Motor::Off),
            _ => None,
        }
    }
}
