//! The messages between the replicas of a group.

use super::log::Entry;
use super::store::Store;
use crate::sim::Nanos;

/// A request for a vote, or for a pre-vote if it only canvasses.
pub(super) struct Ballot {
    pub(super) term: u64,
    pub(super) last: (u64, u64),
    pub(super) canvass: bool,
}

pub(super) enum Message {
    Vote(Ballot),
    Voted {
        term: u64,
        granted: bool,
        canvass: bool,
    },
    Append {
        term: u64,
        before: (u64, u64),
        entries: Vec<Entry>,
        committed: u64,
        sent: Nanos,
    },
    Snapshot {
        term: u64,
        last: (u64, u64),
        store: Box<Store>,
        sent: Nanos,
    },
    Appended {
        term: u64,
        /// The index up to which the logs are equal and on disk there, or the index from which to
        /// continue the search for it.
        result: Result<u64, u64>,
        sent: Nanos,
    },
}
