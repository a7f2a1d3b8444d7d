//! Sends records, and waits until all replicas have acknowledged them.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Message as _, ToBytes};
use rdkafka::producer::future_producer::OwnedDeliveryResult;
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _};

use super::client::{Quiet, lacks_right, sink_error};
use super::encode::KafkaRecord;
use crate::sink::SinkError;

/// Pause before a retry while librdkafka's queue is full.
const QUEUE_RETRY_DELAY: Duration = Duration::from_millis(5);

pub(super) type KafkaProducer = Arc<FutureProducer<Quiet>>;

/// Reasons why records were not acknowledged.
pub(super) enum DeliveryFailures {
    /// Their transaction has failed. librdkafka returns the reason only at the commit.
    TransactionFailed,
    /// Any other reason.
    Error(SinkError),
}

impl From<DeliveryFailures> for SinkError {
    fn from(undelivered: DeliveryFailures) -> Self {
        match undelivered {
            DeliveryFailures::TransactionFailed => {
                SinkError::Retry("the producer has dropped the records".into())
            }
            DeliveryFailures::Error(error) => error,
        }
    }
}

/// Sends events. [`confirmed`] waits for their acknowledgements.
pub(super) async fn send_events<'a>(
    producer: &KafkaProducer,
    records: impl Iterator<Item = &'a KafkaRecord<'a>>,
) -> Result<Vec<DeliveryFuture>, DeliveryFailures> {
    let mut deliveries = Vec::new();
    for record in records {
        let out = FutureRecord::to(&record.topic)
            .key(record.key)
            .payload(&*record.value)
            .timestamp(record.ts_ms)
            .headers(record.headers());
        deliveries.push(send(producer, out).await?);
    }
    Ok(deliveries)
}

/// Sends records with keys and texts to one topic. [`confirmed`] waits for their acknowledgements.
pub(super) async fn send_texts(
    producer: &KafkaProducer,
    topic: &str,
    records: &[(String, String)],
) -> Result<Vec<DeliveryFuture>, DeliveryFailures> {
    let mut deliveries = Vec::with_capacity(records.len());
    for (key, value) in records {
        let out = FutureRecord::to(topic).key(key).payload(value);
        deliveries.push(send(producer, out).await?);
    }
    Ok(deliveries)
}

/// Commits the transaction, or returns the reason why it has failed.
pub(super) async fn commit(
    producer: &KafkaProducer,
    timeout: Duration,
    transaction: &str,
) -> Result<(), SinkError> {
    let producer = Arc::clone(producer);
    let committed = tokio::task::spawn_blocking(move || producer.commit_transaction(timeout));
    let committed = committed
        .await
        .map_err(|error| SinkError::Retry(error.to_string()))?;
    committed.map_err(|error| match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
            lacks_right("Write", "each topic with the prefix of this sink")
        }
        _ => sink_error(transaction, &error),
    })
}

/// Sends one record, and waits while librdkafka's queue is full.
async fn send<K, V>(
    producer: &KafkaProducer,
    mut record: FutureRecord<'_, K, V>,
) -> Result<DeliveryFuture, DeliveryFailures>
where
    K: ToBytes + ?Sized + Sync,
    V: ToBytes + ?Sized + Sync,
{
    loop {
        match producer.send_result(record) {
            Ok(delivery) => return Ok(delivery),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                record = back;
                tokio::time::sleep(QUEUE_RETRY_DELAY).await;
            }
            // The cluster has refused an earlier record of the transaction.
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::State), _)) => {
                return Err(DeliveryFailures::TransactionFailed);
            }
            Err((error, _)) => {
                let error = sink_error("could not send a record", &error);
                return Err(DeliveryFailures::Error(error));
            }
        }
    }
}

/// Waits until all replicas have acknowledged the records.
pub(super) async fn confirmed(deliveries: Vec<DeliveryFuture>) -> Result<(), DeliveryFailures> {
    for delivery in deliveries {
        let answer = answer(delivery).await?;
        answer.map_err(|(error, record)| undelivered(&error, record.topic()))?;
    }
    Ok(())
}

/// Checks the right to write to a topic. `probe` is the producer of the function with that name.
pub(super) async fn may_write(probe: &KafkaProducer, topic: &str) -> Result<(), DeliveryFailures> {
    let record = ("meridian sink test".to_owned(), String::new());
    for delivery in send_texts(probe, topic, &[record]).await? {
        match answer(delivery).await? {
            Err((error, _))
                if error.rdkafka_error_code() != Some(RDKafkaErrorCode::InvalidRequiredAcks) =>
            {
                return Err(undelivered(&error, topic));
            }
            _ => {}
        }
    }
    Ok(())
}

async fn answer(delivery: DeliveryFuture) -> Result<OwnedDeliveryResult, DeliveryFailures> {
    let stopped = || SinkError::Retry("the producer has stopped".into());
    delivery
        .await
        .map_err(|_| DeliveryFailures::Error(stopped()))
}

fn undelivered(error: &KafkaError, topic: &str) -> DeliveryFailures {
    match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::PurgeQueue) => DeliveryFailures::TransactionFailed,
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
            DeliveryFailures::Error(lacks_right("Write", &format!("the topic {topic}")))
        }
        _ => DeliveryFailures::Error(sink_error("a record was not acknowledged", error)),
    }
}
