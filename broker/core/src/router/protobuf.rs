//! Positions and alerts in protobuf, for the subscriptions below `$protobuf/`.
//!
//! `event, retained position ─► **protobuf** ─► subscribers`. Each message is encoded once for all
//! of them. `connection/encoding.rs` serves the clients that ask with a property of MQTT 5.0.

use meridian_mqtt::packet::{MessageProperties, PublishProperties};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::PROTOBUF;
use meridian_proto::v1;
use meridian_shard::{log, only_clears};
use prost::Message as _;

use super::outgoing::{
    RoutedMessage, alert_topic, correction_topic, figures_topic, position_topic,
};

/// The first level of the topics of positions and alerts.
const REPORTS: &str = "geo/";

impl RoutedMessage {
    /// From an event of the geo-engine; or from the notice that a position is no longer retained,
    /// which has no payload.
    #[must_use]
    pub fn event_in_protobuf(event: &log::event::Body) -> Option<Self> {
        match event {
            log::event::Body::Position(position) => position_in_protobuf(position),
            log::event::Body::Alert(alert) => {
                let payload = alert.encode_to_vec();
                in_protobuf(&alert_topic(alert), payload, false, alert.received_ts_ms)
            }
            log::event::Body::Correction(correction) => {
                let (topic, payload) = (correction_topic(correction), correction.encode_to_vec());
                in_protobuf(&topic, payload, false, correction.received_ts_ms)
            }
            log::event::Body::Figures(figures) => {
                let payload = figures.encode_to_vec();
                in_protobuf(&figures_topic(figures), payload, false, figures.ends_ms)
            }
            log::event::Body::Message(message)
                if only_clears(message) && message.topic.starts_with(REPORTS) =>
            {
                in_protobuf(&message.topic, Vec::new(), true, message.received_ms)
            }
            log::event::Body::Message(_) | log::event::Body::Returned(_) => None,
        }
    }

    /// From a retained position.
    #[must_use]
    pub fn retained_in_protobuf(retained: &log::Retained) -> Option<Self> {
        match retained.body.as_ref()? {
            log::retained::Body::Position(position) => position_in_protobuf(position),
            log::retained::Body::Message(_) => None,
        }
    }
}

fn position_in_protobuf(position: &v1::EnrichedPosition) -> Option<RoutedMessage> {
    let topic = position_topic(&position.region, &position.device);
    let payload = position.encode_to_vec();
    in_protobuf(&topic, payload, !position.late, position.received_ts_ms)
}

fn in_protobuf(
    topic: &str,
    payload: Vec<u8>,
    retain: bool,
    received_ms: i64,
) -> Option<RoutedMessage> {
    let properties = MessageProperties {
        content_type: Some(Text::from_static("application/x-protobuf")),
        ..Default::default()
    };
    let message =
        RoutedMessage::report(&format!("{PROTOBUF}{topic}"), payload, retain, received_ms)?;
    Some(RoutedMessage {
        properties: PublishProperties(Some(Box::new(properties))),
        ..message
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_has_the_same_topic_below_the_prefix() {
        let alert = v1::Alert {
            r#type: "sos".to_owned(),
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            ..Default::default()
        };
        let event = log::event::Body::Alert(Box::new(alert.clone()));
        let message = RoutedMessage::event_in_protobuf(&event).expect("a message");
        assert_eq!(message.topic.as_str(), "$protobuf/geo/hel/truck/alert/sos");
        assert_eq!(v1::Alert::decode(message.payload), Ok(alert));
    }
}
