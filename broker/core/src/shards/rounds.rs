//! Decides whether publishes that wait for no tick wait a moment for others, to share a log entry
//! and a flush with them.
//!
//! `queue ─► **rounds** ─► pipeline`.
//!
//! An entry and its flush cost many times as much as a publish in them. So while publishes come
//! densely, the pipelines of all shards begin their entries at the same moment, once a millisecond.
//!
//! Publishers that wait for each acknowledgement send less if it comes later, and nothing arrives
//! during the wait. Rounds must not slow them down. So the rate is measured without rounds and then
//! with them, again and again. A client that publishes alone, one message at a time, never waits.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::session::ConnectionId;

/// The wait for a round. Tokio's timers have steps of a millisecond, so the shortest wait ends at
/// the next step, together with the waits of the other shards.
pub(super) const ROUND_DELAY: Duration = Duration::from_micros(1);
/// A publish that comes this long after the last entry does not wait.
const REST_TIMEOUT: Duration = Duration::from_millis(3);
/// So many commands do not wait for more: enough of them share the cost.
const MANY: usize = 64;
/// Publishes a second from which rounds are tried: two for each round.
const RATE_MIN: f64 = 2000.0;
/// Time over which a rate is measured.
const SAMPLE_WINDOW: Duration = Duration::from_millis(100);
/// Share of the rate without rounds that publishers must reach with them.
const KEPT: f64 = 0.85;
/// How long the result of a trial counts.
const VERDICT_LIFETIME: Duration = Duration::from_secs(2);

/// The rounds of all shards of this node.
#[derive(Debug, Default)]
pub struct Rounds(Mutex<RoundsState>);

#[derive(Debug, Default)]
struct RoundsState {
    phase: RoundsPhase,
    sample: Option<PublishSample>,
    /// When the last entry with publishes began, and the connection of its first publish.
    last: Option<(Instant, Option<ConnectionId>)>,
}

#[derive(Debug, Default, Clone, Copy)]
enum RoundsPhase {
    /// No rounds. A load may begin in the middle of this sample, so its rate is not compared.
    #[default]
    Sparse,
    /// No rounds, while the rate without them is measured.
    Measuring,
    /// Rounds on trial. `without` is the rate before, publishes a second.
    Trying { without: f64 },
    /// Rounds, because they passed the trial.
    Kept { until: Instant },
    /// No rounds, because they slowed the publishers down.
    Dropped { until: Instant },
}

/// The publishes since a moment.
#[derive(Debug, Clone, Copy)]
struct PublishSample {
    since: Instant,
    all: usize,
    /// Those that shared their entry, or followed a publish of another connection.
    concurrent: usize,
}

impl Rounds {
    /// Whether so many `commands` of one shard wait for the next round.
    pub(super) fn delays(&self, commands: usize, now: Instant) -> bool {
        let state = self.0.lock();
        let are_on = matches!(
            state.phase,
            RoundsPhase::Trying { .. } | RoundsPhase::Kept { .. }
        );
        let is_recent = |(begun, _)| now.saturating_duration_since(begun) < REST_TIMEOUT;
        are_on && commands < MANY && state.last.is_some_and(is_recent)
    }

    /// Records an entry with `publishes`, the first of which came over the connection `first`.
    pub(super) fn begin_entry(&self, publishes: usize, first: Option<ConnectionId>, now: Instant) {
        let mut state = self.0.lock();
        let before = state.last.replace((now, first));
        let empty = PublishSample {
            since: now,
            all: 0,
            concurrent: 0,
        };
        let mut sample = state.sample.unwrap_or(empty);
        if now.saturating_duration_since(sample.since) >= SAMPLE_WINDOW {
            state.phase = state.phase.after(sample, now);
            sample = empty;
        }
        sample.all += publishes;
        if publishes > 1 || before.is_some_and(|(_, connection)| connection != first) {
            sample.concurrent += publishes;
        }
        state.sample = Some(sample);
    }
}

