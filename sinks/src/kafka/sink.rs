//! The Kafka sink.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{DeliveryFuture, Producer as _};
use tokio::task::JoinSet;

use super::client::{end, lacks_right, producer, prompt_producer, sink_error};
use super::delivery::{
    DeliveryFailures, KafkaProducer, commit, confirmed, send_events, send_texts,
};
use super::encode::KafkaRecord;
use super::refusal::unless_refused;
use super::routes::TopicRoutes;
use super::trial::check_writes;
use super::{KafkaOptions, cursors};
use crate::clock::now_ms;
use crate::dead_letters::DeadLetters;
use crate::sink::{
    Confirmed, Cursors, DestinationScope, Record, Sink, SinkError, moved_cursors, take_open,
};

/// Writes events to Kafka.
pub struct KafkaSink {
    options: KafkaOptions,
    dead_letters: DeadLetters,
    open: Option<OpenKafka>,
    /// The current attempt to open the cluster, with its shards. If the caller gives up, the
    /// attempt continues, and the next call gets its result. New attempts each time would never
    /// finish on a slow cluster, and each would fence off the one before.
    opening: JoinSet<(Vec<String>, Result<OpenKafka, SinkError>)>,
}

/// The producer of all events, without transactions.
const EVENTS: &str = "events";
/// The producer of all cursors, without transactions.
const CURSORS: &str = "cursors";

struct OpenKafka {
    /// Producers by shard. Without transactions, there are only [`EVENTS`] and [`CURSORS`].
    producers: BTreeMap<String, KafkaProducer>,
    /// Largest batch of records that the producers send, bytes.
    batch_bytes_max: usize,
    routes: TopicRoutes,
    /// The cursors as stored in the cluster.
    cursors: Cursors,
}

impl Drop for OpenKafka {
    fn drop(&mut self) {
        end(std::mem::take(&mut self.producers));
    }
}

impl KafkaSink {
    /// Creates a sink for the cluster in `options`. Nothing is opened or written before
    /// [`Sink::open`]. Events that their topic cannot accept go to `dead_letters`.
    #[must_use]
    pub fn new(options: KafkaOptions, dead_letters: DeadLetters) -> Self {
        KafkaSink {
            options,
            dead_letters,
            open: None,
            opening: JoinSet::new(),
        }
    }

    /// Encodes a batch, and separates the events that their topic would reject. One such record
    /// would make the whole batch fail.
    fn encode<'a>(
        &self,
        batch: &'a [Record],
        routes: &TopicRoutes,
    ) -> (Vec<KafkaRecord<'a>>, Vec<(&'a Record, String)>) {
        let (mut good, mut dead) = (Vec::new(), Vec::new());
        let now_ms = now_ms();
        for record in batch {
            let (topic, limits) = routes.of(&self.options, record);
            let earliest_ms = now_ms.saturating_sub(limits.behind_ms_max).max(0);
            let taken_ms = earliest_ms..=now_ms.saturating_add(limits.ahead_ms_max);
            let encoded = KafkaRecord::new(record, topic.to_owned(), self.options.format);
            let bytes = encoded.bytes();
            if bytes > limits.batch_bytes_max {
                let max = limits.batch_bytes_max;
                dead.push((
                    record,
                    format!("the record has {bytes} bytes; the topic allows {max}"),
                ));
            } else if !taken_ms.contains(&encoded.ts_ms) {
                let ts_ms = encoded.ts_ms;
                dead.push((
                    record,
                    format!("the topic does not accept the time of the record, {ts_ms} ms"),
                ));
            } else {
                good.push(encoded);
            }
        }
        (good, dead)
    }
}

