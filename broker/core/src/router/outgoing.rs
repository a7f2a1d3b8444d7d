//! A message for subscribers, made from a publish, a position or an alert.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use meridian_base::runtime;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::session::Delivery;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{PROTOBUF, TopicName};
use meridian_proto::v1;
use meridian_shard::{log, properties_from_message};

/// A message that is matched with subscriptions. It is created once and shared by all recipients.
#[derive(Debug, Clone)]
pub struct RoutedMessage {
    /// Its topic.
    pub topic: TopicName,
    /// Its payload.
    pub payload: Bytes,
    /// The QoS of the publish.
    pub qos: QoS,
    /// The retain flag of the publish.
    pub retain: bool,
    /// Its MQTT properties.
    pub properties: PublishProperties,
    /// Client id of the publisher, for No Local; empty for the broker itself.
    pub publisher: Text,
    /// The user that published it, if this must be known later, or to sinks.
    pub owner: Owner,
    /// When the broker received it, epoch milliseconds.
    pub received_ms: i64,
}

/// The user that a message belongs to.
#[derive(Debug, Clone, Default)]
pub struct Owner {
    /// The user; `None` if the publisher was not authenticated.
    pub user: Option<Text>,
    /// The publisher had access rules of its own, which are unknown once it has disconnected.
    pub has_rules: bool,
}

impl RoutedMessage {
    /// Converts a logged message. Returns `None` if its topic is invalid, which never happens for
    /// an accepted message.
    #[must_use]
    pub fn from_message(message: &log::Message) -> Option<Self> {
        Some(RoutedMessage {
            topic: topic(&message.topic)?,
            payload: message.payload.clone(),
            qos: qos(message.qos),
            retain: message.retain,
            properties: properties_from_message(message),
            publisher: text(&message.publisher)?,
            owner: Owner {
                user: Some(&message.publisher_user)
                    .filter(|user| !user.is_empty())
                    .and_then(|user| text(user)),
                has_rules: message.publisher_rules.is_some(),
            },
            received_ms: message.received_ms,
        })
    }

    /// From a position that passed the filter: QoS 1, and retained unless it is late.
    #[must_use]
    pub fn from_position(position: &v1::EnrichedPosition) -> Option<Self> {
        let mut payload = Vec::with_capacity(512);
        meridian_events::json::write_position(&mut payload, position);
        let topic = position_topic(&position.region, &position.device);
        Self::report(&topic, payload, !position.late, position.received_ts_ms)
    }

    /// From an alert: QoS 1, never retained.
    #[must_use]
    pub fn from_alert(alert: &v1::Alert) -> Option<Self> {
        let mut payload = Vec::with_capacity(512);
        meridian_events::json::write_alert(&mut payload, alert);
        Self::report(&alert_topic(alert), payload, false, alert.received_ts_ms)
    }

    /// From a correction: QoS 1, never retained.
    #[must_use]
    pub fn from_correction(correction: &v1::Correction) -> Option<Self> {
        let mut payload = Vec::with_capacity(1024);
        meridian_events::json::write_correction(&mut payload, correction);
        Self::report(
            &correction_topic(correction),
            payload,
            false,
            correction.received_ts_ms,
        )
    }

    /// From figures: QoS 1, never retained.
    #[must_use]
    pub fn from_figures(figures: &v1::Figures) -> Option<Self> {
        let mut payload = Vec::with_capacity(512);
        meridian_events::json::write_figures(&mut payload, figures);
        Self::report(&figures_topic(figures), payload, false, figures.ends_ms)
    }

    /// The message of an event as far as it decides about the recipients. A position or an alert
    /// gets no payload, which would cost more than all the rest.
    pub(crate) fn envelope(event: &log::Event, protobuf: bool) -> Option<Self> {
        use log::event::Body;
        let (mut name, retain) = match event.body.as_ref()? {
            body @ Body::Message(_) if protobuf => return Self::event_in_protobuf(body),
            Body::Message(message) => return Self::from_message(message),
            Body::Position(at) => (position_topic(&at.region, &at.device), !at.late),
            Body::Alert(alert) => (alert_topic(alert), false),
            Body::Correction(correction) => (correction_topic(correction), false),
            Body::Figures(figures) => (figures_topic(figures), false),
            Body::Returned(_) => return None,
        };
        if protobuf {
            name.insert_str(0, PROTOBUF);
        }
        Self::report(&name, Vec::new(), retain, event.at_ms)
    }

