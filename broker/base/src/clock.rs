//! The leader's clock, which stamps the entries of a shard's log, and the median of all nodes' wall
//! clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_proto::NodeId;
use parking_lot::Mutex;

use crate::runtime;

/// Clocks that must be known before their median is trusted; fewer in a smaller cluster.
const CLOCKS_WANTED: usize = 3;
/// How long after its start a node waits for [`CLOCKS_WANTED`] clocks. Then it trusts those that it
/// knows.
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(5);
/// A reading of another node's clock expires after this time, because monotonic clocks drift as
/// well.
const READING_LIFETIME: Duration = Duration::from_secs(3600);

/// The wall clocks of all nodes, as reported to this node, each related to this node's monotonic
/// clock.
///
/// The median outvotes a wrong clock, even if it is this node's own, and even if another node has
/// left since.
#[derive(Debug)]
pub struct Clocks {
    /// By node: when it reported its clock, and the time that its clock showed, or would have
    /// shown, at `since`, epoch milliseconds.
    others: Mutex<BTreeMap<NodeId, (Instant, i64)>>,
    /// Median of the clocks at `since`, computed at the last report of another node; [`ALONE`]
    /// before the first report.
    agreed_ms: AtomicI64,
    nodes: AtomicUsize,
    since: Instant,
}

/// The lag in the entries of release 0.3, which does not write it.
const UNKNOWN_LAG: u32 = 0;

/// This node's clock is the only one.
const ALONE: i64 = i64::MIN;

impl Default for Clocks {
    fn default() -> Self {
        Clocks {
            others: Mutex::default(),
            agreed_ms: AtomicI64::new(ALONE),
            nodes: AtomicUsize::new(1),
            since: runtime::now(),
        }
    }
}

impl Clocks {
    /// Node `from` has just reported its wall clock, `their_ms` in epoch milliseconds.
    pub fn record(&self, from: NodeId, their_ms: i64) {
        let began_ms = their_ms.saturating_sub(self.passed_ms());
        let mut others = self.others.lock();
        others.insert(from, (runtime::now(), began_ms));
        others.retain(|_, (at, _)| runtime::since(*at) < READING_LIFETIME);
        self.agreed_ms
            .store(self.began_ms(&others), Ordering::Release);
    }

    /// Median of the clocks at `since`.
    fn began_ms(&self, others: &BTreeMap<NodeId, (Instant, i64)>) -> i64 {
        let own = wall_ms().saturating_sub(self.passed_ms());
        middle(others.values().map(|(_, began_ms)| *began_ms).chain([own]))
    }

    /// Current time in epoch milliseconds, by the median at the last report of another node. All
    /// nodes measure the age of messages with it.
    pub fn message_ms(&self) -> i64 {
        self.shared_ms().unwrap_or_else(wall_ms)
    }

    /// The same, but `None` before another node has reported its clock.
    fn shared_ms(&self) -> Option<i64> {
        match self.agreed_ms.load(Ordering::Acquire) {
            ALONE => None,
            began_ms => Some(self.passed_ms().saturating_add(began_ms)),
        }
    }

    fn passed_ms(&self) -> i64 {
        i64::try_from(runtime::since(self.since).as_millis()).unwrap_or(i64::MAX)
    }

    /// Sets the number of nodes, this one included.
    pub fn count(&self, nodes: usize) {
        self.nodes.store(nodes, Ordering::Release);
    }

    /// Median of all clocks now, epoch milliseconds.
    pub fn now_ms(&self) -> i64 {
        let began_ms = self.began_ms(&self.others.lock());
        self.passed_ms().saturating_add(began_ms)
    }

    /// Whether enough clocks are known to trust their median.
    fn is_sure(&self) -> bool {
        let wanted = self.nodes.load(Ordering::Acquire).min(CLOCKS_WANTED);
        self.others.lock().len() + 1 >= wanted || runtime::since(self.since) > CLOCKS_TIMEOUT
    }
}

/// The median; of two middle values the earlier one, because a clock that stands still lets nothing
/// expire too early.
fn middle(times_ms: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<i64> = times_ms.collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2]
}

