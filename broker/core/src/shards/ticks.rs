//! Lets the commands of a fleet wait for a tick, at which all shards and nodes write together.
//!
//! `queue ─► **ticks** ─► pipeline, leader of the shard`.
//!
//! Many devices that each send seldom never form a batch by themselves. Each position would get its
//! own request to the leader, log entry, flush and messages to the followers, which cost several
//! times as much as the position. So a node with such devices sends their commands to other leaders
//! once in each period. A moment later each leader proposes all that it has got.
//!
//! The ticks follow the wall clock, so the nodes agree on them without a message. Nodes whose
//! clocks differ only write more entries: no command waits for two ticks.

use std::time::{Duration, Instant};

use meridian_base::runtime;
use parking_lot::Mutex;

/// The ticks in a cluster. A PUBACK waits for one tick and one commit, and should take below 50 ms.
const CLUSTER_PERIOD: TickPeriod = TickPeriod {
    interval: Duration::from_millis(27),
    // One late wake-up of the poller would make all positions of a period miss their tick.
    single_read_max: 0,
};
/// The commit of a lone node waits for no network, no late batch and no other clock. Its last read
/// has time until the proposals.
const LONE_PERIOD: TickPeriod = TickPeriod {
    interval: Duration::from_millis(36),
    single_read_max: 128,
};
/// Time from a tick to the leaders' entries, in which the commands of other nodes arrive.
const PROPOSAL_DELAY: Duration = Duration::from_millis(4);
/// Longest time after the proposals for which a flush waits for the entries of other leaders. On
/// full processors, one of them is often several milliseconds late.
const FLUSH_DELAY_MAX: Duration = Duration::from_millis(8);
/// Times before a tick at which the sockets of the devices are read. The first read has most of the
/// work, so that the second one ends before the tick.
const READ_MARGINS: [Duration; 2] = [Duration::from_millis(7), Duration::from_millis(1)];
/// Time before a tick at which the first fixes of devices ask the leaders about them.
const SEARCH_MARGIN: Duration = Duration::from_millis(4);
/// Error of the wall clocks and timers up to which commands of other nodes still share an entry.
const CLOCK_MARGIN: Duration = Duration::from_millis(2);
/// Publishes in one period from which a tick saves more than it costs.
const PUBLISHES_MIN: u32 = 2;
/// The score rises by one for each period with [`PUBLISHES_MIN`]. The node ticks from this score.
const SCORE_MIN: u32 = 32;
const SCORE_MAX: u32 = 2 * SCORE_MIN;
/// Most sparse periods that the publishes before them make up for: at least two seconds.
const RESERVE_MAX: u32 = 75;

/// The values in which a lone node differs from one in a cluster.
#[derive(Debug, Clone, Copy)]
struct TickPeriod {
    /// Time between two ticks.
    interval: Duration,
    /// After a period with at most so many publishes, the last of the [`READ_MARGINS`] is enough.
    /// Each read costs a wake-up of several threads.
    single_read_max: u32,
}

/// The ticks of all shards of this node.
#[derive(Debug)]
pub struct Ticks(Mutex<TickState>);

#[derive(Debug)]
struct TickState {
    period: TickPeriod,
    /// The beginning of the present period.
    last: Instant,
    /// Publishes of clients that send seldom, since `last`.
    publishes: u32,
    /// Their number in the last period that had any.
    publishes_before: u32,
    score: u32,
    /// Periods in a row without [`PUBLISHES_MIN`]. Each lowers the score by their number. A small
    /// fleet has single ones by chance. A program that uses many connections one after the other
    /// has only such periods while the node ticks, and soon ends the ticks.
    sparse: u32,
    /// Sparse periods that do not count. While the node ticks, it gains one for each
    /// [`PUBLISHES_MIN`] beyond those that a period needs. A node that pauses or is behind reads
    /// nothing for many periods, and needs its ticks most right afterwards.
    reserve: u32,
}

/// The two moments of a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TickPhase {
    /// Commands leave for a leader on another node.
    Send,
    /// This node proposes them as the leader.
    Propose,
}

impl Ticks {
    /// The ticks of a node in a cluster.
    #[must_use]
    pub fn of_cluster() -> Self {
        Ticks::new(CLUSTER_PERIOD)
    }

    /// The ticks of a node without a cluster.
    #[must_use]
    pub fn of_lone_node() -> Self {
        Ticks::new(LONE_PERIOD)
    }

    fn new(period: TickPeriod) -> Self {
        Ticks(Mutex::new(TickState {
            period,
            last: runtime::now(),
            publishes: 0,
            publishes_before: 0,
            score: 0,
            sparse: 0,
            reserve: 0,
        }))
    }

    /// Counts a publish of a client that sends seldom.
    pub fn count_publish(&self, now: Instant) {
        let mut state = self.0.lock();
        state.advance(now, runtime::wall_ms);
        state.publishes += 1;
    }

    /// When a command goes that has arrived at `since`; `None` if this node does not tick.
    pub(crate) fn due(&self, phase: TickPhase, since: Instant) -> Option<Instant> {
        let mut state = self.0.lock();
        state.advance(runtime::now(), runtime::wall_ms);
        state.due(phase, since)
    }

