//! Tells a client that publishes seldom, like a tracker, from one that publishes often.
//!
//! The publishes of the first kind wait for the tick of the node. The second kind may send its next
//! message only after an answer, so each wait would lower its rate.

use std::time::{Duration, Instant};

/// A client publishes seldom if its publishes are at least this far apart on average. It then
/// spends at most about a third of its time waiting for ticks.
const INTERVAL_MIN: Duration = Duration::from_millis(125);
/// How far a client may be ahead of that pace, for example with stored positions.
const BURST_WINDOW: Duration = Duration::from_secs(2);

/// The recent publishes of one connection.
#[derive(Debug, Default)]
pub(crate) struct PublishFrequency {
    /// When they would all have been sent at the pace of [`INTERVAL_MIN`].
    paced_until: Option<Instant>,
}

impl PublishFrequency {
    /// Records a publish. Returns whether the client publishes seldom.
    pub(crate) fn published(&mut self, now: Instant) -> bool {
        let until = self.paced_until.map_or(now, |until| until.max(now)) + INTERVAL_MIN;
        // A client that has become quiet counts as such after a few seconds.
        self.paced_until = Some(until.min(now + 2 * BURST_WINDOW));
        until <= now + BURST_WINDOW
    }

    /// Does the same as [`PublishFrequency::published`] for a request. The first one says nothing
    /// about its client: many programs open a connection for each request.
    pub(crate) fn requested(&mut self, now: Instant) -> bool {
        let is_first = self.paced_until.is_none();
        self.published(now) && !is_first
    }

    /// Records that the client has many publishes ready, each of which waits for the one before.
    pub(crate) fn note_series(&mut self, now: Instant) {
        self.paced_until = Some(now + 2 * BURST_WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `count` publishes, which come `interval_ms` apart, count as seldom.
    fn seldom(
        of: &mut PublishFrequency,
        now: &mut Instant,
        count: usize,
        interval_ms: u64,
    ) -> usize {
        let mut publish = || {
            *now += Duration::from_millis(interval_ms);
            of.published(*now)
        };
        (0..count).filter(|_| publish()).count()
    }

    #[test]
    fn a_tracker_publishes_seldom_also_with_a_few_stored_positions() {
        let (mut tracker, mut now) = (PublishFrequency::default(), Instant::now());
        assert_eq!(seldom(&mut tracker, &mut now, 12, 0), 12);
        assert_eq!(seldom(&mut tracker, &mut now, 100, 200), 100);
    }

    #[test]
    fn the_first_request_of_a_connection_does_not_wait() {
        let (mut tracker, now) = (PublishFrequency::default(), Instant::now());
        assert!(!tracker.requested(now));
        assert!(tracker.requested(now + Duration::from_secs(10)));
    }

    #[test]
    fn requests_in_quick_succession_stop_waiting_after_a_burst() {
        let (mut program, now) = (PublishFrequency::default(), Instant::now());
        let waiting = (0..100).filter(|_| program.requested(now));
        assert_eq!(Vec::from_iter(waiting), Vec::from_iter(1..16));
    }

    #[test]
    fn no_publish_of_a_series_waits() {
        let (mut server, mut now) = (PublishFrequency::default(), Instant::now());
        server.note_series(now);
        assert_eq!(seldom(&mut server, &mut now, 10, 5), 0);
        assert_eq!(seldom(&mut server, &mut now, 1, 3000), 1);
    }

    #[test]
    fn a_client_that_sends_after_each_answer_stops_waiting_until_it_has_been_quiet() {
        let (mut client, mut now) = (PublishFrequency::default(), Instant::now());
        assert_eq!(seldom(&mut client, &mut now, 1000, 25), 19);
        assert_eq!(seldom(&mut client, &mut now, 1000, 1), 0);
        assert_eq!(seldom(&mut client, &mut now, 1, 3000), 1);
    }
}
