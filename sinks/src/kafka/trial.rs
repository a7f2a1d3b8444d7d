//! The test of the sink by an operator: checks the rights to write. Stores no record.

use super::KafkaOptions;
use super::client::{end, probe};
use super::delivery::{KafkaProducer, may_write};
use crate::sink::SinkError;

/// Fails if this user may not write to one of the topics.
pub(super) async fn check_writes(
    options: &KafkaOptions,
    topics: &[String],
) -> Result<(), SinkError> {
    let probe = Probe(Some(probe(options)?));
    if let Some(producer) = &probe.0 {
        for topic in topics {
            may_write(producer, topic).await?;
        }
    }
    Ok(())
}

/// A producer of [`probe`], until it is dropped.
struct Probe(Option<KafkaProducer>);

impl Drop for Probe {
    fn drop(&mut self) {
        end(self.0.take());
    }
}