impl Sink for KafkaSink {
    const KIND: &'static str = "kafka";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        self.open = None;
        loop {
            if self.opening.is_empty() {
                let (options, shards) = (self.options.clone(), shards.to_vec());
                self.opening.spawn(async move {
                    let opened = unless_refused(&options, open(&options, &shards)).await;
                    (shards, opened)
                });
            }
            let Some(ended) = self.opening.join_next().await else {
                continue;
            };
            let (of, opened) = ended.map_err(|error| SinkError::Retry(error.to_string()))?;
            if of == shards {
                let opened = self.open.insert(opened?);
                return Ok(opened.cursors.clone());
            }
        }
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let mut open = take_open(&mut self.open)?;
        open.routes.provide(&self.options, batch).await?;
        let (mut records, mut dead) = self.encode(batch, &open.routes);
        if !dead.is_empty() {
            // An administrator may have changed the limits since they were read.
            open.routes.refresh(&self.options).await?;
            (records, dead) = self.encode(batch, &open.routes);
        }
        self.dead_letters.check(&dead, records.len())?;
        open.fit_producers(&self.options).await?;
        let moved = moved_cursors(&open.cursors, cursors);
        if self.options.transactional {
            self.dead_letters.append(&dead).await?;
            // A batch of a replay moves no cursor, so its shards come from the events.
            let shards = batch.iter().map(|record| &record.shard);
            let shards: BTreeSet<&String> = shards.chain(moved.keys()).collect();
            for shard in shards {
                let Some(producer) = open.producers.get(shard) else {
                    return Err(SinkError::Retry(format!(
                        "the producer of {shard} is not open"
                    )));
                };
                let of_shard = records.iter().filter(|record| record.shard == *shard);
                let moved = moved.get_key_value(shard);
                let moved = moved.map(|(shard, next)| (shard.clone(), *next));
                let moved = Cursors::from_iter(moved);
                self.transaction(producer, of_shard, shard, &moved).await?;
            }
        } else {
            confirmed(send_events(&open.producers[EVENTS], records.iter()).await?).await?;
            self.dead_letters.append(&dead).await?;
            confirmed(self.send_cursors(&open.producers[CURSORS], &moved).await?).await?;
        }
        self.dead_letters.spend(dead.len(), records.len());
        open.cursors.extend(moved);
        self.open = Some(open);
        Ok(Confirmed {
            dead_letters: dead.len() as u64,
            unsent: 0,
        })
    }

    fn resumed(&mut self) {
        self.dead_letters.renew();
        // An attempt that ended during the pause has read the cursors then. Another node may have
        // written events since.
        drop(self.opening.try_join_next());
    }

    async fn test(&self) -> Result<String, SinkError> {
        let options = &self.options;
        let mut topics = options.required_topics();
        let (events, cursor_topic) = (topics.join(", "), options.cursors_topic());
        topics.push(cursor_topic.clone());
        let read = async {
            TopicRoutes::open(options).await?;
            check_writes(options, &topics).await?;
            let options = options.clone();
            waiting(move || {
                if options.transactional {
                    // The id of a shard would fence off the producer at work.
                    let id = format!("{}{}", options.topic_prefix, options.sink);
                    drop(transactional(&options, usize::MAX, &id)?);
                }
                cursors::read(&options)
            })
            .await
        };
        let cursors = unless_refused(options, read).await?;
        Ok(format!(
            "the cluster answers, and the sink may write to the topics {events} and \
             {cursor_topic}; it has cursors of {} shards there",
            cursors.len()
        ))
    }
}

async fn open(options: &KafkaOptions, shards: &[String]) -> Result<OpenKafka, SinkError> {
    let routes = TopicRoutes::open(options).await?;
    let batch_bytes_max = routes.batch_bytes_max();
    let (options, shards) = (options.clone(), shards.to_vec());
    waiting(move || {
        let producers = producers(&options, batch_bytes_max, &shards)?;
        // Read the cursors only now. The new producers have fenced off a former writer, so its last
        // transaction is committed or aborted.
        let cursors = cursors::read(&options)?;
        Ok(OpenKafka {
            producers,
            batch_bytes_max,
            routes,
            cursors,
        })
    })
    .await
}

