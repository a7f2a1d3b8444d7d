//! A publisher: sends its messages in order, and repeats each one until it is acknowledged.

use std::collections::VecDeque;

use fastrand::Rng;
use meridian_mqtt::packet::{Disconnect, Packet, PacketId, QoS};
use meridian_mqtt::reason::ReasonCode;

use super::Environment;
use super::connection::{Client, Received, connect_packet, publish_packet};
use crate::history::Published;
use crate::sim::{MS, Nanos, SECOND};

/// Number of packet identifiers in use. They are reused soon, so that an identifier that a node
/// failed to release is noticed.
const IDENTIFIERS: u16 = 8;
/// A connection is closed after this time without an answer.
const STALLED: Nanos = 8 * SECOND;

/// The messages of a publisher.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// The topics, used in turn.
    pub topics: Vec<String>,
    /// The quality of service.
    pub qos: QoS,
    /// Whether the messages are retained.
    pub retain: bool,
    /// The number of messages.
    pub count: u64,
    /// Maximum of messages without an answer.
    pub window: usize,
    /// Maximum pause between two messages.
    pub pause: Nanos,
    /// The payloads. If empty, a payload is the publisher's name and the number of the message.
    pub payloads: Vec<String>,
}

struct Flight {
    id: PacketId,
    payload: String,
    topic: String,
    released: bool,
}

/// How far a publisher has come. It continues there with its next connection.
struct Progress {
    /// The messages without a complete acknowledgement, in order.
    flights: VecDeque<Flight>,
    /// The number of messages that were sent.
    sent: u64,
    next_id: u16,
    /// The earliest time of the next message.
    next_at: Nanos,
}

/// A publisher.
pub struct Publisher {
    /// The client id.
    pub name: String,
    /// The messages that it sends.
    pub traffic: Traffic,
    /// Its random number generator.
    pub rng: Rng,
}

impl Publisher {
    /// Runs until all messages are sent and acknowledged.
    pub async fn run(mut self, environment: Environment) {
        environment
            .history
            .lock()
            .unfinished
            .insert(self.name.clone());
        let mut progress = Progress {
            flights: VecDeque::new(),
            sent: 0,
            next_id: 0,
            next_at: environment.now(),
        };
        let mut had_session = false;
        while progress.sent < self.traffic.count || !progress.flights.is_empty() {
            let connect = connect_packet(&self.name, false, 100_000, None);
            let node = environment.cluster.any_node(&mut self.rng);
            let Some((mut client, connack)) = Client::open(&environment, node, connect).await
            else {
                environment.pause(&mut self.rng, SECOND).await;
                continue;
            };
            if had_session && !connack.session_present {
                let fault = format!("the session of {} is gone", self.name);
                environment.history.lock().faults.push(fault);
            }
            had_session = true;
            for flight in &progress.flights {
                if flight.released {
                    client.acknowledge(Packet::PubRel, flight.id);
                } else {
                    self.publish(&mut client, flight, true);
                }
            }
            if self.stay(&mut client, &environment, &mut progress).await {
                self.leave(client);
            }
            environment.pause(&mut self.rng, 400 * MS).await;
        }
        environment.history.lock().unfinished.remove(&self.name);
    }

    /// Sends messages until the connection is lost, or all are acknowledged, or it is time for
    /// another connection. Returns whether the publisher must close this one.
    async fn stay(
        &mut self,
        client: &mut Client,
        environment: &Environment,
        progress: &mut Progress,
    ) -> bool {
        let life = environment.lifetime(&mut self.rng);
        let mut last_answer_at = environment.now();
        loop {
            let now = environment.now();
            let ends = !environment.heals() && now >= life;
            if ends || now >= last_answer_at + STALLED && !progress.flights.is_empty() {
                return true;
            }
            let all = progress.sent == self.traffic.count;
            if all && progress.flights.is_empty() {
                return false;
            }
            let has_room = progress.flights.len() < self.traffic.window && !all;
            if has_room && now >= progress.next_at {
                let id = PacketId::new(progress.next_id % IDENTIFIERS + 1).expect("not 0");
                // Wait if the identifier is still in use.
                if progress.flights.iter().all(|flight| flight.id != id) {
                    progress.next_id += 1;
                    let flight = self.flight(progress.sent, id, client.node, environment);
                    progress.sent += 1;
                    self.publish(client, &flight, false);
                    progress.flights.push_back(flight);
                    progress.next_at = now + self.rng.u64(MS..self.traffic.pause);
                    last_answer_at = last_answer_at.max(now);
                    continue;
                }
            }
            let mut until = (last_answer_at + STALLED).min(now + SECOND);
            if has_room && progress.next_at > now {
                until = until.min(progress.next_at);
            }
            match client.receive(until).await {
                Received::Packet(packet) => {
                    last_answer_at = environment.now();
                    if !self.take(client, packet, &mut progress.flights, environment) {
                        return false;
                    }
                }
                Received::Lost => return false,
                Received::Nothing => {}
            }
        }
    }

    fn flight(&self, number: u64, id: PacketId, node: u64, environment: &Environment) -> Flight {
        let at = usize::try_from(number).unwrap_or(0);
        let topic = self.traffic.topics[at % self.traffic.topics.len()].clone();
        let payload = self.traffic.payloads.get(at).cloned();
        let payload = payload.unwrap_or_else(|| format!("{}/{number}", self.name));
        let published = Published {
            publisher: self.name.clone(),
            number,
            topic: topic.clone(),
            qos: self.traffic.qos,
            retain: self.traffic.retain,
            node,
            sent: environment.now(),
            acked: None,
            refused: None,
        };
        environment
            .history
            .lock()
            .published
            .insert(payload.clone(), published);
        Flight {
            id,
            payload,
            topic,
            released: false,
        }
    }

    fn publish(&self, client: &mut Client, flight: &Flight, dup: bool) {
        let Traffic { qos, retain, .. } = self.traffic;
        let id = Some(flight.id);
        client.send(&publish_packet(
            &flight.topic,
            &flight.payload,
            qos,
            retain,
            id,
            dup,
        ));
    }

    /// Handles a packet. Returns whether the connection stays open.
    fn take(
        &self,
        client: &mut Client,
        packet: Packet,
        flights: &mut VecDeque<Flight>,
        environment: &Environment,
    ) -> bool {
        let now = environment.now();
        match packet {
            Packet::PubAck(ack) | Packet::PubRec(ack) => {
                let place = flights.iter().position(|flight| flight.id == ack.packet_id);
                let Some(at) = place else { return true };
                let mut history = environment.history.lock();
                if let Some(published) = history.published.get_mut(&flights[at].payload) {
                    if ack.reason.is_error() {
                        published.refused.get_or_insert(now);
                    } else {
                        published.acked.get_or_insert(now);
                    }
                }
                if self.traffic.qos == QoS::ExactlyOnce && !ack.reason.is_error() {
                    flights[at].released = true;
                    client.acknowledge(Packet::PubRel, ack.packet_id);
                } else {
                    flights.remove(at);
                }
                true
            }
            Packet::PubComp(ack) => {
                flights.retain(|flight| flight.id != ack.packet_id);
                true
            }
            Packet::Disconnect(_) => false,
            _ => true,
        }
    }

    fn leave(&mut self, mut client: Client) {
        if self.rng.bool() {
            client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
        } else {
            client.cut();
        }
    }
}
