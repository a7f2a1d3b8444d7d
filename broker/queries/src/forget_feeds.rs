//! Deletes messages about forgotten devices whose topics do not name both the region and the
//! device.
//!
//! `forget ─► **messages of feeds** ─► retained messages, events`. The log has no patterns for such
//! topics, so each message is looked at here. Queues of clients that are away keep their copies.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use meridian_base::clock::wall_ms;
use meridian_core::router::{Owner, RoutedMessage, topic};
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_core::tracking::Tracking;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};

use crate::questions::{AnswerError, LONG_TIMEOUT, QueryFailure, ShardQuery, ask};

/// Retained messages that are looked at while the shard is locked.
const VISITS_MAX: usize = 1000;
/// Keys in one query that searches all messages or events of a shard.
pub(crate) const KEYS_MAX: usize = 100_000;

/// Why a retained message of a feed was not cleared.
#[derive(Debug, thiserror::Error)]
pub enum FeedClearingError {
    #[error(transparent)]
    Search(#[from] QueryFailure),
    #[error("its topic is not valid")]
    Topic,
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
}

/// Whether a message to a feed is about one of these devices.
pub(crate) fn is_about(
    tracking: &Tracking,
    keys: &HashSet<String>,
    message: &log::Message,
) -> bool {
    let Some(message) = RoutedMessage::from_message(message) else {
        return false;
    };
    let devices = tracking.devices_of_feed(&message);
    devices.iter().any(|device| keys.contains(device))
}

/// Clears the retained messages of feeds that are about these devices.
pub(crate) async fn clear_retained(node: &Node, keys: &[String]) -> Result<(), FeedClearingError> {
    for filter in node.broker.tracking.geo.feed_filters() {
        for keys in keys.chunks(KEYS_MAX) {
            let query = v1::ForgottenFeedsQuery {
                keys: keys.to_vec(),
                filter: filter.as_str().to_owned(),
            };
            for shard in node.shards.iter() {
                let found = ask(node, shard, &query).await;
                for name in found?.names {
                    let topic = topic(&name).ok_or(FeedClearingError::Topic)?;
                    node.broker.publish(clearing(topic)).await?;
                }
            }
        }
    }
    Ok(())
}

impl ShardQuery for v1::ForgottenFeedsQuery {
    const NAME: &'static str = "api_forgotten_feeds";
    const TIMEOUT: Duration = LONG_TIMEOUT;
    type Answer = v1::NameList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::NameList, AnswerError> {
        let filter = self.filter.parse::<TopicFilter>().ok();
        let filter = filter.ok_or(AnswerError::Missing("valid topic filter"))?;
        let keys = self.keys.iter().cloned().collect();
        let names = retained(&node.broker.tracking, shard, &filter, &keys).await?;
        Ok(v1::NameList { names })
    }
}

/// The topics that match `filter` and have a retained message about one of the devices.
async fn retained(
    tracking: &Tracking,
    shard: &Shard,
    filter: &TopicFilter,
    keys: &HashSet<String>,
) -> Result<Vec<String>, AnswerError> {
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let visit = |topic: &TopicName, retained: &log::Retained| {
            if let Some(log::retained::Body::Message(message)) = &retained.body
                && is_about(tracking, keys, message)
            {
                found.push(topic.as_str().to_owned());
            }
            ControlFlow::Continue(())
        };
        let from = (cursor, VISITS_MAX);
        let below = Offset(u64::MAX);
        cursor = {
            let state = shard.replica().ok_or(AnswerError::NoReplica)?;
            state.scan_retained(filter, from, below, wall_ms(), visit)
        };
        if cursor.is_none() {
            return Ok(found);
        }
        tokio::task::yield_now().await;
    }
}

fn clearing(topic: TopicName) -> RoutedMessage {
    RoutedMessage {
        topic,
        payload: Bytes::new(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: PublishProperties::default(),
        publisher: Text::from_static(""),
        owner: Owner::default(),
        received_ms: wall_ms(),
    }
}
