//! A subscriber: receives and acknowledges messages, disconnects and returns.

use std::collections::BTreeSet;

use fastrand::Rng;
use meridian_mqtt::packet::{Packet, PacketId, Publish, QoS};

use super::Environment;
use super::connection::{Client, Received, connect_packet};
use crate::history::{self, Arrival};
use crate::sim::{MS, SECOND};

/// A subscriber.
pub struct Subscriber {
    /// The client id.
    pub name: String,
    /// Its topic filters.
    pub filters: Vec<String>,
    /// The requested quality of service.
    pub qos: QoS,
    /// Whether its session outlives its connections.
    pub persistent: bool,
    /// Its random number generator.
    pub rng: Rng,
}

impl Subscriber {
    /// Runs until the simulation ends.
    pub async fn run(mut self, environment: Environment) {
        let subscriber = history::Subscriber {
            filters: self.filters.clone(),
            qos: self.qos,
            persistent: self.persistent,
            ..Default::default()
        };
        environment
            .history
            .lock()
            .subscribers
            .insert(self.name.clone(), subscriber);
        let mut had_session = false;
        let mut received: BTreeSet<PacketId> = BTreeSet::new();
        loop {
            let expiry_s = if self.persistent { 100_000 } else { 0 };
            let connect = connect_packet(&self.name, !self.persistent, expiry_s, None);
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
            if !connack.session_present {
                received.clear();
            }
            had_session = self.persistent;
            if !self.persistent {
                self.note(&environment, |seen| {
                    seen.earlier.append(&mut seen.arrivals);
                    seen.subscribed = None;
                });
            }
            self.note(&environment, |seen| seen.connected = true);
            self.stay(&mut client, &environment, &mut received).await;
            self.note(&environment, |seen| seen.connected = false);
            if self.rng.bool() {
                client.cut();
            }
            let most = if environment.heals() {
                500 * MS
            } else {
                4 * SECOND
            };
            environment.pause(&mut self.rng, most).await;
        }
    }

    fn note(&self, environment: &Environment, note: impl FnOnce(&mut history::Subscriber)) {
        if let Some(seen) = environment.history.lock().subscribers.get_mut(&self.name) {
            note(seen);
        }
    }

    /// Receives messages until the connection ends, or until it is time to end it.
    async fn stay(
        &mut self,
        client: &mut Client,
        environment: &Environment,
        received: &mut BTreeSet<PacketId>,
    ) {
        let is_subscribed = {
            let history = environment.history.lock();
            let seen = history.subscribers.get(&self.name);
            seen.is_some_and(|seen| seen.subscribed.is_some())
        };
        if !is_subscribed {
            let filters = self.filters.clone();
            let granted = client.subscribe(&filters, self.qos, |client, packet| {
                self.take(client, packet, environment, received);
            });
            if !granted.await {
                return;
            }
            let now = environment.now();
            self.note(environment, |seen| seen.subscribed = Some(now));
        }
        let life = environment.lifetime(&mut self.rng);
        loop {
            let now = environment.now();
            if now >= life && !environment.heals() {
                return;
            }
            match client.receive(now + SECOND).await {
                Received::Packet(Packet::Disconnect(_)) | Received::Lost => return,
                Received::Packet(packet) => self.take(client, packet, environment, received),
                Received::Nothing => {}
            }
        }
    }

    fn take(
        &self,
        client: &mut Client,
        packet: Packet,
        environment: &Environment,
        received: &mut BTreeSet<PacketId>,
    ) {
        match packet {
            Packet::Publish(publish) => {
                let is_new = match (publish.qos, publish.packet_id) {
                    (QoS::ExactlyOnce, Some(id)) => received.insert(id),
                    _ => true,
                };
                if is_new {
                    self.note(environment, |seen| {
                        seen.arrivals.extend(arrival(&publish, environment));
                    });
                }
                match (publish.qos, publish.packet_id) {
                    (QoS::AtLeastOnce, Some(id)) => client.acknowledge(Packet::PubAck, id),
                    (QoS::ExactlyOnce, Some(id)) => client.acknowledge(Packet::PubRec, id),
                    _ => {}
                }
            }
            Packet::PubRel(ack) => {
                received.remove(&ack.packet_id);
                client.acknowledge(Packet::PubComp, ack.packet_id);
            }
            _ => {}
        }
    }
}

pub(super) fn arrival(publish: &Publish, environment: &Environment) -> Option<Arrival> {
    Some(Arrival {
        at: environment.now(),
        topic: publish.topic.as_ref()?.as_str().to_owned(),
        payload: String::from_utf8_lossy(&publish.payload).into_owned(),
        qos: publish.qos,
        retain: publish.retain,
        dup: publish.dup,
    })
}
