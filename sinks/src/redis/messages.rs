//! Selects the last message of each topic, and encodes it for the script. Pure code.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use meridian_events::tables::MESSAGE_HASH;
use meridian_proto::sink::v1::Message;

use super::command::Script;
use super::options::expiry;
use crate::sink::{Content, Record};

/// Writes one message. Its only key is that of the topic.
pub(super) static SCRIPT: LazyLock<Script> =
    LazyLock::new(|| Script::new(include_str!("message.lua")));

/// Returns the last message of each topic in the batch. If a topic has moved to another shard,
/// there is one of each shard, and the script compares their times.
pub(super) fn newest(batch: &[Record]) -> Vec<&Message> {
    let mut newest: HashMap<(&str, &str), &Message> = HashMap::new();
    for record in batch {
        if let Content::Message(message) = &record.content {
            // The records of a shard are in the order of its log.
            newest.insert((&message.topic, &message.shard), message);
        }
    }
    newest.into_values().collect()
}

/// Returns the arguments of `message.lua`.
pub(super) fn arguments(message: &Message, ttl: Option<Duration>, now_ms: i64) -> Vec<Vec<u8>> {
    let head = [
        message.shard.clone(),
        message.offset.to_string(),
        message.received_ts_ms.to_string(),
        expiry(message.received_ts_ms, ttl),
        now_ms.to_string(),
    ];
    let mut arguments: Vec<Vec<u8>> = head.map(String::into_bytes).into();
    for (column, value) in MESSAGE_HASH.fields(message) {
        arguments.extend([column.name.into(), value.into_owned()]);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_of_each_topic_is_written() {
        let record = |topic: &str, shard: &str, offset| Record {
            shard: shard.into(),
            offset,
            at_ms: 0,
            content: Content::Message(Message {
                topic: topic.into(),
                shard: shard.into(),
                offset,
                ..Message::default()
            }),
        };
        let batch = [
            record("a", "s", 0),
            record("b", "s", 1),
            record("a", "s", 2),
            record("a", "t", 0),
        ];
        let mut newest: Vec<(&str, &str, u64)> = newest(&batch)
            .into_iter()
            .map(|message| (&*message.topic, &*message.shard, message.offset))
            .collect();
        newest.sort_unstable();
        assert_eq!(newest, [("a", "s", 2), ("a", "t", 0), ("b", "s", 1)]);
    }

    #[test]
    fn the_payload_is_unaltered_and_unset_properties_have_no_field() {
        let message = Message {
            payload: vec![0, 0xff].into(),
            received_ts_ms: 1000,
            ..Message::default()
        };
        let arguments = arguments(&message, Some(Duration::from_secs(1)), 5);
        assert_eq!(arguments[3..5], [b"2000".to_vec(), b"5".to_vec()]);
        assert_eq!(arguments[5..7], [b"payload".to_vec(), vec![0, 0xff]]);
        let names: Vec<_> = arguments.into_iter().skip(5).step_by(2).collect();
        let required = b"payload qos retain offset received_ts event_id topic shard";
        assert_eq!(names.join(&b' '), required);
    }
}
