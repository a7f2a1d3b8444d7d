//! When the faults have ended, each group has its voters, and its replicas are on these nodes and
//! on the full ones. No other node has one, unless the group is on every node.

use std::collections::BTreeSet;

use meridian_cluster::copies::{Copies, copies_of};
use meridian_proto::NodeId;

use crate::cluster::Cluster;

/// The nodes that should have a replica of `group`. Adds the steps of its moves that are still
/// missing to `left`.
pub(super) fn wanted_nodes(cluster: &Cluster, group: &str, left: &mut Vec<String>) -> Vec<u64> {
    let everywhere = cluster.ids.to_vec();
    if !cluster.layout.is_light() {
        return everywhere;
    }
    let Some((leader, status)) = cluster.leader_of(group) else {
        return everywhere;
    };
    let meta = leader.cluster.meta.lock();
    let voters = BTreeSet::from_iter(leader.cluster.placer.wanted_voters(&meta, group));
    let is_complete = voters.len() == cluster.layout.replication() && !status.joint;
    if !is_complete || !status.voters.keys().eq(&voters) {
        let present = status.voters.keys();
        left.push(format!(
            "{group} has the voters {present:?}, not {voters:?}"
        ));
    }
    if !cluster.layout.is_region(group) {
        return everywhere;
    }
    let stores = |id: &u64| match copies_of(&meta, NodeId(*id)) {
        Copies::All => true,
        Copies::Share => voters.contains(&NodeId(*id)),
        Copies::Sessions => false,
    };
    let wanted: Vec<u64> = everywhere.into_iter().filter(stores).collect();
    drop(meta);
    let members = status.voters.keys().chain(status.learners.keys());
    let members: BTreeSet<u64> = members.map(|id| id.0).collect();
    if !members.iter().eq(&wanted) {
        left.push(format!(
            "{group} has the members {members:?}, not {wanted:?}"
        ));
    }
    for id in &wanted {
        let node = cluster.node(*id);
        let shard = node.as_ref().and_then(|node| node.shards.named(group));
        if shard.is_some_and(|shard| !shard.has_replica()) {
            left.push(format!("node {id} does not use a replica of {group}"));
        }
    }
    wanted
}
