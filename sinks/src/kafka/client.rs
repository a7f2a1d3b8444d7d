//! The librdkafka clients, configured for the guarantees of this sink.

use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::admin::AdminClient;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{FutureProducer, Producer as _};
use tokio::runtime::Handle;

use super::KafkaOptions;
use super::options::without_value;
use super::tokens::supply;
use crate::sink::SinkError;
use crate::stream::read_secret;

/// Logs librdkafka's messages at `debug`. Errors that matter are also returned by a call, and the
/// pipeline logs those once.
pub(super) struct Quiet;

impl ClientContext for Quiet {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, message, "Message of the Kafka client");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, reason, "Error of the Kafka client");
    }
}

impl ConsumerContext for Quiet {}

/// The settings that all clients share. Reads the files with secrets, so that each new client has
/// the current ones.
pub(super) fn common(options: &KafkaOptions) -> Result<ClientConfig, SinkError> {
    let mut config = ClientConfig::new();
    config.set("client.id", format!("meridian-{}", options.sink));
    for (name, value) in options.properties() {
        config.set(name, value);
    }
    for (name, path) in options.property_files() {
        config.set(name, read_secret(path)?);
    }
    config.set("bootstrap.servers", &options.bootstrap_servers);
    if options.tokens().is_some() {
        config.set("sasl.mechanisms", "OAUTHBEARER");
        if config.get("security.protocol").is_none() {
            config.set("security.protocol", "sasl_ssl");
        }
    }
    Ok(config)
}

/// Kafka's default for the longest time limit of a transaction, `transaction.max.timeout.ms`.
const TRANSACTION_MS_MAX: u128 = 15 * 60 * 1000;
/// Default size of a batch of records, bytes.
const BATCH_BYTES: usize = 1_000_000;

/// Creates a producer that sends no batch of more than `batch_bytes_max` bytes, except a larger
/// single record. With `transactional_id`, it fences off other producers with the same id.
pub(super) fn producer(
    options: &KafkaOptions,
    batch_bytes_max: usize,
    transactional_id: Option<&str>,
) -> Result<Arc<FutureProducer<Quiet>>, SinkError> {
    let mut config = producer_config(options, batch_bytes_max)?;
    if let Some(id) = transactional_id {
        let timeout_ms = message_ms_max(options).min(TRANSACTION_MS_MAX).to_string();
        config
            .set("transactional.id", id)
            .set("transaction.timeout.ms", &timeout_ms)
            .set("message.timeout.ms", &timeout_ms);
    }
    create_producer(options, &config, Quiet)
}

/// Creates a producer that sends each record at once. For cursors, which are written after the
/// events are acknowledged: with `linger.ms`, each batch would wait a second time.
pub(super) fn prompt_producer(
    options: &KafkaOptions,
) -> Result<Arc<FutureProducer<Quiet>>, SinkError> {
    let mut config = producer_config(options, BATCH_BYTES)?;
    config
        .remove("queue.buffering.max.ms")
        .set("linger.ms", "0");
    create_producer(options, &config, Quiet)
}

/// Creates a producer whose records no broker stores. They ask for two acknowledgements, a number
/// that the protocol does not have. Brokers check the right to write before they refuse that.
pub(super) fn probe(options: &KafkaOptions) -> Result<Arc<FutureProducer<Quiet>>, SinkError> {
    let mut config = producer_config(options, BATCH_BYTES)?;
    config.set("enable.idempotence", "false").set("acks", "2");
    create_producer(options, &config, Quiet)
}

/// The time limit for the acknowledgement of a record, milliseconds.
fn message_ms_max(options: &KafkaOptions) -> u128 {
    options.timeout.as_millis().max(1000)
}

