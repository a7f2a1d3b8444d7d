//! Topic names made from a template.

use std::fmt::Write as _;

use crate::sink::Record;
use crate::template::Template;

/// Longest topic name that Kafka accepts.
const NAME_BYTES_MAX: usize = 249;

/// The template of the topic name after the prefix, with placeholders for values of the event.
///
/// Topics are expensive, and devices choose some of the values. Values are therefore escaped, and
/// the prefix and the text between placeholders come from the configuration. No event can reach a
/// topic whose name does not match the template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Naming(Template);

impl Naming {
    /// Parses a template for events.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Self::checked(text, Template::parse(text)?)
    }

    /// Parses a template for messages.
    ///
    /// # Errors
    /// A message that says why the template is not valid.
    pub(super) fn parse_for_messages(text: &str) -> Result<Self, String> {
        Self::checked(text, Template::parse_for_messages(text)?)
    }

    fn checked(text: &str, template: Template) -> Result<Self, String> {
        let fine = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if text.is_empty() || !template.texts().all(|text| text.chars().all(fine)) {
            return Err("must consist of placeholders, letters, digits, dots, - and _".into());
        }
        Ok(Naming(template))
    }

    /// Returns the topic name for an event; `None` if it is longer than Kafka accepts.
    pub(super) fn of(&self, prefix: &str, record: &Record) -> Option<String> {
        let mut name = prefix.to_owned();
        name.push_str(&self.0.fill(record, push_plain));
        (name.len() <= NAME_BYTES_MAX).then_some(name)
    }
}

/// Appends `value`, and escapes each byte other than a letter, digit or hyphen as an underscore and
/// two hexadecimal digits. Different values give different names, and a dot can only come from the
/// template.
fn push_plain(name: &mut String, value: &str) {
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || byte == b'-' {
            name.push(char::from(byte));
        } else {
            write!(name, "_{byte:02X}").expect("a String takes all");
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::EnrichedPosition;

    use super::*;
    use crate::sink::{Content, Event};

    fn topic(template: &str, device: &str) -> Option<String> {
        let position = EnrichedPosition {
            region: "us-east".into(),
            device: device.into(),
            ..EnrichedPosition::default()
        };
        let record = Record {
            shard: "s".into(),
            offset: 0,
            at_ms: 0,
            content: Content::Event(Event::Position(position)),
        };
        let naming = Naming::parse(template).unwrap();
        naming.of("meridian.", &record)
    }

    #[test]
    fn a_name_is_one_that_kafka_takes_and_keeps_to_its_template() {
        for (device, name) in [
            ("truck-7", "truck-7"),
            ("depot.3_a", "depot_2E3_5Fa"),
            ("../x", "_2E_2E_2Fx"),
            ("a:b{kind}", "a_3Ab_7Bkind_7D"),
            ("é", "_C3_A9"),
            ("", ""),
        ] {
            let expected = format!("meridian.us-east.{name}.positions");
            let found = topic("{region}.{device}.{kind}s", device);
            assert_eq!(found, Some(expected), "{device:?}");
        }
        assert_eq!(topic("{device}", &"x".repeat(300)), None);
    }

    #[test]
    fn an_invalid_template_is_refused_with_the_reason() {
        for template in ["", "a/{device}", "a b", "{devise}", "é{kind}"] {
            assert!(Naming::parse(template).is_err(), "{template:?}");
        }
    }
}
