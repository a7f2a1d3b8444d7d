//! The content formats of CoAP, which are numbers, and the content types of MQTT and HTTP.

use bytes::Bytes;
use meridian_mqtt::packet::Publish;
use meridian_mqtt::topic::TopicName;

use crate::connection::in_protobuf;
use crate::http::HttpProblem;

/// Content formats (RFC 7252 §12.3) with their content types.
const FORMATS: [(u32, &str); 10] = [
    (0, "text/plain; charset=utf-8"),
    (40, "application/link-format"),
    (41, "application/xml"),
    (OCTETS, "application/octet-stream"),
    (47, "application/exi"),
    (JSON, "application/json"),
    (60, "application/cbor"),
    (110, "application/senml+json"),
    (112, "application/senml+cbor"),
    (11542, "application/vnd.oma.lwm2m+tlv"),
];
const JSON: u32 = 50;
/// Any bytes. Protobuf has no format of its own.
const OCTETS: u32 = 42;

/// The content type of a payload in this format. With `is_fixes`, the payload has positions, in
/// JSON or protobuf.
pub(super) fn content_type(
    format: Option<u32>,
    is_fixes: bool,
) -> Result<Option<&'static str>, HttpProblem> {
    match format {
        None => Ok(None),
        Some(OCTETS) if is_fixes => Ok(Some("application/x-protobuf")),
        Some(JSON) if is_fixes => Ok(Some("application/json")),
        Some(_) if is_fixes => Err(HttpProblem::unsupported(
            "Content-Format",
            "fixes must have the content format 50 (JSON) or 42 (protobuf)",
        )),
        Some(format) => {
            let known = FORMATS.iter().find(|(number, _)| *number == format);
            let known = known.map(|(_, content_type)| Some(*content_type));
            known.ok_or_else(|| {
                let detail = format!("the content format {format} is not known: send none, or 42");
                HttpProblem::unsupported("Content-Format", detail)
            })
        }
    }
}

/// Whether the messages on `topic` can have the format that a client accepts. Those of the broker
/// are JSON or protobuf.
pub(super) fn can_have(topic: &TopicName, accept: u32) -> bool {
    topic.levels().next() != Some("geo") || [JSON, OCTETS].contains(&accept)
}

/// The payload of a message with its format, for a client that may `accept` only one; `None` if the
/// message has another. A message that names no format counts as the accepted one.
pub(super) fn payload_for(message: &Publish, accept: Option<u32>) -> Option<(Bytes, Option<u32>)> {
    if accept == Some(OCTETS)
        && let Some(converted) = in_protobuf(message)
    {
        return Some((converted.payload, accept));
    }
    let properties = message.properties.0.as_deref();
    let named = properties.and_then(|properties| properties.content_type.as_ref());
    let format = named.and_then(|name| content_format(name.as_str()));
    let fits = accept.is_none() || format.is_none() || format == accept;
    fits.then(|| (message.payload.clone(), accept.or(format)))
}

/// The format of a payload with this content type, if it has one.
fn content_format(content_type: &str) -> Option<u32> {
    let essence = |content_type: &str| {
        let essence = content_type.split(';').next().unwrap_or_default();
        essence.trim().to_ascii_lowercase()
    };
    let asked = essence(content_type);
    if ["application/x-protobuf", "application/protobuf"].contains(&&*asked) {
        return Some(OCTETS);
    }
    let mut formats = FORMATS.iter();
    let known = formats.find(|(_, content_type)| essence(content_type) == asked);
    known.map(|(format, _)| *format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixes_are_json_or_protobuf_and_other_messages_keep_their_format() {
        for (format, of_fixes, of_others) in [
            (None, Some(None), Some(None)),
            (
                Some(50),
                Some(Some("application/json")),
                Some(Some("application/json")),
            ),
            (
                Some(42),
                Some(Some("application/x-protobuf")),
                Some(Some("application/octet-stream")),
            ),
            (Some(60), None, Some(Some("application/cbor"))),
            (Some(9999), None, None),
        ] {
            assert_eq!(content_type(format, true).ok(), of_fixes, "{format:?}");
            assert_eq!(content_type(format, false).ok(), of_others, "{format:?}");
        }
        for (format, content_type) in FORMATS {
            assert_eq!(content_format(content_type), Some(format));
        }
        assert_eq!(content_format("application/x-protobuf"), Some(42));
        assert_eq!(content_format("image/x-unknown"), None);
    }
}
