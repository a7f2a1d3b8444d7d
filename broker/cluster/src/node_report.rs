//! The status of a node as it reports it, to other nodes and in `GET nodes`.

use std::collections::BTreeMap;

use meridian_auth::certificates::CertificateReport;
use meridian_base::problems::Remedy;
use meridian_proto::NodeId;
use meridian_raft::{GroupStatus, SpaceLevel};
use serde::Serialize;
use utoipa::ToSchema;

use super::copies::Copies;

use super::load::LeaderLoad;

/// The status that a node reports.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeReport {
    #[schema(value_type = u64)]
    pub(super) id: NodeId,
    pub(super) version: &'static str,
    pub(super) uptime_s: u64,
    /// Number of the current run of the node.
    pub(super) boot: u64,
    pub(super) connections: i64,
    /// PUBLISH packets from clients since the start.
    pub(super) messages_received: u64,
    /// PUBLISH packets to clients since the start.
    pub(super) messages_sent: u64,
    /// Groups without an available leader, as this node sees them.
    pub(super) waiting_for: Vec<String>,
    /// Reason why the node is not ready, as in its /readyz; null if it is ready.
    #[schema(required)]
    pub(super) not_ready: Option<Remedy>,
    /// Lasting problems of the node that do not make it unready.
    pub(super) problems: Vec<Remedy>,
    /// Links of the node that work in one direction only.
    pub(super) one_way: Vec<OneWayReport>,
    /// Certificates of the node; null while it starts.
    #[schema(required)]
    pub(super) certificates: Option<Vec<CertificateReport>>,
    /// Nodes that this node is connected to. `cluster evict` refuses them.
    #[schema(value_type = Vec<u64>)]
    pub(super) connected_to: Vec<NodeId>,
    /// Nodes that have sent a message to this node within 6 s. The clients of a node that is in
    /// none of these lists count as disconnected.
    #[schema(value_type = Vec<u64>)]
    pub(super) hears: Vec<NodeId>,
    /// Regions whose topics this node does not route to their own shards yet.
    pub(super) regions_unrouted: Vec<String>,
    /// Regions of the cluster that are missing in the configuration of the node.
    pub(super) regions_not_configured: Vec<String>,
    /// Regions in the configuration of the node that the cluster does not have.
    pub(super) regions_only_configured: Vec<String>,
    /// Keys in the configuration of the node that differ from the settings of the cluster, which
    /// apply.
    pub(super) settings_differ: Vec<&'static str>,
    /// Parts of the cluster's settings that the node cannot use, with the reasons. A newer release
    /// may have written them.
    pub(super) settings_unusable: Vec<String>,
    /// `node.id` in the configuration of the node. It differs from `id` if the node has joined
    /// again with an empty data directory. Null while the node starts.
    #[schema(required, value_type = Option<u64>)]
    pub(super) configured_id: Option<NodeId>,
    /// Whether the node votes without restriction, like the first nodes.
    pub(super) accepted: bool,
    /// Identity of the cluster, which distinguishes it from others with the same name; empty before
    /// the cluster exists.
    pub(super) cluster_id: String,
    pub(super) disk: DiskReport,
    pub(super) groups: Vec<GroupReport>,
    #[serde(flatten)]
    pub(super) replicas: ReplicaReport,
    /// The shards that the node leads, as soon as it has measured them.
    pub(super) load: Vec<LeaderLoad>,
    /// Time since the last moment whose acknowledged messages are all on the node; null if it
    /// serves clients, or has not caught up since its start.
    #[schema(required)]
    pub(super) standby_lag_s: Option<f64>,
}

/// The replicas of shards on a node.
#[derive(Debug, Default, Serialize, ToSchema)]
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
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct OneWayReport {
    /// The node that cannot connect.
    #[schema(value_type = u64)]
    pub(super) from: NodeId,
    #[schema(value_type = u64)]
    pub(super) to: NodeId,
    pub(super) reason: String,
    pub(super) next_step: &'static str,
}

/// The volume of a node's data directory.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct DiskReport {
    pub(super) level: DiskLevel,
    /// Free space, minus the data in memory that will be written there.
    pub(super) free_bytes: u64,
    /// Minimum of free space.
    pub(super) min_free_bytes: u64,
    /// Whether flushes take much longer than on other nodes, so that the node leads only shards
    /// that no other node can lead.
    pub(super) slow: bool,
    /// Current duration of a flush of the log, or the one for which the disk still counts as slow;
    /// null if there are too few flushes.
    #[schema(required)]
    pub(super) flush_ms: Option<f64>,
}

/// `low`: the node leads only shards that no other node can lead. `exhausted`: its replicas have
/// stopped.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum DiskLevel {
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
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Group)]
pub(super) struct GroupReport {
    pub(super) group: String,
    /// Whether the node uses a replica of its own. If not, the other members are those of the last
    /// report of the leader.
    pub(super) has_replica: bool,
    #[serde(flatten)]
    pub(super) raft: RaftReport,
}

/// The members and the log of a Raft group.
#[derive(Debug, Serialize, ToSchema)]
pub struct RaftReport {
    #[schema(required, value_type = Option<u64>)]
    leader: Option<NodeId>,
    term: u64,
    /// Address by node.
    #[schema(value_type = BTreeMap<String, String>)]
    voters: BTreeMap<NodeId, String>,
    /// Address by node.
    #[schema(value_type = BTreeMap<String, String>)]
    learners: BTreeMap<NodeId, String>,
    /// Whether the voters are being changed.
    joint: bool,
    last_index: u64,
    applied_index: u64,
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
