//! Notes when the commands of a batch tick are all there, so that its phases can begin early.
//!
//! `tick poller, peer batches ─► **tick inputs** ─► ticks`.
//!
//! The fixed times of a tick leave room for slow reads and slow networks. Most ticks need little of
//! that room, and each PUBACK would wait for the rest.

use std::time::{Duration, Instant};

/// Two times this close name the same tick: a correction by the wall clock can shift a tick.
const SAME_TICK_MARGIN: Duration = Duration::from_millis(4);
/// A *straggler* is an entry of another node that arrives more than this time after the early
/// proposals. An entry that is less late has left its node together with the last batch.
const STRAGGLER_DELAY_MIN: Duration = Duration::from_millis(1);
/// A tick with a straggler adds so much debt, and each period takes one away. So at most one tick
/// in eight has a further Raft round because its proposals were early.
const STRAGGLER_DEBT: u32 = 8;
/// From this debt on, the proposals wait for their fixed time.
const DEBT_MAX: u32 = 4 * STRAGGLER_DEBT;

/// The latest inputs. A tick is named by its fixed time.
#[derive(Debug, Default)]
pub(super) struct TickInputs {
    /// The last two ticks for which the end of the reads will be noted. The poller announces a tick
    /// before the connections have handled the one before.
    announced: [Option<Instant>; 2],
    reads: Option<Arrival>,
    batches: Option<Arrival>,
    last_tick_with_straggler: Option<Instant>,
    debt: u32,
}

#[derive(Debug, Clone, Copy)]
struct Arrival {
    tick: Instant,
    at: Instant,
}

impl TickInputs {
    /// Notes that [`TickInputs::note_reads`] will be called for `tick`.
    pub(super) fn announce_reads(&mut self, tick: Instant) {
        self.announced = [self.announced[1], Some(tick)];
    }

    pub(super) fn are_reads_announced(&self, tick: Instant) -> bool {
        self.announced.iter().flatten().any(|of| is_same(*of, tick))
    }

    /// When the connections of this node had read their last data for `tick`.
    pub(super) fn reads_ended(&self, tick: Instant) -> Option<Instant> {
        arrival_for(self.reads, tick)
    }

    /// When a leader on this node had the regular batches of all other nodes for `tick`.
    pub(super) fn batches_arrived(&self, tick: Instant) -> Option<Instant> {
        arrival_for(self.batches, tick)
    }

    /// Returns whether this is the first such note for `tick`.
    pub(super) fn note_reads(&mut self, tick: Instant, now: Instant) -> bool {
        note_first(&mut self.reads, tick, now)
    }

    /// Returns whether the proposals of `tick` may now begin earlier than before.
    pub(super) fn note_batches(&mut self, tick: Instant, now: Instant) -> bool {
        self.debt < DEBT_MAX && note_first(&mut self.batches, tick, now)
    }

    /// Notes an entry of another node that has missed the early proposals of `tick` by `delay`,
    /// and would have been in time for the fixed ones.
    pub(super) fn note_straggler(&mut self, tick: Instant, delay: Duration) {
        if delay > STRAGGLER_DELAY_MIN && self.last_tick_with_straggler.replace(tick) != Some(tick)
        {
            self.debt += STRAGGLER_DEBT;
        }
    }

    /// Notes a batch of fixes that is not regular. No leader would wait for the next one of its
    /// node, so the next ticks keep their fixed time.
    pub(super) fn note_irregular_batch(&mut self) {
        self.debt = DEBT_MAX + STRAGGLER_DEBT;
    }

    /// Lowers the debt after so many `periods`.
    pub(super) fn end_periods(&mut self, periods: u32) {
        self.debt = self.debt.saturating_sub(periods);
    }
}

fn is_same(tick: Instant, other: Instant) -> bool {
    tick.max(other) - tick.min(other) <= SAME_TICK_MARGIN
}

fn arrival_for(latest: Option<Arrival>, tick: Instant) -> Option<Instant> {
    latest.filter(|of| is_same(of.tick, tick)).map(|of| of.at)
}

fn note_first(latest: &mut Option<Arrival>, tick: Instant, at: Instant) -> bool {
    let is_first = arrival_for(*latest, tick).is_none();
    if is_first {
        *latest = Some(Arrival { tick, at });
    }
    is_first
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the early ones of 800 ticks, if every `nth` tick has two entries with this delay.
    fn early_ticks(nth: u64, delay: Duration) -> usize {
        let (mut inputs, epoch) = (TickInputs::default(), Instant::now());
        let is_early = |number: &u64| {
            let tick = epoch + Duration::from_secs(*number);
            inputs.end_periods(1);
            let is_early = inputs.note_batches(tick, tick);
            if is_early && number.is_multiple_of(nth) {
                inputs.note_straggler(tick, delay);
                inputs.note_straggler(tick, delay);
            }
            is_early
        };
        (0..800).filter(is_early).count()
    }

    #[test]
    fn proposals_are_early_unless_entries_of_other_nodes_often_miss_them() {
        assert_eq!(early_ticks(8, 2 * STRAGGLER_DELAY_MIN), 800);
        assert_eq!(early_ticks(1, STRAGGLER_DELAY_MIN), 800);
        assert_eq!(early_ticks(1, 2 * STRAGGLER_DELAY_MIN), 104);
    }
}
