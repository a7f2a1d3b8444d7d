//! The network connection of a session's client, for operators.

use std::net::SocketAddr;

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
