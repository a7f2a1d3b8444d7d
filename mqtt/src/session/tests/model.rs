//! A client, a session and a log exchange messages. Connections are lost and the server crashes at
//! any point. A crash loses all uncommitted proposals.
//!
//! Everything derives from one seed, which a failing run prints. During the faults, each side
//! checks the rules for one connection: quotas, identifiers, order, no repeated sending. Then the
//! faults stop and all flows must complete. At the end the guarantees are checked: QoS 2 exactly
//! once, QoS 1 at least once, both in the order of each topic. Every packet is encoded and decoded.

mod client;
mod log;

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use client::Client;
use log::Log;

use super::*;
use crate::codec::{Decoder, PACKET_BYTES_MAX, encode};

/// Message of either side: its number, topic and QoS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    number: u32,
    topic: &'static str,
    qos: QoS,
}

const UP: [&str; 3] = ["up/first", "up/second", "up/third"];
const DOWN: [&str; 4] = ["down/1", "down/2", "down/3", "down/4"];
/// Maximum packet size of the client, bytes.
const CLIENT_BYTES_MAX: u32 = 200;

impl Message {
    fn payload(self) -> Bytes {
        let mut payload = self.number.to_be_bytes().to_vec();
        if self.is_too_large() {
            payload.resize(CLIENT_BYTES_MAX as usize, 0);
        }
        payload.into()
    }

    fn of(topic: &str, qos: QoS, payload: &Bytes) -> Self {
        let topic = UP.iter().chain(&DOWN).find(|known| **known == topic);
        Message {
            number: u32::from_be_bytes(payload[..4].try_into().expect("a number comes first")),
            topic: topic.expect("a topic of the model"),
            qos,
        }
    }

    /// Whether the receiver refuses the message each time. 3.1.1 cannot refuse a message.
    fn is_refused(self, version: Version) -> bool {
        version == Version::V5 && self.number % 13 == 5 && self.qos > QoS::AtMostOnce
    }

    /// Whether the message is too large for a client that announces a maximum packet size.
    fn is_too_large(self) -> bool {
        self.number % 17 == 3 && DOWN.contains(&self.topic)
    }
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    fn qos(&mut self) -> QoS {
        [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][self.below(3)]
    }
}

