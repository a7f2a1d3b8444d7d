//! Deletes messages about forgotten devices whose topics do not name both the region and the
//! device.
//!
//! `forget ─► **messages of feeds** ─► retained messages, events`. The log has no patterns for such
//! topics, so each message is looked at here. Queues of clients that are away keep their copies.

use std::collections::HashSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_base::clock::wall_ms;
use meridian_core::router::{Owner, RoutedMessage};
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_core::tracking::Tracking;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

/// Retained messages that are looked at while the shard is locked.
const VISITS_MAX: usize = 1000;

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
pub(crate) async fn clear_retained(
    node: &Node,
    keys: &HashSet<String>,
) -> Result<(), CommandRefusal> {
    let tracking = &node.broker.tracking;
    for filter in tracking.geo.feed_filters() {
        for shard in node.shards.iter() {
            for topic in retained(tracking, shard, &filter, keys).await {
                node.broker.publish(clearing(topic)).await?;
            }
        }
    }
    Ok(())
}

/// The topics that match `filter` and have a retained message about one of the devices.
async fn retained(
    tracking: &Tracking,
    shard: &Shard,
    filter: &TopicFilter,
    keys: &HashSet<String>,
) -> Vec<TopicName> {
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let visit = |topic: &TopicName, retained: &log::Retained| {
            if let Some(log::retained::Body::Message(message)) = &retained.body
                && is_about(tracking, keys, message)
            {
                found.push(topic.clone());
            }
            ControlFlow::Continue(())
        };
        let from = (cursor, VISITS_MAX);
        let below = Offset(u64::MAX);
        cursor = {
            let state = shard.state.lock();
            state.scan_retained(filter, from, below, wall_ms(), visit)
        };
        if cursor.is_none() {
            return found;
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