    /// Whether this node ticks.
    pub fn are_on(&self) -> bool {
        self.due(TickPhase::Send, runtime::now()).is_some()
    }

    /// The next moment at which the sockets of the devices are read, if this node ticks.
    pub(crate) fn next_read(&self) -> Option<Instant> {
        let margins = self.0.lock().read_margins();
        let reads = margins.iter().map(|margin| self.next_before_tick(*margin));
        reads.flatten().min()
    }

    /// The next moment at which new devices are searched for, if this node ticks.
    pub fn next_search(&self) -> Option<Instant> {
        self.next_before_tick(SEARCH_MARGIN)
    }

    fn next_before_tick(&self, margin: Duration) -> Option<Instant> {
        let now = runtime::now();
        let moment = self.due(TickPhase::Send, now)?.checked_sub(margin)?;
        Some(if moment > now {
            moment
        } else {
            moment + self.0.lock().period.interval
        })
    }

    /// While the entries of a tick reach this node: when the last one should be here.
    pub fn flush_window_end(&self) -> Option<Instant> {
        let (mut state, now) = (self.0.lock(), runtime::now());
        state.advance(now, runtime::wall_ms);
        state.flush_window_end(now)
    }

    /// When this node proposes a command that another node has sent at its tick. `None` if the
    /// command, which has arrived at `since`, does not belong to a tick.
    pub(super) fn due_from_peer(&self, since: Instant) -> Option<Instant> {
        let due = self.due(TickPhase::Propose, since)?;
        (due - since <= PROPOSAL_DELAY + CLOCK_MARGIN).then_some(due)
    }
}

impl TickState {
    /// Ends the periods before `now`.
    fn advance(&mut self, now: Instant, wall_ms: impl FnOnce() -> i64) {
        let periods =
            now.saturating_duration_since(self.last).as_nanos() / self.period.interval.as_nanos();
        if periods == 0 {
            return;
        }
        let periods = u32::try_from(periods).unwrap_or(u32::MAX);
        self.score_periods(periods);
        let period_ms = i64::try_from(self.period.interval.as_millis()).unwrap_or(i64::MAX);
        let passed = Duration::from_millis(wall_ms().rem_euclid(period_ms).unsigned_abs());
        let by_clock = now.checked_sub(passed).unwrap_or(now);
        // The wall clock is read in whole milliseconds. The ticks must not jump with each reading.
        let steady = self.last + self.period.interval * periods;
        let error = steady.max(by_clock) - steady.min(by_clock);
        let is_right = error.min(self.period.interval.abs_diff(error)) <= Duration::from_millis(1);
        self.last = if is_right { steady } else { by_clock };
    }

    /// Scores the present period, and the empty ones after it: `periods` in all.
    fn score_periods(&mut self, periods: u32) {
        let publishes = std::mem::take(&mut self.publishes);
        if publishes > 0 {
            self.publishes_before = publishes;
        }
        let surplus = (publishes / PUBLISHES_MIN).checked_sub(1);
        if let Some(surplus) = surplus {
            if self.score >= SCORE_MIN {
                self.reserve = RESERVE_MAX.min(self.reserve + surplus);
            }
            (self.score, self.sparse) = (SCORE_MAX.min(self.score + 1), 0);
        }
        let sparse = periods - u32::from(surplus.is_some());
        let covered = sparse.min(self.reserve);
        self.reserve -= covered;
        for _ in 0..(sparse - covered).min(SCORE_MAX) {
            self.sparse = self.sparse.saturating_add(1);
            self.score = self.score.saturating_sub(self.sparse);
        }
    }

