//! Errors of the decoder, and how to answer them.

use crate::packet::Version;
use crate::reason::ReasonCode;

/// Bytes that are not a valid packet. An incomplete packet is not an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {rule}")]
pub struct CodecError {
    /// Code for CONNACK (before one was sent) or DISCONNECT of 5.0. For 3.1.1 see
    /// [`ReasonCode::connack_v311`]; if that is `None`, the connection is closed without an answer.
    pub reason: ReasonCode,
    /// Rule that was broken, with its statement in the specification: that of 5.0 unless marked
    /// v3.1.1.
    pub rule: &'static str,
    /// Version of the answer. `None` if no CONNECT has set it: the connection is then closed
    /// without an answer [MQTT-3.1.4-1].
    pub version: Option<Version>,
}

impl CodecError {
    pub(super) const fn new(reason: ReasonCode, rule: &'static str) -> Self {
        Self {
            reason,
            rule,
            version: None,
        }
    }

    /// Error for a packet that cannot be parsed (5.0 §1.2 *Malformed Packet*).
    pub(super) const fn malformed(rule: &'static str) -> Self {
        Self::new(ReasonCode::MalformedPacket, rule)
    }

    /// Error for a packet that can be parsed but is not allowed (5.0 §1.2 *Protocol Error*).
    pub(super) const fn protocol(rule: &'static str) -> Self {
        Self::new(ReasonCode::ProtocolError, rule)
    }

    pub(super) const fn answered_in(self, version: Version) -> Self {
        Self {
            version: Some(version),
            ..self
        }
    }
}
