//! A speed limit with the time for which it must be exceeded.

/// A speed limit, in all places or in a fence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SpeedRule {
    pub(crate) limit_mps: f64,
    /// An overspeed is reported after it has lasted this long, milliseconds.
    pub(crate) after_ms: i64,
}
