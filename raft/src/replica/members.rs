//! Changes the members of a group, one safe step at a time.
//!
//! New members start as learners and vote once they have caught up. Voters change by joint
//! consensus, and removals come last. A leader that is to leave first hands over the leadership,
//! and its successor continues. This module keeps no state: every call looks at the group's status
//! and does the steps that are possible now, so any node may call it, and any number of times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_proto::NodeId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::BasicNode;
use openraft::{ChangeMembers, Raft, RaftMetrics};

use crate::codec::Types;
use crate::propose_error::ProposeError;
use crate::replica::backend::ReplicaMachine;
use crate::runtime::{self, Instant};

/// Maximum lag, in entries, of a learner that may be promoted. It keeps the wait of the new
/// majority short.
const PROMOTION_LAG_MAX: u64 = 256;
/// A node that has not answered the leader for this long counts as absent. Leaders send a heartbeat
/// every 200 ms.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a single change. A later call finds the change done, or continues it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of [`crate::AnyGroup::set_members`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembersProgress {
    /// The group has exactly these members.
    Done,
    /// The change is not complete; call again. The text says which condition is missing.
    Pending(String),
}

/// The next step of a change.
#[derive(Debug, PartialEq, Eq)]
enum MembershipStep {
    Done,
    Wait(String),
    /// Leave the joint configuration that a former leader left behind.
    LeaveJoint,
    Change(ChangeMembers<u64, BasicNode>),
    TransferLeader(u64),
}

/// The members that the group should have.
pub(crate) struct TargetMembers<'a> {
    pub(crate) voters: &'a BTreeMap<NodeId, String>,
    pub(crate) learners: &'a BTreeMap<NodeId, String>,
}

/// The members of the group as its leader sees them, as far as the next step needs it.
struct MembershipView<'a> {
    own: u64,
    joint: bool,
    voters: BTreeSet<u64>,
    nodes: BTreeMap<u64, &'a str>,
    last_index: u64,
    matched: BTreeMap<u64, u64>,
    /// Nodes that have answered this node within a certain time, including itself.
    answering: BTreeSet<u64>,
}

impl<'a> MembershipView<'a> {
    /// A node counts as answering if it has answered a heartbeat sent within `lately`.
    fn of(metrics: &'a RaftMetrics<Types>, lately: Duration) -> Self {
        let membership = metrics.membership_config.membership();
        let matched = metrics.replication.iter().flatten();
        let answered = metrics.heartbeat.iter().flatten();
        let answering = answered.filter_map(|(id, at)| {
            let at = (*at)?;
            (at.elapsed() < lately).then_some(*id)
        });
        MembershipView {
            own: metrics.id,
            joint: membership.get_joint_config().len() > 1,
            voters: membership.voter_ids().collect(),
            nodes: membership
                .nodes()
                .map(|(id, node)| (*id, node.addr.as_str()))
                .collect(),
            last_index: metrics.last_log_index.unwrap_or_default(),
            matched: matched
                .filter_map(|(id, matched)| Some((*id, (*matched)?.index())))
                .collect(),
            answering: answering.chain([metrics.id]).collect(),
        }
    }

    fn has_caught_up(&self, node: u64) -> bool {
        node == self.own
            || self
                .matched
                .get(&node)
                .is_some_and(|matched| matched + PROMOTION_LAG_MAX >= self.last_index)
    }
}

