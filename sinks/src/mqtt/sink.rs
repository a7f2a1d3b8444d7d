//! The MQTT sink.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_mqtt::packet::MessageProperties;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_proto::sink::v1::{Message as Published, UserProperty};
use tokio::time::Instant;

use super::MqttOptions;
use super::bridge::VIA;
use super::connection::BridgeConnection;
use super::flight::BridgeMessage;
use super::pace::SendPace;
use crate::clock::now_ms;
use crate::cursor_store::CursorStore;
use crate::dead_letters::DeadLetters;
use crate::json;
use crate::sink::{
    Confirmed, Content, Cursors, DestinationScope, Event, Record, Sink, SinkError, cursors_before,
};

/// Pause after an interrupted batch. Some brokers enforce their rate by ending the connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// Publishes events to another MQTT broker.
pub struct MqttSink {
    options: MqttOptions,
    cursors: Arc<dyn CursorStore>,
    dead_letters: DeadLetters,
    connection: Option<BridgeConnection>,
    pace: SendPace,
}

impl MqttSink {
    /// Creates a sink for the broker in `options`, which continues from `cursors`. Events that the
    /// broker rejects permanently go to `dead_letters`.
    #[must_use]
    pub fn new(
        options: MqttOptions,
        cursors: Arc<dyn CursorStore>,
        dead_letters: DeadLetters,
    ) -> Self {
        MqttSink {
            pace: SendPace::new(options.rate),
            options,
            cursors,
            dead_letters,
            connection: None,
        }
    }

    /// Returns the open connection, or opens a new one. A connection that ended while idle
    /// therefore does not count as a failed batch.
    async fn connection(&mut self) -> Result<&BridgeConnection, SinkError> {
        let open = self.connection.take().filter(BridgeConnection::is_open);
        let connection = match open {
            Some(connection) => connection,
            None => BridgeConnection::open(&self.options).await?,
        };
        Ok(self.connection.insert(connection))
    }

    /// Returns the message for a record. `None` if there is nothing to send.
    fn message(&self, index: usize, record: &Record) -> Result<Option<BridgeMessage>, String> {
        let (event_id, is_last_position) = match &record.content {
            Content::Event(Event::Position(position)) => (&position.event_id, !position.late),
            Content::Event(Event::Alert(alert)) => (&alert.event_id, false),
            Content::Correction(correction) => (&correction.event_id, false),
            Content::Figures(figures) => (&figures.event_id, false),
            Content::Message(published) => return self.forwarded(index, published),
        };
        let topic = self.options.topics.of(record);
        let mut payload = Vec::with_capacity(512);
        json::write_content(&mut payload, &record.content);
        // The payload contains the id, too. Omit the property if the id is not valid MQTT text.
        let event_id = text(event_id).ok();
        Ok(Some(BridgeMessage {
            index,
            topic: topic.map_err(|error| error.to_string())?,
            payload: Bytes::from(payload),
            retain: self.options.retain && is_last_position,
            properties: MessageProperties {
                payload_is_utf8: Some(true),
                content_type: Some(Text::from_static("application/json")),
                user: event_id
                    .map(|id| (Text::from_static("event-id"), id))
                    .into_iter()
                    .collect(),
                ..MessageProperties::default()
            },
        }))
    }

    /// Returns a message of a client unaltered, except for this sink's mark and the prefixes of a
    /// bridge. `None` if the message has expired or has no remote topic, or if the sink has
    /// forwarded it before and another broker has sent it back.
    fn forwarded(
        &self,
        index: usize,
        published: &Published,
    ) -> Result<Option<BridgeMessage>, String> {
        let mark = &self.options.mark;
        let is_mark = |property: &UserProperty| property.name == VIA && property.value == *mark;
        if published.user_properties.iter().any(is_mark) {
            return Ok(None);
        }
        let message_expiry_s = published.message_expiry_s;
        let message_expiry_s = message_expiry_s.map(|lasts_s| left_s(published, lasts_s));
        if message_expiry_s == Some(0) {
            return Ok(None);
        }
        let age_ms = u128::try_from(now_ms().saturating_sub(published.received_ts_ms));
        let age_max = self.options.message_age_max;
        if age_max.is_some_and(|max| age_ms.unwrap_or(0) > max.as_millis()) {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "expired")
                .increment(1);
            return Ok(None);
        }
        let topic = match &self.options.bridge {
            Some(prefixes) => prefixes.remote_topic(&published.topic),
            None => Some(topic_name(&published.topic)?),
        };
        let Some(topic) = topic else {
            return Ok(None);
        };
        let mut user = Vec::with_capacity(published.user_properties.len() + 1);
        for UserProperty { name, value } in &published.user_properties {
            user.push((text(name)?, text(value)?));
        }
        user.push((Text::from_static(VIA), text(mark)?));
        let content_type = published.content_type.as_deref().map(text);
        let response_topic = published.response_topic.as_deref().map(topic_name);
        Ok(Some(BridgeMessage {
            index,
            topic,
            payload: published.payload.clone(),
            retain: self.options.retain && published.retain,
            properties: MessageProperties {
                payload_is_utf8: published.payload_is_utf8,
                message_expiry_s,
                content_type: content_type.transpose()?,
                response_topic: response_topic.transpose()?,
                correlation_data: published.correlation_data.clone(),
                user,
            },
        }))
    }
}

