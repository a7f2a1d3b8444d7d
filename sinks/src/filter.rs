//! The filter that selects the events of a sink.

use meridian_events::TopicSelector;
use meridian_proto::sink::v1::Message;
use meridian_proto::v1::{Alert, Correction, Figures};

use crate::sink::{Content, Event, EventRecord, Record, corrected_alert};

/// The values of `events` that select corrections.
const CORRECTIONS: [&str; 2] = ["correction", "corrections"];
/// The value of `events` that selects figures.
const FIGURES: &str = "figures";

/// Selects the events and the messages of a sink. An empty list sets no condition, so the default
/// passes every position and alert. It passes no message, no correction and no figures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// `position`, `alert`, `correction`, `figures`, or an alert type such as `geofenceEnter`.
    pub events: Vec<String>,
    /// Region names.
    pub regions: Vec<String>,
    /// Device patterns: `*` matches any characters, `?` matches one.
    pub devices: Vec<String>,
    /// Fence ids. Matches alerts, corrections and figures about one of these fences, and positions
    /// inside one of them. Sets no condition for messages.
    pub fences: Vec<String>,
    /// The messages that the sink gets, too. The first selector that matches a message also tells
    /// its region and its device. With topics and without `events`, the sink gets only messages.
    pub topics: Vec<TopicSelector>,
    /// The client id whose messages the sink does not get: a bridge must not send out the messages
    /// that it has brought in.
    pub except_publisher: Option<String>,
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
            Content::Message(Message {
                region,
                device,
                client_id,
                ..
            }) => {
                self.is_about(region, device) && self.except_publisher.as_ref() != Some(client_id)
            }
            Content::Correction(correction) => {
                self.names_corrections() && self.passes_correction(correction)
            }
            Content::Figures(figures) => {
                self.names_figures()
                    && self.passes_subject(figures)
                    && any_or_empty(&self.fences, |id| figures.fence_id.as_deref() == Some(id))
            }
        }
    }

    /// Whether `events` names corrections.
    #[must_use]
    pub fn names_corrections(&self) -> bool {
        self.events
            .iter()
            .any(|event| CORRECTIONS.contains(&&**event))
    }

    /// Whether `events` names figures.
    #[must_use]
    pub fn names_figures(&self) -> bool {
        self.events.iter().any(|event| event == FIGURES)
    }

    /// Whether this value of `events` is a kind of event, and not a type of alert.
    #[must_use]
    pub fn is_kind(event: &str) -> bool {
        ["position", "alert", FIGURES].contains(&event) || CORRECTIONS.contains(&event)
    }

    /// Whether a sink that keeps its tables right needs the record, even if `events` does not name
    /// its kind.
    pub(crate) fn passes_for_tables(&self, record: &Record) -> bool {
        match &record.content {
            Content::Correction(correction) => {
                let mut alerts = correction.alert.iter().chain(&correction.before);
                alerts.any(|alert| self.passes_alert(alert))
            }
            Content::Figures(figures) => {
                !self.is_only_for_messages() && self.passes_subject(figures)
            }
            Content::Event(_) | Content::Message(_) => false,
        }
    }

    fn passes_event(&self, event: &Event) -> bool {
        match event {
            Event::Position(position) => {
                self.selects("position", "")
                    && self.is_about(&position.region, &position.device)
                    && any_or_empty(&self.fences, |id| position.fences.iter().any(|of| of == id))
            }
            Event::Alert(alert) => self.passes_alert(alert),
        }
    }

    fn passes_alert(&self, alert: &Alert) -> bool {
        self.selects("alert", &alert.r#type)
            && self.is_about(&alert.region, &alert.device)
            && self.passes_fence(alert)
    }

    /// If `events` names types of alerts, only their corrections pass.
    fn passes_correction(&self, correction: &Correction) -> bool {
        let names_no_type = self.events.iter().all(|event| Self::is_kind(event));
        self.is_about(&correction.region, &correction.device)
            && corrected_alert(correction).is_some_and(|alert| {
                (names_no_type || self.selects("alert", &alert.r#type)) && self.passes_fence(alert)
            })
    }

    fn passes_fence(&self, alert: &Alert) -> bool {
        any_or_empty(&self.fences, |id| {
            alert.fence.as_ref().is_some_and(|of| of.id == id)
        })
    }

    /// The figures of a fence count all devices, so they meet no condition for devices.
    fn passes_subject(&self, figures: &Figures) -> bool {
        (figures.device.is_some() || self.devices.is_empty())
            && self.is_about(
                &figures.region,
                figures.device.as_deref().unwrap_or_default(),
            )
    }

    fn selects(&self, kind: &str, r#type: &str) -> bool {
        !self.is_only_for_messages()
            && any_or_empty(&self.events, |event| event == kind || event == r#type)
    }

    fn is_only_for_messages(&self) -> bool {
        self.events.is_empty() && !self.topics.is_empty()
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
    use meridian_proto::v1::{EnrichedPosition, FenceRef};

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

    /// Returns a correction that withdraws an entry, figures of its device, and those of its fence.
    fn correction_and_figures() -> [Record; 3] {
        let entry = alert("geofenceEnter", Some("depot"));
        let Event::Alert(before) = entry.event.clone() else {
            unreachable!()
        };
        let figures = |device: Option<&str>, fence_id: Option<&str>| Figures {
            device: device.map(str::to_owned),
            fence_id: fence_id.map(str::to_owned),
            region: "us-east".into(),
            ..Default::default()
        };
        let contents = [
            Content::Correction(Correction {
                device: "truck-7".into(),
                region: "us-east".into(),
                before: Some(before),
                ..Default::default()
            }),
            Content::Figures(figures(Some("truck-7"), None)),
            Content::Figures(figures(None, Some("depot"))),
        ];
        contents.map(|content| Record {
            content,
            ..entry.clone().into()
        })
    }

    #[test]
    fn corrections_and_figures_pass_if_they_are_named_or_keep_tables_right() {
        // `c`: the correction passes; `d`, `f`: the figures of the device, of the fence.
        for (events, condition, named, for_tables) in [
            ("", "", "", "cdf"),
            ("position alert", "", "", "cdf"),
            ("position", "", "", "df"),
            ("geofenceExit", "", "", "df"),
            ("", "topic can/#", "", ""),
            ("position corrections", "", "c", "cdf"),
            ("correction geofenceEnter", "", "c", "cdf"),
            ("correction geofenceExit", "", "", "df"),
            ("correction geofenceExit alert", "", "c", "cdf"),
            ("figures", "", "df", "df"),
            ("correction figures", "region us-west", "", ""),
            ("correction figures", "device *", "cd", "cd"),
            ("correction figures", "device bus-*", "", ""),
            ("correction figures", "fence depot", "cf", "cdf"),
            ("correction figures", "fence other", "", "df"),
        ] {
            let mut filter = Filter {
                events: events.split_whitespace().map(str::to_owned).collect(),
                ..Default::default()
            };
            match condition.split_once(' ') {
                Some(("region", name)) => filter.regions = list(&[name]),
                Some(("device", name)) => filter.devices = list(&[name]),
                Some(("fence", name)) => filter.fences = list(&[name]),
                Some((_, topic)) => filter.topics = vec![TopicSelector::parse(topic).unwrap()],
                None => {}
            }
            let passed = |tables: bool| -> String {
                let passes = |of: &Record| {
                    filter.passes_record(of) || tables && filter.passes_for_tables(of)
                };
                let all = "cdf".chars().zip(correction_and_figures());
                all.filter_map(|(name, record)| passes(&record).then_some(name))
                    .collect()
            };
            assert_eq!(
                [passed(false), passed(true)],
                [named, for_tables],
                "{filter:?}"
            );
        }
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
