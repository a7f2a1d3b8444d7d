//! Reads topics back with librdkafka, which starts much faster than Kafka's own consumer.

use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::server::{Consumed, Kafka};

/// Time limit for open transactions to end, and for all records to arrive.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for the answer to one request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns all committed records of the topics, sorted by partition, and in order within each. No
/// producer may be writing to them.
pub(super) fn read(kafka: &Kafka, topics: &[String]) -> Vec<Consumed> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let all = consumer(kafka, "read_uncommitted");
    let committed = consumer(kafka, "read_committed");
    let mut partitions = TopicPartitionList::new();
    for topic in topics {
        let metadata = all.fetch_metadata(Some(topic), ANSWER_TIMEOUT).unwrap();
        for partition in metadata.topics()[0].partitions() {
            let id = partition.id();
            let end = |of: &BaseConsumer| of.fetch_watermarks(topic, id, ANSWER_TIMEOUT).unwrap().1;
            let last = end(&all);
            // The brokers mark a transaction as committed a moment after the producer's request.
            while end(&committed) < last {
                assert!(Instant::now() < deadline, "{topic} has an open transaction");
                std::thread::sleep(Duration::from_millis(50));
            }
            let added = partitions.add_partition_offset(topic, id, Offset::Beginning);
            added.unwrap();
        }
    }
    committed.assign(&partitions).unwrap();
    let mut unread = partitions.count();
    let mut records = Vec::new();
    while unread > 0 {
        match committed.poll(deadline.saturating_duration_since(Instant::now())) {
            Some(Ok(message)) => records.push(consumed(&message)),
            Some(Err(KafkaError::PartitionEOF(_))) => unread -= 1,
            other => {
                let error = other.map(|failed| failed.err());
                assert!(Instant::now() < deadline, "{topics:?}: {error:?}");
            }
        }
    }
    records.sort_by_key(|record| record.partition);
    records
}

/// Returns the names of all topics with this prefix, in order.
pub(super) fn topics(kafka: &Kafka, prefix: &str) -> Vec<String> {
    let client = consumer(kafka, "read_committed");
    let metadata = client.fetch_metadata(None, ANSWER_TIMEOUT).unwrap();
    let names = metadata.topics().iter().map(|topic| topic.name());
    let mut names: Vec<String> = names
        .filter(|name| name.starts_with(prefix))
        .map(str::to_owned)
        .collect();
    names.sort();
    names
}

fn consumer(kafka: &Kafka, isolation_level: &str) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", kafka.servers())
        .set("group.id", "tests")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("isolation.level", isolation_level);
    config.create().unwrap()
}

fn consumed(message: &BorrowedMessage<'_>) -> Consumed {
    let text = |bytes: Option<&[u8]>| {
        let bytes = bytes.unwrap_or_default();
        String::from_utf8_lossy(bytes).into_owned()
    };
    let headers = message.headers().into_iter().flat_map(|all| all.iter());
    let headers = headers.map(|header| format!("{}:{}", header.key, text(header.value)));
    Consumed {
        partition: u32::try_from(message.partition()).unwrap(),
        time: format!("CreateTime:{}", message.timestamp().to_millis().unwrap()),
        headers: headers.collect::<Vec<_>>().join(","),
        key: text(message.key()),
        value: text(message.payload()),
    }
}
