//! Written packets, byte by byte as in the specification, and the fields that are left out for a
//! client with a small maximum packet size.

use bytes::{Bytes, BytesMut};
use meridian_mqtt::codec::{EncodeError, PACKET_BYTES_MAX, encode};
use meridian_mqtt::packet::Version::{V5, V311};
use meridian_mqtt::packet::{
    Ack, ConnAck, ConnAckProperties, Disconnect, Packet, PacketId, Publish, PublishProperties, QoS,
    SubAck, UnsubAck, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;

use crate::frame::bytes;

fn written(packet: &Packet, version: Version, bytes_max: u32) -> Result<BytesMut, EncodeError> {
    let mut out = BytesMut::new();
    encode(packet, version, bytes_max, &mut out)?;
    Ok(out)
}

fn publish(qos: QoS) -> Packet {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        topic: Some(TopicName::from_static("a/b")),
        packet_id: (qos > QoS::AtMostOnce).then(|| PacketId::new(258).expect("not 0")),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: PublishProperties::default(),
        payload: Bytes::from_static(b"hi"),
    })
}

fn connack(session_present: bool, reason: ReasonCode) -> Packet {
    Packet::ConnAck(Box::new(ConnAck {
        session_present,
        reason,
        properties: ConnAckProperties::default(),
    }))
}

/// Proves [MQTT-2.2.1-2] [MQTT-2.2.2-1] [MQTT-2.3.1-5 v3.1.1].
#[test]
fn a_publish_has_an_identifier_only_above_qos_0_and_an_empty_property_length() {
    for (qos, version, frame) in [
        (QoS::AtMostOnce, V5, "30 L 'a/b' 00 6869"),
        (QoS::AtLeastOnce, V5, "32 L 'a/b' 0102 00 6869"),
        (QoS::ExactlyOnce, V5, "34 L 'a/b' 0102 00 6869"),
        (QoS::AtMostOnce, V311, "30 L 'a/b' 6869"),
        (QoS::AtLeastOnce, V311, "32 L 'a/b' 0102 6869"),
        (QoS::ExactlyOnce, V311, "34 L 'a/b' 0102 6869"),
    ] {
        let out = written(&publish(qos), version, PACKET_BYTES_MAX).expect("it can be written");
        assert_eq!(out, bytes(frame), "{qos:?} {version:?}");
    }
}

/// Proves [MQTT-3.2.2-1].
#[test]
fn connack_has_no_flag_but_session_present() {
    for (present, reason, version, frame) in [
        (false, ReasonCode::Success, V5, "20 03 00 00 00"),
        (true, ReasonCode::Success, V5, "20 03 01 00 00"),
        (false, ReasonCode::NotAuthorized, V5, "20 03 00 87 00"),
        (true, ReasonCode::Success, V311, "20 02 01 00"),
        (false, ReasonCode::NotAuthorized, V311, "20 02 00 05"),
    ] {
        let packet = connack(present, reason);
        let out = written(&packet, version, PACKET_BYTES_MAX).expect("it can be written");
        assert_eq!(out, bytes(frame), "{present} {reason} {version:?}");
    }
}

/// Proves [MQTT-3.9.3-2 v3.1.1].
#[test]
fn suback_of_3_1_1_has_no_codes_but_four() {
    for reason in ReasonCode::ALL {
        let packet = Packet::SubAck(SubAck {
            packet_id: PacketId::new(1).expect("not 0"),
            reason_string: None,
            user: Vec::new(),
            reasons: vec![*reason],
        });
        let out = written(&packet, V311, PACKET_BYTES_MAX).expect("it can be written");
        assert!(matches!(out[4], 0 | 1 | 2 | 0x80), "{reason}: {out:?}");
        assert_eq!(out[4] == 0x80, !matches!(reason.as_u8(), 0..=2), "{reason}");
    }
}

/// The frames of a packet with a reason string and a user property: complete, without the user
/// property, and with neither. The properties are between `start` and `end`. Without any, `none` is
/// in their place.
fn frames(start: &str, none: &str, end: &str) -> [Vec<u8>; 3] {
    ["{1f 'why' 26 'k' 'v'}", "{1f 'why'}", none]
        .map(|properties| bytes(&format!("{start} {properties} {end}")))
}