    /// Whether its topic is below `$protobuf/`.
    pub(crate) fn is_in_protobuf(&self) -> bool {
        self.topic.as_str().starts_with(PROTOBUF)
    }

    /// A message of the broker itself, at QoS 1.
    pub(super) fn report(
        name: &str,
        payload: Vec<u8>,
        retain: bool,
        received_ms: i64,
    ) -> Option<Self> {
        Some(RoutedMessage {
            topic: topic(name)?,
            payload: payload.into(),
            qos: QoS::AtLeastOnce,
            retain,
            properties: PublishProperties::default(),
            publisher: Text::from_static(""),
            owner: Owner::default(),
            received_ms,
        })
    }

    /// From a retained message.
    #[must_use]
    pub fn from_retained(retained: &log::Retained) -> Option<Self> {
        match retained.body.as_ref()? {
            log::retained::Body::Message(message) => Self::from_message(message),
            log::retained::Body::Position(position) => Self::from_position(position),
        }
    }

    /// Approximate size in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.payload.len() + self.properties.bytes()
    }

    /// Returns the command that publishes it. `once` is its exactly-once id, if it needs one.
    #[must_use]
    pub fn to_command(&self, once: Option<log::Once>) -> log::command::Body {
        log::command::Body::Publish(log::Publish {
            message: Some(self.to_logged()),
            once,
            lead: None,
        })
    }

    /// Returns a copy to keep while it waits for a log. The copy does not keep the receive buffer
    /// alive.
    #[must_use]
    pub fn to_logged(&self) -> log::Message {
        let mut message = self.to_message();
        meridian_shard::detach(&mut message);
        message
    }

    /// Returns a copy for callers that keep the message waiting. A decoded message shares the
    /// memory of the whole receive buffer.
    #[must_use]
    pub fn detach(&self) -> Self {
        RoutedMessage {
            topic: self.topic.detach(),
            payload: Bytes::copy_from_slice(&self.payload),
            properties: self.properties.detach(),
            ..self.clone()
        }
    }

    /// Returns the message as a session's queue stores it.
    #[must_use]
    pub fn to_message(&self) -> log::Message {
        let properties = self.properties.0.as_deref();
        let owned = |text: &Text| text.as_str().to_owned();
        log::Message {
            topic: self.topic.as_str().to_owned(),
            payload: self.payload.clone(),
            qos: self.qos as u32,
            retain: self.retain,
            payload_is_utf8: properties.and_then(|p| p.payload_is_utf8),
            message_expiry_s: properties.and_then(|p| p.message_expiry_s),
            content_type: properties.and_then(|p| p.content_type.as_ref()).map(owned),
            response_topic: properties
                .and_then(|p| p.response_topic.as_ref())
                .map(|t| t.as_str().to_owned()),
            correlation_data: properties.and_then(|p| p.correlation_data.clone()),
            user: properties.map_or_else(Vec::new, |p| {
                p.user
                    .iter()
                    .map(|(n, v)| log::UserProperty {
                        name: owned(n),
                        value: owned(v),
                    })
                    .collect()
            }),
            publisher: owned(&self.publisher),
            received_ms: self.received_ms,
            publisher_user: self.owner.user.as_ref().map(owned).unwrap_or_default(),
            publisher_rules: (self.retain && self.owner.has_rules).then(Box::default),
            needs_user: false,
        }
    }

    /// Returns the delivery for one session. `queued` is its position in the session's replicated
    /// queue, if it is in one.
    #[must_use]
    pub fn delivery(
        &self,
        qos: QoS,
        retain: bool,
        subscription_ids: Vec<u32>,
        now_ms: i64,
        queued: Option<NonZeroU64>,
    ) -> Delivery {
        let expiry_s = self
            .properties
            .0
            .as_ref()
            .and_then(|properties| properties.message_expiry_s);
        Delivery {
            topic: self.topic.clone(),
            payload: self.payload.clone(),
            qos,
            retain,
            properties: self.properties.clone(),
            subscription_ids,
            expires: expiry_s.map(|expiry_s| {
                let left_ms = self.received_ms + 1000 * i64::from(expiry_s) - now_ms;
                let now = runtime::now();
                match u64::try_from(left_ms) {
                    Ok(left_ms) if left_ms > 0 => now + Duration::from_millis(left_ms),
                    // Already expired, at any moment that the caller compares with.
                    _ => now.checked_sub(Duration::from_secs(1)).unwrap_or(now),
                }
            }),
            packet_id: queued.map(|seq| {
                meridian_mqtt::packet::PacketId(meridian_shard::packet_id_of(seq.get()))
            }),
            handle: queued.map_or(0, NonZeroU64::get),
        }
    }
}