impl TargetMembers<'_> {
    /// The next step. Waits instead if no majority of the resulting voters answers: a change is in
    /// force as soon as it is proposed, so the group would stop until they return, unable to undo
    /// the change.
    fn next(&self, view: &MembershipView<'_>) -> MembershipStep {
        let step = self.wanted(view);
        let voters = match &step {
            MembershipStep::Change(ChangeMembers::ReplaceAllVoters(voters)) => voters.clone(),
            MembershipStep::Change(ChangeMembers::AddVoterIds(added)) => &view.voters | added,
            MembershipStep::TransferLeader(_) => self.voters.keys().map(|id| id.0).collect(),
            _ => return step,
        };
        let silent: Vec<String> = (&voters - &view.answering)
            .iter()
            .map(|node| format!("node {node}"))
            .collect();
        if 2 * (voters.len() - silent.len()) > voters.len() {
            return step;
        }
        MembershipStep::Wait(format!("no answer from {}", silent.join(", ")))
    }

    fn wanted(&self, view: &MembershipView<'_>) -> MembershipStep {
        if view.joint {
            return MembershipStep::LeaveJoint;
        }
        let wanted: BTreeMap<u64, &str> = self
            .learners
            .iter()
            .chain(self.voters)
            .map(|(id, addr)| (id.0, addr.as_str()))
            .collect();
        let unknown_or_moved: BTreeMap<u64, BasicNode> = wanted
            .iter()
            .filter(|(id, addr)| view.nodes.get(id) != Some(addr))
            .map(|(id, addr)| (*id, BasicNode::new(addr)))
            .collect();
        if !unknown_or_moved.is_empty() {
            return MembershipStep::Change(ChangeMembers::SetNodes(unknown_or_moved));
        }
        let voters: BTreeSet<u64> = self.voters.keys().map(|id| id.0).collect();
        let (ready, behind): (BTreeSet<u64>, BTreeSet<u64>) = voters
            .difference(&view.voters)
            .copied()
            .partition(|node| view.has_caught_up(*node));
        // No member is removed before all new ones have caught up, and a leader never removes
        // itself.
        let leaves = !view.voters.is_subset(&voters);
        if !ready.is_empty() && (!behind.is_empty() || leaves && !voters.contains(&view.own)) {
            return MembershipStep::Change(ChangeMembers::AddVoterIds(ready));
        }
        if !behind.is_empty() {
            let behind: Vec<_> = behind
                .iter()
                .map(|node| {
                    let matched = view.matched.get(node).copied().unwrap_or_default();
                    format!("node {node} has {matched} of {} entries", view.last_index)
                })
                .collect();
            return MembershipStep::Wait(behind.join(", "));
        }
        if leaves && !voters.contains(&view.own) {
            let successor = voters
                .intersection(&view.voters)
                .copied()
                .filter(|node| view.answering.contains(node))
                .max_by_key(|node| view.matched.get(node));
            return successor.map_or_else(
                || MembershipStep::Wait("the group would have no voters".to_owned()),
                MembershipStep::TransferLeader,
            );
        }
        if voters != view.voters {
            return MembershipStep::Change(ChangeMembers::ReplaceAllVoters(voters));
        }
        let gone: BTreeSet<u64> = view
            .nodes
            .keys()
            .filter(|node| !wanted.contains_key(node))
            .copied()
            .collect();
        if gone.is_empty() {
            MembershipStep::Done
        } else {
            MembershipStep::Change(ChangeMembers::RemoveNodes(gone))
        }
    }
}

/// The next step, confirmed by answers from the future voters that came after the step was chosen.
/// Otherwise a node that stopped a moment ago would count as present.
async fn next_confirmed(
    raft: &Raft<Types, ReplicaMachine>,
    target: &TargetMembers<'_>,
    metrics: &RaftMetrics<Types>,
) -> MembershipStep {
    let chosen_at = Instant::now();
    let step = target.next(&MembershipView::of(metrics, SILENCE_TIMEOUT));
    if !matches!(
        step,
        MembershipStep::Change(_) | MembershipStep::TransferLeader(_)
    ) {
        return step;
    }
    let next =
        |now: &RaftMetrics<Types>| target.next(&MembershipView::of(now, chosen_at.elapsed()));
    let wait = raft.wait(Some(SILENCE_TIMEOUT));
    let answered = wait.metrics(
        |now| !now.state.is_leader() || !matches!(next(now), MembershipStep::Wait(_)),
        "until those that stay have answered",
    );
    match answered.await {
        Ok(now) => next(&now),
        Err(_) => next(&raft.metrics().borrow_watched().clone()),
    }
}

