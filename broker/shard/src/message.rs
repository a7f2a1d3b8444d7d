//! Size of a stored message, its expiry time, and its separation from the buffer it was decoded
//! from.

use bytes::Bytes;
use prost::Message as _;

use crate::log;

/// Size of a message in bytes, by which queues are limited. It includes the properties, which a
/// client can make as large as the payload.
#[must_use]
pub fn message_bytes(message: &log::Message) -> u64 {
    message.encoded_len() as u64
}

/// Whether a message has nothing but a topic. The broker publishes such messages to tell
/// subscribers that a retained message is gone.
#[must_use]
pub fn only_clears(message: &log::Message) -> bool {
    message.retain
        && message.payload.is_empty()
        && message.publisher.is_empty()
        && message.user.is_empty()
}

/// Number and size of stored messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageTotals {
    /// Number of messages.
    pub messages: u64,
    /// Their size, as [`message_bytes`] counts it.
    pub bytes: u64,
}

impl MessageTotals {
    /// Subtracts the messages kept `before` a change, and adds those kept `after` it.
    pub(crate) fn change(&mut self, before: MessageTotals, after: MessageTotals) {
        self.messages = self.messages + after.messages - before.messages;
        self.bytes = self.bytes + after.bytes - before.bytes;
    }
}

impl std::ops::Add for MessageTotals {
    type Output = MessageTotals;

    fn add(self, other: MessageTotals) -> MessageTotals {
        MessageTotals {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
        }
    }
}

/// Expiry time of a message in epoch milliseconds; `None` if it never expires [MQTT-3.3.2-5].
pub(crate) fn expires_ms(message: &log::Message) -> Option<i64> {
    let lasts_ms = 1000 * i64::from(message.message_expiry_s?);
    Some(message.received_ms.saturating_add(lasts_ms))
}

/// Copies the payload out of the log entry that the message was decoded from. Decoded values share
/// the memory of the entry, which on a follower is one buffer for many entries. Without the copy, a
/// retained message of 20 bytes would keep megabytes allocated.
pub fn detach(message: &mut log::Message) {
    let copy = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
    copy(&mut message.payload);
    if let Some(correlation_data) = &mut message.correlation_data {
        copy(correlation_data);
    }
}
