//! The interface of replicated state machines.

use std::any::Any;

use bytes::Bytes;

use crate::database::unsaved_rows::UnsavedRows;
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
    /// `writes`, which becomes durable together with the applied index or not at all. The machine
    /// may leave rows for [`StateMachine::save_rows`]. Returns one reply per command, in order.
    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<Self::Reply>;

    /// The rows that `apply` has changed, but not written. Outside [`StateMachine::restore`], only
    /// [`StateReader::get_with_unsaved`] finds their new values.
    fn unsaved_rows(&self) -> UnsavedRows {
        UnsavedRows::default()
    }

    /// The value of `key`, if its row is unsaved. It may be returned for other rows, too.
    fn unsaved_row(&self, _key: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// Sets unsaved rows, and lowers their count by `count_max`, or to 0. Any thread may call this.
    fn save_rows(&mut self, _count_max: usize, _writes: &mut StateWrites) {}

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
    /// Same as [`StateMachine::unsaved_rows`].
    fn unsaved_rows(&self) -> UnsavedRows;
    /// Same as [`StateMachine::unsaved_row`].
    fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>>;
    /// Same as [`StateMachine::save_rows`].
    fn save_rows(&mut self, count_max: usize, writes: &mut StateWrites);
    /// Same as [`StateMachine::restore`].
    fn restore(&mut self, reader: &StateReader);
}

impl<S: StateMachine + Sync> AnyMachine for S {
    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<AnyReply> {
        let replies = StateMachine::apply(self, entries, writes);
        let boxed = replies.into_iter().map(|reply| Box::new(reply) as AnyReply);
        boxed.collect()
    }

    fn unsaved_rows(&self) -> UnsavedRows {
        StateMachine::unsaved_rows(self)
    }

    fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        StateMachine::unsaved_row(self, key)
    }

    fn save_rows(&mut self, count_max: usize, writes: &mut StateWrites) {
        StateMachine::save_rows(self, count_max, writes);
    }

    fn restore(&mut self, reader: &StateReader) {
        StateMachine::restore(self, reader);
    }
}
