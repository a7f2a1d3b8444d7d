//! A subscriber without a session, whose every connection is judged by itself. It gets its messages
//! directly from the events of the shards, which a light node reads from other nodes.

use fastrand::Rng;
use meridian_mqtt::packet::{Packet, QoS};

use super::Environment;
use super::connection::{Client, Received, connect_packet};
use super::subscriber::arrival;
use crate::defect::Defect;
use crate::history::Watch;
use crate::layout::SESSIONS_NODE;
use crate::sim::{MS, Nanos, SECOND};

/// The topic filters of a watcher: messages, retained messages, and alerts.
const WATCHED: [&str; 3] = ["t/#", "state/#", "geo/+/+/alert/#"];

/// See the module.
pub struct Watcher {
    /// The client id.
    pub name: String,
    /// Its random number generator.
    pub rng: Rng,
}

impl Watcher {
    /// Runs until the simulation ends.
    pub async fn run(mut self, environment: Environment) {
        loop {
            let node = match environment.cluster.plan.provoked() {
                Some(_) => SESSIONS_NODE,
                None => environment.cluster.any_node(&mut self.rng),
            };
            let connect = connect_packet(&self.name, true, 0, None);
            if let Some((client, _)) = Client::open(&environment, node, connect).await {
                let life = self.lifetime(&environment);
                watch(client, &environment, life).await;
            }
            environment.pause(&mut self.rng, SECOND).await;
        }
    }

    /// The time at which a connection ends. Some outlast the faults.
    fn lifetime(&mut self, environment: &Environment) -> Nanos {
        match environment.cluster.plan.provoked() {
            Some(Defect::PlacesRouteEarly) => environment.now() + self.rng.u64(MS..2 * SECOND),
            None if self.rng.u8(..4) > 0 => environment.lifetime(&mut self.rng),
            _ => Nanos::MAX,
        }
    }
}

/// Subscribes, and records the messages until the connection ends, or until `life`.
async fn watch(mut client: Client, environment: &Environment, life: Nanos) {
    let number = {
        let watches = &mut environment.history.lock().watches;
        watches.push(Watch {
            node: client.node,
            asked: environment.now(),
            ..Default::default()
        });
        watches.len() - 1
    };
    let take = |client: &mut Client, packet| {
        let Packet::Publish(publish) = packet else {
            return;
        };
        if let Some(id) = publish.packet_id {
            client.acknowledge(Packet::PubAck, id);
        }
        let arrived = arrival(&publish, environment);
        let event = || format!("watch {number} at node {}: {arrived:?}", client.node);
        environment.sim().record(event);
        let watch = &mut environment.history.lock().watches[number];
        watch.arrivals.extend(arrived);
    };
    let filters = WATCHED.map(String::from);
    if client.subscribe(&filters, QoS::AtLeastOnce, &take).await {
        environment.history.lock().watches[number].granted = Some(environment.now());
        while environment.now() < life || environment.heals() {
            match client.receive(environment.now() + SECOND / 2).await {
                Received::Packet(Packet::Disconnect(_)) | Received::Lost => break,
                Received::Packet(packet) => take(&mut client, packet),
                Received::Nothing => {}
            }
        }
    }
    environment.history.lock().watches[number].ended = Some(environment.now());
}
