//! Keeps a replica that has returned to a node out of elections until it has its former log again.
//!
//! `dropped replica ─► **tombstone** ─► votes and campaigns of the next replica`. The next replica
//! reads the log from its beginning, with all former members. It may find itself a voter there, or
//! the only one, while it lacks entries that it has once confirmed. Raft assumes that a voter
//! forgets neither these entries nor its vote.

use std::time::Duration;

use meridian_proto::raft::v1;

use crate::codec::{self, Id};
use crate::replica::backend::ReplicaLog;
use crate::runtime;

/// Interval between two looks at a log that has not passed the tombstone.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The record of the last replica that this node has dropped, if it has dropped one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tombstone(pub(crate) Option<v1::Tombstone>);

impl Tombstone {
    /// Whether a log that ends with `last` has the removal, and is as new as the dropped log. This
    /// node votes for no other log, and campaigns with no other. The logs that have it as a voter
    /// again all pass, because they were extended after the drop.
    pub(crate) fn is_passed_by(&self, last: Option<Id>) -> bool {
        self.0.is_none_or(|tombstone| {
            let dropped = tombstone.last.as_ref().map(codec::id_from_disk);
            last >= dropped && last.is_some_and(|last| last.index() >= tombstone.removed_at)
        })
    }

    /// Returns when `log` has passed the tombstone.
    pub(crate) async fn passed(&self, log: &ReplicaLog) {
        while !self.is_passed_by(log.last()) {
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// The record of the present replica, which has stopped. It may not have passed this one.
    pub(crate) fn next(&self, log: &ReplicaLog, removed_at: u64) -> v1::Tombstone {
        let before = self.0.unwrap_or_default();
        let dropped = before.last.as_ref().map(codec::id_from_disk);
        // The next replica must not take the node of the vote for its leader.
        let vote = log.vote().map(|vote| v1::Vote {
            committed: false,
            ..codec::vote_to_disk(&vote)
        });
        v1::Tombstone {
            vote,
            last: log.last().max(dropped).as_ref().map(codec::id_to_disk),
            removed_at: removed_at.max(before.removed_at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_passes_if_it_has_the_removal_and_is_as_new_as_the_dropped_log() {
        let id = |term, index| v1::LogId {
            term,
            node: 1,
            index,
        };
        let tombstone = Tombstone(Some(v1::Tombstone {
            vote: None,
            last: Some(id(3, 18)),
            removed_at: 20,
        }));
        let passes = |term, index| {
            let last = codec::id_from_disk(&id(term, index));
            tombstone.is_passed_by(Some(last))
        };
        assert!(passes(3, 20) && passes(4, 21));
        assert!(!passes(3, 19) && !passes(4, 19), "before the removal");
        assert!(!passes(2, 25), "the long log of a deposed leader");
        assert!(!tombstone.is_passed_by(None));
        assert!(Tombstone(None).is_passed_by(None));
    }
}
