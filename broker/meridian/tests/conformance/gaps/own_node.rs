//! The client's own node dies: the client connects to another one, finds its session there, and
//! sends unacknowledged packets again. In the end, QoS 2 was delivered exactly once, QoS 1 at least
//! once, and no granted subscription is lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_mqtt::packet::{
    Ack, Packet, PacketId, Publish, PublishProperties, QoS, RetainHandling, Subscribe,
    Subscription, Unsubscribe, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::{
    BarrierPlace, CONFIG, LEADS, Places, SAME_SHARD, SESSION_ELSEWHERE, TOPICS_ELSEWHERE, portions,
    round,
};
use crate::support::Cluster;
use crate::support::client::{Client, Login, Received, WAIT};

/// The task of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    Publish(QoS),
    Retain,
    Receive(QoS),
    Unsubscribe,
    /// Another connection of the same client takes over the session, on another node.
    TakeOver,
    /// The client has a will, and does not reconnect.
    Vanish,
}

impl Task {
    /// Number of packets of the task in both directions, without faults.
    fn packets(self) -> usize {
        match self {
            Task::Publish(QoS::ExactlyOnce) => 6,
            Task::Publish(_) | Task::Retain | Task::Vanish => 4,
            Task::Receive(QoS::ExactlyOnce) => 12,
            Task::Receive(_) | Task::Unsubscribe => 8,
            Task::TakeOver => 10,
        }
    }
}

/// A position in a task: `packets` packets are exchanged before the kill.
#[derive(Debug, Clone)]
struct Gap {
    task: Task,
    version: Version,
    places: Places,
    packets: usize,
}

fn gaps() -> Vec<Gap> {
    let tasks = [
        Task::Publish(QoS::AtLeastOnce),
        Task::Publish(QoS::ExactlyOnce),
        Task::Retain,
        Task::Receive(QoS::AtLeastOnce),
        Task::Receive(QoS::ExactlyOnce),
        Task::Unsubscribe,
        Task::TakeOver,
        Task::Vanish,
    ];
    let mut gaps = Vec::new();
    for task in tasks {
        for version in [Version::V5, Version::V311] {
            // A will counts only after the client is accepted.
            let first = if task == Task::Vanish { 2 } else { 0 };
            for places in [TOPICS_ELSEWHERE, SAME_SHARD, SESSION_ELSEWHERE] {
                gaps.extend((first..=task.packets()).map(|packets| Gap {
                    task,
                    version,
                    places,
                    packets,
                }));
            }
        }
    }
    gaps
}

/// The connection to the node was lost.
#[derive(Debug)]
struct Lost;

type Result<T> = std::result::Result<T, Lost>;

/// A client as in the specification: the state that it must remember outlives its connections.
struct Device<'a> {
    /// Ports of its own node, and of the next one.
    ports: [u16; 2],
    version: Version,
    id: String,
    topic: String,
    client: Option<Client>,
    connections: usize,
    has_session: bool,
    /// Its place at the barrier, until it has reached its gap.
    place: Option<BarrierPlace<'a>>,
    packets: usize,
    gap: usize,
    random: u64,
    next_id: u16,
    out: Outgoing,
    held: BTreeSet<u16>,
    /// The messages that it received, with the number of the connection.
    got: Vec<(String, usize)>,
}

/// The one message that it publishes.
#[derive(Default)]
struct Outgoing {
    id: u16,
    was_sent: bool,
    is_received: bool,
    is_over: bool,
}

