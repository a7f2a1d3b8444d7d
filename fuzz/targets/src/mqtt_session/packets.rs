//! Makes the packets of a client from random choices. Their values are few, so that they collide.

use std::num::NonZeroU16;

use arbitrary::{Arbitrary, Result, Unstructured};
use bytes::Bytes;
use meridian_mqtt::packet::{
    Ack, Auth, Connect, ConnectProperties, Disconnect, Packet, PacketId, Publish,
    PublishProperties, QoS, RetainHandling, Subscribe, Subscription, Unsubscribe, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};

const TOPICS: [&str; 4] = ["t", "topic/one", "topic/two", "topic/three"];
pub(super) const REASONS: [ReasonCode; 5] = [
    ReasonCode::Success,
    ReasonCode::NoMatchingSubscribers,
    ReasonCode::QuotaExceeded,
    ReasonCode::NotAuthorized,
    ReasonCode::PacketIdentifierNotFound,
];

pub(super) fn below(input: &mut Unstructured<'_>, bound: u8) -> Result<u8> {
    Ok(u8::arbitrary(input)? % bound)
}

pub(super) fn packet_id(input: &mut Unstructured<'_>) -> Result<PacketId> {
    Ok(PacketId::new(u16::from(below(input, 14)?) + 1).expect("not 0"))
}

pub(super) fn qos(input: &mut Unstructured<'_>) -> Result<QoS> {
    Ok([QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(below(input, 3)?)])
}

pub(super) fn topic(input: &mut Unstructured<'_>) -> Result<TopicName> {
    Ok(TopicName::from_static(
        TOPICS[usize::from(below(input, 4)?)],
    ))
}

fn ack(input: &mut Unstructured<'_>, version: Version) -> Result<Ack> {
    let reason = match version {
        Version::V5 => *input.choose(&REASONS)?,
        Version::V311 => ReasonCode::Success,
    };
    Ok(Ack::new(packet_id(input)?, reason))
}

pub(super) fn connect(input: &mut Unstructured<'_>) -> Result<Connect> {
    let version = match bool::arbitrary(input)? {
        true => Version::V5,
        false => Version::V311,
    };
    let mut properties = ConnectProperties::default();
    if version == Version::V5 {
        properties = ConnectProperties {
            session_expiry_s: Some(u32::from(below(input, 4)?) * 2_000),
            receive_maximum: NonZeroU16::new(u16::from(below(input, 6)?)),
            maximum_packet_size: match below(input, 3)? {
                0 => Some(u32::from(u8::arbitrary(input)?) + 1),
                _ => None,
            },
            topic_alias_maximum: Some(u16::from(below(input, 4)?)),
            ..properties
        };
        if below(input, 40)? == 0 {
            properties.authentication_method = Some(Text::from_static("method"));
        }
    }
    Ok(Connect {
        version,
        clean_start: bool::arbitrary(input)?,
        keep_alive_s: u16::from(below(input, 5)?) * 10,
        client_id: Text::from_static("c"),
        will: None,
        username: None,
        password: None,
        properties,
    })
}

fn publish(input: &mut Unstructured<'_>, version: Version) -> Result<Publish> {
    let qos = qos(input)?;
    let topic = topic(input)?;
    let alias = match (version, below(input, 4)?) {
        (Version::V5, 0) => NonZeroU16::new(u16::from(below(input, 5)?)),
        _ => None,
    };
    let is_named = alias.is_none() || bool::arbitrary(input)?;
    Ok(Publish {
        dup: qos > QoS::AtMostOnce && bool::arbitrary(input)?,
        qos,
        retain: false,
        topic: is_named.then_some(topic),
        packet_id: match qos {
            QoS::AtMostOnce => None,
            _ => Some(packet_id(input)?),
        },
        topic_alias: alias,
        subscription_ids: Vec::new(),
        properties: PublishProperties::default(),
        payload: Bytes::from_static(b"payload"),
    })
}

/// Any packet, including those that only a server may send.
pub(super) fn packet(input: &mut Unstructured<'_>, version: Version) -> Result<Packet> {
    Ok(match below(input, 24)? {
        0..9 => Packet::Publish(publish(input, version)?),
        9..11 => Packet::PubAck(ack(input, version)?),
        11..13 => Packet::PubRec(ack(input, version)?),
        13..15 => Packet::PubRel(ack(input, version)?),
        15..17 => Packet::PubComp(ack(input, version)?),
        17 => Packet::Subscribe(Subscribe {
            packet_id: packet_id(input)?,
            subscription_id: None,
            user: Vec::new(),
            filters: (0..=below(input, 3)?)
                .map(|_| Subscription {
                    filter: Ok(TopicFilter::from_static("t/#")),
                    qos: QoS::ExactlyOnce,
                    no_local: false,
                    retain_as_published: false,
                    retain_handling: RetainHandling::Send,
                })
                .collect(),
        }),
        18 => Packet::Unsubscribe(Unsubscribe {
            packet_id: packet_id(input)?,
            user: Vec::new(),
            filters: vec![Ok(TopicFilter::from_static("t/#"))],
        }),
        19..22 => Packet::PingReq,
        22 => Packet::Disconnect(Disconnect {
            reason: match below(input, 2)? {
                0 => ReasonCode::Success,
                _ => ReasonCode::DisconnectWithWill,
            },
            session_expiry_s: match below(input, 3)? {
                0 => Some(100),
                _ => None,
            },
            reason_string: None,
            user: Vec::new(),
            server_reference: None,
        }),
        _ => match below(input, 3)? {
            0 => Packet::Connect(Box::new(connect(input)?)),
            1 => Packet::PingResp,
            _ => Packet::Auth(Auth {
                reason: ReasonCode::Success,
                authentication_method: None,
                authentication_data: None,
                reason_string: None,
                user: Vec::new(),
            }),
        },
    })
}