struct World {
    random: Random,
    version: Version,
    now: Instant,
    session: Session,
    /// Number of the connection, from 1. Results for an earlier connection are not reported.
    connection: u32,
    is_connected: bool,
    is_asked: bool,
    log: Log,
    client: Client,
    to_client: VecDeque<Packet>,
    to_server: VecDeque<Packet>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let version = [Version::V5, Version::V311][random.below(2)];
        let receive_maximum = 1 + random.below(4) as u16;
        let now = Instant::now();
        World {
            version,
            now,
            session: Session::new(limits(), now),
            connection: 0,
            is_connected: false,
            is_asked: false,
            log: Log::new(version, random.below(2) == 0),
            client: Client::new(version, receive_maximum),
            to_client: VecDeque::new(),
            to_server: VecDeque::new(),
            random,
        }
    }

    fn connect(&mut self) {
        self.connection += 1;
        self.is_connected = true;
        self.session = Session::new(limits(), self.now);
        let connect = self.client.connect();
        self.to_server.push_back(wire(connect, self.version, true));
    }

    /// Ends the connection. Packets on the way are lost in both directions.
    fn lose_the_connection(&mut self) {
        self.is_connected = false;
        self.is_asked = false;
        self.to_client.clear();
        self.to_server.clear();
    }

    fn accept(&mut self) {
        self.is_asked = false;
        let accepted = Accepted {
            session_present: self.connection > 1,
            resume: self.log.resume(),
            ..accepted()
        };
        self.session.accept(accepted, self.now);
    }

    /// Carries out the outputs of the session.
    fn act(&mut self) {
        loop {
            while let Some(output) = self.session.poll_output() {
                match output {
                    Output::Send(packet) => {
                        self.to_client.push_back(wire(packet, self.version, false));
                    }
                    Output::Connect(_) => self.is_asked = true,
                    Output::Publish { publish } => self.log.propose(self.connection, &publish),
                    Output::Release(id) => {
                        if !self.log.propose_release(self.connection, id) {
                            self.session.not_found(id);
                        }
                    }
                    Output::Subscribe(subscribe) => self
                        .session
                        .subscribed(subscribe.packet_id, vec![ReasonCode::Success]),
                    Output::Acknowledged { handle } => {
                        self.log.acknowledged(self.connection, handle);
                    }
                    // A dropped message is acknowledged too.
                    Output::Dropped(_) => {}
                    Output::Received { handle, packet_id } => {
                        self.log.received(self.connection, handle, packet_id);
                    }
                    Output::Unsubscribe(_) | Output::Overtaken { .. } | Output::Close { .. } => {
                        panic!("the client did nothing wrong: {output:?}")
                    }
                }
            }
            let is_up = self.is_connected && self.session.state == SessionPhase::Connected;
            if !is_up || !self.log.hand_over(&mut self.session, self.now) {
                return;
            }
        }
    }

    /// Lets one event happen. Returns `false` if none is possible.
    fn step(&mut self, faults: bool) -> bool {
        self.now += Duration::from_millis(1);
        if !self.is_connected {
            self.connect();
        } else if faults && self.random.percent(2) {
            self.lose_the_connection();
            if self.random.percent(30) {
                self.log.lose_what_is_not_committed();
            }
            return true;
        }
        let is_up = self.session.state == SessionPhase::Connected;
        let first = self.random.below(6);
        for turn in 0..6 {
            let happened = match (first + turn) % 6 {
                0 => {
                    self.is_asked && {
                        self.accept();
                        true
                    }
                }
                1 => self.to_server.pop_front().is_some_and(|packet| {
                    self.session.receive(packet, self.now);
                    true
                }),
                2 => self.to_client.pop_front().is_some_and(|packet| {
                    let answers = self.client.receive(packet);
                    self.send(answers);
                    true
                }),
                3 => {
                    let answer = self.client.owed_next();
                    let is_owed = answer.is_some();
                    self.send(answer);
                    is_owed
                }
                4 => match self.log.commit_one(&mut self.random) {
                    Some((connection, report)) => {
                        if connection == self.connection && self.is_connected {
                            report(&mut self.session);
                        }
                        true
                    }
                    None => false,
                },
                _ => {
                    faults && {
                        let wanted = self.client.publish(&mut self.random);
                        self.send(wanted);
                        self.log.enqueue(&mut self.random);
                        if is_up {
                            self.log
                                .deliver_direct(&mut self.session, self.now, &mut self.random);
                        }
                        true
                    }
                }
            };
            if happened {
                self.act();
                return true;
            }
        }
        false
    }

    fn send(&mut self, packets: impl IntoIterator<Item = Packet>) {
        for packet in packets {
            self.to_server.push_back(wire(packet, self.version, true));
        }
    }

    fn run(mut self) -> (u32, usize, usize) {
        for _ in 0..600 {
            self.step(true);
        }
        // The faults stop. There are two rounds, since some repairs need a new connection.
        for _ in 0..2 {
            self.lose_the_connection();
            let mut steps = 0;
            while self.step(false) {
                steps += 1;
                assert!(steps < 100_000, "all comes to rest");
            }
        }
        self.log.check_at_rest(self.client.published());
        self.client.check_at_rest(&self.log);
        assert!(self.session.inbound.is_idle() && self.session.outbound.is_idle());
        let (up, down) = (self.log.published.len(), self.client.log.len());
        (self.connection, up, down)
    }
}