/// `geo/{region}/{device}/position`.
#[must_use]
pub fn position_topic(region: &str, device: &str) -> String {
    ["geo/", region, "/", device, "/position"].concat()
}

/// `geo/{region}/{device}/alert/{type}`, followed by the fence's id if the alert has a fence.
#[must_use]
pub fn alert_topic(alert: &v1::Alert) -> String {
    topic_about("alert", alert)
}

/// The topic of a correction: that of its alert, with another fourth level.
#[must_use]
pub fn correction_topic(correction: &v1::Correction) -> String {
    let alert = correction.alert.as_ref().or(correction.before.as_ref());
    alert.map_or_else(String::new, |alert| topic_about("correction", alert))
}

/// The topic of the figures of a device or a fence.
#[must_use]
pub fn figures_topic(figures: &v1::Figures) -> String {
    let region = &figures.region;
    match &figures.fence_id {
        Some(fence) => format!("geo/{region}/$fence/{}/figures", topic_level(fence)),
        None => format!("geo/{region}/{}/figures", figures.device()),
    }
}

fn topic_about(kind: &str, alert: &v1::Alert) -> String {
    let base = format!(
        "geo/{}/{}/{kind}/{}",
        alert.region, alert.device, alert.r#type
    );
    match &alert.fence {
        Some(fence) => format!("{base}/{}", topic_level(&fence.id)),
        None => base,
    }
}

/// Characters that a topic level cannot contain, and their percent-encoded forms.
const NOT_IN_LEVELS: [(char, &str); 4] = [('/', "%2F"), ('+', "%2B"), ('#', "%23"), ('\0', "%00")];

/// Converts a fence's id into a topic level. Characters that a level cannot contain are
/// percent-encoded, as in `relation%2F8398090`.
fn topic_level(id: &str) -> Cow<'_, str> {
    let mut level = Cow::Borrowed(id);
    for (character, escaped) in NOT_IN_LEVELS {
        if level.contains(character) {
            level = Cow::Owned(level.replace(character, escaped));
        }
    }
    level
}

/// The id of the fence that a topic level names: the reverse of `topic_level`.
pub fn fence_id(level: &str) -> String {
    let mut id = level.to_owned();
    for (character, escaped) in NOT_IN_LEVELS {
        if id.contains(escaped) {
            id = id.replace(escaped, &character.to_string());
        }
    }
    id
}

pub fn topic(name: &str) -> Option<TopicName> {
    TopicName::new(text(name)?).ok()
}

pub fn text(text: &str) -> Option<Text> {
    Text::new(Bytes::copy_from_slice(text.as_bytes())).ok()
}

/// From a number in the log, where it is 0, 1 or 2.
pub fn qos(number: u32) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a client that hides short messages in large packets makes the broker keep all of
    /// the data.
    #[test]
    fn a_message_that_waits_for_the_log_keeps_only_its_own_memory() {
        let read = Bytes::from(vec![7; 64 << 10]);
        let message = RoutedMessage {
            topic: TopicName::from_static("t"),
            payload: read.slice(..3),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: PublishProperties::default(),
            publisher: Text::from_static("c"),
            owner: Owner::default(),
            received_ms: 0,
        };
        let waiting = (message.to_command(None), message.detach());
        assert_eq!(waiting.1.payload, message.payload);
        drop(message);
        assert!(read.is_unique());
    }

    #[test]
    fn the_id_of_a_fence_is_one_level_of_the_topic_and_unchanged_in_the_payload() {
        let id = "relation/8398090+#";
        let alert = v1::Alert {
            r#type: "geofenceEnter".to_owned(),
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            fence: Some(v1::FenceRef {
                id: id.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let message = RoutedMessage::from_alert(&alert).expect("a valid topic");
        assert_eq!(
            message.topic.as_str(),
            "geo/hel/truck/alert/geofenceEnter/relation%2F8398090%2B%23"
        );
        assert_eq!(fence_id("relation%2F8398090%2B%23"), id);
        let payload: serde_json::Value = serde_json::from_slice(&message.payload).expect("JSON");
        assert_eq!(payload["fence"]["id"], id);
    }
}
