//! Nodes whose data contradict each other, because one side has served on older disks.
//!
//! `forks of each group ─► **forks** ─► readiness, preferred leaders (members)`. The side with a
//! majority of the voters goes on. The other side keeps its data until an operator chooses one.

use std::collections::BTreeMap;
use std::fmt;

use meridian_proto::NodeId;
use meridian_raft::{AnyGroup, Fork, PeerStatus};

use super::links::{Links, has_majority};

/// A group that cannot serve on this node, because another node has other entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForkedGroup {
    /// Its name.
    pub name: String,
    /// The other node.
    pub other: NodeId,
    /// The entries that only one of them has. A node of release 0.2 does not tell them.
    pub entries: Option<Fork>,
}

impl fmt::Display for ForkedGroup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, node) = (&self.name, self.other);
        match self.entries {
            Some(Fork { own, other }) => write!(
                formatter,
                "{name}: {own} entries only on this node, {other} only on node {node}"
            ),
            None => write!(formatter, "{name}: node {node} lacks entries of this node"),
        }
    }
}

/// The forks of `group` with nodes that still run.
pub(super) fn present_forks(group: &AnyGroup, peers: &[PeerStatus]) -> BTreeMap<NodeId, Fork> {
    let mut forks = group.forks();
    forks.retain(|other, _| (peers.iter()).any(|peer| peer.node == *other && peer.connected));
    forks
}

/// The groups in which this node refuses the leader, or has no majority without the nodes whose
/// entries contradict its own.
pub(super) fn forked_groups(links: &Links) -> Vec<ForkedGroup> {
    let peers = links.groups.transport.peers();
    let forked = |group: &AnyGroup| {
        let (status, forks) = (group.status(), present_forks(group, &peers));
        let agrees = |id| links.is_linked(id, &peers) && !forks.contains_key(&id);
        let first = forks.keys().next().copied();
        let needed = first.filter(|_| !has_majority(&status, agrees));
        let other = status.refused_leader.or(needed)?;
        Some(ForkedGroup {
            name: group.name().to_owned(),
            other,
            entries: forks.get(&other).copied(),
        })
    };
    links.groups.iter().filter_map(forked).collect()
}
