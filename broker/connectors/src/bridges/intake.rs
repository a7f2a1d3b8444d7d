//! The messages of one connection of a bridge, from their arrival until they may be acknowledged.
//!
//! Messages of different topics are published concurrently, so that they share flushes. A message
//! waits for the previous one of its topic, which may have to be repeated.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use meridian_base::runtime;
use meridian_config::BridgeConfig;
use meridian_core::broker::Broker;
use meridian_core::router::{Owner, RoutedMessage, text};
use meridian_core::tracking::RetainedTopics;
use meridian_mqtt::packet::{PacketId, Publish};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_sinks::mqtt::MqttSubscriber;
use tokio::sync::oneshot;

use super::status::BridgeOutcome;

/// Size of the waiting messages above which no more are read, bytes.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Pause before a message that a shard has not taken is published again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A message that the other broker need not keep any longer.
pub(super) struct DoneMessage {
    pub(super) outcome: BridgeOutcome,
    /// Its topic at the other broker.
    pub(super) topic: Option<TopicName>,
    /// `None` for QoS 0.
    pub(super) packet_id: Option<PacketId>,
    /// Counts the messages of the connection.
    number: u64,
    bytes: usize,
}

/// See the module.
pub(super) struct BridgeIntake<'a> {
    broker: &'a Broker,
    bridge: &'a BridgeConfig,
    publisher: Text,
    /// In the order of their arrival, which is the order of the PUBACKs.
    waiting: FuturesOrdered<BoxFuture<'a, DoneMessage>>,
    waiting_bytes: usize,
    /// By remote topic, the number of its newest waiting message, and a channel that closes when
    /// that message is published.
    newest: HashMap<TopicName, (u64, oneshot::Receiver<()>)>,
    retained: RetainedTopics,
    arrived: u64,
    /// When the first of the waiting messages became the first.
    progressed_at: Instant,
}

impl<'a> BridgeIntake<'a> {
    pub(super) fn new(broker: &'a Broker, bridge: &'a BridgeConfig) -> Self {
        BridgeIntake {
            broker,
            bridge,
            publisher: text(&bridge.publisher).expect("the name of a bridge is plain text"),
            waiting: FuturesOrdered::new(),
            waiting_bytes: 0,
            newest: HashMap::new(),
            retained: RetainedTopics::default(),
            arrived: 0,
            progressed_at: runtime::now(),
        }
    }

    /// Whether another message may be read. The other broker does not limit those with QoS 0.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < usize::from(MqttSubscriber::WINDOW)
            && self.waiting_bytes < WAITING_BYTES_MAX
    }

    /// How long no message was done although one waits.
    pub(super) fn waited(&self) -> Duration {
        match self.waiting.is_empty() {
            true => Duration::ZERO,
            false => runtime::since(self.progressed_at),
        }
    }

    /// Adds a message. It is published while [`BridgeIntake::next_done`] is awaited.
    pub(super) fn push(&mut self, publish: Publish) {
        if self.waiting.is_empty() {
            self.progressed_at = runtime::now();
        }
        self.arrived += 1;
        let message = self.local_message(&publish);
        let done = DoneMessage {
            outcome: (message.as_ref().err().copied()).unwrap_or(BridgeOutcome::Published),
            topic: publish.topic.as_ref().map(TopicName::detach),
            packet_id: publish.packet_id,
            number: self.arrived,
            bytes: message.as_ref().map_or(0, RoutedMessage::bytes),
        };
        self.waiting_bytes += done.bytes;
        let (Ok(message), Some(topic)) = (message, done.topic.clone()) else {
            return self.waiting.push_back(std::future::ready(done).boxed());
        };
        let (turn, turn_ended) = oneshot::channel::<()>();
        let previous = self.newest.insert(topic, (done.number, turn_ended));
        let (broker, tracking, resend) = (self.broker, &self.broker.tracking, publish.dup);
        let may_repeat = message.retain
            && tracking.reads(&message.topic)
            && self.retained.may_repeat(&message.topic, &message.payload);
        // A stored message that has come live before, without the flag, is not retained here.
        let is_stored = self.bridge.subscriber.flags_only_stored();
        let published = async move {
            if let Some((_, turn_ended)) = previous {
                let _closed = turn_ended.await;
            }
            let accounts = broker.auth.cluster();
            let is_repetition = may_repeat
                && (tracking.is_repetition(&message, resend, accounts).await
                    || is_stored && tracking.is_outdated(&message).await);
            // A retained answer may be that of an earlier command.
            if !message.retain {
                let receipts = &broker.command_receipts;
                receipts.note_publication(&message.topic, &message.payload, message.received_ms);
            }
            publish_until_stored(broker, message, is_repetition).await;
            drop(turn);
            done
        };
        self.waiting.push_back(published.boxed());
    }

    /// Waits until the oldest message is done; `None` if no message waits. Nothing is lost if the
    /// future is dropped.
    pub(super) async fn next_done(&mut self) -> Option<DoneMessage> {
        let done = self.waiting.next().await?;
        self.waiting_bytes -= done.bytes;
        self.progressed_at = runtime::now();
        if let Some(topic) = &done.topic
            && (self.newest.get(topic)).is_some_and(|(number, _)| *number == done.number)
        {
            self.newest.remove(topic);
        }
        Some(done)
    }

    /// Returns the message to publish in this cluster, or the reason why there is none.
    fn local_message(&self, publish: &Publish) -> Result<RoutedMessage, BridgeOutcome> {
        let subscriber = &self.bridge.subscriber;
        if subscriber.is_echo(publish) {
            return Err(BridgeOutcome::Echo);
        }
        // The session keeps the subscriptions of earlier configurations.
        let is_wanted = |topic: &&TopicName| subscriber.filters.iter().any(|of| of.matches(topic));
        let remote = publish.topic.as_ref().filter(is_wanted);
        let remote = remote.ok_or(BridgeOutcome::Unwanted)?;
        let topic = self.bridge.prefixes.local_topic(remote.as_str());
        let topic = topic.filter(|topic| self.broker.access.open().may_publish(topic));
        let topic = topic.ok_or(BridgeOutcome::Forbidden)?;
        let bytes = topic.as_str().len() + publish.properties.bytes() + publish.payload.len();
        if bytes > self.broker.session_limits.max_packet as usize {
            return Err(BridgeOutcome::TooLarge);
        }
        Ok(RoutedMessage {
            topic,
            // A copy, so that a stored message does not keep the read buffer alive.
            payload: Bytes::copy_from_slice(&publish.payload),
            qos: publish.qos,
            retain: publish.retain,
            properties: publish.properties.detach(),
            publisher: self.publisher.clone(),
            owner: Owner::default(),
            received_ms: self.broker.dispatch.clocks.message_ms(),
        })
    }
}

async fn publish_until_stored(broker: &Broker, message: RoutedMessage, is_repetition: bool) {
    loop {
        let published = match is_repetition {
            true => broker.publish_repetition(message.clone()).await,
            // Not every broker sets DUP, so another node may have published each message.
            false => broker.publish_again(message.clone(), false).await.map(drop),
        };
        let Err(refusal) = published else { return };
        tracing::debug!(topic = %message.topic, %refusal, "A message of a bridge waits");
        runtime::sleep(RETRY_DELAY).await;
    }
}
