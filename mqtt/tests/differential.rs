//! Compares the codec with two others: rmqtt-codec and mqttbytes read the frames that this codec
//! writes, and this codec reads the frames that they write in return. `disagreements` lists the
//! intended differences.

mod disagreements;
mod other_codecs;

use bytes::BytesMut;
use meridian_mqtt::codec::{PACKET_BYTES_MAX, encode};
use meridian_mqtt::packet::Version::V5;
use meridian_mqtt::packet::{Packet, Version};
use proptest::prelude::*;

use self::disagreements::RMQTT_ACCEPTS;
use self::other_codecs::{by_mqttbytes, by_rmqtt};
use crate::frame::{Reader, bytes, decode, decode_byte_by_byte};

fn reader(packet: &Packet, version: Version, from_client: bool) -> Reader {
    match (packet, from_client) {
        (Packet::Connect(_), _) => Reader::Fresh,
        (_, true) => Reader::Server(version),
        (_, false) => Reader::Client(version),
    }
}

fn written(packet: &Packet, version: Version) -> BytesMut {
    let mut frame = BytesMut::new();
    encode(packet, version, PACKET_BYTES_MAX, &mut frame).expect("a legal packet can be written");
    frame
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn each_packet_survives_encoding_and_decoding((packet, version, from_client) in crate::packets::any_packet()) {
        let frame = written(&packet, version);
        prop_assert_eq!(decode(reader(&packet, version, from_client), &frame), Ok(Some(packet)));
    }

    #[test]
    fn each_packet_survives_a_round_trip_through_rmqtt((packet, version, from_client) in crate::packets::any_packet()) {
        let frame = written(&packet, version);
        let back = by_rmqtt(version, &frame);
        prop_assert!(back.is_some(), "rmqtt-codec refuses {:02x?}", &frame[..]);
        prop_assert_eq!(decode(reader(&packet, version, from_client), &back.unwrap_or_default()), Ok(Some(packet)));
    }

    #[test]
    fn each_packet_survives_a_round_trip_through_mqttbytes((packet, version, from_client) in crate::packets::any_packet()) {
        if !mqttbytes_can(&packet) {
            return Ok(());
        }
        let frame = written(&packet, version);
        let back = by_mqttbytes(version, &frame);
        prop_assert!(back.is_some(), "mqttbytes refuses {:02x?}", &frame[..]);
        let mut back = back.unwrap_or_default();
        if mqttbytes_forgets_the_property_length(&packet, version) {
            prop_assert_eq!(&back[..2], [0x20, 2], "the other side has learnt: a CONNACK has a property length");
            back[1] += 1;
            back.push(0);
        }
        prop_assert_eq!(decode(reader(&packet, version, from_client), &back), Ok(Some(packet)));
    }

    #[test]
    fn a_damaged_frame_gives_one_verdict_however_it_is_cut(
        (packet, version, from_client) in crate::packets::any_packet(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..4), 1..4),
        repaired in any::<bool>(),
    ) {
        let frame = damaged(&written(&packet, version), &damage, repaired);
        let reader = reader(&packet, version, from_client);
        let whole = decode(reader, &frame);
        prop_assert_eq!(&whole, &decode_byte_by_byte(reader, &frame));
        if let Ok(Some(read)) = &whole {
            let version = if let Packet::Connect(connect) = read { connect.version } else { version };
            prop_assert_eq!(decode(reader, &written(read, version)), Ok(Some(read.clone())));
        }
        if let Ok(None) = whole {
            // The announced length has not arrived yet.
            prop_assert!(by_rmqtt(version, &frame).is_none(), "rmqtt-codec finds {:02x?} complete", frame);
        }
        if let (Err(error), Some(_)) = (&whole, by_rmqtt(version, &frame)) {
            let listed = RMQTT_ACCEPTS.iter().any(|(reader, text, _)| {
                decode(*reader, &bytes(text)).expect_err(text).rule == error.rule
            });
            prop_assert!(listed, "only rmqtt-codec accepts {:02x?}: {}", frame, error);
        }
        if let (Ok(Some(read)), None) = (&whole, by_rmqtt(version, &frame)) {
            prop_assert!(rmqtt_is_wrong(read, &frame), "only we accept {:02x?}: {:?}", frame, read);
        }
    }
}

/// At least 4,000 cases. `PROPTEST_CASES` can ask for more.
fn config() -> ProptestConfig {
    let asked = ProptestConfig::default();
    ProptestConfig {
        cases: asked.cases.max(4000),
        ..asked
    }
}

/// Changes, inserts and removes single bytes, and flips bits. If `repaired` is set, the length is
/// then corrected.
fn damaged(frame: &[u8], damage: &[(prop::sample::Index, u8, i32)], repaired: bool) -> Vec<u8> {
    let header = 1
        + frame[1..]
            .iter()
            .take_while(|byte| **byte & 0x80 != 0)
            .count()
        + 1;
    let mut bytes = if repaired {
        [&frame[..1], &frame[header..]].concat()
    } else {
        frame.to_vec()
    };
    for (index, byte, kind) in damage {
        let at = index
            .index(bytes.len().max(1))
            .min(bytes.len().saturating_sub(1));
        match kind {
            _ if bytes.is_empty() => bytes.push(*byte),
            0 => bytes[at] = *byte,
            1 => bytes.insert(at, *byte),
            2 => drop(bytes.remove(at)),
            _ => bytes[at] ^= 1 << (byte % 8),
        }
    }
    if repaired && !bytes.is_empty() {
        let length = bytes.len() - 1;
        let prefix = if length < 128 {
            vec![length as u8]
        } else {
            vec![length as u8 | 0x80, (length >> 7) as u8]
        };
        bytes.splice(1..1, prefix);
    }
    bytes
}

/// Whether mqttbytes 0.6.0 handles the packet correctly: see the list of disagreements.
fn mqttbytes_can(packet: &Packet) -> bool {
    match packet {
        Packet::Auth(_) | Packet::Disconnect(_) => false,
        Packet::Connect(connect) => {
            connect
                .password
                .as_ref()
                .is_none_or(|password| std::str::from_utf8(password).is_ok())
                && connect
                    .username
                    .as_ref()
                    .is_none_or(|name| !name.is_empty())
                && connect
                    .password
                    .as_ref()
                    .is_none_or(|password| !password.is_empty())
        }
        _ => true,
    }
}

/// Whether mqttbytes 0.6.0 reads the frame, but writes it without the property length that every
/// CONNACK of 5.0 has [§3.2.2.3.1].
fn mqttbytes_forgets_the_property_length(packet: &Packet, version: Version) -> bool {
    matches!(packet, Packet::ConnAck(connack) if version == V5 && connack.properties == Default::default())
}

/// Whether rmqtt-codec 0.3.1 refuses the legal frame: see the list of disagreements.
fn rmqtt_is_wrong(packet: &Packet, frame: &[u8]) -> bool {
    let names_bridge = |bytes: &[u8]| matches!(bytes, [b'T', b'T', 0x84 | 0x85]);
    match packet {
        Packet::Connect(_) if frame.windows(3).take(10).any(names_bridge) => true,
        Packet::Publish(publish) => publish
            .properties
            .0
            .as_ref()
            .is_some_and(|message| message.message_expiry_s == Some(0)),
        Packet::Connect(connect) => {
            let will = connect
                .will
                .as_ref()
                .and_then(|will| will.properties.0.as_ref());
            will.is_some_and(|message| message.message_expiry_s == Some(0))
        }
        _ => false,
    }
}
