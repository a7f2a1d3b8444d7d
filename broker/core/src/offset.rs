//! An offset of a shard's event log that threads share.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_shard::Offset;

/// Stands for `None`. No log has that many events.
const NONE: u64 = u64::MAX;

/// An optional offset that threads share.
#[derive(Debug)]
pub struct SharedOffset(AtomicU64);

impl SharedOffset {
    pub(crate) fn new(offset: Option<Offset>) -> Self {
        SharedOffset(AtomicU64::new(to_number(offset)))
    }

    pub fn load(&self) -> Option<Offset> {
        Some(Offset(self.0.load(Ordering::Acquire))).filter(|offset| offset.0 != NONE)
    }

    pub fn store(&self, offset: Option<Offset>) {
        self.0.store(to_number(offset), Ordering::Release);
    }
}

/// The offsets below which sinks have written the events of a shard; `None` without such sinks.
#[derive(Debug)]
pub struct WrittenEvents {
    /// The sinks that write the shard on this node now.
    pub here: SharedOffset,
    /// The sinks with a shared destination, also while another node leads the shard.
    pub shared: SharedOffset,
}

impl WrittenEvents {
    pub(crate) fn new(offset: Option<Offset>) -> Self {
        WrittenEvents {
            here: SharedOffset::new(offset),
            shared: SharedOffset::new(offset),
        }
    }
}

fn to_number(offset: Option<Offset>) -> u64 {
    offset.map_or(NONE, |offset| offset.0)
}