impl Device<'_> {
    /// Counts the next packet, in either direction.
    fn packet(&mut self) {
        if self.packets >= self.gap {
            self.wait_for_kill();
        }
        self.packets += 1;
    }

    fn wait_for_kill(&mut self) {
        if let Some(mut place) = self.place.take() {
            place.wait_for_kill(self.random);
        }
    }

    fn send(&mut self, packet: &Packet) -> Result<()> {
        self.packet();
        let client = self.client.as_mut().expect("it is connected");
        client.send_packet(packet).map_err(|_| Lost)
    }

    fn next(&mut self) -> Result<Packet> {
        self.packet();
        let client = self.client.as_mut().expect("it is connected");
        match client.receive(2 * WAIT) {
            Received::Packet(packet) => Ok(*packet),
            Received::Closed => Err(Lost),
            Received::Nothing => panic!("{}: nothing came", self.id),
        }
    }

    fn connect(&mut self, will: Option<&str>) -> Result<()> {
        let port = self.ports[self.connections.min(1)];
        self.connections += 1;
        self.client = Some(Client::try_tcp(port, self.version).map_err(|_| Lost)?);
        let login = Login {
            clean: false,
            expiry_s: 300,
            will: will.map(|topic| (topic, 0)),
            ..Login::new(&self.id)
        };
        let connect = login.packet(self.version);
        self.send(&connect)?;
        match self.next()? {
            Packet::ConnAck(connack) => {
                assert_eq!(connack.reason, ReasonCode::Success);
                if self.has_session {
                    assert!(connack.session_present, "{}: its session is there", self.id);
                }
                self.has_session = true;
                Ok(())
            }
            other => panic!("no CONNACK: {other:?}"),
        }
    }

    fn new_id(&mut self) -> PacketId {
        self.next_id += 1;
        PacketId::new(self.next_id).expect("not 0")
    }

    /// Publishes its one message, from the step that was reached before.
    fn publish(&mut self, qos: QoS, retain: bool) -> Result<()> {
        if self.out.id == 0 {
            self.out.id = self.new_id().get();
        }
        let id = PacketId::new(self.out.id).expect("not 0");
        if !self.out.is_received {
            let publish = Packet::Publish(Publish {
                dup: self.out.was_sent,
                qos,
                retain,
                topic: Some(topic(&self.topic)),
                packet_id: Some(id),
                topic_alias: None,
                subscription_ids: Vec::new(),
                properties: PublishProperties::default(),
                payload: Bytes::from_static(b"message"),
            });
            self.out.was_sent = true;
            self.send(&publish)?;
            match self.next()? {
                Packet::PubAck(ack) => {
                    assert_eq!((ack.packet_id, qos), (id, QoS::AtLeastOnce));
                    assert!(!ack.reason.is_error());
                    self.out.is_over = true;
                }
                Packet::PubRec(ack) => {
                    assert_eq!((ack.packet_id, qos), (id, QoS::ExactlyOnce));
                    assert!(!ack.reason.is_error());
                    self.out.is_received = true;
                }
                other => panic!("no answer to PUBLISH: {other:?}"),
            }
        }
        if self.out.is_received {
            self.send(&Packet::PubRel(ack(id)))?;
            match self.next()? {
                Packet::PubComp(ack) => assert_eq!(ack.packet_id, id),
                other => panic!("no PUBCOMP: {other:?}"),
            }
            self.out.is_over = true;
        }
        Ok(())
    }

    fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<()> {
        let packet_id = self.new_id();
        self.send(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters: vec![Subscription {
                filter: Ok(filter.parse::<TopicFilter>().expect("a filter")),
                qos,
                no_local: false,
                retain_as_published: false,
                retain_handling: RetainHandling::Send,
            }],
        }))?;
        match self.next()? {
            Packet::SubAck(suback) => {
                assert_eq!(suback.packet_id, packet_id);
                assert!(suback.reasons.iter().all(|reason| !reason.is_error()));
                Ok(())
            }
            other => panic!("no SUBACK: {other:?}"),
        }
    }

    fn unsubscribe(&mut self, filter: &str) -> Result<()> {
        let packet_id = self.new_id();
        self.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user: Vec::new(),
            filters: vec![Ok(filter.parse::<TopicFilter>().expect("a filter"))],
        }))?;
        match self.next()? {
            Packet::UnsubAck(unsuback) => assert_eq!(unsuback.packet_id, packet_id),
            other => panic!("no UNSUBACK: {other:?}"),
        }
        Ok(())
    }

    /// Receives up to the message `end`, and completes all flows.
    fn receive(&mut self) -> Result<()> {
        while !(self.got.iter().any(|(payload, _)| payload == "end") && self.held.is_empty()) {
            match self.next()? {
                Packet::Publish(publish) => {
                    let payload = String::from_utf8(publish.payload.to_vec()).expect("text");
                    let id = publish.packet_id.expect("at QoS 1 or 2");
                    let earlier = |(other, on): &&(String, usize)| {
                        *other == payload && *on < self.connections
                    };
                    if self.got.iter().any(|got| earlier(&got)) {
                        assert!(publish.dup, "{}: a resend says so [MQTT-3.3.1-1]", self.id);
                    }
                    if publish.qos == QoS::AtLeastOnce {
                        self.got.push((payload, self.connections));
                        self.send(&Packet::PubAck(ack(id)))?;
                    } else {
                        if self.held.insert(id.get()) {
                            self.got.push((payload, self.connections));
                        }
                        self.send(&Packet::PubRec(ack(id)))?;
                    }
                }
                Packet::PubRel(pubrel) => {
                    self.held.remove(&pubrel.packet_id.get());
                    self.send(&Packet::PubComp(ack(pubrel.packet_id)))?;
                }
                other => panic!("{}: {other:?}", self.id),
            }
        }
        Ok(())
    }

    fn got(&self) -> Vec<&str> {
        self.got.iter().map(|(payload, _)| &**payload).collect()
    }
}

