//! Rules about the way a device is driven: its speed anywhere, its battery, its ignition.
//!
//! `accepted fix ─► **driving** ─► alerts`. All rules are off by default.

use crate::alert::{AlertFacts, AlertKind};
use crate::bytes::{ByteReader, ByteWriter};
use crate::fix::Fix;
use crate::overspeed::Overspeed;
use crate::speed_rule::SpeedRule;

/// A battery counts as charged again when it is this much above the limit, percent. Without the
/// margin, a value that varies around the limit would give an alert each time.
const CHARGED_MARGIN_PCT: f64 = 5.0;

/// The rules; configuration, the same on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct DrivingRules {
    /// Faster than this is an overspeed, in any place, metres per second.
    pub speed_limit_mps: Option<f64>,
    /// An overspeed is reported after it has lasted this long, milliseconds.
    pub speeding_ms: i64,
    /// A charge below this is reported, percent.
    pub low_battery_pct: Option<f64>,
    /// Reports when the ignition is turned on and off.
    pub ignition: bool,
}

/// The state of these rules for one device.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Driving {
    overspeed: Option<Overspeed>,
    is_battery_low: bool,
}

impl Driving {
    /// Whether a fix would change this state, and so must be logged.
    pub(crate) fn changes(&self, rules: &DrivingRules, fix: &Fix, speed_mps: Option<f64>) -> bool {
        let mut next = *self;
        next.judge_speed(rules, fix.ts_ms, speed_mps, None);
        next.charge(rules, fix.battery_pct, None);
        next != *self
    }

    /// Whether a fix soon after `last` may raise an alert, at any place.
    pub(crate) fn may_alert(&self, rules: &DrivingRules, last: &Fix) -> bool {
        let is_nearly_low = |(low_pct, pct): (f64, f64)| pct < low_pct + CHARGED_MARGIN_PCT;
        rules.speed_limit_mps.is_some()
            || !self.is_battery_low
                && rules
                    .low_battery_pct
                    .zip(last.battery_pct)
                    .is_some_and(is_nearly_low)
    }

    /// Applies the speed of an accepted fix: by the device, or else computed from the previous fix.
    pub(crate) fn judge_speed(
        &mut self,
        rules: &DrivingRules,
        ts_ms: i64,
        speed_mps: Option<f64>,
        previous: Option<&Fix>,
    ) -> Option<AlertFacts> {
        let limit = rules.speed_limit_mps.map(|limit_mps| SpeedRule {
            limit_mps,
            after_ms: rules.speeding_ms,
        });
        let alert = |kind| AlertFacts::new(kind, previous);
        Overspeed::advance(&mut self.overspeed, limit, ts_ms, speed_mps, alert)
    }

    /// Applies a charge. Returns the alert if it is too low, and was not before.
    pub(crate) fn charge(
        &mut self,
        rules: &DrivingRules,
        battery_pct: Option<f64>,
        previous: Option<&Fix>,
    ) -> Option<AlertFacts> {
        let Some(low_pct) = rules.low_battery_pct else {
            self.is_battery_low = false;
            return None;
        };
        let battery_pct = battery_pct?;
        if battery_pct >= (low_pct + CHARGED_MARGIN_PCT).min(100.0) {
            self.is_battery_low = false;
        } else if battery_pct < low_pct && !self.is_battery_low {
            self.is_battery_low = true;
            return Some(AlertFacts {
                reason: Some("lowBattery".to_owned()),
                ..AlertFacts::new(AlertKind::Alarm, previous)
            });
        }
        None
    }

    /// The overspeed of `other`, with the battery of this state.
    pub(crate) fn with_speed_of(self, other: Driving) -> Self {
        Driving {
            overspeed: other.overspeed,
            ..self
        }
    }

    pub(crate) fn write(&self, writer: &mut ByteWriter) {
        writer.bool(self.is_battery_low);
        writer.option(self.overspeed, |writer, overspeed| overspeed.write(writer));
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        let is_battery_low = reader.bool()?;
        let overspeed = reader.option(Overspeed::read)?;
        Some(Driving {
            overspeed,
            is_battery_low,
        })
    }
}

/// The alert for an ignition that was turned. A device that reports it for the first time gives
/// none.
pub(crate) fn ignition_alert(
    rules: &DrivingRules,
    before: Option<bool>,
    now: Option<bool>,
    previous: Option<&Fix>,
) -> Option<AlertFacts> {
    let (before, now) = before.zip(now)?;
    let kind = match now {
        true => AlertKind::IgnitionOn,
        false => AlertKind::IgnitionOff,
    };
    (rules.ignition && before != now).then(|| AlertFacts::new(kind, previous))
}
