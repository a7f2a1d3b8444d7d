//! Measures how far the persistent sessions are behind the event log.
//!
//! `home shards ─► **consumer lag** ─► clients, metrics`. The metrics of a light node cover the
//! sessions of its replicas and excerpts.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use meridian_base::telemetry;
use meridian_node::node::Node;
use meridian_shard::StoredSession;

/// Lag from which a consumer is listed. Less is normal during a failover or a reconnect.
pub(super) const LAGGING_MIN_S: u64 = 5;
/// Consumers with series of their own in one scrape.
const LABELLED_MAX: usize = 20;

/// How far a session is behind. Lags are ordered by their time first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConsumerLag {
    pub(super) seconds: u64,
    pub(super) events: u64,
}

impl ConsumerLag {
    /// `now_ms` is by the clock of the log.
    pub(super) fn of(events: u64, oldest_ms: Option<i64>, now_ms: i64) -> Self {
        let oldest_ms = oldest_ms.unwrap_or(now_ms);
        ConsumerLag {
            seconds: u64::try_from(now_ms.saturating_sub(oldest_ms) / 1000).unwrap_or(0),
            events,
        }
    }

    fn is_lagging(self) -> bool {
        self.seconds >= LAGGING_MIN_S
    }
}

/// The metrics of the lag as text. They bypass the recorder of the process, which could not drop
/// the series of a consumer that has caught up.
pub(super) async fn render(node: &Node) -> String {
    let mut summary = LagSummary::default();
    let now_ms = node.broker.dispatch.clocks.message_ms();
    let mut add = |session: &StoredSession| {
        let lag = ConsumerLag::of(session.queue_len(), session.oldest_queued_ms(), now_ms);
        summary.add(&session.record.client_id, lag);
        ControlFlow::Continue(())
    };
    for shard in node.shards.iter() {
        // That leaves out the many devices that only have commands in their queues.
        shard.visit_log_readers("", &mut add).await;
    }
    telemetry::render_alone(|| summary.measure())
}

#[derive(Default)]
struct LagSummary {
    /// The two maxima may be those of different consumers.
    max: ConsumerLag,
    /// The largest lag first, each with its client id.
    worst: Vec<(ConsumerLag, String)>,
}

impl LagSummary {
    fn add(&mut self, client_id: &str, lag: ConsumerLag) {
        self.max.seconds = self.max.seconds.max(lag.seconds);
        self.max.events = self.max.events.max(lag.events);
        // The id decides among equal lags, so that each scrape has the same series.
        let rank = (self.worst).partition_point(|(other, id)| {
            (Reverse(*other), id.as_str()) < (Reverse(lag), client_id)
        });
        if lag.is_lagging() && rank < LABELLED_MAX {
            self.worst.insert(rank, (lag, client_id.to_owned()));
            self.worst.truncate(LABELLED_MAX);
        }
    }

    fn measure(&self) {
        metrics::gauge!("meridian_consumer_max_lag_events").set(self.max.events as f64);
        metrics::gauge!("meridian_consumer_max_lag_seconds").set(self.max.seconds as f64);
        for (lag, client_id) in &self.worst {
            // The exporter takes a backslash for an escape, so two ids could get the same label.
            let label = client_id.replace('\\', r"\\");
            metrics::gauge!("meridian_consumer_lag_events", "consumer" => label.clone())
                .set(lag.events as f64);
            metrics::gauge!("meridian_consumer_lag_seconds", "consumer" => label)
                .set(lag.seconds as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(lags_s: impl IntoIterator<Item = u64>) -> String {
        let mut summary = LagSummary::default();
        for seconds in lags_s {
            let events = 1000 - seconds;
            summary.add(&format!("c{seconds}"), ConsumerLag { seconds, events });
        }
        telemetry::render_alone(|| summary.measure())
    }

    #[test]
    fn only_the_consumers_that_are_furthest_behind_have_series() {
        let text = scrape(1..=100);
        assert_eq!(text.matches("lag_seconds{").count(), LABELLED_MAX);
        assert!(
            text.contains("lag_seconds{consumer=\"c81\"} 81\n"),
            "{text}"
        );
        assert!(text.contains("max_lag_seconds 100\n"), "{text}");
        assert!(text.contains("max_lag_events 999\n"), "{text}");
    }

    #[test]
    fn only_the_maxima_remain_when_all_consumers_keep_up() {
        assert!(!scrape([LAGGING_MIN_S - 1]).contains("consumer="));
        assert!(scrape([]).contains("max_lag_seconds 0\n"));
    }
}