/// Maximum of steps in one call: leave the joint configuration, add, promote, replace, remove, and
/// some repetitions.
const STEPS_MAX: usize = 8;

/// Takes the steps towards `target` that are possible now. `transfer_term` as in
/// [`transfer_leader`].
pub(crate) async fn change_members(
    raft: &Raft<Types, ReplicaMachine>,
    target: &TargetMembers<'_>,
    transfer_term: &AtomicU64,
) -> Result<MembersProgress, ProposeError> {
    if target.voters.is_empty() {
        return Ok(MembersProgress::Pending(
            "the group would have no voters".to_owned(),
        ));
    }
    for _ in 0..STEPS_MAX {
        let metrics = raft.metrics().borrow_watched().clone();
        if !metrics.state.is_leader() {
            return Err(ProposeError::NotLeader {
                leader: metrics
                    .current_leader
                    .filter(|leader| *leader != metrics.id)
                    .map(NodeId),
            });
        }
        if metrics.membership_config.log_id() != metrics.committed_membership_config.log_id() {
            return Ok(MembersProgress::Pending(
                "a majority has not yet confirmed the previous change".to_owned(),
            ));
        }
        let change = match next_confirmed(raft, target, &metrics).await {
            MembershipStep::Done => return Ok(MembersProgress::Done),
            MembershipStep::Wait(reason) => return Ok(MembersProgress::Pending(reason)),
            MembershipStep::TransferLeader(successor) => {
                transfer_leader(raft, successor, transfer_term).await?;
                return Ok(MembersProgress::Pending(format!(
                    "node {successor} leads now and continues the change"
                )));
            }
            MembershipStep::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            MembershipStep::Change(change) => change,
        };
        if let Some(reason) = propose_change(raft, change).await? {
            return Ok(MembersProgress::Pending(reason));
        }
        // The metrics show the change a little later.
        let seen = metrics.membership_config.log_id().map(|id| id.index());
        let wait = raft.wait(Some(CHANGE_TIMEOUT));
        let changed = wait.metrics(
            |now| {
                now.membership_config.log_id().map(|id| id.index()) > seen
                    && now.membership_config.log_id() == now.committed_membership_config.log_id()
                    || !now.state.is_leader()
            },
            "until the change of the members shows",
        );
        if changed.await.is_err() {
            break;
        }
    }
    Ok(MembersProgress::Pending(
        "the change needs more steps".to_owned(),
    ))
}

/// Proposes one change of the members. Returns the reason if the change has to wait.
async fn propose_change(
    raft: &Raft<Types, ReplicaMachine>,
    change: ChangeMembers<u64, BasicNode>,
) -> Result<Option<String>, ProposeError> {
    tracing::info!(group = %raft.config().cluster_name, ?change, "Changing the members of a group");
    let retain_as_learners = true;
    let changed = raft.change_membership(change, retain_as_learners);
    let Ok(changed) = runtime::timeout(CHANGE_TIMEOUT, changed).await else {
        return Ok(Some("the change waits for a majority".to_owned()));
    };
    match changed {
        Ok(_) => Ok(None),
        Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(ProposeError::NotLeader {
                leader: forward.leader_id.map(NodeId),
            })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            error @ (ChangeMembershipError::InProgress(_)
            | ChangeMembershipError::UncommittedLeaderLog(_)),
        ))) => Ok(Some(error.to_string())),
        Err(RaftError::APIError(error)) => {
            tracing::warn!(%error, "Could not change the members of a group");
            Err(ProposeError::Unknown)
        }
    }
}

/// Time within which a successor must be elected.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time in which the other voters can win an election if the successor does not campaign.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(2500);

/// Keeps this node from campaigning until it is dropped.
struct Abstention<'a>(&'a Raft<Types, ReplicaMachine>);

