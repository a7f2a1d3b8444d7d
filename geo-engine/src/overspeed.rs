//! A speed above a limit: reported once it has lasted, and again when it has ended.

use crate::alert::{AlertFacts, AlertKind};
use crate::bytes::{ByteReader, ByteWriter};
use crate::speed_rule::SpeedRule;

/// A device is faster than the limit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Overspeed {
    since_ms: i64,
    fastest_mps: f64,
    is_reported: bool,
}

impl Overspeed {
    /// Applies the speed of a fix at `ts_ms` to the overspeed in `current`. `rule` is `None` where
    /// no limit holds any more. `alert` makes an alert of a kind.
    pub(crate) fn advance(
        current: &mut Option<Overspeed>,
        rule: Option<SpeedRule>,
        ts_ms: i64,
        speed_mps: Option<f64>,
        alert: impl FnOnce(AlertKind) -> AlertFacts,
    ) -> Option<AlertFacts> {
        let limit_mps = rule.map(|rule| rule.limit_mps);
        let excess = rule.zip(speed_mps);
        let Some((rule, speed_mps)) = excess.filter(|(rule, speed)| *speed > rule.limit_mps) else {
            let ended = current.take().filter(|ended| ended.is_reported)?;
            return Some(AlertFacts {
                dwell_ms: Some(ts_ms - ended.since_ms),
                limit_mps,
                value_mps: Some(ended.fastest_mps),
                ..alert(AlertKind::DeviceOverspeedEnd)
            });
        };
        let overspeed = current.get_or_insert(Overspeed {
            since_ms: ts_ms,
            fastest_mps: speed_mps,
            is_reported: false,
        });
        overspeed.fastest_mps = overspeed.fastest_mps.max(speed_mps);
        let lasted_ms = ts_ms - overspeed.since_ms;
        if overspeed.is_reported || lasted_ms < rule.after_ms {
            return None;
        }
        overspeed.is_reported = true;
        Some(AlertFacts {
            dwell_ms: Some(lasted_ms),
            limit_mps,
            value_mps: Some(speed_mps),
            ..alert(AlertKind::DeviceOverspeed)
        })
    }

    pub(crate) fn write(self, writer: &mut ByteWriter) {
        writer.i64(self.since_ms);
        writer.f64(self.fastest_mps);
        writer.bool(self.is_reported);
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        Some(Overspeed {
            since_ms: reader.time_ms()?,
            fastest_mps: reader.f64()?,
            is_reported: reader.bool()?,
        })
    }
}
