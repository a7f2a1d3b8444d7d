//! Tells how near a queue of references is to its own limits.
//!
//! `limits, backlog budget ─► **queue fill** ─► lag alarm`. The limits of the event log are those
//! of `shards/retention.rs`.

use meridian_shard::StoredSession;

use crate::shards::ALARM_PERCENT;

/// How full a queue is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueFill {
    Roomy,
    /// It has reached [`ALARM_PERCENT`] of a limit.
    Near,
    /// It loses each further event.
    Full,
}

/// The lengths from which the queue of an offline session is near its limit, and full.
#[derive(Debug, Clone, Copy)]
pub(super) struct OfflineLengths {
    pub(super) near: Option<u64>,
    pub(super) full: Option<u64>,
}

/// The value from which the alarm about `limit` begins.
pub(super) fn near(limit: u64) -> u64 {
    (u128::from(limit) * u128::from(ALARM_PERCENT)).div_ceil(100) as u64
}

impl OfflineLengths {
    /// `bytes_max` limits the references of each queue.
    pub(super) fn fill(self, session: &StoredSession, bytes_max: u64) -> QueueFill {
        let bytes = session.refs.totals().bytes;
        let reaches = |length: Option<u64>| {
            !session.record.connected && length.is_some_and(|length| session.queue_len() >= length)
        };
        if bytes >= bytes_max || reaches(self.full) {
            QueueFill::Full
        } else if bytes >= near(bytes_max) || reaches(self.near) {
            QueueFill::Near
        } else {
            QueueFill::Roomy
        }
    }
}
