//! The actions that result from a change of a replica, for the group to execute.

use meridian_raft::ProposeError;
use meridian_raft::stand_in::AnyReply;
use tokio::sync::oneshot;

use super::log::Entry;
use super::message::Message;
use crate::sim::{Clock, Nanos};

pub(super) type Waiter = oneshot::Sender<Result<AnyReply, ProposeError>>;
pub(super) type Reader = oneshot::Sender<Result<(), ProposeError>>;

/// The actions that result from a change.
pub(super) struct Out {
    pub(super) now: Nanos,
    clock: Clock,
    pub(super) messages: Vec<(u64, Message)>,
    /// Index up to which the log must be flushed.
    pub(super) written: Option<u64>,
    pub(super) committed: Vec<(u64, Entry)>,
    pub(super) applies: bool,
    pub(super) restores: bool,
    pub(super) answers: Vec<(Waiter, Result<AnyReply, ProposeError>)>,
    pub(super) read: Vec<(Reader, Result<(), ProposeError>)>,
    /// The term that this node has just won.
    pub(super) won: Option<u64>,
    /// A follower that lacks entries that it has acknowledged.
    pub(super) reverted: Option<u64>,
}

impl Out {
    pub(super) fn new(now: Nanos, clock: Clock) -> Self {
        Out {
            now,
            clock,
            messages: Vec::new(),
            written: None,
            committed: Vec::new(),
            applies: false,
            restores: false,
            answers: Vec::new(),
            read: Vec::new(),
            won: None,
            reverted: None,
        }
    }

    /// Time since `then` on the node's own clock.
    pub(super) fn since(&self, then: Nanos) -> Nanos {
        let local = |at| self.clock.local(at);
        local(self.now).saturating_sub(local(then))
    }

    pub(super) fn after(&self, local: Nanos) -> Nanos {
        self.now + self.clock.true_time(local)
    }
}
