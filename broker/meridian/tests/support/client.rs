//! A blocking client on any byte stream, for tests that look at single packets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_mqtt::client::ClientSession;
use meridian_mqtt::packet::{
    Ack, ConnAck, Connect, ConnectProperties, Packet, PacketId, Publish, PublishProperties, QoS,
    Subscription, Version, Will,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;

/// Time limit for an answer. On a busy machine, answers can take long.
pub const WAIT: Duration = Duration::from_secs(30);

pub trait ReadWrite: Read + Write + Send {}
impl<T: Read + Write + Send> ReadWrite for T {}

/// The fields of a CONNECT.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    pub id: &'a str,
    pub user: Option<(&'a str, &'a str)>,
    pub clean: bool,
    pub expiry_s: u32,
    pub keep_alive_s: u16,
    pub receive_maximum: u16,
    pub will: Option<(&'a str, u32)>,
    pub will_retain: bool,
}

impl<'a> Login<'a> {
    pub fn new(id: &'a str) -> Self {
        Login {
            id,
            user: None,
            clean: true,
            expiry_s: 0,
            keep_alive_s: 60,
            receive_maximum: 1000,
            will: None,
            will_retain: false,
        }
    }
    pub fn with(id: &'a str, user: &'a str, password: &'a str) -> Self {
        Login {
            user: Some((user, password)),
            ..Self::new(id)
        }
    }
    /// CONNECT.
    pub fn packet(&self, version: Version) -> Packet {
        let mut properties = ConnectProperties::default();
        if version == Version::V5 {
            properties.session_expiry_s = Some(self.expiry_s);
            properties.receive_maximum = std::num::NonZeroU16::new(self.receive_maximum);
        }
        Packet::Connect(Box::new(Connect {
            version,
            clean_start: self.clean,
            keep_alive_s: self.keep_alive_s,
            client_id: text(self.id),
            will: self.will.map(|(topic, delay_s)| Will {
                topic: TopicName::new(text(topic)).unwrap(),
                payload: Bytes::from_static(b"will"),
                qos: QoS::AtLeastOnce,
                retain: self.will_retain,
                delay_s,
                properties: PublishProperties::default(),
            }),
            username: self.user.map(|(name, _)| text(name)),
            password: self
                .user
                .map(|(_, password)| Bytes::copy_from_slice(password.as_bytes())),
            properties,
        }))
    }
}

pub struct Client {
    socket: TcpStream,
    stream: Box<dyn ReadWrite>,
    session: ClientSession,
}

/// The next event on the connection within a time limit.
#[derive(Debug, PartialEq)]
pub enum Received {
    Packet(Box<Packet>),
    Closed,
    Nothing,
}

fn text(text: &str) -> Text {
    Text::try_from(text).unwrap()
}

/// The topic and the payload of a message.
fn texts(publish: Publish) -> (String, String) {
    (
        publish.topic.unwrap().as_str().to_owned(),
        String::from_utf8(publish.payload.to_vec()).unwrap(),
    )
}

/// A PUBLISH; `id` is only used above QoS 0.
pub fn publication(topic: &str, payload: &str, qos: QoS, id: u16) -> Packet {
    let topic = TopicName::new(text(topic)).unwrap();
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    Packet::Publish(Publish::new(topic, payload, qos, PacketId::new(id)))
}

impl Client {
    pub fn tcp(port: u16, version: Version) -> Client {
        Self::try_tcp(port, version).unwrap()
    }

    pub fn try_tcp(port: u16, version: Version) -> std::io::Result<Client> {
        let socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port)))?;
        let stream = socket.try_clone()?;
        Ok(Self::over(socket, Box::new(stream), version))
    }

    /// Connects from another address of this machine, 127.0.0.`last`.
    pub fn tcp_from(last: u8, port: u16, version: Version) -> Client {
        let bound = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let bound = bound.unwrap();
        let source = SocketAddr::from(([127, 0, 0, last], 0));
        bound.bind(&source.into()).unwrap();
        let broker = SocketAddr::from(([127, 0, 0, 1], port));
        bound.connect(&broker.into()).unwrap();
        let socket = TcpStream::from(bound);
        let stream = Box::new(socket.try_clone().unwrap());
        Self::over(socket, stream, version)
    }

    /// `socket` is the socket below `stream`.
    pub fn over(socket: TcpStream, stream: Box<dyn ReadWrite>, version: Version) -> Client {
        socket.set_write_timeout(Some(WAIT)).unwrap();
        socket.set_nodelay(true).unwrap();
        Client {
            socket,
            stream,
            session: ClientSession::new(version),
        }
    }

    pub fn send_packet(&mut self, packet: &Packet) -> std::io::Result<()> {
        self.send_packets(std::slice::from_ref(packet))
    }

    /// Sends several packets in one write.
    pub fn send_packets(&mut self, packets: &[Packet]) -> std::io::Result<()> {
        for packet in packets {
            self.session.send(packet).unwrap();
        }
        self.stream.write_all(&self.session.output.split())?;
        self.stream.flush()
    }

    pub fn receive(&mut self, wait: Duration) -> Received {
        let deadline = Instant::now() + wait;
        loop {
            if let Some(packet) = self.session.receive().unwrap() {
                return Received::Packet(Box::new(packet));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Received::Nothing;
            }
            self.socket.set_read_timeout(Some(left)).unwrap();
            let mut buffer = [0; 16_384];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Received::Closed,
                Ok(read) => self.session.input.extend_from_slice(&buffer[..read]),
                Err(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                    ) =>
                {
                    return Received::Nothing;
                }
                // A read with a timeout ends this way if the process was paused.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(_) => return Received::Closed,
            }
        }
    }

    fn packet(&mut self) -> Packet {
        match self.receive(WAIT) {
            Received::Packet(packet) => *packet,
            other => panic!("a packet was to come: {other:?}"),
        }
    }

    pub fn login(&mut self, login: Login<'_>) -> ConnAck {
        let connect = login.packet(self.session.version());
        self.send_packet(&connect).unwrap();
        match self.packet() {
            Packet::ConnAck(connack) => *connack,
            other => panic!("no CONNACK: {other:?}"),
        }
    }

    /// SUBSCRIBE.
    pub fn subscription(&mut self, filters: &[&str], qos: QoS) -> Packet {
        let subscription = |filter: &&str| Subscription::new(filter.parse().unwrap(), qos);
        let filters = filters.iter().map(subscription).collect();
        Packet::Subscribe(self.session.subscribe(filters))
    }

    pub fn subscribe(&mut self, filters: &[&str], qos: QoS) -> Vec<ReasonCode> {
        let subscribe = self.subscription(filters, qos);
        self.send_packet(&subscribe).unwrap();
        match self.packet() {
            Packet::SubAck(suback) => suback.reasons,
            other => panic!("no SUBACK: {other:?}"),
        }
    }

    /// Ends a subscription. No message may be on its way.
    pub fn unsubscribe(&mut self, filter: &str) -> Vec<ReasonCode> {
        let unsubscribe = self.session.unsubscribe(&[filter.parse().unwrap()]);
        self.send_packet(&Packet::Unsubscribe(unsubscribe)).unwrap();
        match self.packet() {
            Packet::UnsubAck(unsuback) => unsuback.reasons,
            other => panic!("no UNSUBACK: {other:?}"),
        }
    }

    fn publication(&mut self, topic: &str, payload: &str, qos: QoS) -> Packet {
        publication(topic, payload, qos, self.session.next_id().get())
    }

    /// Publishes at QoS 0: there is no answer.
    pub fn send(&mut self, topic: &str, payload: &str) -> std::io::Result<()> {
        let publication = self.publication(topic, payload, QoS::AtMostOnce);
        self.send_packet(&publication)
    }

    /// Publishes at QoS 1 or 2, and waits for the final answer.
    pub fn publish(&mut self, topic: &str, payload: &str, qos: QoS) -> ReasonCode {
        let publication = self.publication(topic, payload, qos);
        self.send_packet(&publication).unwrap();
        self.answer()
    }

    /// The same with a retained message.
    pub fn retain(&mut self, topic: &str, payload: &str, qos: QoS) -> ReasonCode {
        self.send_retained(topic, payload, qos);
        self.answer()
    }

    /// Publishes a retained message without waiting for the answer.
    pub fn send_retained(&mut self, topic: &str, payload: &str, qos: QoS) {
        let mut publication = self.publication(topic, payload, qos);
        if let Packet::Publish(publish) = &mut publication {
            publish.retain = true;
        }
        self.send_packet(&publication).unwrap();
    }

    /// The next answers to publications.
    pub fn answers(&mut self, count: usize) -> Vec<ReasonCode> {
        (0..count).map(|_| self.answer()).collect()
    }

    fn answer(&mut self) -> ReasonCode {
        match self.packet() {
            Packet::PubAck(ack) | Packet::PubRec(ack) => ack.reason,
            other => panic!("no answer: {other:?}"),
        }
    }

    /// Connects as `login`, publishes `packets` without waiting between them, and returns when all
    /// are acknowledged. As a device does, it connects again and repeats the unacknowledged ones
    /// when the broker ends the connection, which happens if the log is slow.
    pub fn deliver(port: u16, login: Login<'_>, packets: &[Packet]) {
        let mut missing = packets.to_vec();
        let mut last = Ok(());
        for _ in 0..10 {
            let mut client = Client::tcp(port, Version::V5);
            client.login(login);
            let sent = missing
                .iter()
                .try_for_each(|packet| client.send_packet(packet));
            while !missing.is_empty() {
                let Received::Packet(packet) = client.receive(WAIT) else {
                    break;
                };
                match *packet {
                    Packet::PubAck(ack) if !ack.reason.is_error() => missing.retain(
                        |packet| !matches!(packet, Packet::Publish(publish) if publish.packet_id == Some(ack.packet_id)),
                    ),
                    Packet::Disconnect(_) => break,
                    other => panic!("no answer to a publication: {other:?}"),
                }
            }
            if missing.is_empty() {
                return;
            }
            last = sent;
        }
        panic!(
            "{} of {} publications were never acknowledged: {last:?}",
            missing.len(),
            packets.len()
        );
    }

    /// All messages until none arrives for `silence`; each is acknowledged. Not for messages that
    /// must arrive: on a busy machine, they can take longer.
    pub fn messages(&mut self, silence: Duration) -> Vec<(String, String)> {
        self.messages_at_least(0, silence)
    }

    /// The same, but the first `count` messages may take long.
    pub fn messages_at_least(&mut self, count: usize, silence: Duration) -> Vec<(String, String)> {
        self.messages_beyond(silence, |messages| messages.len() >= count)
    }

    /// The same, but the messages may take long until `has_expected` holds for them.
    pub fn messages_beyond(
        &mut self,
        silence: Duration,
        has_expected: impl Fn(&[(String, String)]) -> bool,
    ) -> Vec<(String, String)> {
        let (mut messages, mut is_complete) = (Vec::new(), false);
        loop {
            is_complete = is_complete || has_expected(&messages);
            match self.receive(if is_complete { silence } else { WAIT }) {
                Received::Packet(packet) => messages.extend(self.take(*packet).map(texts)),
                Received::Nothing | Received::Closed => return messages,
            }
        }
    }

    /// The next `count` messages, which must arrive; each is acknowledged.
    pub fn messages_until(&mut self, count: usize) -> Vec<(String, String)> {
        let publications = self.publications_until(count).into_iter();
        publications.map(texts).collect()
    }

    /// The same for payloads that are no text.
    pub fn publications_until(&mut self, count: usize) -> Vec<Publish> {
        let mut publications = Vec::new();
        while publications.len() < count {
            match self.receive(2 * WAIT) {
                Received::Packet(packet) => publications.extend(self.take(*packet)),
                other => panic!("a message was to come: {other:?}"),
            }
        }
        publications
    }

    /// A message, which is acknowledged as one of QoS 1.
    fn take(&mut self, packet: Packet) -> Option<Publish> {
        let Packet::Publish(publish) = packet else {
            return None;
        };
        if let Some(packet_id) = publish.packet_id {
            let _closed_meanwhile =
                self.send_packet(&Packet::PubAck(Ack::new(packet_id, ReasonCode::Success)));
        }
        Some(publish)
    }

    /// Whether the server ends the connection within the time; the reason code, if it sent one.
    pub fn wait_for_disconnect(&mut self, wait: Duration) -> Option<Option<ReasonCode>> {
        let deadline = Instant::now() + wait;
        let mut reason = None;
        while Instant::now() < deadline {
            match self.receive(deadline.saturating_duration_since(Instant::now())) {
                Received::Closed => return Some(reason),
                Received::Packet(packet) => {
                    if let Packet::Disconnect(disconnect) = *packet {
                        reason = Some(disconnect.reason);
                    }
                }
                Received::Nothing => {}
            }
        }
        None
    }
}
