//! A message that a shared subscription has sent to one of its members.

use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::log;

use crate::router::{RoutedMessage, qos};

/// A message, and the shared subscriptions that it was sent for.
#[derive(Debug, Clone)]
pub struct SharedDelivery {
    /// The message as it was published.
    pub message: Arc<RoutedMessage>,
    /// The QoS at which the member receives it.
    pub qos: QoS,
    /// The filters of the shared subscriptions, including the share name; usually one.
    pub groups: Vec<TopicFilter>,
}

impl SharedDelivery {
    /// Converts an entry of a session's queue; `None` if it came from no shared subscription.
    #[must_use]
    pub fn from_queued(queued: &log::QueuedMessage) -> Option<Self> {
        let groups: Vec<TopicFilter> = (queued.groups.iter())
            .filter_map(|group| group.parse().ok())
            .collect();
        let message = queued
            .message
            .as_ref()
            .and_then(RoutedMessage::from_message)?;
        (!groups.is_empty()).then(|| SharedDelivery {
            message: Arc::new(message),
            qos: qos(queued.qos),
            groups,
        })
    }

    /// Converts it for the log, which chooses another member.
    pub fn into_queued(self) -> log::QueuedMessage {
        let groups = self.groups.iter();
        log::QueuedMessage {
            message: Some(self.message.to_message()),
            qos: self.qos as u32,
            groups: groups.map(|group| group.as_str().to_owned()).collect(),
            ..Default::default()
        }
    }
}
