//! Each test is a statement of the specification: packets and calls in, outputs out.

mod connection;
mod inbound;
mod model;
mod outbound;
mod statements;

use bytes::Bytes;

use super::*;
use crate::packet::{Connect, Publish, PublishProperties, Subscribe, Subscription, Unsubscribe};
use crate::topic::{TopicFilter, TopicName};

pub(super) fn limits() -> Arc<SessionLimits> {
    Arc::new(SessionLimits {
        connect_timeout: Duration::from_secs(10),
        receive_maximum: NonZeroU16::new(2).unwrap(),
        max_inflight: 2,
        window_max: 2,
        max_packet: 65_536,
        topic_alias_maximum: 4,
        server_keep_alive_max_s: 300,
        session_expiry_max_s: 3600,
        outbox_messages_max: 3,
    })
}

fn connect(version: Version) -> Connect {
    Connect {
        keep_alive_s: 60,
        ..Connect::new(version, Text::from_static("c"))
    }
}

/// The broker's answer to CONNECT, for a new session.
fn accepted() -> Accepted {
    Accepted {
        server_reference: None,
        response_information: None,
        session_present: false,
        client_id: Text::from_static("c"),
        assigned: false,
        session_expiry_s: 0,
        resume: Vec::new(),
    }
}

struct Peer {
    session: Session,
    now: Instant,
}

impl Peer {
    /// A client that has not sent anything yet.
    fn silent() -> Self {
        let now = Instant::now();
        Peer {
            session: Session::new(limits(), now),
            now,
        }
    }
    /// A client whose CONNECT was not answered yet.
    fn connecting(connect: Connect) -> Self {
        let mut peer = Peer::silent();
        let connect = Packet::Connect(Box::new(connect));
        peer.session.receive(connect, peer.now);
        peer
    }
    fn connected(connect: Connect, resume: Vec<Resume>) -> Self {
        let expiry = connect.properties.session_expiry_s.unwrap_or(0);
        let mut peer = Peer::connecting(connect);
        assert!(matches!(
            peer.session.poll_output(),
            Some(Output::Connect(_))
        ));
        let accepted = Accepted {
            session_present: !resume.is_empty(),
            session_expiry_s: expiry,
            resume,
            ..accepted()
        };
        peer.session.accept(accepted, peer.now);
        assert!(matches!(
            peer.session.poll_output(),
            Some(Output::Send(Packet::ConnAck(_)))
        ));
        peer
    }
    fn new(version: Version) -> Self {
        Self::connected(connect(version), Vec::new())
    }
    fn v5() -> Self {
        Self::new(Version::V5)
    }
    fn receive(&mut self, packet: Packet) -> Vec<Output> {
        self.session.receive(packet, self.now);
        self.drain()
    }
    fn deliver(&mut self, delivery: Delivery) {
        self.session.deliver(delivery, self.now).unwrap();
    }
    fn drain(&mut self) -> Vec<Output> {
        std::iter::from_fn(|| self.session.poll_output()).collect()
    }
}

fn id(number: u16) -> PacketId {
    PacketId::new(number).unwrap()
}

fn publish(qos: QoS, number: u16) -> Packet {
    let topic = TopicName::from_static("t");
    Packet::Publish(Publish::new(
        topic,
        Bytes::new(),
        qos,
        PacketId::new(number),
    ))
}

/// A QoS 0 publication of the client with a topic alias.
fn aliased(topic: Option<&'static str>, alias: u16) -> Packet {
    let Packet::Publish(mut packet) = publish(QoS::AtMostOnce, 0) else {
        unreachable!()
    };
    packet.topic = topic.map(TopicName::from_static);
    packet.topic_alias = NonZeroU16::new(alias);
    Packet::Publish(packet)
}

fn delivery(qos: QoS, handle: u64) -> Delivery {
    Delivery {
        topic: TopicName::from_static("t"),
        payload: Bytes::from_static(b"x"),
        qos,
        retain: false,
        properties: PublishProperties::default(),
        subscription_ids: Vec::new(),
        expires: None,
        packet_id: None,
        handle,
    }
}

/// A message whose packet identifier was assigned by the queue. Its handle is the same number.
fn queued(qos: QoS, number: u16) -> Delivery {
    Delivery {
        packet_id: Some(id(number)),
        ..delivery(qos, u64::from(number))
    }
}

/// A QoS 2 message of an earlier connection whose PUBREC has arrived.
fn released(number: u16) -> Resume {
    Resume::Released {
        packet_id: id(number),
        handle: u64::from(number),
    }
}

