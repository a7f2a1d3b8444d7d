//! Shows operators the state of a bridge: in the problems of the node, its metrics and its log.

use std::time::{Duration, Instant};

use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_mqtt::topic::TopicName;
use meridian_sinks::SinkError;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;

/// Codes of the problems.
const DOWN: &str = "bridge_down";
const STALLED: &str = "bridge_stalled";
/// A message that waits longer is a problem. An election takes less time.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Least time between two log lines about dropped messages.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The fate of a message from the other broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BridgeOutcome {
    Published,
    /// The bridge itself has sent it there.
    Echo,
    /// It matches no filter of `topics_in`.
    Unwanted,
    /// Clients may not publish to its local topic, or it has none.
    Forbidden,
    /// It exceeds `limits.max_packet`.
    TooLarge,
}

/// The labels of the outcomes, in their order.
const RESULTS: [&str; 5] = ["published", "echo", "unwanted", "forbidden", "too_large"];

/// See the module.
pub(super) struct BridgeStatus {
    name: String,
    problems: Problems,
    connected: Gauge,
    messages: [Counter; RESULTS.len()],
    drop_logged_at: Mutex<Option<Instant>>,
}

impl BridgeStatus {
    pub(super) fn new(name: &str, problems: Problems) -> Self {
        let counter = |result: &'static str| {
            let bridge = name.to_owned();
            metrics::counter!("meridian_bridge_messages_total", "bridge" => bridge, "result" => result)
        };
        BridgeStatus {
            name: name.to_owned(),
            problems,
            connected: metrics::gauge!("meridian_bridge_connected", "bridge" => name.to_owned()),
            messages: RESULTS.map(counter),
            drop_logged_at: Mutex::default(),
        }
    }

    /// It is not the turn of this node.
    pub(super) fn stand_by(&self) {
        self.connected.set(0.0);
        self.problems.resolve(DOWN, &self.name);
        self.problems.resolve(STALLED, &self.name);
    }

    pub(super) fn subscribed(&self, session_resumed: bool) {
        let bridge = &self.name;
        tracing::info!(bridge, session_resumed, "A bridge has subscribed");
        self.connected.set(1.0);
        self.problems.resolve(DOWN, bridge);
    }

    pub(super) fn failed(&self, error: &SinkError) {
        let name = &self.name;
        self.connected.set(0.0);
        self.problems.resolve(STALLED, name);
        let next_step = match error {
            SinkError::Retry(_) => "check the other broker, and the network to it".to_owned(),
            SinkError::Blocked(_) => {
                format!("correct [bridges.{name}], or the rights of its user at the other broker")
            }
        };
        let reason = format!("the bridge {name} receives no messages: {error}");
        self.problems.report(DOWN, name, reason, next_step);
    }

    /// The oldest message has `waited` so long for its shard.
    pub(super) fn waits_for(&self, waited: Duration) {
        let name = &self.name;
        if waited < STALL_TIMEOUT {
            return self.problems.resolve(STALLED, name);
        }
        let reason = format!(
            "a shard does not take the messages of the bridge {name}, so they wait in the other \
             broker, whose queue has a limit"
        );
        let next_step = "look for shards without a leader, and for full disks".to_owned();
        self.problems.report(STALLED, name, reason, next_step);
    }

    pub(super) fn count(&self, outcome: BridgeOutcome, topic: Option<&TopicName>) {
        self.messages[outcome as usize].increment(1);
        if !matches!(outcome, BridgeOutcome::Forbidden | BridgeOutcome::TooLarge) {
            return;
        }
        let mut logged_at = self.drop_logged_at.lock();
        if logged_at.is_none_or(|at| runtime::since(at) >= LOG_INTERVAL) {
            *logged_at = Some(runtime::now());
            let (topic, reason) = (topic.map(TopicName::as_str), RESULTS[outcome as usize]);
            tracing::warn!(
                bridge = self.name,
                topic,
                reason,
                "A bridge dropped a message"
            );
        }
    }
}
