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
//! clocks differ only write more entries: no command waits for two ticks. A phase begins before its
//! fixed time if its `tick_inputs` are there.

use std::time::{Duration, Instant};

use meridian_base::runtime;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::tick_inputs::TickInputs;

/// The ticks in a cluster. A PUBACK waits for one tick and one commit, and should take below 50 ms.
const CLUSTER_PERIOD: TickPeriod = TickPeriod {
    interval: Duration::from_millis(27),
    has_peers: true,
};
/// The commit of a lone node waits for no network, no late batch and no other clock.
const LONE_PERIOD: TickPeriod = TickPeriod {
    interval: Duration::from_millis(40),
    has_peers: false,
};
/// Time after a tick until which a leader waits for commands of other nodes that it cannot foresee.
const PROPOSAL_DELAY: Duration = Duration::from_millis(4);
/// Longest time after the proposals for which a flush waits for the entries of other leaders. On
/// full processors, one of them is often several milliseconds late.
const FLUSH_DELAY_MAX: Duration = Duration::from_millis(8);
/// Time before a tick at which the sockets of the devices are read.
const READ_MARGIN: Duration = Duration::from_millis(1);
/// After a period with more publishes, that read would take long, so an earlier one has most of the
/// work. Each read costs a wake-up of several threads.
const SINGLE_READ_MAX: u32 = 128;
const EARLIER_READ_MARGIN: Duration = Duration::from_millis(7);
/// Longest time after a tick for which it waits for its last read. Without this wait, one late
/// wake-up of the poller would make all positions of a period miss their tick.
const READ_DELAY_MAX: Duration = Duration::from_millis(6);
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
    has_peers: bool,
}

/// The ticks of all shards of this node.
#[derive(Debug)]
pub struct Ticks {
    state: Mutex<TickState>,
    /// Wakes the commands whose phase may have begun early.
    inputs_changed: Notify,
}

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
    inputs: TickInputs,
}

