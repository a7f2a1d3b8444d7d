//! The members of a group whose applied entries contradict those of this node.
//!
//! `term starts of both nodes ─► **forks** ─► refused ballots and leaders, status`. After disks
//! were set back, two sides can have acknowledged different entries. Neither side can follow the
//! other one, so they do not vote for each other, and do not tell each other their terms: a higher
//! term would depose the leader of a majority that serves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use parking_lot::Mutex;

use crate::codec::Types;
use crate::replica::term_starts::{Fork, TermStarts};
use crate::runtime::Instant;

/// A node follows its leader for this time after an accepted message. The refusal of another leader
/// meanwhile does not keep it from serving.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forks {
    group: Arc<str>,
    applied: Arc<Mutex<TermStarts>>,
    known: Arc<Mutex<KnownForks>>,
}

#[derive(Default)]
struct KnownForks {
    members: BTreeMap<NodeId, Fork>,
    /// The vote of the leader that was refused last.
    refused: Option<VoteOf<Types>>,
    /// Whether this node has no other leader than the refused one.
    lacks_leader: bool,
    followed_at: Option<Instant>,
    led_at: Option<Instant>,
}

impl Forks {
    pub(crate) fn new(group: Arc<str>, applied: Arc<Mutex<TermStarts>>) -> Self {
        Forks {
            group,
            applied,
            known: Arc::default(),
        }
    }

    /// The history of this node, for another one.
    pub(crate) fn history(&self) -> v1::History {
        self.applied.lock().to_wire()
    }

    /// Compares the history of `member` with that of this node, and notes the result. Returns
    /// whether they contradict each other.
    pub(crate) fn compare(&self, member: u64, history: &v1::History) -> bool {
        let other = TermStarts::from_wire(history);
        let Some(fork) = self.applied.lock().fork(&other) else {
            self.forget(member);
            return false;
        };
        let before = self.known.lock().members.insert(NodeId(member), fork);
        if before.is_none() {
            tracing::error!(
                group = %self.group, node = member, only_here = fork.own, only_there = fork.other,
                "This node and another one have applied different entries, because one of them runs on an older copy of \
                 its disk: both keep their data. `meridian cluster status` has the next step"
            );
        }
        true
    }

    /// Notes that `member` has no objection to the history of this node.
    pub(crate) fn forget(&self, member: u64) {
        self.known.lock().members.remove(&NodeId(member));
    }

    pub(crate) fn has(&self, member: u64) -> bool {
        self.known.lock().members.contains_key(&NodeId(member))
    }

    pub(crate) fn members(&self) -> BTreeMap<NodeId, Fork> {
        self.known.lock().members.clone()
    }

    /// Whether this node refuses the leader with `vote`. `contradicts` compares its message with
    /// the applied entries. A leader stays refused for its whole term: its heartbeats may show no
    /// contradiction, and would keep the others from electing another one.
    pub(crate) fn refuses(
        &self,
        vote: &VoteOf<Types>,
        contradicts: impl FnOnce(&TermStarts) -> bool,
    ) -> bool {
        let contradicts = contradicts(&self.applied.lock());
        let mut known = self.known.lock();
        let is_known = known.refused.as_ref() == Some(vote);
        if !contradicts && !is_known {
            return false;
        }
        if !is_known {
            tracing::error!(
                group = %self.group, leader = vote.leader_id.node_id,
                "The leader lacks entries that this node has applied: this node refuses it, and keeps its data"
            );
        }
        known.refused = Some(*vote);
        let served_at = known.followed_at.max(known.led_at);
        known.lacks_leader = served_at.is_none_or(|at| at.elapsed() > LEADER_TIMEOUT);
        true
    }

    /// Notes that this node has accepted a message that continues its log.
    pub(crate) fn follow(&self) {
        let mut known = self.known.lock();
        known.followed_at = Some(Instant::now());
        known.lacks_leader = false;
    }

    /// Notes that a member has accepted a message of this node as its leader.
    pub(crate) fn lead(&self) {
        let mut known = self.known.lock();
        known.led_at = Some(Instant::now());
        known.lacks_leader = false;
    }

    /// Whether a leader has just continued the log of this node, or sent it a heartbeat.
    pub(crate) fn has_followed_lately(&self) -> bool {
        let followed_at = self.known.lock().followed_at;
        followed_at.is_some_and(|at| at.elapsed() <= LEADER_TIMEOUT)
    }

    /// The leader that this node refuses, if it follows no other one.
    pub(crate) fn refused_leader(&self) -> Option<u64> {
        let known = self.known.lock();
        let refused = known.refused.as_ref().filter(|_| known.lacks_leader);
        refused.map(|vote| vote.leader_id.node_id)
    }
}