impl RoundsPhase {
    /// The phase that follows a sample which ends `now`.
    fn after(self, sample: PublishSample, now: Instant) -> Self {
        let seconds = now.saturating_duration_since(sample.since).as_secs_f64();
        let rate = sample.all as f64 / seconds;
        let is_dense = sample.concurrent as f64 / seconds >= RATE_MIN;
        let until = now + VERDICT_LIFETIME;
        match self {
            RoundsPhase::Measuring if is_dense => RoundsPhase::Trying { without: rate },
            RoundsPhase::Trying { without } if rate < KEPT * without => {
                RoundsPhase::Dropped { until }
            }
            RoundsPhase::Trying { .. } => RoundsPhase::Kept { until },
            RoundsPhase::Kept { until } if is_dense && now < until => self,
            RoundsPhase::Dropped { until } if now < until => self,
            _ if is_dense => RoundsPhase::Measuring,
            _ => RoundsPhase::Sparse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Runs a load for ten seconds. `next` is told whether the entry waits for a round, and returns
    /// the time until it begins, its publishes, and the number of their first connection. Returns
    /// the share of the time that was spent in rounds.
    fn share_in_rounds(
        rounds: &Rounds,
        now: &mut Instant,
        mut next: impl FnMut(bool) -> (Duration, usize, u64),
    ) -> f64 {
        let (end, mut in_rounds) = (*now + 10_000 * MS, Duration::ZERO);
        while *now < end {
            let waits = rounds.delays(1, *now);
            let (step, publishes, connection) = next(waits);
            *now += step;
            in_rounds += step * u32::from(waits);
            rounds.begin_entry(publishes, Some(ConnectionId::numbered(connection)), *now);
        }
        in_rounds.as_secs_f64() / 10.0
    }

    /// Devices that publish `per_ms` messages each millisecond, however late the answers come.
    fn steady(per_ms: u32) -> impl FnMut(bool) -> (Duration, usize, u64) {
        let mut connection = 0;
        move |waits| {
            connection += 1;
            match waits {
                true => (MS, per_ms as usize, connection),
                false => (MS / per_ms, 1, connection),
            }
        }
    }

    #[test]
    fn dense_publishes_go_in_rounds_and_sparse_ones_do_not() {
        let (rounds, mut now) = (Rounds::default(), Instant::now());
        let dense = share_in_rounds(&rounds, &mut now, steady(5));
        assert!(dense > 0.9, "{dense}");
        let sparse = share_in_rounds(&rounds, &mut now, steady(1));
        assert!(sparse < 0.03, "{sparse}");
    }

    #[test]
    fn a_client_that_publishes_one_message_at_a_time_never_waits() {
        let lone = |_| (MS / 10, 1, 7);
        let share = share_in_rounds(&Rounds::default(), &mut Instant::now(), lone);
        assert!(share < f64::EPSILON, "{share}");
    }

    #[test]
    fn rounds_end_where_they_slow_down_publishers_that_wait_for_their_answers() {
        let (rounds, mut now) = (Rounds::default(), Instant::now());
        let four = |waits| (if waits { MS } else { MS / 3 }, 4, 1);
        let share = share_in_rounds(&rounds, &mut now, four);
        assert!(share > 0.0 && share < 0.06, "{share}");
    }

    #[test]
    fn the_beginning_of_a_load_does_not_count_as_its_rate_without_rounds() {
        let (rounds, mut now) = (Rounds::default(), Instant::now());
        rounds.begin_entry(1, None, now);
        now += 70 * MS;
        let four = |waits| (if waits { MS } else { MS / 3 }, 4, 1);
        let share = share_in_rounds(&rounds, &mut now, four);
        assert!(share < 0.06, "{share}");
    }

    #[test]
    fn publishes_do_not_wait_after_a_rest_or_if_they_are_many() {
        let (rounds, mut now) = (Rounds::default(), Instant::now());
        while !rounds.delays(1, now) {
            now += MS;
            rounds.begin_entry(5, None, now);
        }
        assert!(rounds.delays(MANY - 1, now + MS));
        assert!(!rounds.delays(MANY, now + MS));
        assert!(!rounds.delays(1, now + REST_TIMEOUT));
    }
}
