//! The answer to a request about a node that is not a member.

use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_proto::NodeId;

use crate::operate::node_answer::statuses;

/// Names the node that the caller may mean: one that has replaced a lost disk has a new number, but
/// still the old one in its file.
pub(crate) async fn unknown_node(node: &Node, id: NodeId) -> HttpProblem {
    let nodes = statuses(node).await;
    let renumbered = nodes.iter().find(|node| node.configured_id() == Some(id));
    let hint = match renumbered.map(|node| node.id) {
        Some(now) => format!(
            "the node with node.id = {id} in its configuration is now node {now}, because it has joined with an \
             empty data directory; write {now}, or `self` on its machine"
        ),
        None => {
            let mut numbers: Vec<u64> = nodes.iter().map(|node| node.id.0).collect();
            numbers.sort_unstable();
            let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
            format!("the nodes are {}", numbers.join(", "))
        }
    };
    HttpProblem::not_found(format!("there is no node {id}: {hint}"))
}
