//! Fixes that change nothing, and so have no entry of their own in the log.

use crate::fix::Fix;
use crate::remembered::SentId;

/// Fixes of a device that were acknowledged without an entry since its last one. Volatile, and only
/// on the leader.
#[derive(Debug, Clone, PartialEq)]
pub struct Suppressed {
    /// Number of the fixes.
    pub count: u64,
    /// The last one.
    pub last: Fix,
    /// Distance that they add to the odometer, in metres.
    pub distance_m: f64,
    /// Ids of the latest of them ([`crate::position_id`]), oldest first. Empty while only new
    /// positions count.
    pub ids: Vec<SentId>,
}

/// Limit of [`Suppressed::ids`]: as many as messages may be in flight.
const IDS_MAX: usize = 1024;

impl Suppressed {
    /// `before`, and then `last`, which is `step_m` away from its last one.
    pub(crate) fn with(
        before: Option<&Suppressed>,
        last: Fix,
        step_m: f64,
        id: Option<SentId>,
    ) -> Self {
        let (count, distance_m) = before.map_or((0, 0.0), |seen| (seen.count, seen.distance_m));
        let ids = before.map_or(&[][..], |seen| &seen.ids);
        let ids = &ids[(ids.len() + 1).saturating_sub(IDS_MAX)..];
        Suppressed {
            count: count + 1,
            last,
            distance_m: distance_m + step_m,
            ids: ids.iter().copied().chain(id).collect(),
        }
    }
}