fn ack(packet_id: PacketId) -> Ack {
    Ack::new(packet_id, ReasonCode::Success)
}

fn topic(name: &str) -> TopicName {
    TopicName::new(Text::try_from(name).expect("text")).expect("a topic")
}

/// Another client, on a node that is not killed.
fn connect_observer(port: u16, id: &str) -> Client {
    let mut client = Client::tcp(port, Version::V311);
    assert_eq!(client.login(Login::new(id)).reason, ReasonCode::Success);
    client
}

/// Publishes a message, up to the end of its flow.
fn publish_message(client: &mut Client, topic: &str, payload: &str, qos: QoS) {
    assert!(!client.publish(topic, payload, qos).is_error());
}

/// The messages of an observer up to `end`, which is published for it.
fn seen(observer: &mut Client, publisher: &mut Client, topic: &str) -> Vec<String> {
    publish_message(publisher, topic, "end", QoS::AtLeastOnce);
    let mut seen: Vec<String> = Vec::new();
    while seen.last().is_none_or(|last| last != "end") {
        let messages = observer.messages_until(1);
        seen.extend(messages.into_iter().map(|(_, payload)| payload));
    }
    seen.pop();
    seen
}

/// Does the task, over as many connections as necessary.
fn hold(gap: &Gap, place: BarrierPlace<'_>, ports: &[u16], random: u64) {
    let name = gap.places.name("own");
    let mut others = [
        connect_observer(ports[2], &format!("{name}1")),
        connect_observer(ports[2], &format!("{name}2")),
    ];
    let mut device = Device {
        ports: [ports[0], ports[1]],
        version: gap.version,
        id: format!("{name}a"),
        topic: format!("{name}/t"),
        client: None,
        connections: 0,
        has_session: false,
        place: Some(place),
        packets: 0,
        gap: gap.packets,
        random,
        next_id: 0,
        out: Outgoing::default(),
        held: BTreeSet::new(),
        got: Vec::new(),
    };
    match gap.task {
        Task::Publish(qos) => publishes(&mut device, &mut others, qos),
        Task::Retain => retains(&mut device, &mut others),
        Task::Receive(qos) => receives(&mut device, &mut others, qos),
        Task::Unsubscribe => unsubscribes(&mut device, &mut others),
        Task::TakeOver => takes_over(&mut device, &mut others),
        Task::Vanish => vanishes(&mut device, &mut others),
    }
}

/// Repeats the remaining `steps` until no connection is lost.
fn until_done(device: &mut Device<'_>, mut steps: impl FnMut(&mut Device<'_>) -> Result<()>) {
    for _ in 0..10 {
        let ended = device.connect(None).and_then(|()| steps(device));
        if ended.is_ok() {
            // The task may have needed fewer packets than the gap is away.
            device.wait_for_kill();
            return;
        }
    }
    panic!("{}: it was lost again and again", device.id);
}

fn publishes(device: &mut Device<'_>, others: &mut [Client; 2], qos: QoS) {
    let [observer, publisher] = others;
    observer.subscribe(&[&device.topic], QoS::AtLeastOnce);
    until_done(device, |device| match device.out.is_over {
        true => Ok(()),
        false => device.publish(qos, false),
    });
    let seen = seen(observer, publisher, &device.topic);
    let is_correct = match qos {
        QoS::ExactlyOnce => seen == ["message"],
        _ => !seen.is_empty() && seen.iter().all(|payload| payload == "message"),
    };
    assert!(is_correct, "{}: {seen:?}", device.id);
}