/// Stamps that never run back, and run forward by no more than the monotonic time that has passed.
///
/// So a wall clock that jumps can neither expire sessions nor publish wills too early. After a
/// correction of the clock, the stamps approach it at their own speed. Only after a restart the
/// elapsed time is unknown: then the median of the nodes' clocks is trusted.
#[derive(Debug)]
pub struct LeaderClock {
    clocks: Arc<Clocks>,
    last_ms: i64,
    /// When the log had the time `last_ms`; `None` while that is unknown.
    last: Option<Instant>,
    /// While `last` is unknown: the lag of the entry with the stamp `last_ms`.
    applied_lag_ms: u32,
    /// Another node leads: its stamps count, and this node's wall clock does not.
    follows: bool,
}

impl LeaderClock {
    /// Creates the clock of a leader whose log has reached `log_ms`. Its first stamp is the time of
    /// `clocks`, if that is later.
    #[must_use]
    pub fn new(clocks: Arc<Clocks>, log_ms: i64) -> Self {
        LeaderClock {
            clocks,
            last_ms: log_ms,
            last: None,
            applied_lag_ms: UNKNOWN_LAG,
            follows: false,
        }
    }

    /// Whether the clock continues from an earlier stamp, or knows enough wall clocks to begin
    /// with.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.last.is_some() || self.clocks.is_sure()
    }

    /// The log is up to date, and another node leads: from now on its stamps count, and this node's
    /// wall clock does not. Entries before that are from the past, and the time since then has
    /// passed.
    pub fn follow(&mut self) {
        self.follows = true;
        if self.last.is_none()
            && let Some(age_ms) = self.age_ms(self.last_ms, self.applied_lag_ms)
        {
            (self.last_ms, self.last) = (self.last_ms + age_ms, Some(runtime::now()));
        }
    }

    /// This node leads: its own stamps count.
    pub fn lead(&mut self) {
        self.follows = false;
    }

    /// An entry with the stamp `stamp_ms` was applied, which was `lag_ms` behind the wall clocks.
    /// This clock continues from the stamps of another leader.
    ///
    /// A leader's own stamp comes back later than it was made, and must not consume the time that
    /// has passed since. 0 means a log without stamps: continuing from 0 would let half a century
    /// pass when the next node leads.
    pub fn observe(&mut self, stamp_ms: i64, lag_ms: u32) {
        // An entry without a stamp, such as the first one of a leader, repeats the last stamp. The
        // time since then has passed.
        if stamp_ms == 0 || stamp_ms == self.last_ms && self.last.is_some() {
            return;
        }
        if self.follows || stamp_ms > self.last_ms && self.last.is_some() {
            let age_ms = self.age_ms(stamp_ms, lag_ms).unwrap_or(0);
            (self.last_ms, self.last) = (stamp_ms + age_ms, Some(runtime::now()));
        } else if stamp_ms > self.last_ms {
            (self.last_ms, self.applied_lag_ms) = (stamp_ms, lag_ms);
        }
    }

    /// The time since another leader has made a stamp, if that is known. A node that was away, or
    /// is behind, applies old entries, and must not take their time back when it leads.
    fn age_ms(&self, stamp_ms: i64, lag_ms: u32) -> Option<i64> {
        let made_ms = stamp_ms.saturating_add(lag_ms.into());
        let by_wall_clocks = self.clocks.shared_ms()?.saturating_sub(made_ms);
        let age_ms = match self.last {
            // The wall clocks may have jumped since.
            Some(last) => {
                let passed = i64::try_from(runtime::since(last).as_millis()).unwrap_or(i64::MAX);
                by_wall_clocks.min((self.last_ms - stamp_ms).saturating_add(passed))
            }
            None if [UNKNOWN_LAG, u32::MAX].contains(&lag_ms) => return None,
            None => by_wall_clocks,
        };
        Some(age_ms.max(0))
    }

    /// The stamp that an entry would get now, epoch milliseconds.
    #[must_use]
    pub fn log_ms(&self) -> i64 {
        let now_ms = self.clocks.now_ms();
        let Some(last) = self.last else {
            return self.last_ms.max(now_ms);
        };
        let passed = i64::try_from(runtime::since(last).as_millis()).unwrap_or(i64::MAX);
        next_stamp(self.last_ms, passed, now_ms).0
    }

    /// The time by which the last stamp is behind the wall clocks, milliseconds; at least 1. It
    /// grows when they jump forward.
    #[must_use]
    pub fn lag_ms(&self) -> u32 {
        let lag_ms = self.clocks.message_ms().saturating_sub(self.last_ms);
        u32::try_from(lag_ms.max(i64::from(UNKNOWN_LAG) + 1)).unwrap_or(u32::MAX)
    }

    /// The next stamp, epoch milliseconds.
    pub fn stamp(&mut self) -> i64 {
        let now = runtime::now();
        let Some(last) = &mut self.last else {
            self.last = Some(now);
            self.last_ms = self.last_ms.max(self.clocks.now_ms());
            return self.last_ms;
        };
        let passed = i64::try_from(now.duration_since(*last).as_millis()).unwrap_or(i64::MAX);
        let (stamp_ms, taken_ms) = next_stamp(self.last_ms, passed, self.clocks.now_ms());
        // The remainder stays for the next stamp.
        *last += Duration::from_millis(taken_ms.unsigned_abs());
        self.last_ms = stamp_ms;
        self.last_ms
    }
}

