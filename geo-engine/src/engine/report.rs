//! The class of a fix, and the report with which its position is forwarded.

use std::sync::Arc;

use super::travel::FixStep;
use crate::device::TrackedDevice;
use crate::movement::RejectReason;

/// Classification of a fix.
#[derive(Debug, Clone, PartialEq)]
pub enum Class {
    /// The first fix of its device, or later than all before.
    Accepted,
    /// Not later than the last accepted fix. It is forwarded, but does not change the device's
    /// position.
    Late,
    /// Received before.
    Duplicate,
    /// Impossible.
    Rejected(RejectReason),
}

/// A position that is forwarded.
#[derive(Debug, Clone, PartialEq)]
pub struct ForwardedPosition {
    /// Distance from the last reported position, in metres; `None` for the first fix and for a late
    /// one.
    pub distance_m: Option<f64>,
    /// Speed since the last accepted fix, in metres per second; `None` for the first fix and for a
    /// late one.
    pub speed_calc_mps: Option<f64>,
    /// Sum of the distances between accepted fixes, in metres.
    pub odometer_calc_m: f64,
    /// Ids of the fences that contain the device, sorted; empty for a late fix.
    pub fences: Vec<Arc<str>>,
    /// Number of accepted fixes that were filtered since the last report.
    pub suppressed: u64,
    /// Whether it is late.
    pub late: bool,
}

impl ForwardedPosition {
    /// The report of an accepted fix. The visits and the odometer in `state` include the fix.
    pub(super) fn of(
        state: &TrackedDevice,
        distance_m: Option<f64>,
        step: Option<FixStep>,
    ) -> Self {
        let inside = state.visits.iter().filter(|visit| visit.inside);
        ForwardedPosition {
            distance_m,
            speed_calc_mps: step.map(|step| step.speed_mps),
            odometer_calc_m: state.odometer_m,
            fences: inside.map(|visit| visit.fence.clone()).collect(),
            suppressed: state.suppressed,
            late: false,
        }
    }

    /// The report of a fix that is older than the last one in `state`.
    pub(super) fn late(state: &TrackedDevice) -> Self {
        ForwardedPosition {
            distance_m: None,
            speed_calc_mps: None,
            odometer_calc_m: state.odometer_m,
            fences: Vec::new(),
            suppressed: 0,
            late: true,
        }
    }
}
