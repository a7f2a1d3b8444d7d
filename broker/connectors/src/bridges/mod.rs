//! Brings in the messages of other brokers, while this node leads the meta group.
//!
//! `other broker ─► subscriber ─► **bridges** ─► intake ─► log ─► PUBACK`. The session at the other
//! broker is the only state: it has each message without a PUBACK, and the next leader resumes it.
//! The direction out is a sink.

mod intake;
mod status;

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use intake::BridgeIntake;
use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead};
use meridian_config::{BridgeConfig, Config};
use meridian_node::node::Node;
use meridian_sinks::SinkError;
use meridian_sinks::mqtt::{MqttSubscriber, SubscriberEvent};
use status::BridgeStatus;

/// Interval of the checks whether this node leads, and whether messages are stored.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a failure that needs an operator.
const BLOCKED_DELAY: Duration = Duration::from_secs(5);

/// Runs the bridges of `config` until the node stops.
pub fn start(config: &Config, node: &Arc<Node>) {
    for (name, bridge) in &config.bridges {
        let status = BridgeStatus::new(name, node.cluster.problems.clone());
        node.start_duty(BridgeReceiver {
            node: Arc::clone(node),
            bridge: bridge.clone(),
            status,
        });
    }
}

/// The duty to receive the messages of one bridge. Each connection is a round, so a leader that is
/// cut off does not take the session away from its successor.
struct BridgeReceiver {
    node: Arc<Node>,
    bridge: BridgeConfig,
    status: BridgeStatus,
}

impl Duty for BridgeReceiver {
    const NAME: &'static str = "bridges";
    const INTERVAL: Duration = POLL_INTERVAL;
    /// [`BridgeStatus`] reports a failure, with the name of the bridge.
    type Error = Infallible;

    fn has_work(&mut self) -> bool {
        true
    }

    async fn round(&mut self, _lead: &Lead) -> Result<(), Infallible> {
        let Err(error) = receive(&self.node, &self.bridge, &self.status).await;
        self.status.failed(&error);
        let delay = match error {
            SinkError::Retry(_) => RETRY_DELAY,
            SinkError::Blocked(_) => BLOCKED_DELAY,
        };
        runtime::sleep(delay).await;
        Ok(())
    }

    fn stand_by(&mut self) {
        self.status.stand_by();
    }
}

/// Serves one connection until it fails.
async fn receive(
    node: &Node,
    bridge: &BridgeConfig,
    status: &BridgeStatus,
) -> Result<Infallible, SinkError> {
    let mut subscriber = MqttSubscriber::open(&bridge.subscriber).await?;
    let mut intake = BridgeIntake::new(&node.broker, bridge);
    let mut check = runtime::Timer::new(runtime::now());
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
            () = poll_fn(|context| check.poll(context)) => {
                status.waits_for(intake.waited());
                check.reset(runtime::now() + POLL_INTERVAL);
            }
        }
    }
}