/// Runs requests that block on the cluster on a blocking thread.
async fn waiting<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SinkError> + Send + 'static,
) -> Result<T, SinkError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| SinkError::Retry(error.to_string()))?
}

/// Creates the producers for all shards or, with transactions, one for each shard, which fences off
/// its predecessor. Blocks.
fn producers(
    options: &KafkaOptions,
    batch_bytes_max: usize,
    shards: &[String],
) -> Result<BTreeMap<String, KafkaProducer>, SinkError> {
    if !options.transactional {
        return Ok(BTreeMap::from([
            (EVENTS.to_owned(), producer(options, batch_bytes_max, None)?),
            (CURSORS.to_owned(), prompt_producer(options)?),
        ]));
    }
    let mut producers = BTreeMap::new();
    for shard in shards {
        let id = format!("{}{}/{shard}", options.topic_prefix, options.sink);
        let producer = transactional(options, batch_bytes_max, &id)?;
        producers.insert(shard.clone(), producer);
    }
    Ok(producers)
}

/// Creates a producer for transactions, which fences off others with the same id. Blocks.
fn transactional(
    options: &KafkaOptions,
    batch_bytes_max: usize,
    id: &str,
) -> Result<KafkaProducer, SinkError> {
    let producer: KafkaProducer = producer(options, batch_bytes_max, Some(id))?;
    let initialised = producer.init_transactions(options.timeout);
    initialised.map_err(|error| match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::TransactionalIdAuthorizationFailed) => {
            lacks_right("Write", &format!("the transactional id {id}"))
        }
        _ => sink_error("could not initialise transactions", &error),
    })?;
    Ok(producer)
}

impl OpenKafka {
    /// Creates new producers if a topic accepts only smaller batches than the present ones send.
    async fn fit_producers(&mut self, options: &KafkaOptions) -> Result<(), SinkError> {
        let batch_bytes_max = self.routes.batch_bytes_max();
        if batch_bytes_max >= self.batch_bytes_max {
            return Ok(());
        }
        let options = options.clone();
        let shards: Vec<String> = self.producers.keys().cloned().collect();
        let made = waiting(move || producers(&options, batch_bytes_max, &shards)).await?;
        end(std::mem::replace(&mut self.producers, made));
        self.batch_bytes_max = batch_bytes_max;
        Ok(())
    }
}

impl KafkaSink {
    /// Commits records and cursor in one transaction.
    async fn transaction<'a>(
        &self,
        producer: &KafkaProducer,
        records: impl Iterator<Item = &'a KafkaRecord<'a>>,
        shard: &str,
        moved: &Cursors,
    ) -> Result<(), SinkError> {
        let action = format!("the transaction of {shard}");
        let begin = producer.begin_transaction();
        begin.map_err(|error| sink_error(&action, &error))?;
        let delivered = async {
            let mut deliveries = send_events(producer, records).await?;
            // Both count only after the commit, so the cursor need not wait for the events.
            deliveries.extend(self.send_cursors(producer, moved).await?);
            confirmed(deliveries).await
        };
        let delivered = delivered.await;
        if let Err(DeliveryFailures::Error(error)) = delivered {
            return Err(error);
        }
        // The next open fences this producer, and then reads whether the transaction was committed.
        commit(producer, self.options.timeout, &action).await?;
        delivered.map_err(SinkError::from)
    }

    async fn send_cursors(
        &self,
        producer: &KafkaProducer,
        moved: &Cursors,
    ) -> Result<Vec<DeliveryFuture>, DeliveryFailures> {
        let record = |(shard, next): (&String, &u64)| {
            let key = cursors::key(&self.options.sink, shard);
            (key, cursors::value(*next))
        };
        let records: Vec<(String, String)> = moved.iter().map(record).collect();
        send_texts(producer, &self.options.cursors_topic(), &records).await
    }
}
