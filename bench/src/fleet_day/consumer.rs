//! The consumer of the fleet: persistent sessions that read positions, alerts and wills at QoS 1.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mqttbytes::QoS;
use mqttbytes::v4::{Packet, PubAck, Publish, SubscribeReasonCode};
use serde::Deserialize;
use tokio::sync::watch;

use super::Fleet;
use super::plan::Plan;
use crate::client::Client;

/// Pause before the consumer tries the next node.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The field that positions and alerts have in common.
#[derive(Deserialize)]
struct Timed {
    ts: u64,
}

/// Runs one session of the consumer, except while the plan stops it.
pub(super) async fn run(fleet: Arc<Fleet>, member: u32, mut plan: watch::Receiver<Plan>) {
    let name = format!("consumer-{member}");
    while plan.wait_for(|now| !now.is_consumer_stopped).await.is_ok() {
        let stopped = async { plan.wait_for(|now| now.is_consumer_stopped).await.is_ok() };
        tokio::select! {
            () = stay_connected(&fleet, &name) => {}
            has_orders = stopped => if !has_orders { return },
        }
    }
}

/// The first connection is always to the first broker, so that the benchmark knows which to kill.
async fn stay_connected(fleet: &Fleet, name: &str) {
    let brokers = &fleet.options.brokers;
    let (mut node, mut was_connected) = (0, false);
    loop {
        if let Ok(client) = Box::pin(fleet.connect(name, 0, brokers[node])).await {
            was_connected = true;
            if consume(fleet, client).await.is_err() {
                fleet.tally.count("consumer_ended");
            }
        }
        if was_connected {
            node = (node + 1) % brokers.len();
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

async fn consume(fleet: &Fleet, mut client: Client) -> io::Result<()> {
    if !client.has_session() {
        for filter in &fleet.options.consume {
            client.request_subscription(filter, QoS::AtLeastOnce)?;
        }
    }
    loop {
        while let Some(packet) = client.next()? {
            match packet {
                Packet::Publish(publish) => {
                    record(fleet, &publish)?;
                    client.acknowledge(&Packet::PubAck(PubAck::new(publish.pkid)))?;
                }
                Packet::SubAck(ack) if ack.return_codes != [SubscribeReasonCode::Failure] => {
                    fleet.tally.count("subscribed");
                }
                other => return Err(io::Error::other(format!("unexpected {other:?}"))),
            }
        }
        client.flush().await?;
        client.fill().await?;
    }
}

fn record(fleet: &Fleet, publish: &Publish) -> io::Result<()> {
    if publish.topic.starts_with("status/") {
        fleet.tally.count("will");
        return Ok(());
    }
    let mut levels = publish.topic.split('/').skip(2);
    let device = levels.next().and_then(|name| name.strip_prefix("dev-"));
    let device = device.and_then(|number| number.parse().ok());
    let device =
        device.ok_or_else(|| io::Error::other("the topic names no device of the fleet"))?;
    let Timed { ts } = serde_json::from_slice(&publish.payload)?;
    let delay = Duration::from_millis(fleet.clock_ms().saturating_sub(ts));
    match (levels.next(), levels.next()) {
        (Some("position"), _) => {
            fleet.tally.delay("position", delay);
            fleet.tally.position(device, ts);
        }
        (_, Some("geofenceEnter" | "geofenceExit")) => fleet.tally.delay("alert", delay),
        _ => {}
    }
    Ok(())
}
