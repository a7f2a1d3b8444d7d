//! Cursors of the Kafka sink: records of a compacted topic, with key `{sink}/{shard}` and value
//! `{"next_offset":…}`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message as _};
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};

use super::KafkaOptions;
use super::client::{Quiet, consumer, lacks_right, sink_error};
use super::options::codecs;
use crate::sink::{Cursors, SinkError};

#[derive(Debug, Serialize, Deserialize)]
struct KafkaCursor {
    next_offset: u64,
}

pub(super) fn key(sink: &str, shard: &str) -> String {
    format!("{sink}/{shard}")
}

pub(super) fn value(next_offset: u64) -> String {
    format!("{{\"next_offset\":{next_offset}}}")
}

/// Reads all cursors of this sink. Blocks for at most the timeout in `options`.
///
/// An open transaction of any sink hides the records committed after its first record. The function
/// therefore waits until no transaction is open.
pub(super) fn read(options: &KafkaOptions) -> Result<Cursors, SinkError> {
    let deadline = Instant::now() + options.timeout;
    let topic = options.cursors_topic();
    let all = consumer(options, "read_uncommitted")?;
    let committed = consumer(options, "read_committed")?;
    let metadata = all
        .fetch_metadata(Some(&topic), left(deadline))
        .map_err(failed)?;
    let described = metadata.topics().first();
    let error = described.and_then(|topic| topic.error().map(RDKafkaErrorCode::from));
    if error == Some(RDKafkaErrorCode::TopicAuthorizationFailed) {
        return Err(unreadable(&topic));
    }
    let partitions = described.map_or(0, |topic| topic.partitions().len());
    if partitions == 0 {
        // The topic was just created, and this broker does not know it yet.
        return Err(SinkError::Retry(format!(
            "the topic {topic} does not exist yet"
        )));
    }
    let mut assignment = TopicPartitionList::new();
    // The end offset of each partition that is not read completely yet.
    let mut unread = BTreeMap::new();
    for partition in 0..i32::try_from(partitions).unwrap_or(i32::MAX) {
        let (_, end) = all
            .fetch_watermarks(&topic, partition, left(deadline))
            .map_err(failed)?;
        loop {
            let (_, stable) = committed
                .fetch_watermarks(&topic, partition, left(deadline))
                .map_err(failed)?;
            if stable >= end {
                break;
            }
            if left(deadline).is_zero() {
                return Err(SinkError::Retry(format!(
                    "the cursors cannot be read before an open transaction in {topic} ends or times out; if it stays open for \
                     minutes, end it with kafka-transactions.sh (find-hanging, abort)"
                )));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        assignment
            .add_partition_offset(&topic, partition, Offset::Beginning)
            .map_err(failed)?;
        unread.insert(partition, end);
    }
    committed.assign(&assignment).map_err(failed)?;
    read_records(options, &committed, unread, deadline)
}

/// Reads the cursors of the assigned partitions, up to the end offsets in `unread`.
fn read_records(
    options: &KafkaOptions,
    committed: &BaseConsumer<Quiet>,
    mut unread: BTreeMap<i32, i64>,
    deadline: Instant,
) -> Result<Cursors, SinkError> {
    let mut cursors = Cursors::new();
    while !unread.is_empty() {
        match committed.poll(left(deadline).max(Duration::from_millis(1))) {
            Some(Ok(message)) => {
                note(&mut cursors, &message, &options.sink)?;
                // Stop at the end offset from above: with constant writes by other sinks, the end
                // of the partition is never reached.
                unread.retain(|partition, end| {
                    *partition != message.partition() || message.offset() + 1 < *end
                });
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                unread.remove(&partition);
            }
            // librdkafka looks for the coordinator of the consumer's group, which this reader does
            // not need. Without a right to the group, the records arrive all the same.
            Some(Err(error))
                if error.rdkafka_error_code()
                    == Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
            Some(Err(error)) => {
                let topic = options.cursors_topic();
                return Err(match error.rdkafka_error_code() {
                    Some(RDKafkaErrorCode::TopicAuthorizationFailed) => unreadable(&topic),
                    Some(RDKafkaErrorCode::NotImplemented) => SinkError::Blocked(format!(
                        "the brokers compress the topic {topic} with a codec that this build cannot read: set compression.type \
                         of the topic to producer, or to one of {}",
                        codecs().join(", ")
                    )),
                    _ => failed(error),
                });
            }
            None if left(deadline).is_zero() => {
                return Err(SinkError::Retry(
                    "could not read the cursors in time".into(),
                ));
            }
            None => {}
        }
    }
    Ok(cursors)
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn unreadable(topic: &str) -> SinkError {
    lacks_right("Read", &format!("the topic {topic}"))
}

fn failed(error: KafkaError) -> SinkError {
    sink_error("could not read the cursors", &error)
}

/// Keeps the highest offset of each shard, because a fenced producer may have written a lower one
/// later.
fn note(cursors: &mut Cursors, message: &BorrowedMessage<'_>, sink: &str) -> Result<(), SinkError> {
    let key = message.key().and_then(|key| std::str::from_utf8(key).ok());
    let ours = key.and_then(|key| key.strip_prefix(sink)?.strip_prefix('/'));
    let (Some(shard), Some(value)) = (ours, message.payload()) else {
        return Ok(());
    };
    let cursor: KafkaCursor = serde_json::from_slice(value).map_err(|error| {
        SinkError::Blocked(format!("the cursor of {shard} is invalid: {error}"))
    })?;
    let furthest = cursors.entry(shard.to_owned()).or_default();
    *furthest = cursor.next_offset.max(*furthest);
    Ok(())
}
