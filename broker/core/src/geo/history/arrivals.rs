//! Tells from the arrivals of a device's last fixes whether the newest one shows the present.
//!
//! `history ─► **arrivals** ─► conditions of jobs`. The *delay* of a fix is the time from its
//! timestamp to its arrival. It is steady for live fixes, and changes while stored ones arrive.

use meridian_geo_engine::distance_m;
use meridian_shard::FixResult;

use super::{FIXES_MAX, FixOutcome, HistoryEntry, Spot};

/// The longest pause between two messages with stored fixes, and the largest difference between
/// the delays of two live fixes, milliseconds.
const PAUSE_MAX_MS: i64 = 2000;
/// Fixes that follow each other within this time describe the same situation, milliseconds.
const RECENT_MS: i64 = 30_000;

/// The newest accepted fix of a device, compared with the messages around it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FixArrivals {
    /// Its time and its place, as the device has sent them.
    pub newest: Spot,
    /// Its arrival, epoch milliseconds.
    pub received_ms: i64,
    /// Its delay, corrected for a clock that is known to be ahead.
    pub delay_ms: i64,
    /// Its distance from the fix before, if that is known.
    pub step_m: Option<f64>,
    /// Its largest distance from that fix and from the other recent ones.
    pub spread_m: Option<f64>,
    /// A message that was not accepted may be newer.
    pub is_contested: bool,
    /// It may be a stored fix, with newer ones on their way.
    pub may_continue: bool,
}

impl FixArrivals {
    /// `entries` are in the order of their arrival. Returns `None` if none of them was accepted.
    pub(super) fn of(entries: &[HistoryEntry], now_ms: i64) -> Option<Self> {
        let accepted = Vec::from_iter(entries.iter().rev().filter_map(accepted));
        let (&(newest, received_ms), earlier) = accepted.split_first()?;
        let delay_ms = received_ms - newest.ts_ms;
        let delays = accepted.iter().map(|(spot, at_ms)| at_ms - spot.ts_ms);
        let is_steady = |(spot, at_ms): &&(Spot, i64)| {
            (at_ms - spot.ts_ms - delay_ms).abs() <= PAUSE_MAX_MS
                && received_ms - at_ms <= RECENT_MS
        };
        let steady = accepted.iter().take_while(is_steady).count();
        let fills_history = entries.len() == FIXES_MAX && steady == accepted.len() && steady > 1;
        let is_recent = |(spot, _): &&(Spot, i64)| newest.ts_ms - spot.ts_ms <= RECENT_MS;
        let from_m = |(spot, _): &(Spot, i64)| distance_m(spot.at, newest.at);
        let step_m = earlier.first().map(from_m);
        let recent_m = earlier.iter().take_while(is_recent).map(from_m);
        Some(FixArrivals {
            newest,
            received_ms,
            delay_ms: delay_ms - delays.fold(0, i64::min),
            step_m,
            spread_m: step_m.map(|step_m| recent_m.fold(step_m, f64::max)),
            is_contested: entries.iter().any(|one| contests(one, newest, received_ms)),
            may_continue: now_ms - accepted[steady - 1].1 < PAUSE_MAX_MS
                && !(fills_history && delay_ms <= PAUSE_MAX_MS),
        })
    }
}

fn accepted(entry: &HistoryEntry) -> Option<(Spot, i64)> {
    match entry.outcome {
        FixOutcome::Result(FixResult::Reported | FixResult::Filtered) => {
            Some((entry.spot?, entry.received_ms))
        }
        _ => None,
    }
}

/// Whether `entry` was not accepted, and may be newer than the fix that came at `received_ms`.
fn contests(entry: &HistoryEntry, newest: Spot, received_ms: i64) -> bool {
    let is_unused = matches!(
        entry.outcome,
        FixOutcome::Unreadable(_) | FixOutcome::Result(FixResult::Late | FixResult::Rejected(_))
    );
    // After a fix from a clock that was ahead, live fixes count as late.
    let measured_ms = newest.ts_ms.min(received_ms);
    // A refusal is noted at once, and an earlier fix only when the log has applied it.
    is_unused
        && entry.received_ms >= received_ms - PAUSE_MAX_MS
        && entry.spot.is_none_or(|spot| spot.ts_ms >= measured_ms)
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::{Coordinate, RejectReason};
    use meridian_shard::FixResult::{Duplicate, Filtered, Late, Rejected};

    use super::*;

    /// Each fix has its timestamp and its arrival, in seconds. The present is second 100.
    fn arrivals(fixes: &[(i64, i64, FixResult)]) -> FixArrivals {
        let at = Coordinate::from_degrees(60.0, 25.0).unwrap();
        let entries = fixes.iter().map(|&(ts_s, received_s, result)| {
            let ts_ms = 1000 * ts_s;
            HistoryEntry {
                received_ms: 1000 * received_s,
                spot: Some(Spot { ts_ms, at }),
                outcome: FixOutcome::Result(result),
            }
        });
        FixArrivals::of(&Vec::from_iter(entries), 100_000).unwrap()
    }

    #[test]
    fn more_fixes_are_expected_until_the_delay_is_steady() {
        for (before, newest, expected) in [
            ((90, 90), (100, 100), false),
            ((80, 90), (90, 100), false),
            ((80, 97), (90, 100), true),
            ((10, 10), (99, 99), true),
            ((10, 10), (98, 98), false),
        ] {
            let fixes = [before, newest].map(|(ts_s, received_s)| (ts_s, received_s, Filtered));
            assert_eq!(arrivals(&fixes).may_continue, expected, "{fixes:?}");
        }
    }

    #[test]
    fn a_clock_that_is_ahead_does_not_make_a_stored_fix_look_new() {
        let fixes = [(100, 10, Filtered), (110, 95, Filtered)];
        assert_eq!(arrivals(&fixes).delay_ms, 75_000);
    }

    #[test]
    fn only_a_message_that_may_be_newer_contests_a_fix() {
        let outlier = Rejected(RejectReason::Outlier);
        for (accepted_ts_s, other, expected) in [
            (90, (95, 95, outlier), true),
            (90, (60, 95, outlier), false),
            (90, (60, 95, Late), false),
            (90, (90, 95, Late), true),
            (180, (95, 95, Late), true),
            (90, (90, 95, Duplicate), false),
        ] {
            let fixes = [(accepted_ts_s, 90, Filtered), other];
            assert_eq!(arrivals(&fixes).is_contested, expected, "{fixes:?}");
        }
    }
}
