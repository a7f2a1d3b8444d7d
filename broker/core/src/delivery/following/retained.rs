//! Searches the retained messages of a shard for a subscription on a node without a replica.

use std::ops::ControlFlow;
use std::time::Duration;

use meridian_mqtt::topic::TopicFilter;
use meridian_mqtt::topic_map::ScanCursor;
use meridian_proto::cluster::v1;
use meridian_shard::Offset;
use prost::Message as _;

use crate::router::text;
use crate::shards::{Question, Shard, Shards};

/// Maximum number of messages of one answer, and the size at which it is closed.
const MESSAGES_MAX: u32 = 128;
const BYTES_MAX: usize = 256 << 10;
/// Topics that are visited under one lock of the state, and the number of such visits for one
/// answer.
const VISITS_MAX: usize = 1024;
const STEPS_MAX: usize = 16;

/// The next retained messages that match a filter.
pub struct RetainedScanQuestion;

impl Question for RetainedScanQuestion {
    const NAME: &'static str = "retained_scan";
    /// The connection serves its client only afterwards.
    const TIMEOUT: Duration = Duration::from_millis(1500);
    type Query = v1::RetainedScanQuery;
    type Answer = v1::RetainedScanAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let filter = text(&query.filter).and_then(|filter| TopicFilter::new(filter).ok());
        let filter = filter.ok_or("the topic filter is invalid")?;
        // An older replica may have a message that the client has already got the successor of.
        shard.reach_known_end(query.known_end).await?;
        let (below, room) = (Offset(query.below), query.messages_max.min(MESSAGES_MAX));
        let is_full = |count: usize, bytes| count >= room as usize || bytes >= BYTES_MAX;
        let mut cursor = query.cursor.map(ScanCursor::from);
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for _ in 0..STEPS_MAX {
            let (state, from) = (shard.answering_replica()?, (cursor, VISITS_MAX));
            cursor = state.scan_retained(&filter, from, below, query.now_ms, |topic, retained| {
                bytes += retained.encoded_len();
                messages.push(v1::RetainedOfTopic {
                    topic: topic.as_str().to_owned(),
                    retained: Some(retained.clone()),
                });
                match is_full(messages.len(), bytes) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            if cursor.is_none() || is_full(messages.len(), bytes) {
                break;
            }
        }
        let cursor = cursor.map(String::from);
        Ok(v1::RetainedScanAnswer { messages, cursor })
    }
}
