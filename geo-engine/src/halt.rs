//! Tells a tunnel from a stop. Without satellites, many trackers repeat their last place.
//!
//! `accepted fix ─► **halt** ─► outliers, speed, stop`. Parked vehicles repeat their place too,
//! some even with their last speed. So only the first fix at another place decides.

use crate::bytes::{ByteReader, ByteWriter};
use crate::fix::Fix;
use crate::movement::TimedPoint;
use crate::receiver::is_standing;

/// A device that reaches a place more slowly is not passing through, in metres per second.
const PASSING_MPS_MIN: f64 = 3.0;
/// Any vehicle may leave a real stop with this average speed, in metres per second.
const ROAD_MPS_MAX: f64 = 50.0;
/// A place that is repeated for longer is a stop, in milliseconds.
const REPEATED_MS_MAX: i64 = 3_600_000;

/// A device has reached the anchor of its stop at speed, and nothing has shown yet that it stands.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Halt {
    speed_mps: f64,
    /// The first of the latest fixes, which all have exactly the same place.
    repeated: Option<TimedPoint>,
}

impl Halt {
    /// The halt that may begin at a new anchor.
    pub(crate) fn begin(fix: &Fix, step_mps: f64) -> Option<Self> {
        let speed_mps = fix.speed_mps.unwrap_or(0.0).max(step_mps);
        (speed_mps >= PASSING_MPS_MIN && fix.ignition != Some(false)).then_some(Halt {
            speed_mps,
            repeated: None,
        })
    }

    /// The halt after a fix within `radius_m` of the anchor. `sent` has the place as the device has
    /// sent it. Each change needs a log entry, so a halt changes at most twice.
    pub(crate) fn after(
        self,
        sent: &Fix,
        step_m: f64,
        (anchor, radius_m): (TimedPoint, f64),
    ) -> Option<Self> {
        let halted_ms = sent.ts_ms - anchor.ts_ms;
        if halted_ms > REPEATED_MS_MAX || sent.ignition == Some(false) {
            return None;
        }
        if let Some(repeated) = self.repeated {
            return (repeated.at == sent.at).then_some(self);
        }
        let is_overdue = self.speed_mps * halted_ms as f64 / 1_000.0 > radius_m;
        Some(Halt {
            repeated: (is_overdue && step_m == 0.0).then(|| TimedPoint::of(sent)),
            ..self
        })
    }

    pub(crate) fn is_repeating(self) -> bool {
        self.repeated.is_some()
    }

    /// Whether `fix` shows that the device has moved on all the time: its step is too long for the
    /// time since the last fix, and fits the time since the anchor.
    pub(crate) fn is_refuted_by(
        self,
        fix: &Fix,
        (step_m, elapsed_ms): (f64, i64),
        anchor: TimedPoint,
        max_speed_mps: f64,
    ) -> bool {
        let halted_ms = fix.ts_ms - anchor.ts_ms;
        let fastest_mps = (2.0 * self.speed_mps).max(ROAD_MPS_MAX).min(max_speed_mps);
        let speed_in = |time_ms: i64| step_m * 1_000.0 / time_ms as f64;
        self.is_repeating()
            && halted_ms <= REPEATED_MS_MAX
            && !is_standing(fix)
            && speed_in(elapsed_ms) > fastest_mps
            && (self.speed_mps / 4.0..=fastest_mps).contains(&speed_in(halted_ms))
    }

    pub(crate) fn write(self, writer: &mut ByteWriter) {
        writer.f64(self.speed_mps);
        writer.option(self.repeated, ByteWriter::moment);
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        Some(Halt {
            speed_mps: reader.f64()?,
            repeated: reader.option(ByteReader::moment)?,
        })
    }
}
