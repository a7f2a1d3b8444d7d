//! One session over several connections: the client sends any packets, and the broker around the
//! session answers as it should.
//!
//! All that the session sends keeps to the protocol: no packet identifier is used twice at a time,
//! flow control and packet sizes are kept, each answer was asked for. Its queues stay bounded.
//!
//! Input: random choices.

mod packets;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arbitrary::{Arbitrary, Result, Unstructured};
use bytes::{Bytes, BytesMut};
use meridian_mqtt::codec::{Decoder, PACKET_BYTES_MAX, encode};
use meridian_mqtt::packet::{
    Connect, ConnectProperties, MessageProperties, Packet, PacketId, Publish, PublishProperties,
    QoS, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{
    Accepted, Delivery, Dropped, LOOSE_HANDLES, Matched, Output, Resume, Session, SessionLimits,
};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use packets::{REASONS, below, connect, packet, packet_id, qos, topic};

const STEPS_MAX: usize = 400;
/// Packet identifiers of queued messages repeat after so many, which is soon enough for conflicts
/// with the identifiers that the session assigns.
const QUEUE_IDS: u64 = 12;

fn limits() -> Arc<SessionLimits> {
    Arc::new(SessionLimits {
        connect_timeout: Duration::from_secs(10),
        receive_maximum: NonZeroU16::new(4).expect("not 0"),
        max_inflight: 3,
        window_max: 3,
        max_packet: 1024,
        topic_alias_maximum: 3,
        server_keep_alive_max_s: 300,
        session_expiry_max_s: 3600,
        outbox_messages_max: 6,
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sent,
    Received,
    Released,
}

/// One connection, and a model of what the session owes the client on it.
struct Connection {
    session: Session,
    version: Version,
    properties: ConnectProperties,
    has_greeted: bool,
    is_accepted: bool,
    is_closed: bool,
    /// Messages that the client has not acknowledged completely.
    flows: BTreeMap<PacketId, (QoS, Stage)>,
    aliases: BTreeMap<NonZeroU16, TopicName>,
    /// Requests of the session that the broker has not answered, here and in the next fields.
    connecting: bool,
    publications: Vec<(PacketId, QoS)>,
    releases: Vec<PacketId>,
    subscribes: Vec<(PacketId, usize)>,
    unsubscribes: Vec<(PacketId, usize)>,
    receipts: Vec<(PacketId, u64)>,
    /// Answers that the session owes the client, here and in `owed`.
    pings: usize,
    owed: BTreeMap<(u8, PacketId), usize>,
    /// Handles of the messages that were delivered on this connection.
    handles: BTreeSet<u64>,
    over: BTreeSet<u64>,
}

/// A message in the replicated queue.
struct Queued {
    qos: QoS,
    is_received: bool,
    is_taken: bool,
}

struct BrokerModel {
    now: Instant,
    limits: Arc<SessionLimits>,
    queue: BTreeMap<u64, Queued>,
    next_seq: u64,
    next_loose: u64,
}

fn queue_id(seq: u64) -> PacketId {
    PacketId::new(((seq - 1) % QUEUE_IDS) as u16 + 1).expect("not 0")
}

impl BrokerModel {
    fn delivery(&self, input: &mut Unstructured<'_>, qos: QoS, handle: u64) -> Result<Delivery> {
        let is_rich = below(input, 4)? == 0;
        let properties = is_rich.then(|| {
            Box::new(MessageProperties {
                content_type: Some(Text::from_static("text/plain")),
                user: vec![(Text::from_static("name"), Text::from_static("value"))],
                ..Default::default()
            })
        });
        let expires = match below(input, 4)? {
            0 => Some(self.now + Duration::from_secs(u64::from(below(input, 20)?))),
            _ => None,
        };
        let payload_bytes = usize::from(u8::arbitrary(input)?);
        Ok(Delivery {
            topic: topic(input)?,
            payload: Bytes::from(vec![b'p'; payload_bytes]),
            qos,
            retain: bool::arbitrary(input)?,
            properties: PublishProperties(properties),
            subscription_ids: vec![7; usize::from(below(input, 3)?)],
            expires,
            packet_id: (handle != 0 && handle < LOOSE_HANDLES).then(|| queue_id(handle)),
            handle,
        })
    }

    /// Messages that the client may know from an earlier connection, in their order.
    fn resume(&self, input: &mut Unstructured<'_>) -> Result<Vec<Resume>> {
        let mut resume = Vec::new();
        for (seq, queued) in self.queue.iter().filter(|(_, queued)| queued.is_taken) {
            resume.push(match queued.is_received {
                true => Resume::Released {
                    packet_id: queue_id(*seq),
                    handle: *seq,
                },
                false => Resume::Publish(self.delivery(input, queued.qos, *seq)?),
            });
        }
        Ok(resume)
    }

    fn open(&self, connect: &Connect) -> Connection {
        Connection {
            session: Session::new(Arc::clone(&self.limits), self.now),
            version: connect.version,
            properties: connect.properties.clone(),
            has_greeted: false,
            is_accepted: false,
            is_closed: false,
            flows: BTreeMap::new(),
            aliases: BTreeMap::new(),
            connecting: false,
            publications: Vec::new(),
            releases: Vec::new(),
            subscribes: Vec::new(),
            unsubscribes: Vec::new(),
            receipts: Vec::new(),
            pings: 0,
            owed: BTreeMap::new(),
            handles: BTreeSet::new(),
            over: BTreeSet::new(),
        }
    }

    /// One event: a packet, an answer, a delivery, a timeout.
    fn step(&mut self, input: &mut Unstructured<'_>, at: &mut Connection) -> Result<()> {
        match below(input, 20)? {
            0..9 => {
                let packet = packet(input, at.version)?;
                let acknowledges = matches!(
                    packet,
                    Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubComp(_)
                );
                if acknowledges && !at.is_accepted {
                    // The session would keep it until CONNECT is accepted; the model does not.
                    return Ok(());
                }
                at.client_sends(&packet);
                at.session.receive(packet, self.now);
            }
            9..11 => at.broker_answers(input)?,
            11..15 => self.deliver(input, at)?,
            15 => {
                if at.connecting {
                    at.connecting = false;
                    if below(input, 8)? == 0 {
                        at.session.refuse(ReasonCode::NotAuthorized, None);
                    } else {
                        at.is_accepted = !at.is_closed;
                        let resume = self.resume(input)?;
                        at.handles.extend(resume.iter().map(|resume| match resume {
                            Resume::Publish(delivery) => delivery.handle,
                            Resume::Released { handle, .. } => *handle,
                        }));
                        let accepted = Accepted {
                            server_reference: None,
                            response_information: None,
                            session_present: !resume.is_empty(),
                            client_id: Text::from_static("c"),
                            assigned: false,
                            session_expiry_s: 100,
                            resume,
                        };
                        at.session.accept(accepted, self.now);
                    }
                }
            }
            16 => {
                self.now += Duration::from_millis(u64::from(u16::arbitrary(input)?));
                at.session.handle_timeout(self.now);
            }
            17 => {
                let kept = topic(input)?;
                at.session.withdraw(|delivery| delivery.topic != kept);
            }
            18 => {
                if let Some((id, _)) = at.receipts.pop() {
                    at.session.receipt_committed(id);
                }
            }
            _ => match below(input, 12)? {
                0 => at.session.disconnect(ReasonCode::SessionTakenOver, None),
                1 => at.session.listened(self.now),
                // An identifier that may be unknown.
                2 => at.session.receipt_committed(packet_id(input)?),
                _ => {}
            },
        }
        self.drain(at);
        Ok(())
    }

    fn deliver(&mut self, input: &mut Unstructured<'_>, at: &mut Connection) -> Result<()> {
        let qos = qos(input)?;
        let is_loose = qos == QoS::AtMostOnce || below(input, 4)? == 0;
        let handle = if is_loose {
            self.next_loose += 1;
            // Handle 0 asks for no report.
            match self.next_loose % 3 {
                0 => 0,
                _ => LOOSE_HANDLES + self.next_loose,
            }
        } else {
            let oldest = self.queue.keys().next().copied();
            if oldest.is_some_and(|oldest| self.next_seq - oldest >= QUEUE_IDS) {
                return Ok(());
            }
            self.next_seq
        };
        let delivery = self.delivery(input, qos, handle)?;
        let taken = at.session.deliver(delivery, self.now);
        match taken {
            Ok(()) => {
                assert!(at.is_accepted && !at.is_closed);
                at.handles.insert(handle);
            }
            Err(Dropped::Closed) => assert!(!at.is_accepted || at.is_closed),
            Err(_) => {}
        }
        if !is_loose && taken.is_ok() {
            let queued = Queued {
                qos,
                is_received: false,
                is_taken: true,
            };
            self.queue.insert(self.next_seq, queued);
            self.next_seq += 1;
        }
        Ok(())
    }

    fn drain(&mut self, at: &mut Connection) {
        while let Some(output) = at.session.poll_output() {
            assert!(!at.is_closed, "after the connection was closed: {output:?}");
            match output {
                Output::Send(packet) => at.server_sends(packet, &self.limits),
                Output::Connect(_) => at.connecting = true,
                Output::Publish { publish } => {
                    assert!(publish.topic.is_some() && publish.topic_alias.is_none());
                    if let Some(id) = publish.packet_id {
                        at.publications.push((id, publish.qos));
                    }
                }
                Output::Release(id) => at.releases.push(id),
                Output::Subscribe(subscribe) => {
                    let count = subscribe.filters.len();
                    at.subscribes.push((subscribe.packet_id, count));
                }
                Output::Unsubscribe(unsubscribe) => {
                    let count = unsubscribe.filters.len();
                    at.unsubscribes.push((unsubscribe.packet_id, count));
                }
                Output::Dropped(_) => {}
                Output::Acknowledged { handle } | Output::Overtaken { handle } => {
                    assert!(at.handles.contains(&handle), "{handle} was never delivered");
                    assert!(
                        handle == 0 || at.over.insert(handle),
                        "{handle} is over twice"
                    );
                    self.queue.remove(&handle);
                }
                Output::Received { handle, packet_id } => {
                    assert!(handle != 0 && handle < LOOSE_HANDLES);
                    assert!(at.handles.contains(&handle) && !at.over.contains(&handle));
                    let queued = self
                        .queue
                        .get_mut(&handle)
                        .expect("the message is in the queue");
                    assert!(!queued.is_received, "PUBREC was reported before");
                    queued.is_received = true;
                    at.receipts.push((packet_id, handle));
                }
                Output::Close { .. } => at.is_closed = true,
            }
        }
        let (waiting, _) = at.session.waiting();
        assert!(
            waiting <= self.limits.outbox_messages_max + QUEUE_IDS as usize,
            "the outbox holds more than its limit and the resumed messages"
        );
        let window = self.limits.receive_maximum.get();
        if at.version == Version::V5 {
            assert!(at.publications.len() + at.releases.len() <= usize::from(window) + 14);
        }
    }
}

impl Connection {
    /// Updates the model for a packet from the client.
    fn client_sends(&mut self, packet: &Packet) {
        let flow = |id: &PacketId| self.flows.get(id).copied();
        match packet {
            Packet::Connect(connect) if !self.has_greeted => {
                self.has_greeted = true;
                self.version = connect.version;
                self.properties = connect.properties.clone();
            }
            Packet::PingReq => self.pings += 1,
            Packet::Publish(Publish {
                packet_id: Some(id),
                qos,
                ..
            }) => self.expect(if *qos == QoS::AtLeastOnce { 4 } else { 5 }, *id),
            Packet::PubRel(ack) => self.expect(7, ack.packet_id),
            Packet::Subscribe(subscribe) => self.expect(9, subscribe.packet_id),
            Packet::Unsubscribe(unsubscribe) => self.expect(11, unsubscribe.packet_id),
            Packet::PubAck(ack)
                if flow(&ack.packet_id).is_some_and(|(qos, _)| qos == QoS::AtLeastOnce) =>
            {
                self.flows.remove(&ack.packet_id);
            }
            Packet::PubRec(ack) => match flow(&ack.packet_id) {
                Some((QoS::ExactlyOnce, _)) if ack.reason.is_error() => {
                    self.flows.remove(&ack.packet_id);
                }
                Some((QoS::ExactlyOnce, Stage::Sent)) => {
                    let received = (QoS::ExactlyOnce, Stage::Received);
                    self.flows.insert(ack.packet_id, received);
                }
                _ => {}
            },
            Packet::PubComp(ack)
                if flow(&ack.packet_id) == Some((QoS::ExactlyOnce, Stage::Released)) =>
            {
                self.flows.remove(&ack.packet_id);
            }
            _ => {}
        }
    }

    fn expect(&mut self, kind: u8, id: PacketId) {
        *self.owed.entry((kind, id)).or_default() += 1;
    }

    /// Checks that the client asked for this answer.
    fn answered(&mut self, kind: u8, id: PacketId) {
        let owed = self.owed.get_mut(&(kind, id));
        let owed = owed
            .filter(|owed| **owed > 0)
            .expect("the client did not ask for this answer");
        *owed -= 1;
    }

    fn server_sends(&mut self, packet: Packet, limits: &SessionLimits) {
        match &packet {
            Packet::ConnAck(_) => {}
            _ => assert!(self.is_accepted, "before CONNACK: {packet:?}"),
        }
        self.check_wire(&packet);
        match packet {
            Packet::Publish(publish) => self.message(publish, limits),
            Packet::PubAck(ack) => self.answered(4, ack.packet_id),
            Packet::PubRec(ack) => self.answered(5, ack.packet_id),
            Packet::PubComp(ack) => self.answered(7, ack.packet_id),
            Packet::SubAck(suback) => self.answered(9, suback.packet_id),
            Packet::UnsubAck(unsuback) => self.answered(11, unsuback.packet_id),
            // The answer to a PUBREC with an unknown identifier.
            Packet::PubRel(ack) if ack.reason == ReasonCode::PacketIdentifierNotFound => {
                let flow = self.flows.get(&ack.packet_id);
                assert!(flow.is_none_or(|(qos, _)| *qos == QoS::AtLeastOnce));
            }
            Packet::PubRel(ack) => {
                assert_eq!(ack.reason, ReasonCode::Success);
                // An unknown identifier is of a message from an earlier connection.
                let released = (QoS::ExactlyOnce, Stage::Released);
                if let Some((qos, stage)) = self.flows.insert(ack.packet_id, released) {
                    assert_eq!(qos, QoS::ExactlyOnce, "PUBREL for a message of QoS 1");
                    assert_ne!(stage, Stage::Sent, "PUBREL before PUBREC [MQTT-4.3.3-8]");
                }
            }
            Packet::PingResp => {
                self.pings = self
                    .pings
                    .checked_sub(1)
                    .expect("the client did not ask for this answer");
            }
            Packet::ConnAck(_) => {}
            Packet::Disconnect(_) => assert_eq!(self.version, Version::V5),
            other => panic!("only clients send {other:?}"),
        }
    }

    fn message(&mut self, publish: Publish, limits: &SessionLimits) {
        let alias_max = self.properties.topic_alias_maximum.unwrap_or(0);
        match (publish.topic_alias, publish.topic) {
            (Some(alias), topic) => {
                assert!(alias.get() <= alias_max, "[MQTT-3.1.2-26]");
                if let Some(topic) = topic {
                    self.aliases.insert(alias, topic);
                }
                assert!(
                    self.aliases.contains_key(&alias),
                    "the client does not know the alias"
                );
            }
            (None, topic) => assert!(topic.is_some()),
        }
        let Some(id) = publish.packet_id else { return };
        let previous = self.flows.insert(id, (publish.qos, Stage::Sent));
        assert_eq!(previous, None, "{id:?} is in use [MQTT-2.2.1-4]");
        let window = limits.flows_max(self.properties.receive_maximum);
        assert!(self.flows.len() <= window, "[MQTT-3.3.4-9]");
        let unanswered = self
            .flows
            .values()
            .filter(|(_, stage)| *stage == Stage::Sent);
        assert!(unanswered.count() <= usize::from(limits.max_inflight));
    }

    /// The packet can be written within the client's size limit, and the client's codec reads it.
    fn check_wire(&self, packet: &Packet) {
        let bytes_max = match packet {
            Packet::Publish(_) => self.properties.maximum_packet_size,
            _ => None,
        };
        let mut bytes = BytesMut::new();
        let bytes_max = bytes_max.unwrap_or(PACKET_BYTES_MAX);
        encode(packet, self.version, bytes_max, &mut bytes)
            .unwrap_or_else(|error| panic!("{packet:?}: {error}"));
        let read = Decoder::client(self.version, PACKET_BYTES_MAX).decode(&mut bytes);
        assert!(matches!(read, Ok(Some(_))), "{packet:?}: {read:?}");
    }

    /// The broker answers one of the requests, in any order.
    fn broker_answers(&mut self, input: &mut Unstructured<'_>) -> Result<()> {
        let which = usize::from(u8::arbitrary(input)?);
        match below(input, 8)? {
            0..4 if !self.publications.is_empty() => {
                let at = which % self.publications.len();
                let (id, _) = self.publications.remove(at);
                let result = match below(input, 4)? {
                    0 => Err(*input.choose(&REASONS[2..4])?),
                    1 => Ok(Matched::None),
                    _ => Ok(Matched::Some),
                };
                self.session.published(id, result);
            }
            4..6 if !self.releases.is_empty() => {
                let id = self.releases.remove(which % self.releases.len());
                match below(input, 3)? {
                    0 => self.session.not_found(id),
                    _ => self.session.released(id),
                }
            }
            6 if !self.subscribes.is_empty() => {
                let (id, count) = self.subscribes.remove(which % self.subscribes.len());
                self.session
                    .subscribed(id, vec![ReasonCode::Success; count]);
            }
            7 if !self.unsubscribes.is_empty() => {
                let (id, count) = self.unsubscribes.remove(which % self.unsubscribes.len());
                self.session
                    .unsubscribed(id, vec![ReasonCode::Success; count]);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Ends with an error when the input is used up.
fn play(input: &mut Unstructured<'_>) -> Result<()> {
    let mut broker = BrokerModel {
        now: Instant::now(),
        limits: limits(),
        queue: BTreeMap::new(),
        next_seq: 1,
        next_loose: 0,
    };
    let mut steps = 0;
    while !input.is_empty() && steps < STEPS_MAX {
        let hello = connect(input)?;
        let mut at = broker.open(&hello);
        if below(input, 16)? > 0 {
            let hello = Packet::Connect(Box::new(hello));
            at.client_sends(&hello);
            at.session.receive(hello, broker.now);
            broker.drain(&mut at);
        }
        let until = steps + 4 + usize::from(below(input, 120)?);
        while !at.is_closed && steps < until.min(STEPS_MAX) && !input.is_empty() {
            steps += 1;
            broker.step(input, &mut at)?;
        }
        // The connection was lost before the queue committed these receipts, but for the first.
        for (_, handle) in at.receipts.drain(..).skip(1) {
            if let Some(queued) = broker.queue.get_mut(&handle) {
                queued.is_received = false;
            }
        }
    }
    Ok(())
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let _used_up = play(&mut Unstructured::new(data));
}