impl Drop for Abstention<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().elect(true);
    }
}

/// Transfers the leadership. `transfer_term` is the last term in which this node has asked a
/// successor to take over. It never leads alone in that term again, also if the call fails: the
/// successor may be elected at any moment. If the successor does not campaign, the other voters
/// do. If none of them wins, this node campaigns, and may lead again.
pub(crate) async fn transfer_leader(
    raft: &Raft<Types, ReplicaMachine>,
    successor: u64,
    transfer_term: &AtomicU64,
) -> Result<(), ProposeError> {
    let own = *raft.node_id();
    if successor == own {
        return if raft.is_leader() {
            Ok(())
        } else {
            Err(ProposeError::NotLeader {
                leader: raft.metrics().borrow_watched().current_leader.map(NodeId),
            })
        };
    }
    let term = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            let leader = metrics.current_leader.filter(|leader| *leader != own);
            let leader = leader.map(NodeId);
            return Err(ProposeError::NotLeader { leader });
        }
        let mut voters = metrics.membership_config.membership().voter_ids();
        if !voters.any(|id| id == successor) {
            return Err(ProposeError::Unknown);
        }
        metrics.current_term
    };
    transfer_term.store(term, Ordering::Release);
    // This node would win at once, although it may be about to stop, or be unfit.
    raft.runtime_config().elect(false);
    let abstention = Abstention(raft);
    let asked = raft.trigger().transfer_leader(successor).await;
    asked.map_err(|_| ProposeError::Stopped)?;
    let mut leader = next_leader(raft, term, OTHERS_TIMEOUT).await;
    drop(abstention);
    if leader.is_none() {
        leader = next_leader(raft, term, TRANSFER_TIMEOUT - OTHERS_TIMEOUT).await;
    }
    match leader {
        Some(leader) if leader != own => Ok(()),
        _ => Err(ProposeError::Unknown),
    }
}

/// Waits for the leader of a later term than `term`.
async fn next_leader(
    raft: &Raft<Types, ReplicaMachine>,
    term: u64,
    within: Duration,
) -> Option<u64> {
    let wait = raft.wait(Some(within));
    let elected = wait.metrics(
        |now| now.current_term > term && now.current_leader.is_some(),
        "until the next leader is elected",
    );
    elected.await.ok()?.current_leader
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [(u64, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];

    /// The next step of node 1, the leader of all three nodes, if only `voters` are to stay.
    fn next(voters: &[u64], answering: &[u64]) -> MembershipStep {
        let stay = NODES.iter().filter(|(id, _)| voters.contains(id));
        let target = TargetMembers {
            voters: &stay
                .map(|(id, addr)| (NodeId(*id), (*addr).to_owned()))
                .collect(),
            learners: &BTreeMap::new(),
        };
        target.next(&MembershipView {
            own: 1,
            joint: false,
            voters: BTreeSet::from([1, 2, 3]),
            nodes: BTreeMap::from(NODES),
            last_index: 10,
            matched: BTreeMap::from([(2, 10), (3, 10)]),
            answering: answering.iter().copied().collect(),
        })
    }

    #[test]
    fn a_member_change_waits_until_a_quorum_of_the_remaining_voters_answers() {
        let without = |voters: &[u64]| {
            let voters = voters.iter().copied().collect();
            MembershipStep::Change(ChangeMembers::ReplaceAllVoters(voters))
        };
        assert_eq!(
            next(&[1, 2], &[1, 2]),
            without(&[1, 2]),
            "the silent one goes"
        );
        let waits = MembershipStep::Wait("no answer from node 3".to_owned());
        assert_eq!(next(&[1, 3], &[1, 2]), waits);
        assert_eq!(
            next(&[2, 3], &[1, 2]),
            waits,
            "nor is the lead given away for it"
        );
        assert!(matches!(
            next(&[2, 3], &[1, 2, 3]),
            MembershipStep::TransferLeader(2 | 3)
        ));
    }
}