/// The settings that all producers share.
fn producer_config(
    options: &KafkaOptions,
    batch_bytes_max: usize,
) -> Result<ClientConfig, SinkError> {
    let mut config = common(options)?;
    // A broker refuses a batch that is larger than its topic allows, and all records in it.
    let chosen = config.get("batch.size").and_then(|size| size.parse().ok());
    let batch_bytes = chosen.unwrap_or(BATCH_BYTES).min(batch_bytes_max).max(1);
    for (name, alias, default) in [
        ("compression.type", "compression.codec", "zstd"),
        ("linger.ms", "queue.buffering.max.ms", "5"),
    ] {
        if config.get(name).or(config.get(alias)).is_none() {
            config.set(name, default);
        }
    }
    config
        .set("enable.idempotence", "true")
        .set("acks", "all")
        // Kafka's own clients use this partitioner, so their records with the same key go to the
        // same partition.
        .set("partitioner", "murmur2_random")
        // The limit of the topic applies instead.
        .set("message.max.bytes", "100000000")
        .set("batch.size", batch_bytes.to_string())
        .set("message.timeout.ms", message_ms_max(options).to_string());
    Ok(config)
}

/// Creates a consumer that commits no offsets. `isolation_level` is `read_committed` or
/// `read_uncommitted`.
pub(super) fn consumer(
    options: &KafkaOptions,
    isolation_level: &str,
) -> Result<Arc<BaseConsumer<Quiet>>, SinkError> {
    let mut config = common(options)?;
    config
        .set("group.id", format!("meridian-{}", options.sink))
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("auto.offset.reset", "earliest")
        .set("isolation.level", isolation_level);
    create(options, &config, Quiet, BaseConsumer::<Quiet>::client)
}

pub(super) fn admin(options: &KafkaOptions) -> Result<Arc<AdminClient<Quiet>>, SinkError> {
    create(
        options,
        &common(options)?,
        Quiet,
        AdminClient::<Quiet>::inner,
    )
}

pub(super) fn create_producer<C: ClientContext + 'static>(
    options: &KafkaOptions,
    config: &ClientConfig,
    context: C,
) -> Result<Arc<FutureProducer<C>>, SinkError> {
    create(options, config, context, FutureProducer::<C>::client)
}

/// Creates a client, which gets access tokens if the brokers require them. `native` returns the
/// client of librdkafka within it.
fn create<C, T, N>(
    options: &KafkaOptions,
    config: &ClientConfig,
    context: C,
    native: fn(&T) -> &Client<N>,
) -> Result<Arc<T>, SinkError>
where
    C: ClientContext,
    T: FromClientConfigAndContext<C> + Send + Sync + 'static,
    N: ClientContext + 'static,
{
    let created = config.create_with_context(context);
    let client = Arc::new(created.map_err(|error| SinkError::Blocked(without_value(&error)))?);
    if let Some(tokens) = options.tokens() {
        supply(tokens, &client, native)?;
    }
    Ok(client)
}

/// Drops clients on a blocking thread, because the drop waits for their threads.
pub(super) fn end(clients: impl Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_blocking(move || drop(clients));
    }
}

/// The error for a request that the access lists of the cluster do not allow.
pub(super) fn lacks_right(right: &str, resource: &str) -> SinkError {
    SinkError::Blocked(format!(
        "the brokers do not allow it: grant this user the right {right} on {resource} (docs/sinks/kafka.md lists all rights)"
    ))
}

/// Maps an error of the client. It is `Blocked` where a retry does not help: credentials, rights,
/// and records that the cluster rejects.
pub(super) fn sink_error(action: &str, error: &KafkaError) -> SinkError {
    let message = format!("{action}: {error}");
    match error.rdkafka_error_code() {
        Some(
            RDKafkaErrorCode::Authentication
            | RDKafkaErrorCode::SaslAuthenticationFailed
            | RDKafkaErrorCode::TopicAuthorizationFailed
            | RDKafkaErrorCode::ClusterAuthorizationFailed
            | RDKafkaErrorCode::TransactionalIdAuthorizationFailed
            | RDKafkaErrorCode::GroupAuthorizationFailed
            | RDKafkaErrorCode::InvalidTransactionTimeout
            | RDKafkaErrorCode::UnsupportedForMessageFormat
            | RDKafkaErrorCode::MessageSizeTooLarge
            | RDKafkaErrorCode::InvalidTimestamp
            | RDKafkaErrorCode::InvalidRecord,
        ) => SinkError::Blocked(message),
        _ => SinkError::Retry(message),
    }
}
