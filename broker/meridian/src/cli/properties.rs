//! `-D publish content-type application/x-protobuf`: MQTT 5.0 properties, with mosquitto_pub's
//! syntax.

use bytes::Bytes;
use meridian_mqtt::packet::{MessageProperties, PublishProperties};
use meridian_mqtt::text::Text;

use super::client::topic_name;

/// The properties that may follow `-D publish`.
const KNOWN: &str = "content-type, correlation-data, message-expiry-interval, payload-format-indicator, response-topic and user-property";

/// Parses the words of all `-D` options in order: a command, a property, and its value; a user
/// property has a name and a value.
pub(super) fn of_publish(arguments: &[String]) -> Result<PublishProperties, String> {
    let mut properties = MessageProperties::default();
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(command) = arguments.next() {
        if !command.eq_ignore_ascii_case("publish") {
            return Err(format!(
                "-D {command}: only publish has properties that can be set"
            ));
        }
        let name = arguments.next().unwrap_or_default();
        let mut value = || {
            arguments
                .next()
                .ok_or_else(|| format!("-D publish {name}: the value is missing"))
        };
        match name {
            "content-type" => properties.content_type = Some(text(value()?)?),
            "response-topic" => properties.response_topic = Some(topic_name(value()?)?),
            "correlation-data" => {
                properties.correlation_data = Some(Bytes::from(value()?.to_owned()));
            }
            "user-property" => properties.user.push((text(value()?)?, text(value()?)?)),
            "message-expiry-interval" => {
                let seconds = value()?;
                let wrong = |_| format!("-D publish {name}: {seconds} is not a number of seconds");
                properties.message_expiry_s = Some(seconds.parse().map_err(wrong)?);
            }
            "payload-format-indicator" => {
                properties.payload_is_utf8 = Some(match value()? {
                    "0" => false,
                    "1" => true,
                    other => return Err(format!("-D publish {name}: must be 0 or 1, not {other}")),
                });
            }
            other => {
                return Err(format!(
                    "-D publish {other}: unknown property; the properties are {KNOWN}"
                ));
            }
        }
    }
    Ok(PublishProperties(
        (properties != MessageProperties::default()).then(|| Box::new(properties)),
    ))
}

fn text(value: &str) -> Result<Text, String> {
    Text::try_from(value).map_err(|error| format!("{value}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &str) -> Result<PublishProperties, String> {
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        of_publish(&arguments)
    }

    #[test]
    fn properties_follow_each_other() {
        let read = read(
            "publish content-type a/b PUBLISH user-property n v publish message-expiry-interval 7",
        );
        let properties = *read.unwrap().0.unwrap();
        assert_eq!(properties.content_type.as_deref(), Some("a/b"));
        assert_eq!(properties.user.len(), 1);
        assert_eq!(properties.message_expiry_s, Some(7));
        assert_eq!(self::read(""), Ok(PublishProperties::default()));
    }

    #[test]
    fn a_mistake_says_what_is_there() {
        for (arguments, expected) in [
            ("publish content-typ x", "the properties are content-type,"),
            ("connect user-property n v", "only publish has properties"),
            ("publish user-property n", "the value is missing"),
            (
                "publish message-expiry-interval soon",
                "not a number of seconds",
            ),
        ] {
            let error = read(arguments).unwrap_err();
            assert!(error.contains(expected), "{arguments}: {error}");
        }
    }
}
