//! The leader's part when a light node gives up a replica.
//!
//! `replica moves ─► **release** ─► members`. The node stays a learner until it has stopped using
//! the replica. It may delete the replica when the group is complete without it.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_core::history::have_all_days;
use meridian_core::peers::received_within;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::GroupStatus;

use super::copies::copies_of;
use super::members::GroupPlacer;
use super::requests::refusal;

/// How long a majority may take to confirm the leader, and to commit its log.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// A voter that was silent for this long may be lost.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Entries that a voter may lack and still count as having caught up.
const LAG_MAX: u64 = 256;

/// Answers a node that no longer uses its replica.
pub(super) async fn answer_release(
    placer: &GroupPlacer,
    from: NodeId,
    release: &v1::ReleaseReplica,
) -> Result<v1::ReplicaRelease, v1::Refusal> {
    let shard = placer.groups.shards.named(&release.shard);
    let Some(shard) = shard.filter(|shard| shard.leading.leads()) else {
        return Err(refusal("this node is not the leader of the shard"));
    };
    placer.note_release(&shard.name, from);
    let removal = match release.asks_to_drop {
        true => confirm_removal(placer, shard, from).await,
        false => Err("the node has not asked for it".to_owned()),
    };
    Ok(v1::ReplicaRelease {
        removed_at: removal.as_ref().ok().copied(),
        reason: removal.err().unwrap_or_default(),
    })
}

/// Returns a committed entry at which `node` is no member, if the group does not need its replica.
async fn confirm_removal(placer: &GroupPlacer, shard: &Shard, node: NodeId) -> Result<u64, String> {
    let check = |status: &GroupStatus| {
        let needs = needs(placer, &shard.name, node);
        needs.objection(status, node).map_or(Ok(()), Err)
    };
    let before = shard.group.status();
    check(&before)?;
    have_all_days(shard, Vec::from_iter(before.voters.keys().copied())).await?;
    // The status shows a change of the members before it is committed.
    let is_confirmed = shard.group.linearize(CONFIRM_TIMEOUT).await.is_ok()
        && shard.has_applied(before.last_index, CONFIRM_TIMEOUT).await;
    let after = shard.group.status();
    if !is_confirmed || after.term != before.term {
        return Err("no majority has confirmed the leader".to_owned());
    }
    check(&after).map(|()| before.last_index)
}

/// The state in which a group can do without a further replica.
struct GroupNeeds {
    voters: BTreeSet<NodeId>,
    replication: usize,
    /// Whether the role of the node lets it lack a replica.
    is_light: bool,
    /// The other nodes that have sent a message lately.
    heard: BTreeSet<NodeId>,
}

fn needs(placer: &GroupPlacer, group: &str, node: NodeId) -> GroupNeeds {
    let peers = placer.groups.transport.peers();
    let heard = (peers.iter()).filter(|peer| received_within(peer, SILENCE_TIMEOUT));
    let meta = placer.groups.meta.lock();
    GroupNeeds {
        voters: BTreeSet::from_iter(placer.wanted_voters(&meta, group)),
        replication: placer.voting(&meta).replication,
        is_light: copies_of(&meta, node).is_light(),
        heard: heard.map(|peer| peer.node).collect(),
    }
}

impl GroupNeeds {
    /// The reason why `node` must keep its replica, by the `status` of the leader.
    fn objection(&self, status: &GroupStatus, node: NodeId) -> Option<String> {
        let is_member = status.voters.contains_key(&node) || status.learners.contains_key(&node);
        if is_member || !self.is_light {
            return Some("the node is still a member".to_owned());
        }
        if status.joint || !status.voters.keys().eq(&self.voters) {
            return Some("the voters are being changed".to_owned());
        }
        if self.voters.len() < self.replication {
            return Some("the shard has fewer voters than cluster.replication".to_owned());
        }
        let is_current = |voter: &NodeId| {
            let matched = status.matched.get(voter).copied().flatten();
            let has_log = matched.is_some_and(|matched| matched + LAG_MAX >= status.last_index);
            status.leader == Some(*voter) || has_log && self.heard.contains(voter)
        };
        let behind = self.voters.iter().find(|voter| !is_current(voter))?;
        Some(format!("the voter {behind} lags or does not answer"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_dropped_only_when_the_group_is_complete_without_it() {
        type Change = fn(&mut GroupStatus, &mut GroupNeeds);
        let may_drop = |change: Change| {
            let voters = [1, 2, 3].map(NodeId);
            let mut status = GroupStatus {
                leader: Some(NodeId(1)),
                last_index: 1000,
                voters: voters.map(|id| (id, String::new())).into(),
                matched: voters.map(|id| (id, Some(990))).into(),
                ..Default::default()
            };
            let mut needs = GroupNeeds {
                voters: voters.into(),
                replication: 3,
                is_light: true,
                heard: [2, 3].map(NodeId).into(),
            };
            change(&mut status, &mut needs);
            needs.objection(&status, NodeId(4)).is_none()
        };
        assert!(may_drop(|_, _| {}));
        let changes: [Change; 8] = [
            |status, _| _ = status.learners.insert(NodeId(4), String::new()),
            |status, _| status.joint = true,
            |status, _| _ = status.matched.insert(NodeId(2), Some(10)),
            |status, _| _ = status.matched.insert(NodeId(2), None),
            |_, needs| needs.voters = [1, 2, 4].map(NodeId).into(),
            |_, needs| needs.replication = 5,
            |_, needs| needs.is_light = false,
            |_, needs| _ = needs.heard.remove(&NodeId(3)),
        ];
        assert_eq!(changes.map(may_drop), [false; 8]);
    }
}
