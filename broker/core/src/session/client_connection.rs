//! The network connection of a session's client.

use std::net::SocketAddr;

use meridian_base::clock::{Clocks, wall_ms};
use meridian_mqtt::packet::Version;

/// See the module.
#[derive(Debug, Clone, Copy)]
pub struct ClientConnection {
    /// Address of the client.
    pub address: SocketAddr,
    /// Name of the listener that accepted it.
    pub listener: &'static str,
    /// Version of MQTT.
    pub version: Version,
    /// When its session was opened, epoch milliseconds.
    pub since_ms: i64,
}

impl ClientConnection {
    /// The time `since_ms` by the clock of messages, on which the nodes agree.
    #[must_use]
    pub fn begun_ms(&self, clocks: &Clocks) -> i64 {
        clocks.message_ms() - (wall_ms() - self.since_ms)
    }
}
