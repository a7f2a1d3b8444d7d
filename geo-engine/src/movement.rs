//! Rules of movement: reporting distance, stops, and impossible positions.
//!
//! `fix ─► **movement** ─► fences`. The filter measures from the last *reported* position, so that
//! slow movement adds up. It decides only which positions are forwarded: fences and stops use every
//! accepted fix.

use std::fmt;

use crate::coordinate::Coordinate;
use crate::distance::distance_m;
use crate::fix::Fix;

/// A device that stays within this distance of its anchor counts as standing, in metres, unless
/// [`StopRules`] say otherwise.
pub const STOP_RADIUS_M: f64 = 100.0;
/// Time in one place after which a device has stopped, in milliseconds, unless [`StopRules`] say
/// otherwise.
pub const STOP_AFTER_MS: i64 = 300_000;

/// The rules of movement: configuration, equal on all replicas.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// Distance from the last reported position above which a position is reported, in metres.
    pub min_distance_m: f64,
    /// Time since the last reported position after which a position is reported, in milliseconds;
    /// `None` for never.
    pub max_silence_ms: Option<i64>,
    /// Speed since the last accepted fix above which a fix is an outlier, in metres per second;
    /// `None` for no limit. Moves below `min_distance_m` are never outliers: position jitter within
    /// a second is no speed.
    pub max_speed_mps: Option<f64>,
    /// Time by which a fix may be ahead of the broker's clock, in milliseconds. Later fixes are
    /// rejected.
    pub max_future_ms: i64,
}

/// The distance and the time of a stop: configuration, equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StopRules {
    /// A device that stays within this distance of its anchor counts as standing, in metres.
    pub radius_m: f64,
    /// Time in one place after which a device has stopped, in milliseconds.
    pub after_ms: i64,
}

impl Default for StopRules {
    fn default() -> Self {
        StopRules {
            radius_m: STOP_RADIUS_M,
            after_ms: STOP_AFTER_MS,
        }
    }
}

/// The reason for the rejection of a readable fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectReason {
    /// Too far from the last fix for the time between.
    Outlier,
    /// Too far ahead of the broker's clock.
    Future,
    /// A time before 1970.
    OutOfRange,
    /// The device does not know its place.
    NoFix,
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RejectReason::Outlier => "outlier",
            RejectReason::Future => "future",
            RejectReason::OutOfRange => "out_of_range",
            RejectReason::NoFix => "no_fix",
        })
    }
}

impl Settings {
    pub(crate) fn is_future(&self, fix: &Fix, now_ms: i64) -> bool {
        fix.ts_ms > now_ms.saturating_add(self.max_future_ms)
    }

    /// `step_m` and `elapsed_ms`: from the last accepted fix.
    pub(crate) fn is_outlier(&self, step_m: f64, elapsed_ms: i64) -> bool {
        step_m > self.min_distance_m
            && self
                .max_speed_mps
                .is_some_and(|max_mps| step_m * 1_000.0 > max_mps * elapsed_ms as f64)
    }

    pub(crate) fn is_silent(&self, reported_ms: i64, fix: &Fix) -> bool {
        self.max_silence_ms
            .is_some_and(|silence_ms| fix.ts_ms - reported_ms >= silence_ms)
    }
}

/// A place at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimedPoint {
    pub(crate) ts_ms: i64,
    pub(crate) at: Coordinate,
}

impl TimedPoint {
    pub(crate) fn of(fix: &Fix) -> Self {
        TimedPoint {
            ts_ms: fix.ts_ms,
            at: fix.at,
        }
    }
}

/// Whether a device stands still, and since when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stop {
    /// Place and time of the first fix at the current place.
    pub(crate) anchor: TimedPoint,
    pub(crate) stopped: bool,
}

/// Effect of a fix on a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopChange {
    /// No change.
    None,
    /// The device has stood still for long enough.
    Stopped,
    /// The device moves again, after a stop that began at the anchor.
    Moving,
    /// The device is at another place, and had not stopped.
    Elsewhere,
}

impl Stop {
    pub(crate) fn new(fix: &Fix) -> Self {
        Stop {
            anchor: TimedPoint::of(fix),
            stopped: false,
        }
    }

    pub(crate) fn change(&self, rules: StopRules, fix: &Fix) -> StopChange {
        if distance_m(self.anchor.at, fix.at) > rules.radius_m {
            return if self.stopped {
                StopChange::Moving
            } else {
                StopChange::Elsewhere
            };
        }
        if self.is_due(rules, fix) {
            StopChange::Stopped
        } else {
            StopChange::None
        }
    }

    /// Whether a fix near the anchor would complete a stop.
    pub(crate) fn is_due(&self, rules: StopRules, fix: &Fix) -> bool {
        !self.stopped && fix.ts_ms - self.anchor.ts_ms >= rules.after_ms
    }

    pub(crate) fn apply(&mut self, change: StopChange, fix: &Fix) {
        match change {
            StopChange::None => {}
            StopChange::Stopped => self.stopped = true,
            StopChange::Moving | StopChange::Elsewhere => *self = Stop::new(fix),
        }
    }
}
