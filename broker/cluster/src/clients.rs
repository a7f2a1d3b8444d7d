//! The connections of clients to this node, for operators that ask any node.
//!
//! `HTTP API of any node ─► **clients** of each node ─► registry, client_trace`.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use meridian_base::client_trace::{
    ClientTraces, PastConnectionReport, PastConnections, TooManyTraces, TraceFilter, format_time,
};
use meridian_core::session::{BacklogSnapshot, Registry};
use meridian_mqtt::packet::Version;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The connections of some clients to one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeClients {
    /// The node.
    pub node: NodeId,
    /// The present connections, by client id.
    pub connections: BTreeMap<String, ConnectionReport>,
    /// Connections that were refused, oldest first.
    pub refused: Vec<PastConnectionReport>,
    /// Connections that have ended, oldest first.
    pub ended: Vec<PastConnectionReport>,
}

/// The connection of a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ConnectionReport {
    /// Address and port of the client.
    pub address: String,
    /// The listener that accepted the client.
    pub listener: String,
    /// The version of MQTT.
    pub protocol: String,
    /// When the connection began.
    pub connected_at: String,
    /// The messages that wait for it.
    #[serde(flatten)]
    pub backlog: BacklogReport,
}

/// The messages that wait for the connection of a client.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct BacklogReport {
    /// Messages that wait on this node for the connection: not read by the client, or not
    /// acknowledged. The queue of a persistent session is not included.
    pub waiting_messages: u64,
    /// Bytes of the waiting messages in memory, and of data that the client has not read from its
    /// socket.
    pub waiting_bytes: u64,
    /// Time since the last moment without waiting messages; null if none waits.
    #[schema(required)]
    pub behind_ms: Option<u64>,
    /// Messages that were dropped on this connection because too many waited.
    pub dropped: u64,
}

impl From<BacklogSnapshot> for BacklogReport {
    fn from(backlog: BacklogSnapshot) -> Self {
        BacklogReport {
            waiting_messages: backlog.messages,
            waiting_bytes: backlog.bytes,
            behind_ms: backlog.for_ms,
            dropped: backlog.dropped,
        }
    }
}

/// The clients of this node.
pub struct LocalClients {
    pub id: NodeId,
    pub registry: Arc<Registry>,
    pub traces: Arc<ClientTraces>,
}

impl LocalClients {
    /// Returns the connections of some clients to this node.
    pub fn own_clients(&self, asked: &v1::AskClients) -> NodeClients {
        let connections = asked.client_ids.iter().filter_map(|client_id| {
            let connection = self.connection_of(client_id)?;
            Some((client_id.clone(), connection))
        });
        let client_ids: HashSet<&str> = asked.client_ids.iter().map(String::as_str).collect();
        let addresses = read_addresses(&asked.addresses);
        let PastConnections { refused, ended } = self.traces.past_of(&client_ids, &addresses);
        NodeClients {
            node: self.id,
            connections: connections.collect(),
            refused,
            ended,
        }
    }

    fn connection_of(&self, client_id: &str) -> Option<ConnectionReport> {
        let session = self.registry.get(client_id)?;
        let client = session.client()?;
        let protocol = match client.version {
            Version::V311 => "MQTT 3.1.1",
            Version::V5 => "MQTT 5.0",
        };
        Some(ConnectionReport {
            address: client.address.to_string(),
            listener: client.listener.to_owned(),
            protocol: protocol.to_owned(),
            connected_at: format_time(client.since_ms),
            backlog: session.backlog_snapshot().into(),
        })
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
