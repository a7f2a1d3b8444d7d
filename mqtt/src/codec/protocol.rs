//! The protocol that a CONNECT names: its version, and the differences of MQTT 3.1 and of bridges.
//!
//! A bridge is another broker that connects as a client. Bridges of mosquitto, NanoMQ and EMQX say
//! so with bit 7 of the protocol level, which no specification mentions.

use crate::packet::{Packet, Subscribe, Version};
use crate::reason::ReasonCode;

/// Bit of the protocol level that marks a bridge.
const BRIDGE: u8 = 0x80;

/// The protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protocol {
    /// Version whose rules apply.
    pub version: Version,
    /// The client speaks MQTT 3.1, which is served like 3.1.1. See [`Protocol::adapt`].
    is_3_1: bool,
    /// The client is a bridge.
    is_bridge: bool,
}

impl Protocol {
    /// The protocol that CONNECT names. `None` if it is not supported.
    #[must_use]
    pub fn named(name: &[u8], level: u8) -> Option<Self> {
        let (version, is_3_1) = match (name, level & !BRIDGE) {
            (b"MQIsdp", 3) => (Version::V311, true),
            (b"MQTT", 4) => (Version::V311, false),
            (b"MQTT", 5) => (Version::V5, false),
            _ => return None,
        };
        Some(Protocol {
            version,
            is_3_1,
            is_bridge: level & BRIDGE != 0,
        })
    }

    /// The supported version in which a client of an unsupported `level` can read the answer.
    pub(super) const fn nearest_version(level: u8) -> Version {
        if level & !BRIDGE < 5 {
            Version::V311
        } else {
            Version::V5
        }
    }

    pub(super) const fn of(version: Version) -> Self {
        Protocol {
            version,
            is_3_1: false,
            is_bridge: false,
        }
    }

    /// Clears the DUP flag in the first byte of a repeated PUBREL, SUBSCRIBE or UNSUBSCRIBE. MQTT
    /// 3.1 sets it; 3.1.1 does not allow it.
    pub(super) const fn without_dup(self, first: u8) -> u8 {
        match first >> 4 {
            6 | 8 | 10 if self.is_3_1 => first & !0b1000,
            _ => first,
        }
    }

    /// Adds the options that a bridge needs, and that a SUBSCRIBE before 5.0 cannot express: its
    /// own messages do not come back to it, and the retain flag stays as published. Otherwise two
    /// brokers would send each message to and fro for ever.
    pub(super) fn complete(self, subscribe: &mut Subscribe) {
        if !self.is_bridge || self.version == Version::V5 {
            return;
        }
        for wanted in &mut subscribe.filters {
            let is_shared = |filter: &crate::topic::TopicFilter| filter.share().is_some();
            // [MQTT-3.8.3-4]
            wanted.no_local = !wanted.filter.as_ref().is_ok_and(is_shared);
            wanted.retain_as_published = true;
        }
    }

