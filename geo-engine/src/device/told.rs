//! The statements of a device beside its place: alarm, ignition, battery.
//!
//! `log ─► **told** ─► alerts`. Each counts by its own time, so a late one does not replace a newer
//! one. An alarm is raised in any case.

use super::TrackedDevice;
use crate::alert::{AlertFacts, AlertKind};
use crate::bytes::{ByteReader, ByteWriter};
use crate::driving::{self, DrivingRules};
use crate::fix::Fix;
use crate::status::Status;

/// A device repeats an alarm while its cause lasts. An alarm that is at most so much older than the
/// last one is such a repetition, in milliseconds.
const ALARM_LASTS_MS: i64 = 300_000;
/// The alarms that call for help. A button or a sensor may send nothing between two calls.
/// `general` is the alarm of a tracker that has a button and names no reason. `apply` depends on
/// this list, so a change needs a new log format.
pub const CALLS_FOR_HELP: [&str; 8] = [
    "sos",
    "panic",
    "emergency",
    "general",
    "accident",
    "crash",
    "fallDown",
    "manDown",
];

/// Whether one of the reasons in `alarm` is among the [`CALLS_FOR_HELP`].
#[must_use]
pub fn calls_for_help(alarm: &str) -> bool {
    let is_call =
        |reason: &str| (CALLS_FOR_HELP.iter()).any(|call| call.eq_ignore_ascii_case(reason.trim()));
    alarm.split(',').any(is_call)
}

/// Times of the newest statements, by the device's clock; 0 before the first one.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Told {
    alarm_ms: i64,
    ignition_ms: i64,
    battery_ms: i64,
}

impl Told {
    pub(crate) fn write(self, writer: &mut ByteWriter) {
        for ts_ms in [self.alarm_ms, self.ignition_ms, self.battery_ms] {
            writer.i64(ts_ms);
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        Some(Told {
            alarm_ms: reader.time_ms()?,
            ignition_ms: reader.time_ms()?,
            battery_ms: reader.time_ms()?,
        })
    }
}

impl TrackedDevice {
    /// Whether [`TrackedDevice::hear`] would change the device or return alerts.
    pub(crate) fn is_news(&self, rules: &DrivingRules, status: &Status, ts_ms: i64) -> bool {
        let is_alarm_news = match status.alarm.as_deref() {
            Some(alarm) => !self.has_alarm(alarm, ts_ms),
            None => self.alarm.is_some() && ts_ms >= self.told.alarm_ms,
        };
        let is_ignition_news = status.ignition.is_some()
            && status.ignition != self.ignition
            && ts_ms >= self.told.ignition_ms;
        let is_battery_news = || {
            let mut charged = self.driving;
            charged.charge(rules, status.battery_pct, None);
            ts_ms >= self.told.battery_ms && charged != self.driving
        };
        is_alarm_news || is_ignition_news || is_battery_news()
    }

    /// Whether the device has raised this alarm already, and goes on with it.
    fn has_alarm(&self, alarm: &str, ts_ms: i64) -> bool {
        self.alarm.as_deref() == Some(alarm) && ts_ms >= self.told.alarm_ms - ALARM_LASTS_MS
    }

    /// Whether `alarm` is a call for help after the device's last alarm. It needs the log even if
    /// it only goes on, because the pause before the next call counts from its time.
    pub(crate) fn is_later_call(&self, alarm: Option<&str>, ts_ms: i64) -> bool {
        alarm.is_some_and(calls_for_help) && ts_ms > self.told.alarm_ms
    }

    /// Ends the last call for help if `alarm` is that call again after a pause, so that it is
    /// raised.
    pub(crate) fn end_earlier_call(&mut self, alarm: Option<&str>, ts_ms: i64) {
        // Checkpoints of the history, and states of release 0.2, have no time of the alarm.
        let called_ms = match self.told.alarm_ms {
            0 => self.last.ts_ms,
            told_ms => told_ms,
        };
        if alarm.is_some_and(calls_for_help)
            && alarm == self.alarm.as_deref()
            && ts_ms.saturating_sub(called_ms) > ALARM_LASTS_MS
        {
            self.alarm = None;
        }
    }

    /// Applies the statements of a message. `ts_ms` is their time. Returns the alerts.
    pub(crate) fn hear(
        &mut self,
        rules: &DrivingRules,
        status: &Status,
        ts_ms: i64,
        previous: Option<&Fix>,
    ) -> Vec<AlertFacts> {
        let mut alerts = Vec::new();
        if let Some(alarm) = &status.alarm {
            if !self.has_alarm(alarm, ts_ms) {
                alerts.push(AlertFacts {
                    reason: Some(alarm.clone()),
                    ..AlertFacts::new(AlertKind::Alarm, previous)
                });
            }
            if ts_ms >= self.told.alarm_ms {
                self.alarm = Some(alarm.as_str().into());
                self.told.alarm_ms = ts_ms;
            }
        } else if ts_ms >= self.told.alarm_ms {
            self.alarm = None;
        }
        if status.ignition.is_some() && ts_ms >= self.told.ignition_ms {
            let turned = driving::ignition_alert(rules, self.ignition, status.ignition, previous);
            alerts.extend(turned);
            self.ignition = status.ignition;
            self.told.ignition_ms = ts_ms;
        }
        if status.battery_pct.is_some() && ts_ms >= self.told.battery_ms {
            alerts.extend(self.driving.charge(rules, status.battery_pct, previous));
            self.told.battery_ms = ts_ms;
        }
        alerts
    }
}
