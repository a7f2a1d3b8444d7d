//! The status of a group on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_proto::NodeId;
use openraft::RaftMetrics;
use openraft::errors::Fatal;

use crate::codec::Types;

/// The status of a group on this node, as far as the node knows it. That of a vacant group is the
/// default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Whether the replica has stopped for good, as after a panic in `apply`.
    pub has_failed: bool,
    /// The current term.
    pub term: u64,
    /// The last entry of this node's log.
    pub last_index: u64,
    /// The last entry that this node knows to be on a majority.
    pub committed_index: u64,
    /// The last entry that was applied here.
    pub applied_index: u64,
    /// The last entry that the log no longer holds.
    pub purged_index: u64,
    /// Ids and addresses of the voters. In a joint configuration, the voters of both
    /// configurations.
    pub voters: BTreeMap<NodeId, String>,
    /// Ids and addresses of the learners, which get the log but do not vote.
    pub learners: BTreeMap<NodeId, String>,
    /// Whether a change of members is in progress, which needs the majority of both configurations.
    pub joint: bool,
    /// A leader that this node refuses, because it lacks entries that were applied here: it runs on
    /// an older copy of its disk.
    pub refused_leader: Option<NodeId>,
    /// On the leader: time since a majority last answered. `None` on other nodes, and before the
    /// first answer.
    pub quorum_acked: Option<Duration>,
    /// On the leader: the last entry that each member has confirmed to have on disk; `None` before
    /// its first answer.
    pub matched: BTreeMap<NodeId, Option<u64>>,
}

impl GroupStatus {
    pub(crate) fn of(
        metrics: &RaftMetrics<Types>,
        refused_leader: Option<u64>,
        is_stopping: bool,
    ) -> GroupStatus {
        let membership = metrics.membership_config.membership();
        let voting: BTreeSet<u64> = membership.voter_ids().collect();
        let mut voters = BTreeMap::new();
        let mut learners = BTreeMap::new();
        for (id, node) in membership.nodes() {
            let role = if voting.contains(id) {
                &mut voters
            } else {
                &mut learners
            };
            role.insert(NodeId(*id), node.addr.clone());
        }
        let matched = metrics.replication.as_ref().map(|members| {
            members
                .iter()
                .map(|(id, matched)| (NodeId(*id), matched.map(|matched| matched.index())))
                .collect()
        });
        let has_failed = match metrics.running_state {
            Ok(()) => false,
            // openraft also stops without a cause after a panic in `apply`.
            Err(Fatal::Stopped) => !is_stopping,
            Err(_) => true,
        };
        GroupStatus {
            // The last metrics of a failed replica still name its leader.
            leader: metrics.current_leader.filter(|_| !has_failed).map(NodeId),
            has_failed,
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or_default(),
            committed_index: metrics.local_committed.map_or(0, |id| id.index()),
            applied_index: metrics.last_applied.map_or(0, |id| id.index()),
            purged_index: metrics.purged.map_or(0, |id| id.index()),
            voters,
            learners,
            joint: membership.get_joint_config().len() > 1,
            refused_leader: refused_leader
                .filter(|_| !metrics.state.is_leader())
                .map(NodeId),
            quorum_acked: quorum_acked(metrics),
            matched: matched.unwrap_or_default(),
        }
    }
}

/// On the leader: time since a majority last answered.
pub(crate) fn quorum_acked(metrics: &RaftMetrics<Types>) -> Option<Duration> {
    if !metrics.state.is_leader() {
        return None;
    }
    let mut voting = metrics.membership_config.membership().voter_ids();
    // A single voter is its own majority.
    if voting.next() == Some(metrics.id) && voting.next().is_none() {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|at| at.elapsed())
}
