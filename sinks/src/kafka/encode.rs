//! Encodes events and messages as Kafka records.

use std::borrow::Cow;

use meridian_events::columns::ColumnType;
use meridian_events::tables::MESSAGE_HEADERS;
use meridian_proto::sink::v1::Message;
use prost::Message as _;
use rdkafka::message::{Header, OwnedHeaders};

use super::ValueFormat;
use crate::json::{self, ALERT_SCHEMA, CORRECTION_SCHEMA, FIGURES_SCHEMA, POSITION_SCHEMA};
use crate::sink::{Content, Event, Record};

/// Upper bound for the frame of a record, without key, value and headers, in bytes.
const FRAME_BYTES: usize = 256;
/// Precedes the names of user properties in headers. A client can therefore not replace a header of
/// the sink.
const USER: &str = "user.";

/// Size of the JSON of most events, in bytes.
const JSON_BYTES: usize = 512;

/// Name and value of a header.
type Pair<'a> = (Cow<'a, str>, Cow<'a, [u8]>);

/// One encoded record.
pub(super) struct KafkaRecord<'a> {
    pub(super) topic: String,
    pub(super) shard: &'a str,
    /// The device name. All records of a device go to one partition, which keeps their order. The
    /// client takes its place if the device of a message is unknown, and the fence in its figures.
    pub(super) key: &'a str,
    pub(super) value: Cow<'a, [u8]>,
    /// Time of the fix, or else the time at which the log accepted the record, epoch milliseconds.
    pub(super) ts_ms: i64,
    headers: Vec<Pair<'a>>,
}

impl<'a> KafkaRecord<'a> {
    pub(super) fn new(record: &'a Record, topic: String, format: ValueFormat) -> Self {
        let (event_id, key, region, ts_ms, schema) = match &record.content {
            Content::Event(Event::Position(of)) => {
                let ts_ms = of.position.as_ref().map_or(0, |fix| fix.ts_ms);
                (
                    &of.event_id,
                    &*of.device,
                    &of.region,
                    ts_ms,
                    POSITION_SCHEMA,
                )
            }
            Content::Event(Event::Alert(of)) => (
                &of.event_id,
                &*of.device,
                &of.region,
                of.ts_ms,
                ALERT_SCHEMA,
            ),
            // Both tell of the past. With that time, Kafka would delete the record too early.
            Content::Correction(of) => (
                &of.event_id,
                &*of.device,
                &of.region,
                record.at_ms,
                CORRECTION_SCHEMA,
            ),
            Content::Figures(of) => {
                let key = of.device.as_deref().or(of.fence_id.as_deref());
                let key = key.unwrap_or_default();
                (&of.event_id, key, &of.region, record.at_ms, FIGURES_SCHEMA)
            }
            Content::Message(message) => return Self::message(record, message, topic),
        };
        let (value, content_type) = match format {
            ValueFormat::Json => {
                let mut value = Vec::with_capacity(JSON_BYTES);
                json::write_content(&mut value, &record.content);
                (value, "application/json")
            }
            ValueFormat::Protobuf => (protobuf(&record.content), "application/x-protobuf"),
        };
        KafkaRecord {
            topic,
            shard: &record.shard,
            key,
            value: Cow::Owned(value),
            ts_ms,
            headers: vec![
                header("event-id", event_id),
                header("region", region),
                header("shard", &record.shard),
                header("offset", record.offset.to_string()),
                header("schema", schema),
                header("content-type", content_type),
            ],
        }
    }

    /// The value is the payload, unaltered. Everything else is in the headers.
    fn message(record: &'a Record, message: &'a Message, topic: String) -> Self {
        let keys = [&message.device, &message.client_id, &message.topic];
        let key = keys.into_iter().find(|key| !key.is_empty());
        let fields = MESSAGE_HEADERS.fields(message);
        let mut headers: Vec<Pair<'a>> = fields
            .filter(|(column, value)| column.kind != ColumnType::Text || !value.is_empty())
            .map(|(column, value)| (column.name.into(), value))
            .collect();
        for property in &message.user_properties {
            let name = format!("{USER}{}", property.name);
            headers.push((Cow::Owned(name), Cow::Borrowed(property.value.as_bytes())));
        }
        KafkaRecord {
            topic,
            shard: &record.shard,
            key: key.map_or("", String::as_str),
            value: Cow::Borrowed(&message.payload),
            ts_ms: message.received_ts_ms,
            headers,
        }
    }

    pub(super) fn headers(&self) -> OwnedHeaders {
        let headers = OwnedHeaders::new_with_capacity(self.headers.len());
        self.headers.iter().fold(headers, |headers, (key, value)| {
            headers.insert(Header {
                key,
                value: Some(&**value),
            })
        })
    }

    /// Upper bound for the size of the record in an uncompressed batch, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let headers: usize = self
            .headers
            .iter()
            .map(|(key, value)| key.len() + value.len() + 8)
            .sum();
        FRAME_BYTES + headers + self.key.len() + self.value.len()
    }
}

fn protobuf(content: &Content) -> Vec<u8> {
    match content {
        Content::Event(Event::Position(position)) => position.encode_to_vec(),
        Content::Event(Event::Alert(alert)) => alert.encode_to_vec(),
        Content::Correction(correction) => correction.encode_to_vec(),
        Content::Figures(figures) => figures.encode_to_vec(),
        Content::Message(message) => message.encode_to_vec(),
    }
}

fn header<'a>(name: &'static str, value: impl Into<Cow<'a, str>>) -> Pair<'a> {
    let value = match value.into() {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    };
    (Cow::Borrowed(name), value)
}
