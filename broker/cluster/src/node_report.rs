//! The status of a node as it reports it, to other nodes and in `GET nodes`.
//!
//! Nodes of release 0.3 report all these members. A member that is added needs `#[serde(default)]`
//! for as long as a cluster may have a node that lacks it.

use std::collections::BTreeMap;

use meridian_auth::certificates::CertificateReport;
use meridian_base::problems::Remedy;
use meridian_proto::NodeId;
use meridian_raft::{GroupStatus, SpaceLevel};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::copies::Copies;
use super::load::LeaderLoad;

/// The status that a node reports.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    #[schema(value_type = u64)]
    pub id: NodeId,
    pub version: String,
    pub uptime_s: u64,
    /// Number of the current run of the node.
    pub boot: u64,
    pub connections: i64,
    /// PUBLISH packets from clients since the start.
    pub messages_received: u64,
    /// PUBLISH packets to clients since the start.
    pub messages_sent: u64,
    /// Groups without an available leader, as this node sees them.
    pub waiting_for: Vec<String>,
    /// Reason why the node is not ready, as in its /readyz; null if it is ready.
    #[schema(required)]
    pub not_ready: Option<Remedy>,
    /// Lasting problems of the node that do not make it unready.
    pub problems: Vec<Remedy>,
    /// Links of the node that work in one direction only.
    pub one_way: Vec<OneWayReport>,
    /// Certificates of the node; null while it starts.
    #[schema(required)]
    pub certificates: Option<Vec<CertificateReport>>,
    /// Nodes that this node is connected to. `cluster evict` refuses them.
    #[schema(value_type = Vec<u64>)]
    pub connected_to: Vec<NodeId>,
    /// Nodes that have sent a message to this node within 6 s. The clients of a node that is in
    /// none of these lists count as disconnected.
    #[schema(value_type = Vec<u64>)]
    pub hears: Vec<NodeId>,
    /// Regions whose topics this node does not route to their own shards yet.
    pub regions_unrouted: Vec<String>,
    /// Regions of the cluster that are missing in the configuration of the node.
    pub regions_not_configured: Vec<String>,
    /// Regions in the configuration of the node that the cluster does not have.
    pub regions_only_configured: Vec<String>,
    /// Keys in the configuration of the node that differ from the settings of the cluster, which
    /// apply.
    pub settings_differ: Vec<String>,
    /// Parts of the cluster's settings that the node cannot use, with the reasons. A newer release
    /// may have written them.
    pub settings_unusable: Vec<String>,
    /// `node.id` in the configuration of the node. It differs from `id` if the node has joined
    /// again with an empty data directory. Null while the node starts.
    #[schema(required, value_type = Option<u64>)]
    pub configured_id: Option<NodeId>,
    /// Whether the node votes without restriction, like the first nodes.
    pub accepted: bool,
    /// Identity of the cluster, which distinguishes it from others with the same name; empty before
    /// the cluster exists.
    pub cluster_id: String,
    pub disk: DiskReport,
    /// The part of `history.max_bytes` that the node does not use. Release 0.3 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub history_free_bytes: Option<u64>,
    pub groups: Vec<GroupReport>,
    #[serde(flatten)]
    pub replicas: ReplicaReport,
    /// The shards that the node leads, as soon as it has measured them.
    pub load: Vec<LeaderLoad>,
    /// Time since the last moment whose acknowledged messages are all on the node; null if it
    /// serves clients, or has not caught up since its start.
    #[schema(required)]
    pub standby_lag_s: Option<f64>,
}

impl NodeReport {
    /// The Raft group with this name, as the node sees it.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&GroupReport> {
        self.groups.iter().find(|report| report.group == name)
    }
}

/// The replicas of shards on a node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ReplicaReport {
    /// The role of the node, as far as the node itself knows it. The lists below follow from it.
    pub known_copies: Copies,
    /// Number of the shards for which the node uses a replica of its own.
    pub replicas: usize,
    /// Shards of which the node is to have a replica, and uses none yet.
    pub replicas_gaining: Vec<String>,
    /// Shards whose replica the node is to delete.
    pub replicas_dropping: Vec<String>,
}

/// A link between two nodes that works in one direction only.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct OneWayReport {
    /// The node that cannot connect.
    #[schema(value_type = u64)]
    pub from: NodeId,
    #[schema(value_type = u64)]
    pub to: NodeId,
    pub reason: String,
    pub next_step: String,
}

/// The volume of a node's data directory.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DiskReport {
    pub level: DiskLevel,
    /// Free space, minus the data in memory that will be written there.
    pub free_bytes: u64,
    /// Minimum of free space.
    pub min_free_bytes: u64,
    /// Whether flushes take much longer than on other nodes, so that the node leads only shards
    /// that no other node can lead.
    pub slow: bool,
    /// Current duration of a flush of the log, or the one for which the disk still counts as slow;
    /// null if there are too few flushes.
    #[schema(required)]
    pub flush_ms: Option<f64>,
}

/// `low`: the node leads only shards that no other node can lead. `exhausted`: its replicas have
/// stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiskLevel {
    Ample,
    Low,
    Exhausted,
}

impl From<SpaceLevel> for DiskLevel {
    fn from(level: SpaceLevel) -> Self {
        match level {
            SpaceLevel::Ample => DiskLevel::Ample,
            SpaceLevel::Low => DiskLevel::Low,
            SpaceLevel::Exhausted => DiskLevel::Exhausted,
        }
    }
}

/// A Raft group, as one node sees it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Group)]
pub struct GroupReport {
    pub group: String,
    /// Whether the node uses a replica of its own. If not, the other members are those of the last
    /// report of the leader.
    pub has_replica: bool,
    #[serde(flatten)]
    pub raft: RaftReport,
}

/// The members and the log of a Raft group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RaftReport {
    #[schema(required, value_type = Option<u64>)]
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Address by node.
    #[schema(value_type = BTreeMap<String, String>)]
    #[serde(deserialize_with = "addresses_by_node")]
    pub voters: BTreeMap<NodeId, String>,
    /// Address by node.
    #[schema(value_type = BTreeMap<String, String>)]
    #[serde(deserialize_with = "addresses_by_node")]
    pub learners: BTreeMap<NodeId, String>,
    /// Whether the voters are being changed.
    pub joint: bool,
    pub last_index: u64,
    pub applied_index: u64,
}

/// Below `#[serde(flatten)]`, serde does not read the keys of a JSON object as numbers.
fn addresses_by_node<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<NodeId, String>, D::Error> {
    let mut addresses = BTreeMap::new();
    for (node, address) in BTreeMap::<String, String>::deserialize(deserializer)? {
        let node = node.parse().map_err(serde::de::Error::custom)?;
        addresses.insert(NodeId(node), address);
    }
    Ok(addresses)
}

impl From<GroupStatus> for RaftReport {
    fn from(status: GroupStatus) -> Self {
        RaftReport {
            leader: status.leader,
            term: status.term,
            voters: status.voters,
            learners: status.learners,
            joint: status.joint,
            last_index: status.last_index,
            applied_index: status.applied_index,
        }
    }
}
