//! Brings in the messages of other brokers, while this node leads the meta group.
//!
//! `other broker ─► subscriber ─► **bridges** ─► intake ─► log ─► PUBACK`. The session at the other
//! broker is the only state: it has each message without a PUBACK, and the next leader resumes it.
//! The direction out is a sink.

mod intake;
mod status;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use intake::BridgeIntake;
use meridian_config::{BridgeConfig, Config};
use meridian_node::node::Node;
use meridian_sinks::SinkError;
use meridian_sinks::mqtt::{MqttSubscriber, SubscriberEvent};
use status::BridgeStatus;

/// Interval of the checks whether this node leads, and whether messages are stored.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for the other nodes to confirm that this one leads.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a failure that needs an operator.
const BLOCKED_DELAY: Duration = Duration::from_secs(5);

/// Runs the bridges of `config` until the node stops.
pub fn start(config: &Config, node: &Arc<Node>) {
    for (name, bridge) in &config.bridges {
        let status = BridgeStatus::new(name, node.cluster.problems.clone());
        node.spawn(run(Arc::clone(node), bridge.clone(), status));
    }
}

async fn run(node: Arc<Node>, bridge: BridgeConfig, status: BridgeStatus) {
    let is_leader = || node.cluster.meta.group().is_leader();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // A leader that is cut off must not take the session away from its successor.
        if !is_leader() || !has_majority(&node).await {
            status.stand_by();
            continue;
        }
        let deposed = async {
            while is_leader() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            Err(error) = Box::pin(receive(&node, &bridge, &status)) => {
                status.failed(&error);
                let delay = match error {
                    SinkError::Retry(_) => RETRY_DELAY,
                    SinkError::Blocked(_) => BLOCKED_DELAY,
                };
                tokio::time::sleep(delay).await;
            }
            () = deposed => status.stand_by(),
        }
    }
}

async fn has_majority(node: &Node) -> bool {
    let group = node.cluster.meta.group();
    group.linearize(LEADER_TIMEOUT).await.is_ok() && group.is_leader()
}

/// Serves one connection until it fails.
async fn receive(
    node: &Node,
    bridge: &BridgeConfig,
    status: &BridgeStatus,
) -> Result<Infallible, SinkError> {
    let mut subscriber = MqttSubscriber::open(&bridge.subscriber).await?;
    let mut intake = BridgeIntake::new(&node.broker, bridge);
    let mut checks = tokio::time::interval(POLL_INTERVAL);
    loop {
        let has_room = intake.has_room();
        tokio::select! {
            event = subscriber.next_event(has_room) => match event? {
                SubscriberEvent::Subscribed => status.subscribed(subscriber.has_resumed()),
                SubscriberEvent::Message(publish) => intake.push(publish),
            },
            Some(done) = intake.next_done() => {
                status.count(done.outcome, done.topic.as_ref());
                if let Some(id) = done.packet_id {
                    subscriber.acknowledge(id)?;
                }
            }
            _ = checks.tick() => status.waits_for(intake.waited()),
        }
    }
}
