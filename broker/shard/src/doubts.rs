//! Outliers, which are fixes too far from the device's last one: rejected until enough of them
//! agree.
//!
//! In such a case, one of the two fixes is wrong. It may be the last one, for example a first fix
//! at 0/0 without satellites. Or the device has travelled without coverage, by ferry or by air. As
//! soon as [`AGREEING`] fixes could follow each other, all of them are trusted; the distance from
//! the last fix is not counted.
//!
//! The outliers are in the log and in the device's state, so that the next leader knows them, and
//! so does the next shard of the device.

use meridian_geo_engine::{Coordinate, Fix, GeoEngine, Suppressed};

/// Number of consecutive fixes that must agree.
const AGREEING: usize = 3;

/// Place and time of the fix that others are compared with.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Front {
    pub(crate) ts_ms: i64,
    pub(crate) at: Coordinate,
}

impl Front {
    pub(crate) fn of(fix: &Fix) -> Self {
        Front {
            ts_ms: fix.ts_ms,
            at: fix.at,
        }
    }
}

/// Fixes that can follow each other.
#[derive(Debug, Default)]
pub(crate) struct FixSequence {
    /// Assumed position of the device before these fixes, instead of its last fix.
    pub(crate) begins_at: Option<Fix>,
    pub(crate) fixes: Vec<Fix>,
}

impl FixSequence {
    /// The suppressed state that goes into the log with this part's fixes: `suppressed`, with
    /// `begins_at` as the last position if that is set.
    pub(crate) fn pending(&self, suppressed: Option<Suppressed>) -> Option<Suppressed> {
        let Some(last) = self.begins_at.clone() else {
            return suppressed;
        };
        let before = suppressed.unwrap_or_else(|| Suppressed {
            count: 0,
            last: last.clone(),
            distance_m: 0.0,
            ids: Vec::new(),
        });
        Some(Suppressed { last, ..before })
    }
}

/// Splits the `fixes` of a device, which follow `front`, where the device turns out to be elsewhere
/// than its earlier fixes say. `front` is the last trusted fix, before and after the call. An
/// untrusted fix stays in its place, and is rejected later.
///
/// `known` has the outliers of the device before these fixes. Also returns those after them; `None`
/// if nothing about them has changed.
pub(crate) fn part(
    engine: &GeoEngine,
    front: &mut Option<Front>,
    fixes: Vec<Fix>,
    known: impl Fn() -> Vec<Fix>,
) -> (Vec<FixSequence>, Option<Vec<Fix>>) {
    let mut parts = vec![FixSequence::default()];
    let mut outliers: Option<Vec<Fix>> = None;
    for fix in fixes {
        let is_far = |from: Front| engine.is_outlier(from.ts_ms, from.at, &fix);
        let last = parts.last_mut().expect("there is one");
        match *front {
            Some(before) if fix.ts_ms <= before.ts_ms => last.fixes.push(fix),
            Some(before) if is_far(before) => {
                let outliers = outliers.get_or_insert_with(&known);
                add(outliers, &fix, is_far);
                if outliers.len() < AGREEING {
                    last.fixes.push(fix);
                    continue;
                }
                let agreeing = std::mem::take(outliers);
                last.fixes.retain(|known| !agreeing.contains(known));
                *front = Some(Front::of(&fix));
                parts.push(believe(agreeing, before));
            }
            _ => {
                outliers = Some(Vec::new());
                *front = Some(Front::of(&fix));
                last.fixes.push(fix);
            }
        }
    }
    if parts.len() > 1 {
        parts.retain(|part| !part.fixes.is_empty());
    }
    // An outlier that comes again needs no log entry.
    let is_news = |now: &Vec<Fix>| now.is_empty() || *now != known();
    (parts, outliers.filter(is_news))
}

/// Adds a fix to the outliers that agree with each other. If it disagrees with them, it takes their
/// place.
fn add(outliers: &mut Vec<Fix>, fix: &Fix, is_far: impl Fn(Front) -> bool) {
    match outliers.last() {
        // The fix was received before, or is older than the last one and tells nothing about later
        // positions.
        Some(last) if fix.ts_ms <= last.ts_ms => return,
        Some(last) if is_far(Front::of(last)) => outliers.clear(),
        _ => {}
    }
    outliers.push(fix.clone());
}

/// Trusts all of the agreeing fixes. The device is assumed to have arrived at the first one just
/// before its time.
fn believe(mut agreeing: Vec<Fix>, before: Front) -> FixSequence {
    let first = &agreeing[0];
    let arrived_ms = first.ts_ms - 1;
    let begins_at = if arrived_ms > before.ts_ms {
        Fix::new(arrived_ms, first.at)
    } else {
        agreeing.remove(0)
    };
    FixSequence {
        begins_at: Some(begins_at),
        fixes: agreeing,
    }
}
