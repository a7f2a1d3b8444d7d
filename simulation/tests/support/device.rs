//! The steps of a client that tries again until a node answers.

use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::sim::{MS, SECOND};

/// Connects to any node. With an expiry of 0, the session is a clean one.
pub async fn connect(environment: &Environment, name: &str, expiry_s: u32) -> Client {
    let sim = &environment.cluster.sim;
    let mut rng = sim.rng(&format!("{name} {}", sim.now()));
    loop {
        let (node, packet) = (
            environment.cluster.any_node(&mut rng),
            connect_packet(name, expiry_s == 0, expiry_s, None),
        );
        if let Some((client, _)) = Client::open(environment, node, packet).await {
            return client;
        }
        sim.sleep(100 * MS).await;
    }
}

/// A device that sends fixes in a clean session.
pub struct Tracker {
    environment: Environment,
    name: String,
    topic: String,
    client: Client,
}

impl Tracker {
    pub async fn connect(environment: &Environment, region: &str, name: &str) -> Self {
        Tracker {
            client: connect(environment, name, 0).await,
            environment: environment.clone(),
            name: name.to_owned(),
            topic: format!("gps/{region}/{name}/position"),
        }
    }

    /// Sends `fix` until it is acknowledged.
    pub async fn send(&mut self, fix: &str) {
        let packet_id = PacketId::new(1);
        let packet = publish_packet(&self.topic, fix, QoS::AtLeastOnce, false, packet_id, false);
        loop {
            self.client.send(&packet);
            let until = self.environment.cluster.sim.now() + 8 * SECOND;
            match self.client.receive(until).await {
                Received::Packet(Packet::PubAck(ack)) if !ack.reason.is_error() => return,
                _ => self.client = connect(&self.environment, &self.name, 0).await,
            }
        }
    }
}
