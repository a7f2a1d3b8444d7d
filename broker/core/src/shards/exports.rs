//! How far sinks may read the events of a shard, while a second region stands by.
//!
//! `copies of the standby nodes ─► cluster ─► **exports** ─► sinks with a shared destination`.

use meridian_shard::Offset;

/// The events of a shard that may leave for a destination that all nodes share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exports {
    /// All events.
    All,
    /// The events below this offset, and soon the next ones.
    Below(Offset),
    /// The events below this offset: the site that stands by does not answer.
    Held(Offset),
}

impl Exports {
    /// The end of the events that may leave; `None` if all may.
    pub fn end(self) -> Option<Offset> {
        match self {
            Exports::All => None,
            Exports::Below(end) | Exports::Held(end) => Some(end),
        }
    }
}
