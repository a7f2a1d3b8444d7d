//! The nodes whose votes a group may depend on.
//!
//! Nodes join by themselves. The first ones, as many as there are copies, make up the cluster, and
//! so do those that an operator accepts or names in `cluster.seeds`. Later ones get copies and some
//! votes, but never so many that the cluster would lose its majority with them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use meridian_core::agreed::Agreed;
use meridian_core::shards::CommandRefusal;
use meridian_proto::NodeId;
use meridian_shard::log::{ClusterNode, MetaEntry};
use meridian_shard::{MetaState, facts, replacing, standby};

use super::meta_log::MetaLog;
use super::placement_rule::Voting;

/// Number of nodes that are accepted without an operator, however few copies there are, because
/// shards are spread over them.
const ACCEPTED_MIN: usize = 3;

/// Lets groups depend on the votes of a node.
///
/// # Errors
/// [`CommandRefusal`].
pub async fn accept_node(meta: &MetaLog, id: NodeId) -> Result<(), CommandRefusal> {
    let noted = meta.update(|meta| {
        let mut ids = accepted(meta);
        ids.insert(id);
        Ok::<_, Infallible>(entry_of(ids))
    });
    noted.await.map(|_| ())
}

/// Keeps the list of accepted nodes complete. Only for the leader of the meta group.
pub(crate) async fn accept_nodes(meta_log: &MetaLog, seeds: &[String], replication: usize) {
    let change = {
        let meta = meta_log.lock();
        let standbys = standby::standbys(&meta);
        let mut nodes = meta.nodes().clone();
        nodes.retain(|id, _| !standbys.contains(id));
        let noted = noted(&meta);
        // A leader that is not accepted must not accept itself.
        if !noted.is_empty() && !noted.contains(&meta_log.id) {
            return;
        }
        let wanted = complete(&noted, &nodes, seeds, replication);
        (wanted != noted).then(|| replacing(&meta, entry_of(wanted)))
    };
    // If an operator accepts a node at the same time, the next call completes that list.
    if let Some(change) = change
        && let Err(error) = meta_log.change_here(change).await
    {
        tracing::debug!(%error, "Could not save the list of accepted nodes yet");
    }
}

/// The entry that notes these nodes as the accepted ones.
fn entry_of(accepted: impl IntoIterator<Item = NodeId>) -> MetaEntry {
    let numbers: Vec<u64> = accepted.into_iter().map(|id| id.0).collect();
    facts::put_numbers(facts::ACCEPTED, &numbers)
}

/// Returns the noted nodes; none after a promotion, if they all belong to the site that stands by
/// now: an operator has accepted the nodes of the other one with it.
fn noted(meta: &MetaState) -> Vec<NodeId> {
    let noted = meta.facts().numbers(facts::ACCEPTED).into_iter();
    let noted: Vec<NodeId> = noted.map(NodeId).collect();
    let standbys = standby::standbys(meta);
    let serves = |id: &NodeId| meta.nodes().contains_key(id) && !standbys.contains(id);
    if standbys.is_empty() || noted.iter().any(serves) {
        noted
    } else {
        Vec::new()
    }
}

/// Returns how many nodes vote in a group, and which ones may.
pub(super) fn voting(meta: &MetaState, agreed: &Agreed) -> Voting {
    Voting {
        replication: agreed.settings().replication,
        accepted: accepted(meta),
        standbys: standby::standbys(meta),
    }
}

/// Returns the accepted nodes; all nodes, in a cluster that has noted none.
pub(super) fn accepted(meta: &MetaState) -> BTreeSet<NodeId> {
    let noted = noted(meta);
    if noted.is_empty() {
        meta.nodes().keys().copied().collect()
    } else {
        noted.into_iter().collect()
    }
}

