//! The trace of a publication, derived from parts that are the same on all nodes.

use meridian_shard::log;
use ring::digest;

use crate::router::RoutedMessage;

/// The user property of MQTT 5.0 with the trace of the client (W3C Trace Context §3.2).
const TRACEPARENT: &str = "traceparent";
/// Bytes of the payload that distinguish messages of the same moment.
const PAYLOAD_BYTES: usize = 256;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PublicationTrace {
    pub(super) id: [u8; 16],
    /// The span of the receipt.
    pub(super) root: [u8; 8],
    /// The span of the client, if the client has named one.
    pub(super) parent: Option<[u8; 8]>,
}

/// The parts of a publication that all nodes know.
#[derive(Debug, Clone, Copy)]
pub(super) struct TracedPublication<'a> {
    topic: &'a str,
    /// Empty for messages of the broker itself.
    publisher: &'a str,
    received_ms: i64,
    payload: &'a [u8],
    traceparent: Option<&'a str>,
}

impl<'a> From<&'a RoutedMessage> for TracedPublication<'a> {
    fn from(message: &'a RoutedMessage) -> Self {
        let properties = message.properties.0.as_deref();
        let mut user = properties
            .into_iter()
            .flat_map(|properties| &properties.user);
        let traceparent = user.find(|(name, _)| name.as_str() == TRACEPARENT);
        TracedPublication {
            topic: message.topic.as_str(),
            publisher: message.publisher.as_str(),
            received_ms: message.received_ms,
            payload: &message.payload,
            traceparent: traceparent.map(|(_, value)| value.as_str()),
        }
    }
}

impl<'a> From<&'a log::Message> for TracedPublication<'a> {
    fn from(message: &'a log::Message) -> Self {
        let mut user = message.user.iter();
        let traceparent = user.find(|property| property.name == TRACEPARENT);
        TracedPublication {
            topic: &message.topic,
            publisher: &message.publisher,
            received_ms: message.received_ms,
            payload: &message.payload,
            traceparent: traceparent.map(|property| property.value.as_str()),
        }
    }
}

impl TracedPublication<'_> {
    /// Returns the trace, if the publication is traced: either the client has decided that, or the
    /// id of the trace is within `ratio`.
    pub(super) fn trace(&self, ratio: f64) -> Option<PublicationTrace> {
        let of_client = self.traceparent.and_then(read_traceparent);
        let is_traced = match &of_client {
            Some(client) => client.is_sampled,
            None => !self.publisher.is_empty(),
        };
        if !is_traced {
            return None;
        }
        let digest = self.digest();
        let digest: &[u8] = digest.as_ref();
        let root: [u8; 8] = *digest.last_chunk()?;
        if let Some(client) = of_client {
            return Some(PublicationTrace {
                id: client.trace,
                root,
                parent: Some(client.span),
            });
        }
        let id: [u8; 16] = *digest.first_chunk()?;
        let number = u64::from_be_bytes(*id.last_chunk()?);
        let is_within = (number as f64) <= ratio * u64::MAX as f64;
        is_within.then_some(PublicationTrace {
            id,
            root,
            parent: None,
        })
    }

    fn digest(&self) -> digest::Digest {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(&self.received_ms.to_be_bytes());
        for part in [self.publisher, self.topic] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part.as_bytes());
        }
        let bytes = self.payload.len().min(PAYLOAD_BYTES);
        context.update(&self.payload[..bytes]);
        context.finish()
    }
}

/// The trace that a client has begun.
#[derive(Debug, PartialEq, Eq)]
struct TraceParent {
    trace: [u8; 16],
    span: [u8; 8],
    is_sampled: bool,
}

/// Reads `00-{trace}-{span}-{flags}`. Later versions may have more parts.
fn read_traceparent(text: &str) -> Option<TraceParent> {
    let is_hex = |part: &str| {
        part.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let mut parts = text.split('-');
    let mut next = |length: usize| {
        let part = parts.next()?;
        (part.len() == length && is_hex(part)).then_some(part)
    };
    let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
    let is_whole = version != "00" || parts.next().is_none();
    let trace = u128::from_str_radix(trace, 16).ok()?;
    let span = u64::from_str_radix(span, 16).ok()?;
    let flags = u8::from_str_radix(flags, 16).ok()?;
    let is_valid = is_whole && version != "ff" && trace != 0 && span != 0;
    is_valid.then(|| TraceParent {
        trace: trace.to_be_bytes(),
        span: span.to_be_bytes(),
        is_sampled: flags & 1 == 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publication<'a>(publisher: &'a str, traceparent: Option<&'a str>) -> TracedPublication<'a> {
        TracedPublication {
            topic: "t",
            publisher,
            received_ms: 1_700_000_000_000,
            payload: b"x",
            traceparent,
        }
    }

    #[test]
    fn the_trace_of_the_client_goes_on_if_it_is_sampled() {
        let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let trace = publication("c", Some(parent)).trace(0.0).expect("traced");
        assert_eq!(trace.id[..2], [0x4b, 0xf9]);
        assert_eq!(trace.parent.map(|parent| parent[1]), Some(0xf0));
        let unsampled = parent.replace("-01", "-00");
        assert_eq!(publication("c", Some(&unsampled)).trace(1.0), None);
        for wrong in ["", "00", "x", &parent[..50], &parent.to_uppercase()] {
            assert_eq!(read_traceparent(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_ratio_selects_publications_in_the_same_way_everywhere() {
        let names: Vec<String> = (0..1000).map(|number| format!("c{number}")).collect();
        let traced = |ratio| {
            let traced = names.iter().filter(|name| {
                let trace = publication(name, None).trace(ratio);
                assert_eq!(trace, publication(name, None).trace(ratio));
                trace.is_some()
            });
            traced.count()
        };
        assert_eq!((traced(0.0), traced(1.0)), (0, 1000));
        assert!((50..200).contains(&traced(0.1)), "{}", traced(0.1));
        assert_eq!(publication("", None).trace(1.0), None, "the broker's own");
    }

    /// Otherwise a receiver would not see that spans of several nodes belong together.
    #[test]
    fn a_message_and_its_copy_in_the_log_have_the_same_trace() {
        let message = log::Message {
            topic: "a/b".to_owned(),
            publisher: "truck".to_owned(),
            payload: vec![7; 1000].into(),
            received_ms: 5,
            ..log::Message::default()
        };
        let outgoing = RoutedMessage::from_message(&message).expect("a topic");
        let in_log = TracedPublication::from(&message).trace(1.0);
        assert!(in_log.is_some());
        assert_eq!(TracedPublication::from(&outgoing).trace(1.0), in_log);
    }
}