fn ack(number: u16, reason: ReasonCode) -> Ack {
    Ack::new(id(number), reason)
}

fn puback(number: u16) -> Packet {
    Packet::PubAck(ack(number, ReasonCode::Success))
}

fn pubrec(number: u16) -> Packet {
    Packet::PubRec(ack(number, ReasonCode::Success))
}

fn pubrel(number: u16) -> Packet {
    Packet::PubRel(ack(number, ReasonCode::Success))
}

fn pubcomp(number: u16) -> Packet {
    Packet::PubComp(ack(number, ReasonCode::Success))
}

fn subscribe(number: u16) -> Packet {
    Packet::Subscribe(Subscribe {
        packet_id: id(number),
        subscription_id: None,
        user: Vec::new(),
        filters: vec![Subscription::new(
            TopicFilter::from_static("a"),
            QoS::AtMostOnce,
        )],
    })
}

fn unsubscribe(number: u16) -> Packet {
    Packet::Unsubscribe(Unsubscribe {
        packet_id: id(number),
        user: Vec::new(),
        filters: vec![Ok(TopicFilter::from_static("a"))],
    })
}

fn leave(reason: ReasonCode, session_expiry_s: Option<u32>) -> Packet {
    Packet::Disconnect(Disconnect {
        session_expiry_s,
        ..Disconnect::new(reason)
    })
}

/// Outputs as short texts.
fn answers(outputs: &[Output]) -> Vec<String> {
    let text = |output: &Output| match output {
        Output::Send(Packet::PubAck(ack)) => {
            format!("puback {} {:?}", ack.packet_id.get(), ack.reason)
        }
        Output::Send(Packet::PubRec(ack)) => {
            format!("pubrec {} {:?}", ack.packet_id.get(), ack.reason)
        }
        Output::Send(Packet::PubRel(ack)) => {
            format!("pubrel {} {:?}", ack.packet_id.get(), ack.reason)
        }
        Output::Send(Packet::PubComp(ack)) => {
            format!("pubcomp {} {:?}", ack.packet_id.get(), ack.reason)
        }
        Output::Send(Packet::Publish(publish)) => {
            format!(
                "publish {} dup={}",
                publish.packet_id.map_or(0, PacketId::get),
                publish.dup
            )
        }
        Output::Send(Packet::Disconnect(disconnect)) => {
            format!("disconnect {:?}", disconnect.reason)
        }
        Output::Send(Packet::PingResp) => "pingresp".into(),
        Output::Send(Packet::SubAck(ack)) => {
            format!("suback {} {:?}", ack.packet_id.get(), ack.reasons)
        }
        Output::Send(Packet::UnsubAck(ack)) => {
            format!("unsuback {} {:?}", ack.packet_id.get(), ack.reasons)
        }
        Output::Send(Packet::ConnAck(connack)) => format!("connack {:?}", connack.reason),
        Output::Connect(_) => "do connect".into(),
        Output::Subscribe(request) => format!("do subscribe {}", request.packet_id.get()),
        Output::Unsubscribe(request) => format!("do unsubscribe {}", request.packet_id.get()),
        Output::Publish { publish } => {
            format!("do publish {}", publish.packet_id.map_or(0, PacketId::get))
        }
        Output::Release(id) => format!("do release {}", id.get()),
        Output::Dropped(dropped) => format!("dropped {dropped:?}"),
        Output::Acknowledged { handle } => format!("acknowledged {handle}"),
        Output::Received { handle, packet_id } => {
            format!("received {handle} as {}", packet_id.get())
        }
        Output::Close { will, .. } => format!("close {will:?}"),
        other => format!("{other:?}"),
    };
    outputs.iter().map(text).collect()
}

#[test]
fn an_idle_session_is_small() {
    let mut peer = Peer::v5();
    peer.receive(subscribe(1));
    peer.session.subscribed(id(1), vec![ReasonCode::Success]);
    peer.receive(publish(QoS::ExactlyOnce, 2));
    peer.session.published(id(2), Ok(Matched::Some));
    peer.receive(pubrel(2));
    peer.session.released(id(2));
    peer.deliver(delivery(QoS::AtLeastOnce, 1));
    peer.receive(puback(1));
    peer.drain();
    assert_eq!(peer.session.outputs.capacity(), 0, "it owns nothing else");
    assert!(peer.session.inbound.is_idle() && peer.session.outbound.is_idle());
    let bytes = size_of::<Session>();
    assert!(bytes <= 512, "{bytes} bytes");
}
