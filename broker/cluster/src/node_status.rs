//! The answer of any node to a request for its status, whether it is a member or not.

use meridian_proto::NodeId;
use serde::{Deserialize, Serialize};

use super::node_report::NodeReport;

/// The status of a node. The JSON has no tag, so each kind requires a member that the others lack:
/// a report that cannot be read must never pass for the status of a node without data.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodeStatus {
    /// A node whose groups are open.
    Member(Box<NodeReport>),
    /// A node that has no data and is in no cluster.
    New {
        /// Whether its configuration has it found the cluster.
        founds: bool,
        /// Whether its identity file names a cluster.
        lost_data: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        waits: Option<WaitReport>,
    },
    /// A node whose cluster was replaced.
    Replaced {
        id: NodeId,
        cluster_id: String,
        /// The identity of the successor. The member is required, and null if that is unknown.
        #[serde(deserialize_with = "Option::deserialize")]
        replaced_by: Option<String>,
    },
    /// A witness.
    Witness {
        /// The clusters that have served a moment ago.
        serving: Vec<String>,
    },
}

/// The reason why a node without data waits, and the next step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WaitReport {
    pub reason: String,
    pub next_step: String,
}

impl NodeStatus {
    /// The number of the node; `None` if it has no data.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        match self {
            NodeStatus::Member(report) => Some(report.id),
            NodeStatus::Replaced { id, .. } => Some(*id),
            NodeStatus::New { .. } | NodeStatus::Witness { .. } => None,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A report with all members of release 0.3.
    const REPORT: &str = r#"{
        "id": 2, "version": "0.1.0", "uptime_s": 9, "boot": 1, "connections": 0,
        "messages_received": 0, "messages_sent": 0, "waiting_for": [], "not_ready": null,
        "problems": [{"code": "witness", "reason": "it is silent", "next_step": "start it"}],
        "one_way": [{"from": 3, "to": 2, "reason": "no route", "next_step": "open the port"}],
        "certificates": [{"listener": "mqtts", "file": "a", "expires_in_s": 5, "warning": null}],
        "connected_to": [1], "hears": [1], "regions_unrouted": [], "regions_not_configured": [],
        "regions_only_configured": [], "settings_differ": [], "settings_unusable": [],
        "configured_id": 2, "accepted": true, "cluster_id": "", "standby_lag_s": null,
        "disk": {"level": "low", "free_bytes": 9, "min_free_bytes": 10, "slow": false,
                 "flush_ms": 1.5},
        "groups": [{"group": "meta", "has_replica": true, "leader": 1, "term": 1, "joint": false,
                    "voters": {"1": "n:1"}, "learners": {"2": "n:2"}, "last_index": 8,
                    "applied_index": 7}],
        "known_copies": "all", "replicas": 1, "replicas_gaining": [], "replicas_dropping": [],
        "load": [{"shard": "hel", "fixes_per_s": 0.5, "bytes_per_s": 2.0, "devices": 1,
                  "regions": {}}]
    }"#;

    /// The status of node 2, whose only group is led by node 1, after a change.
    pub(crate) fn member(change: impl FnOnce(&mut NodeReport)) -> NodeStatus {
        let mut report = serde_json::from_str(REPORT).unwrap();
        change(&mut report);
        NodeStatus::Member(Box::new(report))
    }

    /// The status of a node that is to found the cluster.
    pub(crate) fn founder() -> NodeStatus {
        NodeStatus::New {
            founds: true,
            lost_data: false,
            waits: None,
        }
    }

    #[test]
    fn each_kind_of_status_of_release_0_3_is_read_and_written_unchanged() {
        for text in [
            REPORT,
            r#"{"founds": true, "lost_data": false}"#,
            r#"{"founds": false, "lost_data": true, "waits": {"reason": "a", "next_step": "b"}}"#,
            r#"{"id": 2, "cluster_id": "a", "replaced_by": null}"#,
            r#"{"serving": []}"#,
        ] {
            let status: NodeStatus = serde_json::from_str(text).unwrap();
            assert_eq!(json!(status), text.parse::<Value>().unwrap());
        }
    }

    #[test]
    fn a_report_that_cannot_be_read_is_no_other_kind_of_status() {
        let renamed = REPORT.replace("last_index", "last");
        assert!(serde_json::from_str::<NodeStatus>(&renamed).is_err());
    }
}
