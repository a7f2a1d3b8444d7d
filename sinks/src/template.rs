//! Templates for topic names.
//!
//! In `"fleet/{region}/{kind}"`, the names in braces are placeholders for values of the event. Each
//! sink escapes the values by the rules of its protocol, so that a value cannot change the
//! structure of the name.

use crate::sink::{Content, Event, Record, corrected_alert};

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Template(Vec<TemplateSegment>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum TemplateSegment {
    Text(String),
    Place(TemplateField),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TemplateField {
    Region,
    Device,
    Shard,
    Kind,
    Type,
    Fence,
    Client,
}

/// The placeholders for events.
const PLACES: [(&str, TemplateField); 6] = [
    ("region", TemplateField::Region),
    ("device", TemplateField::Device),
    ("shard", TemplateField::Shard),
    ("kind", TemplateField::Kind),
    ("type", TemplateField::Type),
    ("fence", TemplateField::Fence),
];
/// The placeholders for messages.
const MESSAGE_PLACES: [(&str, TemplateField); 4] = [
    ("region", TemplateField::Region),
    ("device", TemplateField::Device),
    ("shard", TemplateField::Shard),
    ("client", TemplateField::Client),
];

/// The value of a placeholder for which the event or the message has none.
const NONE: &str = "none";

impl Template {
    /// Parses a template for events.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_with(text, &PLACES)
    }

    /// Parses a template for messages.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub(crate) fn parse_for_messages(text: &str) -> Result<Self, String> {
        Self::parse_with(text, &MESSAGE_PLACES)
    }

    fn parse_with(text: &str, places: &[(&str, TemplateField)]) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find(['{', '}']) {
            let (before, behind) = rest.split_at(at);
            let inner = behind.strip_prefix('{').and_then(|b| b.split_once('}'));
            let (name, behind) = inner.ok_or("a brace has no counterpart")?;
            if !before.is_empty() {
                parts.push(TemplateSegment::Text(before.to_owned()));
            }
            let place = places.iter().find(|(known, _)| *known == name);
            let (_, place) = place.ok_or_else(|| {
                let known = places.iter().map(|(known, _)| format!("{{{known}}}"));
                let known: Vec<String> = known.collect();
                format!(
                    "unknown placeholder `{{{name}}}`; the placeholders are {}",
                    known.join(", ")
                )
            })?;
            parts.push(TemplateSegment::Place(*place));
            rest = behind;
        }
        if !rest.is_empty() {
            parts.push(TemplateSegment::Text(rest.to_owned()));
        }
        Ok(Template(parts))
    }

    /// Returns the fixed texts between the placeholders.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            TemplateSegment::Text(text) => Some(&**text),
            TemplateSegment::Place(_) => None,
        })
    }

    /// Returns the name for an event or a message. `push` appends one of its values, escaped.
    pub(crate) fn fill(&self, record: &Record, push: impl Fn(&mut String, &str)) -> String {
        let mut name = String::with_capacity(64);
        for part in &self.0 {
            match part {
                TemplateSegment::Text(text) => name.push_str(text),
                TemplateSegment::Place(place) => match (place, place.of(record), &record.content) {
                    // The figures of a fence, as in the topics of the broker. Only MQTT fills a
                    // template with figures.
                    (TemplateField::Device, None, Content::Figures(figures)) => {
                        push(&mut name, "$fence");
                        name.push('/');
                        push(&mut name, figures.fence_id.as_deref().unwrap_or(NONE));
                    }
                    (_, value, _) => push(&mut name, value.unwrap_or(NONE)),
                },
            }
        }
        name
    }
}

impl TemplateField {
    /// Returns the value of this placeholder, if the record has one.
    fn of(self, record: &Record) -> Option<&str> {
        let content = &record.content;
        let alert = match content {
            Content::Event(Event::Alert(alert)) => Some(alert),
            Content::Correction(correction) => corrected_alert(correction),
            _ => None,
        };
        let (kind, region, device) = match content {
            Content::Event(Event::Position(of)) => ("position", &of.region, Some(&of.device)),
            Content::Event(Event::Alert(of)) => ("alert", &of.region, Some(&of.device)),
            Content::Correction(of) => ("correction", &of.region, Some(&of.device)),
            Content::Figures(of) => ("figures", &of.region, of.device.as_ref()),
            Content::Message(of) => ("", &of.region, Some(&of.device)),
        };
        let value: Option<&str> = match (self, content) {
            (TemplateField::Shard, _) => Some(&record.shard),
            (TemplateField::Region, _) => Some(region),
            (TemplateField::Device, _) => device.map(String::as_str),
            (TemplateField::Kind, _) => Some(kind),
            (TemplateField::Type, _) => Some(alert.map_or(kind, |alert| &alert.r#type)),
            (TemplateField::Fence, Content::Figures(figures)) => figures.fence_id.as_deref(),
            (TemplateField::Fence, _) => Some(&alert?.fence.as_ref()?.id),
            (TemplateField::Client, Content::Message(message)) => Some(&message.client_id),
            (TemplateField::Client, _) => None,
        };
        // A message has an empty text for a value that is unknown.
        value.filter(|value| !value.is_empty() || !matches!(content, Content::Message(_)))
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::{Alert, EnrichedPosition, FenceRef};

    use super::*;

    #[test]
    fn a_template_is_filled_in_with_fields_of_the_event() {
        let template = "fleet/{region}/{device}/{kind}/{type}-{shard}/{fence}";
        let template = Template::parse(template).unwrap();
        let of = |event| {
            let record = Record {
                shard: "s".into(),
                offset: 0,
                at_ms: 0,
                content: Content::Event(event),
            };
            template.fill(&record, |name, value| name.push_str(value))
        };
        let position = Event::Position(EnrichedPosition {
            region: "us-east".into(),
            device: "truck-7".into(),
            ..EnrichedPosition::default()
        });
        assert_eq!(
            of(position),
            "fleet/us-east/truck-7/position/position-s/none"
        );
        let alert = |fence: Option<FenceRef>| {
            Event::Alert(Alert {
                r#type: "alarm".into(),
                region: "r".into(),
                device: "d".into(),
                fence,
                ..Alert::default()
            })
        };
        assert_eq!(of(alert(None)), "fleet/r/d/alert/alarm-s/none");
        let fence = FenceRef {
            id: "depot-3".into(),
            ..FenceRef::default()
        };
        assert_eq!(of(alert(Some(fence))), "fleet/r/d/alert/alarm-s/depot-3");
    }

    #[test]
    fn an_invalid_template_is_refused_with_the_reason() {
        for (template, expected) in [
            ("fleet/{devise}", "{device}"),
            ("fleet/{device", "counterpart"),
            ("fleet/device}", "counterpart"),
        ] {
            let error = Template::parse(template).unwrap_err();
            assert!(error.contains(expected), "{template:?}: {error}");
        }
    }
}
