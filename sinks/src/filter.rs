//! The filter that selects the events of a sink.

use meridian_events::TopicSelector;
use meridian_proto::sink::v1::Message;

use crate::sink::{Content, Event, EventRecord, Record};

/// Selects the events and the messages of a sink. An empty list sets no condition, so the default
/// passes every event. It passes no message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// `position`, `alert`, or an alert type such as `geofenceEnter`.
    pub events: Vec<String>,
    /// Region names.
    pub regions: Vec<String>,
    /// Device patterns: `*` matches any characters, `?` matches one.
    pub devices: Vec<String>,
    /// Fence ids. Matches alerts about one of these fences, and positions inside one of them. Sets
    /// no condition for messages.
    pub fences: Vec<String>,
    /// The messages that the sink gets, too. The first selector that matches a message also tells
    /// its region and its device. With topics and without `events`, the sink gets only messages.
    pub topics: Vec<TopicSelector>,
}

impl Filter {
    /// Whether the event meets all conditions.
    #[must_use]
    pub fn passes(&self, record: &EventRecord) -> bool {
        self.passes_event(&record.event)
    }

    /// Whether the event or the message meets all conditions. The event source has already selected
    /// the messages by their topics.
    pub(crate) fn passes_record(&self, record: &Record) -> bool {
        match &record.content {
            Content::Event(event) => self.passes_event(event),
            Content::Message(Message { region, device, .. }) => self.is_about(region, device),
            Content::Correction(_) | Content::Figures(_) => false,
        }
    }

    fn passes_event(&self, event: &Event) -> bool {
        let (kind, r#type, region, device) = match event {
            Event::Position(position) => ("position", "", &position.region, &position.device),
            Event::Alert(alert) => ("alert", &*alert.r#type, &alert.region, &alert.device),
        };
        let is_only_for_messages = self.events.is_empty() && !self.topics.is_empty();
        !is_only_for_messages
            && any_or_empty(&self.events, |event| event == kind || event == r#type)
            && self.is_about(region, device)
            && any_or_empty(&self.fences, |fence| match event {
                Event::Position(position) => position.fences.iter().any(|inside| inside == fence),
                Event::Alert(alert) => alert.fence.as_ref().is_some_and(|of| of.id == fence),
            })
    }

    fn is_about(&self, region: &str, device: &str) -> bool {
        any_or_empty(&self.regions, |wanted| wanted == region)
            && any_or_empty(&self.devices, |pattern| matches(pattern, device))
    }
}

fn any_or_empty(list: &[String], wanted: impl Fn(&str) -> bool) -> bool {
    list.is_empty() || list.iter().any(|item| wanted(item))
}

/// Matches a device pattern by the same rules as fences do: `*` is any run of characters, `?` is
/// one.
fn matches(pattern: &str, text: &str) -> bool {
    let (mut pattern, mut text) = (pattern.chars(), text.chars());
    // Where to continue after a mismatch: after the last `*`, one character further in the text.
    let mut retry: Option<(std::str::Chars<'_>, std::str::Chars<'_>)> = None;
    loop {
        match (pattern.next(), text.clone().next()) {
            (Some('*'), _) => retry = Some((pattern.clone(), text.clone())),
            (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {
                text.next();
            }
            (None, None) => return true,
            _ => {
                let Some((after_star, tried)) = &mut retry else {
                    return false;
                };
                if tried.next().is_none() {
                    return false;
                }
                pattern = after_star.clone();
                text = tried.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::{Alert, EnrichedPosition, FenceRef};

    use super::*;

    fn alert(r#type: &str, fence: Option<&str>) -> EventRecord {
        let fence = fence.map(|id| FenceRef {
            id: id.into(),
            ..Default::default()
        });
        record(Event::Alert(Alert {
            r#type: r#type.into(),
            region: "us-east".into(),
            device: "truck-7".into(),
            fence,
            ..Default::default()
        }))
    }

    fn position(fences: &[&str]) -> EventRecord {
        record(Event::Position(EnrichedPosition {
            region: "us-west".into(),
            device: "bus-1".into(),
            fences: fences.iter().map(|&id| id.to_owned()).collect(),
            ..Default::default()
        }))
    }

    fn record(event: Event) -> EventRecord {
        EventRecord {
            shard: "s".into(),
            offset: 0,
            at_ms: 0,
            event,
        }
    }

    fn list(items: &[&str]) -> Vec<String> {
        items.iter().map(|&item| item.to_owned()).collect()
    }

    #[test]
    fn an_empty_filter_selects_all_events() {
        assert!(Filter::default().passes(&alert("alarm", None)));
        assert!(Filter::default().passes(&position(&[])));
    }

    #[test]
    fn events_are_chosen_by_kind_or_by_type_of_alert() {
        let only = |events| Filter {
            events: list(events),
            ..Default::default()
        };
        assert!(only(&["alert"]).passes(&alert("alarm", None)));
        assert!(!only(&["alert"]).passes(&position(&[])));
        assert!(only(&["position"]).passes(&position(&[])));
        assert!(!only(&["geofenceEnter"]).passes(&alert("geofenceExit", Some("f"))));
        assert!(only(&["geofenceEnter", "geofenceExit"]).passes(&alert("geofenceExit", None)));
    }

    #[test]
    fn fences_choose_the_alerts_of_a_fence_and_the_positions_inside() {
        let depot = Filter {
            fences: list(&["depot"]),
            ..Default::default()
        };
        assert!(depot.passes(&alert("geofenceEnter", Some("depot"))));
        assert!(!depot.passes(&alert("geofenceEnter", Some("other"))));
        assert!(!depot.passes(&alert("alarm", None)));
        assert!(depot.passes(&position(&["a", "depot"])));
        assert!(!depot.passes(&position(&[])));
    }

    #[test]
    fn all_of_the_conditions_must_hold() {
        let filter = Filter {
            regions: list(&["us-east"]),
            devices: list(&["truck-*"]),
            ..Default::default()
        };
        assert!(filter.passes(&alert("alarm", None)));
        assert!(!filter.passes(&position(&[])));
    }

    #[test]
    fn messages_are_chosen_by_region_and_device_and_replace_the_events() {
        let message = |region: &str, device: &str| {
            let content = Content::Message(Message {
                region: region.into(),
                device: device.into(),
                ..Default::default()
            });
            Record {
                content,
                ..Record::from(alert("alarm", None))
            }
        };
        let trucks = Filter {
            devices: list(&["truck-*"]),
            topics: vec![TopicSelector::parse("can/{region}/{device}/#").unwrap()],
            ..Default::default()
        };
        assert!(trucks.passes_record(&message("hel", "truck-7")));
        assert!(!trucks.passes_record(&message("hel", "bus-1")));
        assert!(!trucks.passes(&alert("alarm", None)));
        let both = Filter {
            events: list(&["alert"]),
            ..trucks
        };
        assert!(both.passes(&alert("alarm", None)));
        assert!(both.passes_record(&message("hel", "truck-7")));
        assert!(!both.passes_record(&Record::from(position(&[]))));
    }

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, text, expected) in [
            ("truck-*", "truck-", true),
            ("truck-*", "bus-truck-1", false),
            ("*-7", "truck-7", true),
            ("*-7", "truck-77-", false),
            ("t*k*7", "truck-7", true),
            ("a*a", "a", false),
            ("**", "", true),
            ("*ab", "aab", true),
            ("*ab*b", "aab", false),
            ("truck", "truck", true),
            ("truck", "truck-7", false),
            ("truck-?", "truck-7", true),
            ("truck-?", "truck-77", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} and {text}");
        }
    }
}
