//! Messages on their way to the client, and reasons for dropping them.

use std::time::Instant;

use bytes::Bytes;

use crate::packet::{PacketId, PublishProperties, QoS};
use crate::topic::TopicName;

/// A message for the client.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// Topic of the message.
    pub topic: TopicName,
    /// Payload, shared with the other recipients.
    pub payload: Bytes,
    /// Lower of the published and the subscribed QoS.
    pub qos: QoS,
    /// RETAIN flag to send.
    pub retain: bool,
    /// Properties as the publisher sent them.
    pub properties: PublishProperties,
    /// Identifiers of the subscriptions that matched.
    pub subscription_ids: Vec<u32>,
    /// Time after which the message is not sent any more [MQTT-3.3.2-5].
    pub expires: Option<Instant>,
    /// Set for a message of a replicated queue, so that the identifier is the same after any crash.
    pub packet_id: Option<PacketId>,
    /// Returned in [`super::Output::Acknowledged`]; 0 for none. Other handles below
    /// [`LOOSE_HANDLES`] mean that a replicated queue keeps the message.
    pub handle: u64,
}

/// First handle of messages that are in no queue. The shell uses such handles to learn the result
/// of the delivery.
pub const LOOSE_HANDLES: u64 = 1 << 63;

/// Whether a replicated queue keeps the message of this handle.
pub(super) const fn is_kept(handle: u64) -> bool {
    handle != 0 && handle < LOOSE_HANDLES
}

impl Delivery {
    /// Whether the message has expired.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Approximate memory of the message, bytes. Parts that it shares with other recipients are
    /// counted too.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.payload.len() + self.properties.bytes()
    }
}

/// Flow that was open when an earlier connection ended [MQTT-4.4.0-1].
#[derive(Debug)]
pub enum Resume {
    /// The message was sent and not acknowledged. It is sent again as a duplicate, with its packet
    /// identifier.
    Publish(Delivery),
    /// The replicated queue has recorded the PUBREC. PUBREL is to be sent.
    Released {
        /// The identifier of the flow.
        packet_id: PacketId,
        /// Handle as in [`Delivery::handle`].
        handle: u64,
    },
}

/// Reason why a message was not accepted for delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dropped {
    /// The message has expired.
    Expired,
    /// The client does not take packets of this size [MQTT-3.1.2-24].
    TooLarge,
    /// The maximum number of waiting messages, or of their bytes, is reached.
    Full,
    /// The client is not connected.
    Closed,
}