/// The accepted nodes, those at an address of `seeds` or of a leaving accepted node that has lost
/// its data, and the first others, until there are enough for `replication` copies. All nodes where
/// none is noted: release 0.1 made no difference between them.
///
/// The place of an accepted node that has left goes to another node only if it is clear which one
/// replaces it. Otherwise nodes of a test installation could get the votes one after the other, so
/// the place stays free until an operator accepts a node.
fn complete(
    noted: &[NodeId],
    nodes: &BTreeMap<NodeId, ClusterNode>,
    seeds: &[String],
    replication: usize,
) -> Vec<NodeId> {
    let stays = nodes.values().filter(|node| !node.leaving);
    let leaving = nodes.values().filter(|node| node.leaving);
    let leaving = leaving.filter(|node| noted.contains(&NodeId(node.id)));
    let begun_anew: Vec<&String> = leaving.map(|node| &node.address).collect();
    let (mut accepted, others): (Vec<&ClusterNode>, Vec<&ClusterNode>) = stays.partition(|node| {
        noted.contains(&NodeId(node.id))
            || seeds.contains(&node.address)
            || begun_anew.contains(&&node.address)
    });
    let places = replication.max(ACCEPTED_MIN);
    let missing = places.saturating_sub(accepted.len());
    let left = noted.iter().copied();
    let left = left.filter(|id| accepted.iter().all(|node| node.id != id.0));
    let left: Vec<NodeId> = left.collect();
    let joining = if noted.is_empty() || others.len() <= missing {
        others.len()
    } else {
        missing.saturating_sub(left.len())
    };
    accepted.extend(others.into_iter().take(joining));
    let mut ids: Vec<NodeId> = accepted.into_iter().map(|node| NodeId(node.id)).collect();
    let free = places.saturating_sub(ids.len());
    ids.extend(left.into_iter().take(free));
    ids.sort_unstable();
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    type Nodes = BTreeMap<NodeId, ClusterNode>;

    #[test]
    fn the_first_nodes_are_accepted_and_later_ones_by_their_address_or_as_a_replacement() {
        let node = |id: u64| {
            let node = ClusterNode {
                id,
                address: format!("n{id}:1"),
                ..Default::default()
            };
            (NodeId(id), node)
        };
        let complete = |noted: &[u64], nodes: &Nodes, seeds: &[String], replication| {
            let noted: Vec<NodeId> = noted.iter().copied().map(NodeId).collect();
            let ids = complete(&noted, nodes, seeds, replication).into_iter();
            ids.map(|id| id.0).collect::<Vec<u64>>()
        };
        let mut nodes: Nodes = (1..=5).map(node).collect();
        let seeds = ["n5:1".to_owned()];
        assert_eq!(complete(&[], &nodes, &[], 3), [1, 2, 3, 4, 5]);
        assert_eq!(complete(&[1], &nodes, &[], 1), [1, 2, 3]);
        assert_eq!(complete(&[1, 2, 3], &nodes, &[], 3), [1, 2, 3]);
        assert_eq!(complete(&[1, 2, 3], &nodes, &seeds, 3), [1, 2, 3, 5]);
        // Either of the two others could replace the node.
        nodes.get_mut(&NodeId(2)).unwrap().leaving = true;
        assert_eq!(complete(&[1, 2, 3], &nodes, &[], 3), [1, 2, 3]);
        // Node 5 has the address of node 2, which has lost its data.
        let address = std::mem::replace(
            &mut nodes.get_mut(&NodeId(5)).unwrap().address,
            "n2:1".to_owned(),
        );
        assert_eq!(complete(&[1, 2, 3], &nodes, &[], 3), [1, 3, 5]);
        nodes.get_mut(&NodeId(5)).unwrap().address = address;
        nodes.remove(&NodeId(2));
        assert_eq!(complete(&[1, 2, 3], &nodes, &[], 3), [1, 2, 3]);
        assert_eq!(complete(&[1, 2, 3, 5], &nodes, &[], 3), [1, 3, 5]);
        nodes.remove(&NodeId(5));
        assert_eq!(complete(&[1, 2, 3], &nodes, &[], 3), [1, 3, 4]);
    }
}
