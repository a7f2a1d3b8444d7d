//! The events of a shard that its log no longer keeps for home shards that are away.
//!
//! `ref expiry ─► **given up** ─► handover`. The retention deletes these events a moment later, so
//! the handover must treat them as deleted when such a home returns.

use meridian_shard::Offset;
use parking_lot::Mutex;

/// A shorter gap is no loss: the handover passes up to so many events without telling a home that
/// has no message among them.
pub(crate) const GAP_MIN: u64 = 8192;

/// See the module. Only the leader of the shard uses it.
#[derive(Debug, Default)]
pub(crate) struct GivenUpEvents(Mutex<GapBounds>);

#[derive(Debug, Default)]
struct GapBounds {
    given_up_below: u64,
    /// The offset at which the handover went on after its last gap.
    resumed_at: u64,
}

impl GivenUpEvents {
    /// Gives up the events below `lost_below`, if the handover will recognise the gap as a loss.
    /// All homes have the events below `handed_over`. Returns the first event that must stay.
    pub(crate) fn give_up(&self, handed_over: u64, lost_below: u64) -> u64 {
        let mut bounds = self.0.lock();
        if lost_below >= handed_over.max(bounds.resumed_at) + 2 * GAP_MIN {
            bounds.given_up_below = bounds.given_up_below.max(lost_below);
        }
        handed_over.max(bounds.given_up_below)
    }

    /// The offset at which the handover must go on, if the event at `next` is given up.
    pub(crate) fn skip(&self, next: Offset) -> Option<Offset> {
        let mut bounds = self.0.lock();
        (next.0 < bounds.given_up_below).then(|| {
            bounds.resumed_at = bounds.given_up_below;
            Offset(bounds.resumed_at)
        })
    }

    /// Forgets all bounds, because another leader may hand over the events that are left.
    pub(crate) fn clear(&self) {
        *self.0.lock() = GapBounds::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 2 * GAP_MIN;

    #[test]
    fn the_log_follows_the_quota_while_the_home_is_away() {
        let events = GivenUpEvents::default();
        assert_eq!(events.give_up(100, 100 + STEP - 1), 100);
        assert_eq!(events.skip(Offset(100)), None);
        assert_eq!(events.give_up(100, 100 + STEP), 100 + STEP);
        assert_eq!(events.give_up(100, 101 + STEP), 101 + STEP);
    }

    #[test]
    fn the_events_after_a_gap_stay_although_the_home_still_counts_as_away() {
        let events = GivenUpEvents::default();
        events.give_up(0, STEP);
        assert_eq!(events.skip(Offset(0)), Some(Offset(STEP)));
        assert_eq!(events.give_up(0, 2 * STEP - 1), STEP);
        assert_eq!(events.give_up(0, 2 * STEP), 2 * STEP);
        events.clear();
        assert_eq!(events.skip(Offset(0)), None);
    }
}
