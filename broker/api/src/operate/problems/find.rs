//! Finds all problems in the answers of the API.

use super::answer::ClusterProblem;
use super::sinks::{SinkCondition, sink_missed, sink_state};
use super::{groups, nodes};
use crate::operate::ShardAnswer;
use crate::operate::node_answer::NodeAnswer;

/// Returns the problems, the worst first, in the answers of the routes with these names.
#[must_use]
pub fn find_problems(
    nodes: &[NodeAnswer],
    shards: &[ShardAnswer],
    sinks: &[SinkCondition],
) -> Vec<ClusterProblem> {
    let mut found = Vec::from_iter(groups::no_majority(nodes, shards));
    let down = nodes.iter().filter(|node| !node.up);
    found.extend(down.map(|node| groups::node_down(node, nodes, shards)));
    found.extend(nodes::one_way_links(nodes));
    found.extend(nodes::no_standby(nodes));
    found.extend(groups::of_shards(nodes, shards));
    found.extend(nodes.iter().flat_map(nodes::of_node));
    found.extend(sinks.iter().filter_map(sink_state));
    found.extend(sinks.iter().filter_map(sink_missed));
    found.sort_by_key(|problem| problem.severity);
    found
}
