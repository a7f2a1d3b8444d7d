//! Keeps the last position of every device in Redis or Valkey, for dashboards.
//!
//! `pipeline ─► **redis** ─► one script: positions and cursors, all or nothing`. The cursors are
//! stored next to the positions. A server that returns empty, or with an old copy of its data,
//! therefore gets the missing positions from the event log. The last messages of topics, for sinks
//! that get any, are written before. In a cluster, several scripts write a batch: see
//! `cluster/mod.rs`.

mod client;
mod cluster;
mod command;
mod connection;
mod messages;
mod options;
mod positions;
mod reply;
mod sink;
mod trial;

pub use options::RedisOptions;
pub use sink::RedisSink;
