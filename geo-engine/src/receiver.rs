//! The error of the receiver: whether a fix shows that its device has moved.
//!
//! `fix ─► **receiver** ─► movement, fences, odometer`. All rules get a place that differs from the
//! last one only if the device has really moved.

use crate::distance::distance_m;
use crate::fix::Fix;

/// Error of a fix without `accuracy_m`, in metres. Receivers without obstacles are better.
const USUAL_ERROR_M: f64 = 10.0;
/// Speed below which a device that reports it stands still, metres per second.
const STANDING_MPS: f64 = 0.5;

/// Comparison of a fix with the last place of its device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shift {
    /// The device has moved, or its place is exactly the same.
    Moved,
    /// The last place is within the error of the fix: the device has not moved.
    Within,
    /// The device has not moved, but the fix is much more accurate than the last place.
    Refined,
}

/// Whether the device says that it stands still.
#[must_use]
pub fn is_standing(fix: &Fix) -> bool {
    match fix.speed_mps {
        Some(speed_mps) => speed_mps < STANDING_MPS,
        None => fix.ignition == Some(false),
    }
}

/// Compares a fix with the last place of its device. `min_distance_m`: the distance that the
/// operator calls a movement. The errors that are assumed stay below it.
pub(crate) fn shift(last: &Fix, fix: &Fix, min_distance_m: f64) -> Shift {
    if last.at == fix.at {
        return Shift::Moved;
    }
    // The fixes of a parked vehicle wander more than the usual error between high buildings.
    let least_m = match is_standing(last) && is_standing(fix) {
        true => min_distance_m / 2.0,
        false => USUAL_ERROR_M.min(min_distance_m / 5.0),
    };
    let step_m = distance_m(last.at, fix.at);
    let error_m = fix.accuracy_m.unwrap_or(0.0).max(least_m);
    let is_refined = |before_m: f64| step_m <= before_m && 2.0 * error_m <= before_m;
    if last.accuracy_m.is_some_and(is_refined) {
        Shift::Refined
    } else if step_m <= error_m {
        Shift::Within
    } else {
        Shift::Moved
    }
}

/// The fix at the last place of its device, with the better accuracy of the two.
pub(crate) fn at_last_place(last: &Fix, fix: &Fix) -> Fix {
    let errors = last.accuracy_m.zip(fix.accuracy_m);
    Fix {
        at: last.at,
        accuracy_m: errors.map(|(a, b)| a.min(b)).or(last.accuracy_m),
        ..fix.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::Coordinate;

    /// `north_m` metres north of 60° N 25° E.
    fn fix(north_m: f64, accuracy_m: Option<f64>, speed_mps: Option<f64>) -> Fix {
        let at = Coordinate::from_degrees(60.0 + north_m / 111_195.08, 25.0).expect("a place");
        Fix {
            accuracy_m,
            speed_mps,
            ..Fix::new(0, at)
        }
    }

    #[test]
    fn only_a_step_beyond_the_error_is_a_movement() {
        for (last, next, expected) in [
            // A radio mast.
            (
                fix(0.0, Some(5.0), None),
                fix(1250.0, Some(1500.0), None),
                Shift::Within,
            ),
            (
                fix(0.0, Some(5.0), None),
                fix(1250.0, Some(1200.0), None),
                Shift::Moved,
            ),
            // Satellites after a radio mast.
            (
                fix(0.0, Some(1500.0), None),
                fix(1250.0, Some(5.0), None),
                Shift::Refined,
            ),
            (
                fix(0.0, Some(1500.0), None),
                fix(1600.0, Some(5.0), None),
                Shift::Moved,
            ),
            // Fixes without an accuracy.
            (fix(0.0, None, None), fix(9.0, None, None), Shift::Within),
            (fix(0.0, None, None), fix(11.0, None, None), Shift::Moved),
            (
                fix(0.0, None, Some(0.0)),
                fix(20.0, None, Some(0.0)),
                Shift::Within,
            ),
            (
                fix(0.0, None, Some(8.0)),
                fix(20.0, None, Some(0.0)),
                Shift::Moved,
            ),
            (
                fix(0.0, None, Some(0.0)),
                fix(30.0, None, Some(0.0)),
                Shift::Moved,
            ),
        ] {
            assert_eq!(shift(&last, &next, 50.0), expected, "{last:?} {next:?}");
        }
    }

    #[test]
    fn the_assumed_error_stays_below_the_distance_that_the_operator_wants_to_see() {
        let (last, next) = (fix(0.0, None, None), fix(6.0, None, None));
        assert_eq!(shift(&last, &next, 5.0), Shift::Moved);
        assert_eq!(shift(&last, &next, 0.0), Shift::Moved);
    }
}
