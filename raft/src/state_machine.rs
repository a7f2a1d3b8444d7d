//! The interface of replicated state machines.

use std::any::Any;

use bytes::Bytes;

use crate::storage::{StateReader, StateWrites};

/// A command that is on a majority of the voters.
#[derive(Debug, Clone)]
pub struct Committed {
    /// Its index in the group's log.
    pub index: u64,
    /// The proposed bytes.
    pub payload: Bytes,
    /// The content of the [`crate::Attachment`] that was proposed with them.
    pub attachment: Option<Bytes>,
}

/// A deterministic state machine: the same commands produce the same state on every replica.
pub trait StateMachine: Send + 'static {
    /// The reply to the proposer.
    type Reply: Send + 'static;

    /// Applies commands in order. Every change of state that must survive a restart goes into
    /// `writes`, which becomes durable together with the applied index or not at all. Returns one
    /// reply per command, in the same order.
    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<Self::Reply>;

    /// Rebuilds the machine from the store, at start and after the installation of a snapshot.
    fn restore(&mut self, reader: &StateReader);
}

/// A reply of any type. Only the proposer knows the type.
pub type AnyReply = Box<dyn Any + Send>;

/// A [`StateMachine`] without its types. With it, openraft is compiled once in this crate, and not
/// again for each state machine in other crates.
pub trait AnyMachine: Send + Sync {
    /// Same as [`StateMachine::apply`].
    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<AnyReply>;
    /// Same as [`StateMachine::restore`].
    fn restore(&mut self, reader: &StateReader);
}

impl<S: StateMachine + Sync> AnyMachine for S {
    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<AnyReply> {
        let replies = StateMachine::apply(self, entries, writes);
        let boxed = replies.into_iter().map(|reply| Box::new(reply) as AnyReply);
        boxed.collect()
    }

    fn restore(&mut self, reader: &StateReader) {
        StateMachine::restore(self, reader);
    }
}