    /// Returns `packet` in the form of MQTT 3.1, if it has another one there than in 3.1.1.
    #[must_use]
    pub fn adapt(self, packet: &Packet) -> Option<Packet> {
        if !self.is_3_1 {
            return None;
        }
        match packet {
            // The byte of the flag is reserved.
            Packet::ConnAck(connack) if connack.session_present => {
                let mut connack = connack.clone();
                connack.session_present = false;
                Some(Packet::ConnAck(connack))
            }
            // There is no code for a refusal: the server must answer as if it had granted the
            // subscription (3.1 §3.8).
            Packet::SubAck(suback) if suback.reasons.iter().any(|reason| reason.is_error()) => {
                let mut suback = suback.clone();
                for reason in suback.reasons.iter_mut().filter(|reason| reason.is_error()) {
                    *reason = ReasonCode::Success;
                }
                Some(Packet::SubAck(suback))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::{CodecError, Decoder};
    use crate::packet::{ConnAck, ConnAckProperties, PacketId, SubAck};

    /// CONNECT with a clean session, of the client `c`.
    fn connect(name: &str, level: u8) -> Vec<u8> {
        let properties: &[u8] = if level & 0x7F == 5 { &[0] } else { &[] };
        let mut body = vec![0, name.len() as u8];
        body.extend_from_slice(name.as_bytes());
        body.extend_from_slice(&[level, 2, 0, 60]);
        body.extend_from_slice(properties);
        body.extend_from_slice(b"\0\x01c");
        [&[0x10, body.len() as u8], &body[..]].concat()
    }

    fn decoder(name: &str, level: u8) -> Result<Decoder, CodecError> {
        let mut decoder = Decoder::server(1000);
        decoder.decode(&mut BytesMut::from(&connect(name, level)[..]))?;
        Ok(decoder)
    }

    /// No local and retain as published, for each filter of a SUBSCRIBE.
    fn options(name: &str, level: u8) -> Vec<(bool, bool)> {
        let properties: &[u8] = if level & 0x7F == 5 { &[0] } else { &[] };
        let filters = b"\0\x01a\x01\0\x0a$share/g/a\x01";
        let body = [&[0, 1], properties, &filters[..]].concat();
        let packet = [&[0x82, body.len() as u8], &body[..]].concat();
        let read = decoder(name, level).unwrap();
        let read = read.clone().decode(&mut BytesMut::from(&packet[..]));
        let Ok(Some(Packet::Subscribe(subscribe))) = read else {
            panic!("{read:?}")
        };
        let filters = subscribe.filters.iter();
        filters
            .map(|filter| (filter.no_local, filter.retain_as_published))
            .collect()
    }

    #[test]
    fn a_bridge_gets_nothing_back_and_sees_the_retain_flag_as_published() {
        for (name, level) in [("MQTT", 0x84), ("MQIsdp", 0x83)] {
            assert_eq!(
                options(name, level),
                [(true, true), (false, true)],
                "{name}"
            );
        }
        // In 5.0, a bridge asks for these options itself.
        for (name, level) in [("MQTT", 4), ("MQIsdp", 3), ("MQTT", 5), ("MQTT", 0x85)] {
            assert_eq!(options(name, level), [(false, false); 2], "{name} {level}");
        }
    }

    #[test]
    fn the_mark_of_a_bridge_changes_no_version() {
        for (name, level, version) in [
            ("MQIsdp", 0x83, Version::V311),
            ("MQTT", 0x84, Version::V311),
            ("MQTT", 0x85, Version::V5),
        ] {
            let read = decoder(name, level).unwrap().version();
            assert_eq!(read, Some(version), "{name} {level}");
        }
        // The answer is one that the client can read. mosquitto then tries again without the mark.
        for (name, level, version) in [
            ("MQTT", 0x83, Version::V311),
            ("MQIsdp", 0x84, Version::V311),
            ("MQTT", 0x80, Version::V311),
            ("MQTT", 0x86, Version::V5),
            ("MQTT", 0x44, Version::V5),
        ] {
            let refused = decoder(name, level).expect_err("unsupported");
            assert_eq!(refused.reason, ReasonCode::UnsupportedProtocolVersion);
            assert_eq!(refused.version, Some(version), "{name} {level}");
        }
    }

    #[test]
    fn answers_of_mqtt_3_1_use_no_reserved_bits() {
        let connack = Packet::ConnAck(Box::new(ConnAck {
            session_present: true,
            reason: ReasonCode::Success,
            properties: ConnAckProperties::default(),
        }));
        let suback = Packet::SubAck(SubAck {
            packet_id: PacketId::new(1).unwrap(),
            reason_string: None,
            user: Vec::new(),
            reasons: vec![ReasonCode::GrantedQoS1, ReasonCode::NotAuthorized],
        });
        for (name, level, is_changed) in [
            ("MQIsdp", 3, true),
            ("MQIsdp", 0x83, true),
            ("MQTT", 4, false),
            ("MQTT", 0x84, false),
            ("MQTT", 5, false),
        ] {
            let protocol = decoder(name, level).unwrap().protocol().unwrap();
            let connack = protocol.adapt(&connack);
            let suback = protocol.adapt(&suback);
            assert_eq!(
                (connack.is_some(), suback.is_some()),
                (is_changed, is_changed)
            );
            if let Some(Packet::ConnAck(connack)) = connack {
                assert!(!connack.session_present);
            }
            if let Some(Packet::SubAck(suback)) = suback {
                let granted = [ReasonCode::GrantedQoS1, ReasonCode::Success];
                assert_eq!(suback.reasons, granted);
            }
        }
    }
}
