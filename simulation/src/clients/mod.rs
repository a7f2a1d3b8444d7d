//! Small models of well-behaved clients, which record their observations.

mod claimant;
mod connection;
mod publisher;
mod reader;
mod subscriber;
mod watcher;
mod will_client;

use std::sync::Arc;

pub use claimant::Claimant;
pub use connection::{Client, Received, connect_packet, publish_packet};
use fastrand::Rng;
pub use publisher::{Publisher, Traffic};
pub use reader::read_retained;
pub use subscriber::Subscriber;
pub use watcher::Watcher;
pub use will_client::WillClient;

use crate::cluster::{Cluster, Times};
use crate::defect::Defect;
use crate::history::Shared;
use crate::sim::{MS, Nanos, SECOND, Sim};

/// The environment of a client.
#[derive(Clone)]
pub struct Environment {
    /// The nodes.
    pub cluster: Arc<Cluster>,
    /// The record of all that clients do and observe.
    pub history: Shared,
    /// The phases of the run.
    pub times: Times,
}

impl Environment {
    fn sim(&self) -> &Arc<Sim> {
        &self.cluster.sim
    }

    fn now(&self) -> Nanos {
        self.sim().now()
    }

    /// Whether the faults have ended. From then on, clients no longer cut connections.
    fn heals(&self) -> bool {
        self.now() >= self.times.heal_from
    }

    /// Pauses for a random time between two attempts.
    async fn pause(&self, rng: &mut Rng, most: Nanos) {
        let pause = rng.u64(10 * MS..most);
        self.sim().sleep(pause).await;
    }

    /// A random time at which a connection ends.
    fn lifetime(&self, rng: &mut Rng) -> Nanos {
        let longest = match self.cluster.plan.provoked() {
            // A client must leave a node that still has its commands.
            Some(Defect::ForgetsConnections) => 3 * SECOND / 2,
            _ => 6 * SECOND,
        };
        self.now() + rng.u64(300 * MS..longest)
    }
}