/// Encodes a packet, and decodes it as the other side does.
fn wire(packet: Packet, version: Version, from_client: bool) -> Packet {
    let mut bytes = BytesMut::new();
    let mut decoder = Decoder::client(version, PACKET_BYTES_MAX);
    if from_client {
        decoder = Decoder::server(PACKET_BYTES_MAX);
        if !matches!(packet, Packet::Connect(_)) {
            let hello = Packet::Connect(Box::new(connect(version)));
            encode(&hello, version, PACKET_BYTES_MAX, &mut bytes).expect("a CONNECT");
            decoder.decode(&mut bytes).expect("a CONNECT");
        }
    }
    let bytes_max = match from_client {
        false if version == Version::V5 => CLIENT_BYTES_MAX,
        _ => PACKET_BYTES_MAX,
    };
    encode(&packet, version, bytes_max, &mut bytes).expect("a packet that the other side takes");
    let read = decoder.decode(&mut bytes);
    read.expect("a valid packet").expect("a whole packet")
}

/// Checks the order of messages with one topic and QoS, repetitions aside [MQTT-4.6.0-6].
fn check_order(seen: &[Message], label: &str) {
    let mut last = BTreeMap::new();
    let mut known = std::collections::BTreeSet::new();
    for message in seen.iter().filter(|message| known.insert(**message)) {
        let previous = last.insert((message.topic, message.qos), message.number);
        assert!(
            previous.is_none_or(|previous| previous < message.number),
            "{label}: {message:?} came after {previous:?}"
        );
    }
}

fn times(seen: &[Message], message: Message) -> usize {
    seen.iter().filter(|other| **other == message).count()
}

/// Runs one seed, and prints it if the run fails.
fn run(seed: u64) -> (u32, usize, usize) {
    struct Names(u64);
    impl Drop for Names {
        fn drop(&mut self) {
            if std::thread::panicking() {
                // The test harness shows this beside the panic message.
                std::io::Write::write_fmt(
                    &mut std::io::stderr(),
                    format_args!("seed {}\n", self.0),
                )
                .expect("stderr");
            }
        }
    }
    let _names = Names(seed);
    World::new(seed).run()
}

/// Proves [MQTT-2.2.1-4] [MQTT-3.1.2-24] [MQTT-3.1.2-25] [MQTT-3.1.2-26] [MQTT-3.3.1-1]
/// [MQTT-3.3.4-9] [MQTT-4.3.2-1] [MQTT-4.3.2-3] [MQTT-4.3.2-4] [MQTT-4.3.3-1] [MQTT-4.3.3-3]
/// [MQTT-4.3.3-4] [MQTT-4.3.3-5] [MQTT-4.3.3-6] [MQTT-4.3.3-8] [MQTT-4.3.3-9] [MQTT-4.3.3-10]
/// [MQTT-4.3.3-11] [MQTT-4.4.0-1] [MQTT-4.6.0-2] [MQTT-4.6.0-3] [MQTT-4.6.0-4] [MQTT-4.6.0-5]
/// [MQTT-3.3.1-1 v3.1.1] [MQTT-4.3.2-1 v3.1.1] [MQTT-4.3.2-2 v3.1.1] [MQTT-4.3.3-1 v3.1.1]
/// [MQTT-4.3.3-2 v3.1.1] [MQTT-4.4.0-1 v3.1.1] [MQTT-4.6.0-2 v3.1.1] [MQTT-4.6.0-3 v3.1.1]
/// [MQTT-4.6.0-4 v3.1.1] [MQTT-4.6.0-6 v3.1.1].
#[test]
fn qos_holds_over_lost_connections() {
    let (mut connections, mut up, mut down) = (0, 0, 0);
    for seed in 0..300 {
        let ran = run(seed);
        connections += ran.0;
        up += ran.1;
        down += ran.2;
    }
    // A model without events would prove nothing.
    assert!(connections > 3000, "{connections} connections");
    assert!(up > 8000 && down > 8000, "{up} up, {down} down");
}
