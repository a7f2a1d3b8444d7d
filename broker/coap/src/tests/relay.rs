//! A client and the broker with a relay between them that drops, doubles and reorders datagrams.
//! Each message counts once.

use std::time::{Duration, Instant};

use coap_lite::{CoapOption, MessageType, Packet};
use fastrand::Rng;

use super::{exchange, request};
use crate::message::{empty, encode};
use crate::{ExchangeEvent, Method, RequestId, Response, Status};

const SEEDS: u64 = 100;
const MESSAGES: usize = 12;
/// Bytes of a block of the client, and the exponent that stands for it.
const BLOCK_BYTES: usize = 64;
const EXPONENT: usize = 2;

/// Datagrams on their way, with the time of their arrival.
struct Relay {
    random: Rng,
    to_broker: Vec<(Instant, Vec<u8>)>,
    to_client: Vec<(Instant, Vec<u8>)>,
}

impl Relay {
    fn carry(&mut self, datagram: &[u8], is_to_broker: bool, now: Instant) {
        let copies = match self.random.u8(..10) {
            0 | 1 => 0,
            2 | 3 => 2,
            _ => 1,
        };
        let way = if is_to_broker {
            &mut self.to_broker
        } else {
            &mut self.to_client
        };
        for _ in 0..copies {
            let delay = Duration::from_millis(self.random.u64(..4000));
            way.push((now + delay, datagram.to_vec()));
        }
    }
}

/// Takes the datagrams that have arrived.
fn arrived(way: &mut Vec<(Instant, Vec<u8>)>, now: Instant) -> Vec<Vec<u8>> {
    let arrived = way.extract_if(.., |(at, _)| *at <= now);
    arrived.map(|(_, datagram)| datagram).collect()
}

/// Sends one message after the other, in blocks where one does not suffice.
struct Client {
    messages: Vec<Vec<u8>>,
    block: usize,
    id: u16,
    datagram: Vec<u8>,
    repeat_at: Instant,
}

impl Client {
    /// Sends the next block, or the next message.
    fn send_next(&mut self, relay: &mut Relay, now: Instant) {
        let Some(message) = self.messages.first() else {
            return;
        };
        self.id += 1;
        let parts: Vec<&[u8]> = message.chunks(BLOCK_BYTES).collect();
        let mut packet = request(Method::Post, self.id, parts[self.block]);
        if parts.len() > 1 {
            let more = usize::from(self.block + 1 < parts.len());
            let value = self.block << 4 | more << 3 | EXPONENT;
            let value = u8::try_from(value).expect("small");
            packet.add_option(CoapOption::Block1, vec![value]);
        }
        self.datagram = encode(&packet);
        self.repeat(relay, now);
    }

    fn repeat(&mut self, relay: &mut Relay, now: Instant) {
        relay.carry(&self.datagram, true, now);
        self.repeat_at = now + Duration::from_secs(5);
    }

    fn receive(&mut self, datagram: &[u8], relay: &mut Relay, now: Instant) {
        let packet = Packet::from_bytes(datagram).expect("the broker sends valid messages");
        if packet.header.get_type() == MessageType::Confirmable {
            let ack = empty(MessageType::Acknowledgement, packet.header.message_id);
            relay.carry(&encode(&ack), true, now);
        }
        // Others are for earlier requests, or only acknowledge this one.
        if packet.get_token() != self.id.to_be_bytes() || self.messages.is_empty() {
            return;
        }
        match packet.header.get_code().as_str() {
            "2.31" => self.block += 1,
            "2.04" => {
                self.messages.remove(0);
                self.block = 0;
            }
            other => panic!("refused: {other}"),
        }
        self.send_next(relay, now);
    }
}

#[test]
fn each_message_counts_once_whatever_happens_to_its_datagrams() {
    for seed in 0..SEEDS {
        let mut random = Rng::with_seed(seed);
        let mut now = Instant::now();
        let mut broker = exchange(random.bool(), now);
        let message = |at: usize| vec![u8::try_from(at).expect("small"); random.usize(1..400)];
        let messages: Vec<Vec<u8>> = (0..MESSAGES).map(message).collect();
        let mut relay = Relay {
            random,
            to_broker: Vec::new(),
            to_client: Vec::new(),
        };
        let mut client = Client {
            messages: messages.clone(),
            block: 0,
            id: 0,
            datagram: Vec::new(),
            repeat_at: now,
        };
        client.send_next(&mut relay, now);
        let mut counted = Vec::new();
        // Requests that the broker works on, until the given time.
        let mut worked_on: Vec<(Instant, RequestId)> = Vec::new();
        let end = now + Duration::from_secs(3600);
        while !client.messages.is_empty() {
            assert!(now < end, "seed {seed}: {} are left", client.messages.len());
            now += Duration::from_millis(100);
            for datagram in arrived(&mut relay.to_broker, now) {
                if let Some(ExchangeEvent::Request(id, request)) = broker.receive(&datagram, now) {
                    counted.push(request.payload);
                    let work = Duration::from_millis(relay.random.u64(..2500));
                    worked_on.push((now + work, id));
                }
            }
            for (_, id) in worked_on.extract_if(.., |(until, _)| *until <= now) {
                broker.respond(id, &Response::new(Status::Changed), now);
            }
            assert_eq!(broker.timeout(now), None);
            for datagram in broker.take_output() {
                relay.carry(&datagram, false, now);
            }
            for datagram in arrived(&mut relay.to_client, now) {
                client.receive(&datagram, &mut relay, now);
            }
            if client.repeat_at <= now {
                client.repeat(&mut relay, now);
            }
        }
        assert_eq!(counted, messages, "seed {seed}");
    }
}
