//! The log entries that the members have confirmed to a leader. A member that lacks one of them has
//! lost a part of its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::alias::VoteOf;
use parking_lot::Mutex;

use super::MemberClient;
use crate::codec::{Id, Types};

/// By member. Shared by all clients of the group's members.
pub(super) type AllConfirmed = Arc<Mutex<BTreeMap<u64, ConfirmedLogEnd>>>;

/// The end of a member's log, as the member has confirmed it to one leader.
pub(super) struct ConfirmedLogEnd {
    to: VoteOf<Types>,
    last: u64,
    /// The member has since lacked a confirmed entry.
    is_refuted: bool,
}

impl MemberClient {
    /// Whether the leader may send the member the entries from before `conflict` again. A leader
    /// never truncates entries that a member has confirmed to it. If one is missing, the member
    /// runs on an older copy of its disk, or its disk lost acknowledged writes. It may have lost
    /// its vote, too, so it must not count any more. But without most voters, the group would stand
    /// still, and this leader has all entries.
    pub(super) fn may_revert_log(&self, conflict: &Id, vote: &VoteOf<Types>) -> bool {
        let mut all = self.confirmed.lock();
        let Some(confirmed) = all.get_mut(&self.target) else {
            return true;
        };
        if confirmed.to != *vote || conflict.index() > confirmed.last {
            return true;
        }
        if std::mem::replace(&mut confirmed.is_refuted, true) {
            return false;
        }
        let last = confirmed.last;
        let is_refuted =
            |confirmed: &ConfirmedLogEnd| confirmed.is_refuted && confirmed.to == *vote;
        let refuted = all.iter().filter(|(_, confirmed)| is_refuted(confirmed));
        let refuted: BTreeSet<u64> = refuted.map(|(node, _)| *node).collect();
        if self.has_majority_without(&refuted) {
            tracing::error!(
                group = %self.group, node = self.target, confirmed = last, lacks = conflict.index(),
                "A node has lost log entries that it had confirmed, for example because its disk was restored from a copy: \
                 replace this node, and no other, by one with an empty data directory"
            );
            return false;
        }
        tracing::warn!(
            group = %self.group, nodes = ?refuted,
            "Most voters have lost log entries that they had confirmed, for example because their disks were restored from \
             copies: sending them the entries again"
        );
        all.clear();
        true
    }

    fn has_majority_without(&self, refuted: &BTreeSet<u64>) -> bool {
        match self.storage.applied(&self.group) {
            Ok((_, members)) => {
                let mut configs = members.membership().get_joint_config().iter();
                configs.all(|voters| 2 * voters.difference(refuted).count() > voters.len())
            }
            Err(error) => {
                tracing::error!(group = %self.group, %error, "Could not read the voters");
                true
            }
        }
    }

    /// Whether the applied entries name the member. Blocks while rows are written.
    pub(super) fn is_applied_member(&self) -> bool {
        match self.storage.applied(&self.group) {
            Ok((_, members)) => members.membership().get_node(&self.target).is_some(),
            Err(error) => {
                tracing::error!(group = %self.group, %error, "Could not read the members");
                true
            }
        }
    }

    /// Whether the member has confirmed an entry to the leader with `vote`.
    pub(super) fn has_confirmed(&self, vote: &VoteOf<Types>) -> bool {
        let all = self.confirmed.lock();
        all.get(&self.target)
            .is_some_and(|confirmed| confirmed.to == *vote)
    }

    pub(super) fn record_confirmed(&self, last: &Id, vote: &VoteOf<Types>) {
        let mut all = self.confirmed.lock();
        // The appends of a former term still get their answers.
        if all.get(&self.target).is_some_and(|known| known.to > *vote) {
            return;
        }
        let before = all.get(&self.target).filter(|before| before.to == *vote);
        let confirmed = ConfirmedLogEnd {
            to: *vote,
            last: before.map_or(0, |before| before.last).max(last.index()),
            is_refuted: before.is_some_and(|before| before.is_refuted),
        };
        all.insert(self.target, confirmed);
    }
}
