//! The place of an event in the event log of its shard.

/// The place of an event in its shard's event log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offset(pub u64);

impl Offset {
    /// Returns the offset of the following event.
    #[must_use]
    pub fn next(self) -> Self {
        Offset(self.0 + 1)
    }
}
