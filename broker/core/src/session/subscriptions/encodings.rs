//! Converts an event into messages, in the encodings that the subscriptions need.
//!
//! `event ─► **encodings** ─► subscriptions`.

use std::ops::ControlFlow;
use std::sync::Arc;

use meridian_mqtt::topic::PROTOBUF;
use meridian_shard::log;

use super::{RouteKey, Subscriptions};
use crate::router::{
    RoutedMessage, alert_topic, correction_topic, figures_topic, position_topic, topic,
};
use crate::session::route::Route;

impl Subscriptions {
    /// The [envelopes](RoutedMessage::envelope) of an event that subscriptions may match.
    pub(crate) fn envelopes(&self, event: &log::Event) -> impl Iterator<Item = RoutedMessage> {
        let root = match &event.body {
            Some(log::event::Body::Message(message)) => message.topic.split('/').next(),
            _ => Some("geo"),
        };
        let tree = self.tree.read();
        let wanted = [
            (false, tree.may_match_below(root.unwrap_or_default())),
            (true, tree.has_root(PROTOBUF.trim_end_matches('/'))),
        ];
        let wanted = wanted.into_iter().filter(|(_, is_wanted)| *is_wanted);
        wanted.filter_map(|(protobuf, _)| RoutedMessage::envelope(event, protobuf))
    }

    /// The message of an event, in its plain encoding or in `protobuf`. An erased event has none.
    #[must_use]
    pub fn message_of(&self, event: &log::Event, protobuf: bool) -> Option<RoutedMessage> {
        let body = event.body.as_ref()?;
        let with_vehicle = self.vehicles.add_to_event(body);
        let body = with_vehicle.as_ref().unwrap_or(body);
        match protobuf {
            true => RoutedMessage::event_in_protobuf(body),
            false => encode(body),
        }
    }

    /// Converts an event into messages. A position or an alert is encoded only for subscriptions:
    /// in JSON for those for which `counts` returns true, and in protobuf for those below
    /// `$protobuf/`.
    pub(crate) fn wanted_by<F: Fn(&Route) -> bool>(
        &self,
        event: &log::Event,
        counts: F,
    ) -> impl Iterator<Item = RoutedMessage> + use<F> {
        let wanted = (event.body.as_ref()).map(|body| self.wanted_encodings(body, &counts));
        let wanted = wanted.unwrap_or_default();
        let plain = wanted.plain.then(|| self.message_of(event, false));
        let in_protobuf = wanted.protobuf.then(|| self.message_of(event, true));
        [plain.flatten(), in_protobuf.flatten()]
            .into_iter()
            .flatten()
    }

    /// Locks the tree once for each event, and not while the event is encoded.
    fn wanted_encodings(
        &self,
        event: &log::event::Body,
        counts: &dyn Fn(&Route) -> bool,
    ) -> Encodings {
        let tree = self.tree.read();
        if tree.is_empty() {
            return Encodings::default();
        }
        let is_found = |_: &RouteKey, route: &Arc<Route>| match counts(route) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };
        let matches = |name: &str| {
            topic(name).is_some_and(|topic| tree.try_for_each_match(&topic, is_found).is_break())
        };
        let plain = match event {
            log::event::Body::Message(message) => {
                tree.may_match_below(message.topic.split('/').next().unwrap_or_default())
            }
            log::event::Body::Position(position) => {
                matches(&position_topic(&position.region, &position.device))
            }
            log::event::Body::Alert(alert) => matches(&alert_topic(alert)),
            log::event::Body::Correction(correction) => matches(&correction_topic(correction)),
            log::event::Body::Figures(figures) => matches(&figures_topic(figures)),
            // Returned messages go only to newly chosen members of shared subscriptions.
            log::event::Body::Returned(_) => false,
        };
        Encodings {
            plain,
            protobuf: tree.has_root(PROTOBUF.trim_end_matches('/')),
        }
    }
}

/// The encodings of an event that subscriptions may need.
#[derive(Clone, Copy, Default)]
struct Encodings {
    /// JSON for a position or an alert, and the published payload for a message.
    plain: bool,
    protobuf: bool,
}

/// Converts an event into a message in its plain encoding.
fn encode(event: &log::event::Body) -> Option<RoutedMessage> {
    match event {
        log::event::Body::Message(message) => RoutedMessage::from_message(message),
        log::event::Body::Position(position) => RoutedMessage::from_position(position),
        log::event::Body::Alert(alert) => RoutedMessage::from_alert(alert),
        log::event::Body::Correction(correction) => RoutedMessage::from_correction(correction),
        log::event::Body::Figures(figures) => RoutedMessage::from_figures(figures),
        log::event::Body::Returned(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use meridian_mqtt::packet::QoS;
    use meridian_mqtt::topic::TopicFilter;
    use meridian_proto::v1;

    use super::*;
    use crate::router::ShardMap;
    use crate::session::handle::SessionHandle;
    use crate::session::route::RouteOptions;

    fn event(body: log::event::Body) -> log::Event {
        log::Event {
            at_ms: 0,
            body: Some(body),
        }
    }

    #[test]
    fn positions_and_alerts_are_encoded_only_if_a_client_subscribes_to_them() {
        let subscriptions = Subscriptions::default();
        let position = event(log::event::Body::Position(v1::EnrichedPosition {
            device: "d".into(),
            region: "r".into(),
            ..Default::default()
        }));
        let alert = event(log::event::Body::Alert(Box::new(v1::Alert {
            device: "d".into(),
            region: "r".into(),
            r#type: "sos".into(),
            ..Default::default()
        })));
        assert!(
            subscriptions
                .wanted_by(&position, |_| true)
                .next()
                .is_none()
        );
        let map = ShardMap::new(vec!["geo".to_owned()], &[], 1, None);
        let subscribe = |filter: &'static str| {
            let filter = TopicFilter::from_static(filter);
            let route = Route::new(
                Arc::new(SessionHandle::new("c", None)),
                filter.clone(),
                RouteOptions {
                    qos: QoS::AtMostOnce,
                    no_local: false,
                    retain_as_published: false,
                    subscription_id: None,
                },
                &map.of_filter(&filter),
            );
            subscriptions.insert(Arc::new(route));
        };
        subscribe("geo/+/+/position");
        let message = subscriptions
            .wanted_by(&position, |_| true)
            .next()
            .expect("there is a subscriber");
        assert_eq!(message.topic.as_str(), "geo/r/d/position");
        assert!(message.payload.starts_with(b"{"));
        assert!(
            subscriptions.wanted_by(&alert, |_| true).next().is_none(),
            "there is no subscriber"
        );
        let for_nobody = subscriptions.wanted_by(&position, |_| false);
        assert_eq!(for_nobody.count(), 0);
        subscribe("$protobuf/geo/#");
        let topics = |event: &log::Event| -> Vec<String> {
            let wanted = subscriptions.wanted_by(event, |_| true);
            wanted
                .map(|message| message.topic.as_str().to_owned())
                .collect()
        };
        let both = ["geo/r/d/position", "$protobuf/geo/r/d/position"];
        assert_eq!(topics(&position), both);
        assert_eq!(topics(&alert), ["$protobuf/geo/r/d/alert/sos"]);
    }
}