/// Packets with a reason string and a user property, each with its [`frames`].
fn explained() -> Vec<(Packet, [Vec<u8>; 3])> {
    let packet_id = PacketId::new(1).expect("not 0");
    let reason_string = Some(Text::from_static("why"));
    let user = vec![(Text::from_static("k"), Text::from_static("v"))];
    let reasons = vec![ReasonCode::NotAuthorized];
    let ack = |reason| Ack {
        packet_id,
        reason,
        reason_string: reason_string.clone(),
        user: user.clone(),
    };
    let failed = ack(ReasonCode::UnspecifiedError);
    // PUBREL and PUBCOMP have a single error code.
    let unknown = ack(ReasonCode::PacketIdentifierNotFound);
    let connack = Packet::ConnAck(Box::new(ConnAck {
        session_present: false,
        reason: ReasonCode::NotAuthorized,
        properties: ConnAckProperties {
            reason_string: reason_string.clone(),
            user: user.clone(),
            ..Default::default()
        },
    }));
    let suback = Packet::SubAck(SubAck {
        packet_id,
        reason_string: reason_string.clone(),
        user: user.clone(),
        reasons: reasons.clone(),
    });
    let unsuback = Packet::UnsubAck(UnsubAck {
        packet_id,
        reason_string: reason_string.clone(),
        user: user.clone(),
        reasons,
    });
    let disconnect = Packet::Disconnect(Disconnect {
        reason: ReasonCode::NotAuthorized,
        session_expiry_s: None,
        reason_string: reason_string.clone(),
        user: user.clone(),
        server_reference: None,
    });
    vec![
        (connack, frames("20 L 00 87", "00", "")),
        (
            Packet::PubAck(failed.clone()),
            frames("40 L 0001 80", "", ""),
        ),
        (Packet::PubRec(failed), frames("50 L 0001 80", "", "")),
        (
            Packet::PubRel(unknown.clone()),
            frames("62 L 0001 92", "", ""),
        ),
        (Packet::PubComp(unknown), frames("70 L 0001 92", "", "")),
        (suback, frames("90 L 0001", "00", "87")),
        (unsuback, frames("b0 L 0001", "00", "87")),
        (disconnect, frames("e0 L 87", "", "")),
    ]
}

/// Proves [MQTT-3.2.2-19] [MQTT-3.2.2-20] [MQTT-3.4.2-2] [MQTT-3.4.2-3] [MQTT-3.5.2-2]
/// [MQTT-3.5.2-3] [MQTT-3.6.2-2] [MQTT-3.6.2-3] [MQTT-3.7.2-2] [MQTT-3.7.2-3] [MQTT-3.9.2-1]
/// [MQTT-3.9.2-2] [MQTT-3.11.2-1] [MQTT-3.11.2-2] [MQTT-3.14.2-3] [MQTT-3.14.2-4] [MQTT-3.1.2-24].
#[test]
fn reason_strings_and_user_properties_are_left_out_if_the_packet_would_be_too_large() {
    for (packet, [all, without_user, bare]) in explained() {
        let size = |frame: &[u8]| u32::try_from(frame.len()).expect("frames are small");
        for (bytes_max, expected) in [
            (PACKET_BYTES_MAX, Some(&all)),
            (size(&all), Some(&all)),
            (size(&all) - 1, Some(&without_user)),
            (size(&without_user), Some(&without_user)),
            (size(&without_user) - 1, Some(&bare)),
            (size(&bare), Some(&bare)),
            (size(&bare) - 1, None),
        ] {
            let out = written(&packet, V5, bytes_max).ok();
            assert_eq!(
                out.as_deref(),
                expected.map(Vec::as_slice),
                "{packet:?} in {bytes_max}"
            );
        }
    }
}

/// Response Information may be as long as the client's own name, and CONNACK has to arrive.
#[test]
fn response_information_is_left_out_where_the_client_takes_no_packet_so_large() {
    let connack = Packet::ConnAck(Box::new(ConnAck {
        session_present: false,
        reason: ReasonCode::Success,
        properties: ConnAckProperties {
            response_information: Some(Text::from_static("r/c")),
            ..Default::default()
        },
    }));
    let [all, bare] = ["20 L 00 00 {1a 'r/c'}", "20 L 00 00 00"].map(bytes);
    let size = u32::try_from(all.len()).expect("frames are small");
    for (bytes_max, expected) in [(size, all), (size - 1, bare)] {
        assert_eq!(
            written(&connack, V5, bytes_max),
            Ok(BytesMut::from(&expected[..]))
        );
    }
}

/// Proves [MQTT-3.1.2-24].
#[test]
fn a_publish_that_is_larger_than_the_client_takes_is_not_written() {
    let frame = bytes("32 L 'a/b' 0102 00 6869");
    let size = u32::try_from(frame.len()).expect("frames are small");
    assert_eq!(
        written(&publish(QoS::AtLeastOnce), V5, size),
        Ok(BytesMut::from(&frame[..]))
    );
    let refused = written(&publish(QoS::AtLeastOnce), V5, size - 1);
    assert!(
        matches!(refused, Err(EncodeError::TooLarge { .. })),
        "{refused:?}"
    );
}
