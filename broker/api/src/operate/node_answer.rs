//! The status of each node: its own report, and the facts that the called node knows about it.

use meridian_base::problems::Remedy;
use meridian_base::runtime::{self, join_all};
use meridian_cluster::copies::Copies;
use meridian_cluster::{GroupReport, NodeReport, ask_status, own_report};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::ANSWER_TIMEOUT;

/// A node. If it does not answer, the members of its own report are absent.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[schema(as = Node)]
pub struct NodeAnswer {
    // The report stays as the node has sent it, because the node may run another release.
    #[serde(flatten)]
    #[schema(value_type = Option<NodeReport>)]
    sent: Value,
    // `None` if the node does not answer, or if the called node cannot read the report.
    #[serde(skip)]
    pub report: Option<NodeReport>,
    #[schema(value_type = u64)]
    pub id: NodeId,
    /// Whether the node answers.
    pub up: bool,
    /// Reason why the node does not answer, and the next step.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Remedy)]
    pub unreachable: Option<Remedy>,
    /// Address for connections from other nodes.
    pub address: String,
    pub zone: String,
    pub draining: bool,
    pub leaving: bool,
    /// Whether the node stands by for another site.
    pub standby: bool,
    /// The role of the node. While it stands by, it stores all shards with any role.
    pub copies: Copies,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub heard_ms_ago: Option<u64>,
    pub shards: usize,
}

impl NodeAnswer {
    /// The Raft groups as the node sees them; none if it does not answer.
    #[must_use]
    pub fn groups(&self) -> &[GroupReport] {
        self.report.as_ref().map_or(&[], |report| &report.groups)
    }

    /// The code of the reason why the node is not ready.
    #[must_use]
    pub fn not_ready_code(&self) -> Option<&str> {
        Some(&self.report.as_ref()?.not_ready.as_ref()?.code)
    }

    /// The code of the reason why the node does not answer.
    pub(super) fn unreachable_code(&self) -> Option<&str> {
        Some(&self.unreachable.as_ref()?.code)
    }

    /// `node.id` in the configuration of the node.
    #[must_use]
    pub fn configured_id(&self) -> Option<NodeId> {
        self.report.as_ref()?.configured_id
    }

    fn read_report(&mut self) -> serde_json::Result<()> {
        if self.up {
            let mut report = self.sent.clone();
            report["id"] = json!(self.id);
            self.report = Some(serde_json::from_value(report)?);
        }
        Ok(())
    }
}

// With `remote = "Self"`, serde derives inherent functions, which these two implementations call. A
// flattened `Option<NodeReport>` would take a report that cannot be read for an absent one.
impl<'de> Deserialize<'de> for NodeAnswer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut node = NodeAnswer::deserialize(deserializer)?;
        node.read_report().map_err(serde::de::Error::custom)?;
        Ok(node)
    }
}

impl Serialize for NodeAnswer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        NodeAnswer::serialize(self, serializer)
    }
}

/// Asks all nodes for their status.
pub(super) async fn statuses(node: &Node) -> Vec<NodeAnswer> {
    let mut own = json!(own_report(&node.cluster));
    if let Some(members) = own.as_object_mut() {
        members.remove("id");
    }
    let mut nodes = vec![describe(node, node.id, Ok(own))];
    let others = node.broker.dispatch.peers.others();
    let asked = others.iter().map(|id| async move {
        let status = ask_status(&node.cluster, *id, ANSWER_TIMEOUT).await;
        describe(node, *id, status)
    });
    nodes.extend(join_all(asked).await);
    nodes
}

/// Combines the status that a node reports with the facts that this node knows about it.
fn describe(node: &Node, id: NodeId, status: Result<Value, Remedy>) -> NodeAnswer {
    let (sent, unreachable) = match status {
        Ok(sent) => (sent, None),
        Err(remedy) => (json!({}), Some(remedy)),
    };
    let member = node.cluster.meta.lock().nodes().get(&id).cloned();
    let member = member.unwrap_or_default();
    let peers = node.cluster.groups.transport.peers();
    let heard = (peers.iter().find(|peer| peer.node == id)).and_then(|peer| peer.heard);
    let heard_ms = heard.map(|heard| runtime::since(heard).as_millis());
    let mut answer = NodeAnswer {
        id,
        // A node whose cluster was replaced sends a status without a report.
        up: sent.get("version").is_some(),
        sent,
        report: None,
        unreachable,
        copies: Copies::of(&member),
        address: member.address,
        zone: member.zone,
        draining: member.draining,
        leaving: member.leaving,
        standby: node.cluster.meta.standbys().contains(&id),
        heard_ms_ago: heard_ms.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX)),
        shards: node.shards.iter().count(),
    };
    if let Err(error) = answer.read_report() {
        // `GET problems` tells the operator. A warning here would be repeated with each request.
        tracing::debug!(node = id.0, %error, "Could not read the status of a node");
    }
    answer
}