    fn read_margins(&self) -> &'static [Duration] {
        let is_one_enough = self.publishes_before <= self.period.single_read_max;
        &READ_MARGINS[usize::from(is_one_enough)..]
    }

    fn flush_window_end(&self, now: Instant) -> Option<Instant> {
        let proposed = self.due(TickPhase::Propose, now.checked_sub(FLUSH_DELAY_MAX)?)?;
        (proposed <= now + CLOCK_MARGIN).then_some(proposed + FLUSH_DELAY_MAX)
    }

    fn due(&self, phase: TickPhase, since: Instant) -> Option<Instant> {
        if self.score < SCORE_MIN {
            return None;
        }
        let present = match phase {
            TickPhase::Send => self.last,
            TickPhase::Propose => self.last + PROPOSAL_DELAY,
        };
        Some(if since < present {
            present
        } else {
            present + self.period.interval
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TICK_INTERVAL: Duration = CLUSTER_PERIOD.interval;

    /// The state, and the moment at which the wall clock showed 0.
    fn idle() -> (TickState, Instant) {
        let state = Ticks::of_cluster().0.into_inner();
        let epoch = state.last;
        (state, epoch)
    }

    /// Counts so many publishes in each of the next periods.
    fn publish((state, epoch): &mut (TickState, Instant), periods: u32, publishes: u32) {
        for _ in 0..periods {
            state.publishes += publishes;
            let now = state.last + state.period.interval + MS;
            state.advance(now, || (now - *epoch).as_millis() as i64);
        }
    }

    fn ticks((state, _): &(TickState, Instant)) -> bool {
        state.due(TickPhase::Send, state.last).is_some()
    }

    #[test]
    fn a_node_ticks_only_while_several_publishes_share_each_tick() {
        let mut node = idle();
        publish(&mut node, 1000, PUBLISHES_MIN - 1);
        assert!(!ticks(&node));
        publish(&mut node, 1, 10_000);
        assert!(!ticks(&node), "one burst is no fleet");
        publish(&mut node, SCORE_MAX, PUBLISHES_MIN);
        publish(&mut node, 1, 0);
        assert!(ticks(&node), "one empty period may come by chance");
        publish(&mut node, 7, 1);
        assert!(!ticks(&node));
    }

    #[test]
    fn the_ticks_of_a_fleet_outlast_two_seconds_without_a_publish() {
        let mut node = idle();
        publish(&mut node, SCORE_MAX, 40);
        for _ in 0..10 {
            publish(&mut node, RESERVE_MAX, 0);
            assert!(ticks(&node));
            publish(&mut node, 1, 3000);
        }
        publish(&mut node, RESERVE_MAX + 8, 0);
        assert!(!ticks(&node));
    }

    #[test]
    fn a_program_that_waits_for_each_answer_gains_no_reserve_before_the_ticks_begin() {
        let mut node = idle();
        publish(&mut node, SCORE_MIN, 40);
        assert!(ticks(&node));
        publish(&mut node, 1, 1);
        assert!(!ticks(&node));
    }

    #[test]
    fn a_node_ticks_steadily_for_a_small_fleet_whose_publishes_come_by_chance() {
        let mut node = idle();
        // About 105 publishes a second.
        let counts = [3, 1, 4, 2, 5, 0, 1, 3, 6, 2, 3, 4].into_iter().cycle();
        for (period, publishes) in (0..1000).zip(counts) {
            publish(&mut node, 1, publishes);
            assert!(period < 100 || ticks(&node), "{period}");
        }
    }

    #[test]
    fn a_command_that_has_missed_its_tick_waits_for_no_further_one() {
        let mut node = idle();
        publish(&mut node, SCORE_MAX, PUBLISHES_MIN);
        let (state, last) = (&node.0, node.0.last);
        let due = |phase, since| state.due(phase, since).unwrap();
        assert_eq!(due(TickPhase::Send, last + MS), last + TICK_INTERVAL);
        assert_eq!(due(TickPhase::Propose, last + MS), last + PROPOSAL_DELAY);
        assert_eq!(due(TickPhase::Send, last - 3 * TICK_INTERVAL), last);
    }

    #[test]
    fn the_ticks_follow_a_step_of_the_wall_clock_but_not_its_rounding() {
        let mut node = idle();
        let first = node.1;
        node.1 -= MS;
        publish(&mut node, 10, 0);
        assert_eq!(node.0.last, first + 10 * TICK_INTERVAL);
        node.1 -= 6 * MS;
        publish(&mut node, 1, 0);
        assert_eq!(node.0.last, first + 11 * TICK_INTERVAL - 7 * MS);
    }

    #[test]
    fn a_flush_may_wait_only_around_the_proposals_of_a_node_that_ticks() {
        let windows = |state: &TickState| {
            let end = |ms: u32| {
                Some((
                    ms,
                    state.flush_window_end(state.last + ms * MS)? - state.last,
                ))
            };
            Vec::from_iter((0..TICK_INTERVAL.as_millis() as u32).filter_map(end))
        };
        let mut node = idle();
        assert_eq!(windows(&node.0), []);
        publish(&mut node, SCORE_MAX, PUBLISHES_MIN);
        assert_eq!(
            windows(&node.0),
            Vec::from_iter((2..12).map(|ms| (ms, 12 * MS)))
        );
    }

    #[test]
    fn only_a_lone_node_with_few_publishes_reads_its_sockets_once() {
        let margins = |ticks: Ticks, counts: &[u32]| {
            let state = ticks.0.into_inner();
            let epoch = state.last;
            let mut node = (state, epoch);
            counts
                .iter()
                .for_each(|count| publish(&mut node, 1, *count));
            node.0.read_margins()
        };
        assert_eq!(margins(Ticks::of_cluster(), &[2]), [7 * MS, MS]);
        assert_eq!(margins(Ticks::of_lone_node(), &[129, 128]), [MS]);
        assert_eq!(margins(Ticks::of_lone_node(), &[129, 0]), [7 * MS, MS]);
    }

    #[test]
    fn a_lone_node_has_longer_periods() {
        let state = Ticks::of_lone_node().0.into_inner();
        let epoch = state.last;
        let mut node = (state, epoch);
        publish(&mut node, 99, PUBLISHES_MIN);
        let due = node.0.due(TickPhase::Send, node.0.last);
        assert_eq!(due, Some(epoch + 3600 * MS));
    }
}