fn retains(device: &mut Device<'_>, others: &mut [Client; 2]) {
    until_done(device, |device| match device.out.is_over {
        true => Ok(()),
        false => device.publish(QoS::AtLeastOnce, true),
    });
    let [observer, publisher] = others;
    observer.subscribe(&[&device.topic], QoS::AtLeastOnce);
    let seen = seen(observer, publisher, &device.topic);
    assert_eq!(seen, ["message"], "{}", device.id);
}

fn receives(device: &mut Device<'_>, others: &mut [Client; 2], qos: QoS) {
    let [publisher, _] = others;
    let (mut is_subscribed, mut is_published) = (false, false);
    let filter = device.topic.clone();
    until_done(device, |device| {
        if !is_subscribed {
            device.subscribe(&filter, qos)?;
            is_subscribed = true;
        }
        if !is_published {
            is_published = true;
            publish_message(publisher, &filter, "message", qos);
            publish_message(publisher, &filter, "end", qos);
        }
        device.receive()
    });
    let got = device.got();
    let is_correct = match qos {
        QoS::ExactlyOnce => got == ["message", "end"],
        _ => got.contains(&"message"),
    };
    assert!(is_correct, "{}: {got:?}", device.id);
}

fn unsubscribes(device: &mut Device<'_>, others: &mut [Client; 2]) {
    let [publisher, _] = others;
    let (gone, kept) = (device.topic.clone(), format!("{}/kept", device.topic));
    let mut done = 0;
    let mut is_published = false;
    until_done(device, |device| {
        if done < 1 {
            device.subscribe(&gone, QoS::AtLeastOnce)?;
            done = 1;
        }
        if done < 2 {
            device.subscribe(&kept, QoS::AtLeastOnce)?;
            done = 2;
        }
        if done < 3 {
            device.unsubscribe(&gone)?;
            done = 3;
        }
        if !is_published {
            is_published = true;
            publish_message(publisher, &gone, "message", QoS::AtLeastOnce);
            publish_message(publisher, &kept, "end", QoS::AtLeastOnce);
        }
        device.receive()
    });
    let got = device.got();
    assert!(
        got.iter().all(|payload| *payload == "end"),
        "{}: {got:?}",
        device.id
    );
}

fn takes_over(device: &mut Device<'_>, others: &mut [Client; 2]) {
    let [publisher, _] = others;
    let filter = device.topic.clone();
    let (mut is_subscribed, mut is_published) = (false, false);
    let mut first = None;
    until_done(device, |device| {
        if !is_subscribed {
            device.subscribe(&filter, QoS::ExactlyOnce)?;
            is_subscribed = true;
        }
        if first.is_none() {
            first = device.client.take();
            device.connect(None)?;
        }
        if !is_published {
            is_published = true;
            publish_message(publisher, &filter, "end", QoS::ExactlyOnce);
        }
        device.receive()
    });
    assert_eq!(device.got(), ["end"], "{}", device.id);
    let mut first = first.expect("there was one before");
    assert!(
        first.wait_for_disconnect(WAIT).is_some(),
        "{}: the first is closed",
        device.id
    );
}

fn vanishes(device: &mut Device<'_>, others: &mut [Client; 2]) {
    let [observer, publisher] = others;
    observer.subscribe(&[&device.topic], QoS::AtLeastOnce);
    let topic = device.topic.clone();
    let lives = |device: &mut Device<'_>| {
        device.connect(Some(&topic))?;
        device.send(&Packet::PingReq)?;
        device.next()
    };
    let _lost_on_the_way = lives(device);
    device.wait_for_kill();
    // Its node dies about now; the broker notices the lost clients some seconds later.
    let will = observer.messages_until(1);
    assert_eq!(will[0].1, "will", "{}", device.id);
    assert_eq!(
        seen(observer, publisher, &device.topic),
        [""; 0],
        "{}",
        device.id
    );
}

#[test]
fn a_client_resumes_on_another_node_when_its_node_dies_between_any_two_packets() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.lead(&LEADS);
    let mut failed = Vec::new();
    for portion in portions(gaps()) {
        failed.extend(round(&mut cluster, 0, &portion, hold));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
