//! Topic names made from a template and an event.

use std::fmt::Write as _;

use bytes::Bytes;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicError, TopicName};

use crate::sink::Record;
use crate::template::Template;

/// A topic template with placeholders for values of the event. Each value is escaped, so that it
/// stays within its topic level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Topics(Template);

impl Topics {
    /// # Errors
    /// A message that says why the template is not valid.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let template = Template::parse(text)?;
        let wrong = |text: &str| text.contains(['+', '#']) || text.chars().any(char::is_control);
        if template.texts().any(wrong) {
            return Err("must not contain wildcards or control characters".into());
        }
        if text.is_empty() || text.starts_with('$') {
            return Err("must not be empty or begin with $".into());
        }
        Ok(Topics(template))
    }

    /// Returns the topic for an event.
    pub(super) fn of(&self, record: &Record) -> Result<TopicName, TopicError> {
        TopicName::new(Text::new(Bytes::from(self.0.fill(record, push_level)))?)
    }
}

/// Appends `value`, and escapes as a percent sign and hexadecimal digits: level separators,
/// wildcards, characters that are not valid in a topic, and the percent sign itself. Different
/// values therefore give different topics.
fn push_level(topic: &mut String, value: &str) {
    for (at, c) in value.char_indices() {
        let first = at == 0 && topic.is_empty();
        if matches!(c, '/' | '+' | '#' | '%') || (c == '$' && first) || unwelcome(c) {
            let mut bytes = [0; 4];
            for byte in c.encode_utf8(&mut bytes).bytes() {
                write!(topic, "%{byte:02X}").expect("a String takes all");
            }
        } else {
            topic.push(c);
        }
    }
}

/// Whether a receiver may close the connection for this character: control characters and
/// non-characters (5.0 §1.5.4).
fn unwelcome(c: char) -> bool {
    let number = u32::from(c);
    c.is_control() || (0xFDD0..=0xFDEF).contains(&number) || number & 0xFFFE == 0xFFFE
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::EnrichedPosition;

    use super::*;
    use crate::sink::{Content, Event};

    fn position(region: &str, device: &str) -> Record {
        let position = EnrichedPosition {
            region: region.into(),
            device: device.into(),
            ..Default::default()
        };
        Record {
            shard: "s".into(),
            offset: 0,
            at_ms: 0,
            content: Content::Event(Event::Position(position)),
        }
    }

    fn topic(template: &str, record: &Record) -> String {
        let topic = Topics::parse(template).unwrap().of(record).unwrap();
        topic.as_str().to_owned()
    }

    #[test]
    fn a_device_name_cannot_leave_its_topic_level() {
        for (device, level) in [
            ("a/b", "a%2Fb"),
            ("../admin", "..%2Fadmin"),
            ("+", "%2B"),
            ("#", "%23"),
            ("a%2Fb", "a%252Fb"),
            ("a\0b\n", "a%00b%0A"),
            ("\u{FDD0}\u{FFFF}", "%EF%B7%90%EF%BF%BF"),
            ("{region}", "{region}"),
            ("$SYS", "$SYS"),
            ("été", "été"),
            ("", ""),
        ] {
            let record = position("r", device);
            assert_eq!(
                topic("f/{device}/x", &record),
                format!("f/{level}/x"),
                "{device:?}"
            );
        }
        assert_eq!(topic("{device}", &position("r", "$SYS")), "%24SYS");
    }

    #[test]
    fn an_invalid_template_is_refused_with_the_reason() {
        for (template, expected) in [
            ("", "must not be empty"),
            ("$SYS/{device}", "begin with $"),
            ("fleet/+/{device}", "wildcard"),
            ("fleet/#", "wildcard"),
            ("fleet/{devise}", "{device}"),
            ("a\0b", "control"),
        ] {
            let error = Topics::parse(template).unwrap_err();
            assert!(error.contains(expected), "{template:?}: {error}");
        }
    }
}
