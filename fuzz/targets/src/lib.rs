//! The fuzz targets: each module states what must hold for any input, and `run` tries one input.
//!
//! Both libFuzzer's programs in `fuzz/` and the ordinary tests in `tests/` call them. A defect is a
//! panic.

pub mod access_rules;
pub mod coap_exchange;
pub mod geo_fence;
pub mod geo_fix;
pub mod heap;
pub mod mqtt_codec;
pub mod mqtt_session;
pub mod mqtt_topics;
pub mod raft_frames;
pub mod raft_log;
pub mod raft_snapshot;
pub mod settings;
pub mod shard_apply;
pub mod websocket;

mod topic_pattern;
mod topic_text;

/// The text that `data` begins with, up to the first byte that is not UTF-8.
fn leading_text(data: &[u8]) -> &str {
    data.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