/// A read of the sockets of the devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TickRead {
    pub(crate) at: Instant,
    /// The tick for which this is the last read.
    pub(crate) last_for: Option<Instant>,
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
        let state = TickState {
            period,
            last: runtime::now(),
            publishes: 0,
            publishes_before: 0,
            score: 0,
            sparse: 0,
            reserve: 0,
            inputs: TickInputs::default(),
        };
        Ticks {
            state: Mutex::new(state),
            inputs_changed: Notify::new(),
        }
    }

    fn state_at(&self, now: Instant) -> MutexGuard<'_, TickState> {
        let mut state = self.state.lock();
        state.advance(now, runtime::wall_ms);
        state
    }

    /// Counts a publish of a client that sends seldom.
    pub fn count_publish(&self, now: Instant) {
        self.state_at(now).publishes += 1;
    }

    /// The tick of a command that has arrived at `since`; `None` if this node does not tick.
    pub(crate) fn tick_of(&self, phase: TickPhase, since: Instant) -> Option<Instant> {
        self.state_at(runtime::now()).tick_of(phase, since)
    }

    /// The tick at which this node proposes a command that another node has sent at its own tick.
    /// `None` if the command, which has arrived at `since`, does not belong to a tick.
    pub(super) fn tick_from_peer(&self, since: Instant) -> Option<Instant> {
        let tick = self.tick_of(TickPhase::Propose, since)?;
        (tick <= since + CLOCK_MARGIN).then_some(tick)
    }

    /// Waits until this `phase` of `tick` has begun.
    pub(crate) async fn begun(&self, phase: TickPhase, tick: Instant) {
        let mut slept_until = None;
        loop {
            let changed = self.changed_inputs();
            let beginning = self.state.lock().beginning(phase, tick);
            if slept_until == Some(beginning) || beginning <= runtime::now() {
                return;
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = runtime::sleep_until(beginning) => slept_until = Some(beginning),
            }
        }
    }

    /// Waits until an input of a tick is noted.
    pub(crate) fn changed_inputs(&self) -> Notified<'_> {
        self.inputs_changed.notified()
    }

    /// Whether this node ticks.
    pub fn are_on(&self) -> bool {
        self.state_at(runtime::now()).score >= SCORE_MIN
    }

    /// The next read of the sockets of the devices, if this node ticks. `may_read_once`: a period
    /// with few publishes needs only its last read.
    pub(crate) fn next_read(&self, may_read_once: bool) -> Option<TickRead> {
        let now = runtime::now();
        self.state_at(now).next_read(may_read_once, now)
    }

    /// The next moment at which new devices are searched for, if this node ticks.
    pub fn next_search(&self) -> Option<Instant> {
        let now = runtime::now();
        self.state_at(now).next_before_tick(SEARCH_MARGIN, now)
    }

    /// Lets `tick` wait for [`Ticks::note_reads`].
    pub(crate) fn announce_reads(&self, tick: Instant) {
        self.state.lock().inputs.announce_reads(tick);
    }

    /// Notes that the connections have handled the last read for `tick`.
    pub(crate) fn note_reads(&self, tick: Instant) {
        if self.state.lock().inputs.note_reads(tick, runtime::now()) {
            self.inputs_changed.notify_waiters();
        }
    }

    /// Notes that a leader on this node has the regular batches of all other nodes.
    pub(crate) fn note_batches(&self) {
        let now = runtime::now();
        if self.state_at(now).note_batches(now) {
            self.inputs_changed.notify_waiters();
        }
    }

    /// Notes a batch of fixes of another node that is not regular.
    pub(crate) fn note_irregular_batch(&self) {
        let now = runtime::now();
        let mut state = self.state_at(now);
        if state.tick_around(now).is_some() {
            state.inputs.note_irregular_batch();
        }
    }

    /// Notes an entry of another node. No leader waits for those.
    pub(super) fn note_peer_entry(&self) {
        let now = runtime::now();
        self.state_at(now).note_peer_entry(now);
    }

    /// While the entries of a tick reach this node: when the last one should be here.
    pub fn flush_window_end(&self) -> Option<Instant> {
        let now = runtime::now();
        self.state_at(now).flush_window_end(now)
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
        self.inputs.end_periods(periods);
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

    fn next_read(&self, may_read_once: bool, now: Instant) -> Option<TickRead> {
        let last = self.next_before_tick(READ_MARGIN, now)?;
        let earlier = self.next_before_tick(EARLIER_READ_MARGIN, now)?;
        let is_last = last < earlier || may_read_once && self.publishes_before <= SINGLE_READ_MAX;
        Some(TickRead {
            at: if is_last { last } else { earlier },
            last_for: is_last.then(|| last + READ_MARGIN),
        })
    }

    fn next_before_tick(&self, margin: Duration, now: Instant) -> Option<Instant> {
        let moment = self.tick_of(TickPhase::Send, now)?.checked_sub(margin)?;
        Some(if moment > now {
            moment
        } else {
            moment + self.period.interval
        })
    }

    fn note_batches(&mut self, now: Instant) -> bool {
        let tick = self.tick_around(now);
        tick.is_some_and(|tick| self.inputs.note_batches(tick, now))
    }

    fn note_peer_entry(&mut self, now: Instant) {
        if let Some(tick) = self.tick_around(now) {
            let proposed = self.beginning(TickPhase::Propose, tick);
            let delay = now.saturating_duration_since(proposed);
            self.inputs.note_straggler(tick, delay);
        }
    }

    /// The window opens when this node sends, because the early proposals wait for its batches.
    fn flush_window_end(&self, now: Instant) -> Option<Instant> {
        let next = self.tick_of(TickPhase::Send, now)?;
        let end = next.checked_sub(self.period.interval)? + PROPOSAL_DELAY + FLUSH_DELAY_MAX;
        (now < end).then_some(end)
    }

    /// The tick that is at most [`CLOCK_MARGIN`] after `now`, or whose proposals may still come.
    fn tick_around(&self, now: Instant) -> Option<Instant> {
        let mut ticks = [self.last, self.last + self.period.interval].into_iter();
        let tick = ticks.find(|tick| now < *tick + PROPOSAL_DELAY)?;
        (self.score >= SCORE_MIN && tick <= now + CLOCK_MARGIN).then_some(tick)
    }

    fn tick_of(&self, phase: TickPhase, since: Instant) -> Option<Instant> {
        if self.score < SCORE_MIN {
            return None;
        }
        // A phase of the next tick may have begun early.
        let mut ticks = (0..3).map(|periods| self.last + self.period.interval * periods);
        ticks.find(|tick| since < self.beginning(phase, *tick))
    }

    /// When this `phase` of `tick` has begun, or begins unless further inputs come before.
    fn beginning(&self, phase: TickPhase, tick: Instant) -> Instant {
        let until = |input: Option<Instant>, delay_max| {
            input.map_or(tick + delay_max, |at| at.min(tick + delay_max))
        };
        let read = (self.inputs.are_reads_announced(tick))
            .then(|| until(self.inputs.reads_ended(tick), READ_DELAY_MAX));
        let sent = read.unwrap_or(tick);
        match phase {
            TickPhase::Send => sent,
            TickPhase::Propose if self.period.has_peers => {
                sent.max(until(self.inputs.batches_arrived(tick), PROPOSAL_DELAY))
            }
            TickPhase::Propose => read.unwrap_or(tick + PROPOSAL_DELAY),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TICK_INTERVAL: Duration = CLUSTER_PERIOD.interval;

    /// The state, and the moment at which the wall clock showed 0.
    fn idle() -> (TickState, Instant) {
        let state = Ticks::of_cluster().state.into_inner();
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
        state.tick_of(TickPhase::Send, state.last).is_some()
    }

    fn due(state: &TickState, phase: TickPhase, since: Instant) -> Instant {
        state.beginning(phase, state.tick_of(phase, since).unwrap())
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
        let due = |phase, since| due(state, phase, since);
        assert_eq!(due(TickPhase::Send, last + MS), last + TICK_INTERVAL);
        assert_eq!(due(TickPhase::Propose, last + MS), last + PROPOSAL_DELAY);
        assert_eq!(due(TickPhase::Send, last - 3 * TICK_INTERVAL), last);
    }

    #[test]
    fn a_node_sends_when_it_has_read_and_proposes_when_it_also_has_all_batches() {
        let mut node = idle();
        publish(&mut node, SCORE_MAX, PUBLISHES_MIN);
        let state = &mut node.0;
        let (tick, since) = (state.last + TICK_INTERVAL, state.last + 9 * MS);
        assert!(!state.note_batches(tick - 3 * MS), "these are of no tick");
        assert!(state.note_batches(tick - MS));
        assert_eq!(due(state, TickPhase::Propose, since), tick);

        let read = tick - MS / 2;
        state.inputs.announce_reads(tick);
        state.inputs.announce_reads(tick + TICK_INTERVAL);
        for phase in [TickPhase::Send, TickPhase::Propose] {
            assert_eq!(due(state, phase, since), tick + READ_DELAY_MAX);
        }
        state.inputs.note_reads(tick, read);
        assert_eq!(due(state, TickPhase::Send, since), read);
        assert_eq!(due(state, TickPhase::Propose, since), read);
        assert_eq!(state.flush_window_end(read), Some(tick + 12 * MS));
        // A later command would get an entry of its own.
        let next = tick + TICK_INTERVAL;
        for phase in [TickPhase::Send, TickPhase::Propose] {
            assert_eq!(state.tick_of(phase, read), Some(next));
        }
    }

    #[tokio::test]
    async fn a_lone_node_proposes_as_soon_as_it_has_read() {
        let (ticks, tick) = (Ticks::of_lone_node(), Instant::now() + 3_600_000 * MS);
        ticks.announce_reads(tick);
        let mut begun = std::pin::pin!(ticks.begun(TickPhase::Propose, tick));
        assert_eq!(begun.as_mut().now_or_never(), None);
        ticks.note_reads(tick);
        assert_eq!(begun.now_or_never(), Some(()));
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
            Vec::from_iter((0..12).map(|ms| (ms, 12 * MS)))
        );
    }

    #[test]
    fn only_a_node_with_few_publishes_reads_its_sockets_once() {
        let margins = |may_read_once, counts: [u32; 2]| {
            let mut node = idle();
            publish(&mut node, SCORE_MAX, PUBLISHES_MIN);
            for count in counts {
                publish(&mut node, 1, count);
            }
            let (state, tick) = (&node.0, node.0.last + TICK_INTERVAL);
            let next = |read: &TickRead| state.next_read(may_read_once, read.at);
            let reads = std::iter::successors(state.next_read(may_read_once, state.last), next);
            let reads = reads.take_while(|read| read.at < tick);
            Vec::from_iter(reads.map(|read| (tick - read.at, read.last_for == Some(tick))))
        };
        let twice = [(7 * MS, false), (MS, true)];
        assert_eq!(margins(true, [129, 128]), [(MS, true)]);
        assert_eq!(margins(true, [129, 0]), twice);
        assert_eq!(margins(false, [2, 2]), twice);
    }

    #[test]
    fn a_lone_node_has_longer_periods() {
        let state = Ticks::of_lone_node().state.into_inner();
        let epoch = state.last;
        let mut node = (state, epoch);
        publish(&mut node, 99, PUBLISHES_MIN);
        let due = due(&node.0, TickPhase::Send, node.0.last);
        assert_eq!(due, epoch + 4000 * MS);
    }
}
