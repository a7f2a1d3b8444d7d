//! One connection of a client, which sends and receives packets.

use std::future::Future as _;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use meridian_mqtt::client::ClientSession;
use meridian_mqtt::packet::{
    Ack, ConnAck, Connect, ConnectProperties, Packet, PacketId, Publish, QoS, Subscription,
    Version, Will,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use super::Environment;
use crate::sim::{Nanos, SECOND};
use crate::stream::Stream;

/// Time that a client waits for CONNACK or SUBACK.
const ANSWER_TIMEOUT: Nanos = 12 * SECOND;

/// Result of waiting for a packet.
#[derive(Debug)]
pub enum Received {
    /// A packet.
    Packet(Packet),
    /// The connection has ended.
    Lost,
    /// No packet came in time.
    Nothing,
}

/// A connected client.
pub struct Client {
    /// The node of the connection.
    pub node: u64,
    stream: Stream,
    session: ClientSession,
    environment: Environment,
}

/// A CONNECT packet of MQTT 5.0.
#[must_use]
pub fn connect_packet(
    client_id: &str,
    clean_start: bool,
    expiry_s: u32,
    will: Option<Will>,
) -> Connect {
    Connect {
        clean_start,
        will,
        properties: ConnectProperties {
            session_expiry_s: Some(expiry_s),
            ..Default::default()
        },
        ..Connect::new(Version::V5, text(client_id))
    }
}

pub(super) fn text(text: &str) -> Text {
    Text::new(Bytes::copy_from_slice(text.as_bytes())).expect("short and without NUL")
}

pub(super) fn topic(name: &str) -> TopicName {
    TopicName::new(text(name)).expect("a topic name")
}

impl Client {
    /// Connects to `node`; `None` if the node refuses, or takes too long.
    pub async fn open(
        environment: &Environment,
        node: u64,
        connect: Connect,
    ) -> Option<(Client, ConnAck)> {
        let stream = environment.cluster.connect(node)?;
        let mut client = Client {
            node,
            stream,
            session: ClientSession::new(Version::V5),
            environment: environment.clone(),
        };
        let name = connect.client_id.clone();
        client.send(&Packet::Connect(Box::new(connect)));
        let opened = client.receive(environment.now() + ANSWER_TIMEOUT).await;
        environment
            .sim()
            .record(|| format!("{name} at node {node}: {opened:?}"));
        match opened {
            Received::Packet(Packet::ConnAck(connack)) if !connack.reason.is_error() => {
                Some((client, *connack))
            }
            _ => None,
        }
    }

    /// Sends a packet.
    pub fn send(&mut self, packet: &Packet) {
        self.send_together(std::slice::from_ref(packet));
    }

    /// Sends packets in one write. A simulated read has the bytes of at most one write.
    pub fn send_together(&mut self, packets: &[Packet]) {
        for packet in packets {
            let sent = self.session.send(packet);
            sent.expect("clients send valid packets");
        }
        let bytes = self.session.output.split();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        // The stream accepts all bytes at once.
        let _taken = Pin::new(&mut self.stream).poll_write(&mut context, &bytes);
    }

    /// Sends a PUBACK, PUBREC, PUBREL or PUBCOMP.
    pub fn acknowledge(&mut self, kind: fn(Ack) -> Packet, packet_id: PacketId) {
        self.send(&kind(Ack::new(packet_id, ReasonCode::Success)));
    }

    /// Waits for a packet until `until`.
    pub async fn receive(&mut self, until: Nanos) -> Received {
        let mut alarm = self.environment.sim().sleep_until(until);
        std::future::poll_fn(|context| {
            loop {
                match self.session.receive() {
                    Ok(Some(packet)) => return Poll::Ready(Received::Packet(packet)),
                    Ok(None) => {}
                    Err(error) => {
                        let fault = format!("a node sent what is no packet: {error:?}");
                        self.environment.history.lock().faults.push(fault);
                        return Poll::Ready(Received::Lost);
                    }
                }
                let mut buffer = [0; 4096];
                let mut read = ReadBuf::new(&mut buffer);
                match Pin::new(&mut self.stream).poll_read(context, &mut read) {
                    Poll::Ready(Ok(())) if !read.filled().is_empty() => {
                        self.session.input.extend_from_slice(read.filled());
                    }
                    Poll::Ready(_) => return Poll::Ready(Received::Lost),
                    Poll::Pending => {
                        return Pin::new(&mut alarm)
                            .poll(context)
                            .map(|()| Received::Nothing);
                    }
                }
            }
        })
        .await
    }

    /// Subscribes, and passes packets that arrive before SUBACK to `meanwhile`. Returns whether all
    /// subscriptions were granted.
    pub async fn subscribe(
        &mut self,
        filters: &[String],
        qos: QoS,
        mut meanwhile: impl FnMut(&mut Self, Packet),
    ) -> bool {
        let subscription = |filter: &String| Subscription {
            retain_as_published: true,
            ..Subscription::new(TopicFilter::new(text(filter)).expect("a filter"), qos)
        };
        let mut subscribe = self
            .session
            .subscribe(filters.iter().map(subscription).collect());
        // Not one of the identifiers that the callers choose for their publications.
        subscribe.packet_id = PacketId::new(60_000).expect("not 0");
        self.send(&Packet::Subscribe(subscribe));
        let until = self.environment.now() + ANSWER_TIMEOUT;
        loop {
            match self.receive(until).await {
                Received::Packet(Packet::SubAck(suback)) => {
                    return suback.reasons.iter().all(|reason| !reason.is_error());
                }
                Received::Packet(packet) => meanwhile(self, packet),
                Received::Lost | Received::Nothing => return false,
            }
        }
    }

    /// Whether the node closed the connection, and no cut ended it.
    #[must_use]
    pub fn was_closed_in_order(&self) -> bool {
        !self.stream.is_cut()
    }

    /// Cuts the connection. The node notices later, or only when it tries to send.
    pub fn cut(self) {
        self.stream.cut();
    }
}

/// A PUBLISH packet to the topic `name`.
#[must_use]
pub fn publish_packet(
    name: &str,
    payload: &str,
    qos: QoS,
    retain: bool,
    packet_id: Option<PacketId>,
    dup: bool,
) -> Packet {
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    Packet::Publish(Publish {
        dup,
        retain,
        ..Publish::new(topic(name), payload, qos, packet_id)
    })
}