/// Returns how many seconds are left of the `lasts_s` seconds after which a message expires.
fn left_s(published: &Published, lasts_s: u32) -> u32 {
    let waited_s = now_ms().saturating_sub(published.received_ts_ms).max(0) / 1000;
    lasts_s.saturating_sub(u32::try_from(waited_s).unwrap_or(u32::MAX))
}

fn text(text: &str) -> Result<Text, String> {
    Text::new(Bytes::copy_from_slice(text.as_bytes())).map_err(|error| error.to_string())
}

fn topic_name(name: &str) -> Result<TopicName, String> {
    TopicName::new(text(name)?).map_err(|error| error.to_string())
}

impl Sink for MqttSink {
    const KIND: &'static str = "mqtt";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        self.connection = None;
        self.connection().await?;
        self.cursors.read(shards)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let is_message = |record: &Record| matches!(record.content, Content::Message(_));
        if batch.iter().any(is_message) {
            let forwards = self.options.forwards_messages();
            forwards.map_err(|reason| SinkError::Blocked(format!("protocol {reason}")))?;
        }
        let (mut messages, mut dead, mut settled) = (Vec::new(), Vec::new(), 0);
        // Only the messages that are sent count for the pace.
        while settled < batch.len() && messages.len() < self.pace.per_second() {
            match self.message(settled, &batch[settled]) {
                Ok(message) => messages.extend(message),
                Err(reason) => dead.push((settled, reason)),
            }
            settled += 1;
        }
        if !messages.is_empty() {
            let sent = Vec::from_iter(messages.iter().map(|message| message.index));
            tokio::time::sleep(self.pace.begin(Instant::now(), sent.len())).await;
            let answered = self.connection().await?.publish(messages).await?;
            dead.extend(answered.refused);
            if let Some(again) = answered.again {
                settled = again;
                // Late answers would be taken for those to other messages.
                self.connection = None;
            }
            let accepted = sent.partition_point(|index| *index < settled);
            if answered.again.is_none() {
                self.pace.hold(accepted);
            } else if answered.is_interrupted {
                tokio::time::sleep(RECONNECT_DELAY).await;
            } else {
                self.pace.fall(accepted);
                tracing::warn!(
                    sent = sent.len(),
                    accepted,
                    "The remote broker accepted only a part of the messages: set rate if the broker limits their number"
                );
            }
        }
        dead.retain(|(index, _)| *index < settled);
        let dead: Vec<_> = dead
            .into_iter()
            .map(|(index, reason)| (&batch[index], reason))
            .collect();
        let accepted = settled - dead.len();
        let dead_letters = self.dead_letters.store(&dead, accepted).await?;
        let unsent = &batch[settled..];
        self.cursors
            .confirmed(&cursors_before(unsent, cursors.clone()));
        Ok(Confirmed {
            dead_letters,
            unsent: unsent.len(),
        })
    }

    fn resumed(&mut self) {
        self.dead_letters.renew();
    }

    /// Connects with a client id of its own. With the sink's id, the remote broker would close the
    /// sink's connection.
    async fn test(&self) -> Result<String, SinkError> {
        let mut options = self.options.clone();
        options.client_id.push_str("-test");
        let connection = BridgeConnection::open(&options).await?;
        let window = connection.window();
        Ok(format!(
            "the broker accepts the client {} and {window} messages at a time; the right to publish is checked with the first event",
            options.client_id
        ))
    }
}
