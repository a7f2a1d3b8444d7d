//! One of several clients with the same client id. The last one to connect owns the session.

use fastrand::Rng;
use meridian_mqtt::packet::Packet;

use super::Environment;
use super::connection::{Client, Received, connect_packet};
use crate::history::Claim;
use crate::sim::{Nanos, SECOND};

/// A client that shares its client id.
pub struct Claimant {
    /// The shared client id.
    pub name: String,
    /// The number of this client among those that share the id.
    pub number: usize,
    /// Time of its last connection, which it keeps.
    pub last_at: Nanos,
    /// Its random number generator.
    pub rng: Rng,
}

impl Claimant {
    /// Runs until the simulation ends.
    pub async fn run(mut self, environment: Environment) {
        while environment.now() < self.last_at {
            let until = self.last_at.min(environment.lifetime(&mut self.rng));
            self.claim(&environment, until).await;
            let pause = self.rng.u64(SECOND / 2..4 * SECOND);
            let wake = (environment.now() + pause).min(self.last_at);
            environment.sim().sleep_until(wake).await;
        }
        // Repeats until it was connected once. It may then lose the session to another client, and
        // does not return.
        while !self.claim(&environment, Nanos::MAX).await {
            environment.pause(&mut self.rng, SECOND).await;
        }
    }

    /// Returns whether it was connected.
    async fn claim(&mut self, environment: &Environment, until: Nanos) -> bool {
        let connect = connect_packet(&self.name, false, 100_000, None);
        let node = environment.cluster.any_node(&mut self.rng);
        let Some((mut client, _)) = Client::open(environment, node, connect).await else {
            return false;
        };
        let place = {
            let mut history = environment.history.lock();
            history.claims.push(Claim {
                client: self.name.clone(),
                claimant: self.number,
                from: environment.now(),
                until: None,
            });
            history.claims.len() - 1
        };
        loop {
            match client.receive(until).await {
                Received::Packet(Packet::Disconnect(_)) | Received::Lost => break,
                Received::Nothing if environment.now() >= until => break,
                Received::Nothing | Received::Packet(_) => {}
            }
        }
        environment.history.lock().claims[place].until = Some(environment.now());
        true
    }
}
