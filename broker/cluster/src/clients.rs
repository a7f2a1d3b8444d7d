//! The connections of clients to this node, for operators that ask any node.
//!
//! `HTTP API of any node ─► **clients** of each node ─► registry, client_trace`.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use meridian_mqtt::packet::Version;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use serde_json::{Map, Value, json};

use meridian_base::client_trace::{
    ClientTraces, PastConnections, TooManyTraces, TraceFilter, format_time,
};
use meridian_core::session::Registry;

/// The clients of this node.
pub struct LocalClients {
    pub id: NodeId,
    pub registry: Arc<Registry>,
    pub traces: Arc<ClientTraces>,
}

impl LocalClients {
    /// Returns the connections of some clients to this node, as JSON.
    pub fn own_clients(&self, asked: &v1::AskClients) -> Value {
        let connections = asked.client_ids.iter().filter_map(|client_id| {
            let connection = self.connection_of(client_id)?;
            Some((client_id.clone(), connection))
        });
        let connections: Map<String, Value> = connections.collect();
        let client_ids: HashSet<&str> = asked.client_ids.iter().map(String::as_str).collect();
        let addresses = read_addresses(&asked.addresses);
        let PastConnections { refused, ended } = self.traces.past_of(&client_ids, &addresses);
        json!({ "node": self.id, "connections": connections, "refused": refused, "ended": ended })
    }

    fn connection_of(&self, client_id: &str) -> Option<Value> {
        let session = self.registry.get(client_id)?;
        let client = session.client()?;
        let behind = session.backlog_snapshot();
        let protocol = match client.version {
            Version::V311 => "MQTT 3.1.1",
            Version::V5 => "MQTT 5.0",
        };
        Some(json!({
            "address": client.address.to_string(), "listener": client.listener, "protocol": protocol,
            "connected_at": format_time(client.since_ms),
            "waiting_messages": behind.messages, "waiting_bytes": behind.bytes,
            "behind_ms": behind.for_ms, "dropped": behind.dropped,
        }))
    }

    /// Begins or continues a trace, and returns its new lines as JSON.
    pub fn trace_clients(&self, asked: v1::TraceClients) -> Result<Value, TooManyTraces> {
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        let filter = TraceFilter {
            address: asked.address.parse().ok(),
            known_addresses: read_addresses(&asked.known_addresses),
            client_id: given(asked.client_id),
            user: given(asked.user),
        };
        self.traces.read(asked.id, filter, asked.after)
    }
}

/// Addresses that another node has sent as text.
fn read_addresses(texts: &[String]) -> Vec<IpAddr> {
    let addresses = texts.iter().filter_map(|text| text.parse().ok());
    addresses
        .map(|address: IpAddr| address.to_canonical())
        .collect()
}
