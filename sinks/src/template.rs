//! Templates for topic names.
//!
//! In `"fleet/{region}/{kind}"`, the names in braces are placeholders for values of the event. Each
//! sink escapes the values by the rules of its protocol, so that a value cannot change the
//! structure of the name.

use crate::sink::{Content, Event, Record};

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
                TemplateSegment::Place(place) => push(&mut name, place.of(record)),
            }
        }
        name
    }
}

impl TemplateField {
    fn of(self, record: &Record) -> &str {
        let event = match &record.content {
            Content::Event(event) => event,
            Content::Message(message) => {
                let value: &str = match self {
                    TemplateField::Shard => &record.shard,
                    TemplateField::Region => &message.region,
                    TemplateField::Device => &message.device,
                    TemplateField::Client => &message.client_id,
                    TemplateField::Kind | TemplateField::Type | TemplateField::Fence => "",
                };
                return if value.is_empty() { NONE } else { value };
            }
        };
        match (self, event) {
            (TemplateField::Shard, _) => &record.shard,
            (TemplateField::Region, Event::Position(position)) => &position.region,
            (TemplateField::Region, Event::Alert(alert)) => &alert.region,
            (TemplateField::Device, Event::Position(position)) => &position.device,
            (TemplateField::Device, Event::Alert(alert)) => &alert.device,
            (TemplateField::Kind | TemplateField::Type, Event::Position(_)) => "position",
            (TemplateField::Kind, Event::Alert(_)) => "alert",
            (TemplateField::Type, Event::Alert(alert)) => &alert.r#type,
            (TemplateField::Fence, Event::Position(_)) | (TemplateField::Client, _) => NONE,
            (TemplateField::Fence, Event::Alert(alert)) => {
                let fence = alert.fence.as_ref();
                fence.map_or(NONE, |fence| &fence.id)
            }
        }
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
