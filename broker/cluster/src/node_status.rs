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

    /// The report that node 2 of a cluster of release 0.3 has sent.
    fn recorded_report() -> String {
        let nodes = include_str!("../../../testdata/released/7bad9524/nodes.json");
        let mut node = nodes.parse::<Value>().unwrap()["data"][1].take();
        let added_by_api = "up address zone draining leaving standby copies heard_ms_ago shards";
        for member in added_by_api.split(' ') {
            node.as_object_mut().unwrap().remove(member);
        }
        node.to_string()
    }

    /// The status of node 2, whose only group is led by node 1, after a change.
    pub(crate) fn member(change: impl FnOnce(&mut NodeReport)) -> NodeStatus {
        let mut report: NodeReport = serde_json::from_str(&recorded_report()).unwrap();
        report.groups.truncate(1);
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
            recorded_report().as_str(),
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
        let renamed = recorded_report().replace("last_index", "last");
        assert!(serde_json::from_str::<NodeStatus>(&renamed).is_err());
    }
}
