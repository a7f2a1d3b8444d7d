//! Positions and alerts as records in Apache Kafka.
//!
//! `pipeline ─► **kafka** ─► records, acknowledged by all replicas ─► cursor`. The cursor of each
//! shard is a record in a compacted topic. Without transactions, the cursor is written after all
//! records are acknowledged: at least once. With transactions, the cursor is committed together
//! with the records. Each pair of sink and shard has its own transactional id, which fences off a
//! former writer: exactly once for consumers with `read_committed`.

mod client;
mod cluster;
mod cursors;
mod delivery;
mod encode;
mod naming;
mod options;
mod refusal;
mod routes;
mod sink;
pub(crate) mod tokens;
mod topics;
mod trial;

pub use options::{KafkaOptions, ValueFormat};
pub use sink::KafkaSink;
pub use tokens::{AwsKeys, ClientCredentials, TokenSource};