/// Returns a stamp, and how many of the milliseconds that have passed it consumes.
///
/// If the wall clocks were set back, the stamps advance at half speed until the wall clocks reach
/// them. So timeouts still expire, and none expires early.
fn next_stamp(last_ms: i64, passed_ms: i64, wall_ms: i64) -> (i64, i64) {
    if wall_ms >= last_ms {
        (wall_ms.min(last_ms.saturating_add(passed_ms)), passed_ms)
    } else {
        let half_ms = passed_ms / 2;
        (last_ms.saturating_add(half_ms), 2 * half_ms)
    }
}

pub use crate::runtime::wall_ms;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_proto::NodeId;

    use super::{Clocks, LeaderClock, middle, next_stamp, wall_ms};

    const HOUR: i64 = 3_600_000;
    const LAG: u32 = HOUR as u32;

    #[test]
    fn a_wrong_clock_is_outvoted() {
        let at = |others: &[i64]| middle(others.iter().copied().chain([0]));
        assert_eq!(at(&[]), 0, "alone");
        assert_eq!(at(&[HOUR, 3]), 3, "another's");
        assert_eq!(at(&[-HOUR, -2]), -2);
        assert_eq!(at(&[-HOUR, -HOUR + 5]), -HOUR + 5, "this one's");
        assert_eq!(at(&[HOUR, HOUR, HOUR]), HOUR);
        assert_eq!(at(&[HOUR]), 0, "one of two: the earlier");
        assert_eq!(at(&[-HOUR]), -HOUR);
    }

    #[test]
    fn a_messages_age_is_measured_by_the_clocks_of_all() {
        let clocks = Clocks::default();
        let is_near = |ms: i64| (clocks.message_ms() - ms).abs() < 5000;
        assert!(is_near(wall_ms()));
        clocks.record(NodeId(2), wall_ms() - HOUR);
        clocks.record(NodeId(3), wall_ms() - HOUR);
        assert!(is_near(wall_ms() - HOUR), "this node's is wrong");
    }

    #[test]
    fn after_a_restart_time_begins_with_what_most_clocks_say() {
        let clocks = Arc::new(Clocks::default());
        clocks.count(3);
        // This node's clock is an hour ahead of the others'.
        let log_ms = wall_ms() - HOUR - 10_000;
        let mut clock = LeaderClock::new(Arc::clone(&clocks), 0);
        clock.observe(log_ms, 0);
        clocks.record(NodeId(2), wall_ms() - HOUR);
        assert!(!clock.knows_time(), "one against one");
        clocks.record(NodeId(3), wall_ms() - HOUR);
        assert!(clock.knows_time());
        let stamp = clock.stamp();
        let right = wall_ms() - HOUR;
        assert!((right - 5000..=right).contains(&stamp), "{stamp}");
        assert!(clock.stamp() - stamp < HOUR / 2);
    }

    #[test]
    fn a_node_that_has_followed_a_leader_knows_the_time_without_other_clocks() {
        let clocks = Arc::new(Clocks::default());
        clocks.count(3);
        let mut clock = LeaderClock::new(clocks, 0);
        assert!(!clock.knows_time());
        clock.follow();
        clock.observe(wall_ms() - HOUR, 0);
        assert!(clock.knows_time());
        assert!(clock.stamp() < wall_ms() - HOUR / 2);
    }

    #[test]
    fn a_new_leader_begins_with_the_wall_clocks_if_the_previous_leader_stamped_nothing() {
        let mut clock = LeaderClock::new(Arc::default(), 0);
        clock.follow();
        clock.observe(0, 0);
        clock.lead();
        let stamp = clock.stamp();
        assert!((stamp - wall_ms()).abs() < 5000, "{stamp}");
    }

    #[test]
    fn a_new_leader_continues_from_the_stamps_of_the_previous_leader_not_its_own_clock() {
        let led = wall_ms();
        let mut clock = LeaderClock::new(Arc::default(), led + HOUR);
        clock.observe(led, 0);
        assert!(clock.stamp() >= led + HOUR, "of the past");
        clock.follow();
        clock.observe(led, 0);
        let stamp = clock.stamp();
        assert!((led..led + HOUR / 2).contains(&stamp), "{stamp}");
    }

    #[test]
    fn an_entry_without_a_stamp_does_not_take_back_an_idle_time() {
        let (mut clock, stamp_ms) = (LeaderClock::new(Arc::default(), 0), wall_ms() - HOUR);
        clock.follow();
        clock.observe(stamp_ms, 0);
        std::thread::sleep(std::time::Duration::from_millis(30));
        clock.observe(stamp_ms, 0);
        clock.lead();
        assert!((30..HOUR / 2).contains(&(clock.stamp() - stamp_ms)));
    }

    #[test]
    fn an_old_entry_takes_no_time_back_and_a_lag_of_the_log_stays() {
        let now_ms = wall_ms();
        // The hours by which the first stamp lags. The entries have their age in hours, and come
        // before and after the node has caught up.
        let lag_after = |missed: &[(i64, u32)], followed: &[(i64, u32)]| {
            let clocks = Arc::new(Clocks::default());
            clocks.record(NodeId(2), wall_ms());
            let mut clock = LeaderClock::new(clocks, 0);
            let apply = |clock: &mut LeaderClock, entries: &[(i64, u32)]| {
                for (at, (age, lag_ms)) in (0..).zip(entries) {
                    clock.observe(now_ms - age * HOUR + 1000 * at, *lag_ms);
                }
            };
            apply(&mut clock, missed);
            clock.follow();
            apply(&mut clock, followed);
            clock.lead();
            (now_ms - clock.stamp() + HOUR / 2) / HOUR
        };
        assert_eq!(lag_after(&[], &[(1, 1)]), 0);
        assert_eq!(lag_after(&[], &[(3, LAG)]), 1);
        assert_eq!(lag_after(&[(3, LAG)], &[]), 1);
        assert_eq!(lag_after(&[(3, 0)], &[]), 0, "its age is unknown");
        assert_eq!(lag_after(&[], &[(1, 0)]), 1, "release 0.3 leads");
        assert_eq!(lag_after(&[], &[(9000, u32::MAX)]), 9000, "above the field");
        assert_eq!(lag_after(&[], &[(1, LAG), (1, 1)]), 1, "the clocks jump");
    }

    #[test]
    fn applying_its_own_entries_takes_no_time_from_a_leader() {
        let mut clock = LeaderClock::new(Arc::default(), 0);
        clock.follow();
        clock.observe(wall_ms(), 0);
        clock.lead();
        let begun = clock.stamp();
        let entries: i64 = 20;
        for _ in 0..entries {
            let stamp = clock.stamp();
            std::thread::sleep(std::time::Duration::from_millis(5));
            clock.observe(stamp, 0);
        }
        let passed = clock.stamp() - begun;
        assert!(passed >= 5 * entries, "{passed} ms");
    }

    #[test]
    fn a_wall_clock_that_jumps_moves_the_stamps_no_more_than_time_passed() {
        assert_eq!(next_stamp(1000, 5, 1003), (1003, 5));
        assert_eq!(next_stamp(1000, 5, 3_600_000), (1005, 5), "an hour ahead");
    }

    #[test]
    fn behind_a_wall_clock_that_was_set_back_time_goes_on_at_half_its_speed() {
        let (mut last_ms, mut left_ms) = (HOUR, 0);
        for _ in 0..1000 {
            let (stamp_ms, taken_ms) = next_stamp(last_ms, left_ms + 1, 0);
            left_ms += 1 - taken_ms;
            last_ms = stamp_ms;
        }
        assert_eq!(
            last_ms - HOUR,
            500,
            "also where every millisecond is stamped"
        );
    }
}
