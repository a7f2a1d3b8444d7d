//! The parts of large messages that a device has sent.
//!
//! A device that was offline may send thousands of fixes in one message. They go into the log in
//! parts. If the device has to send the message again, some parts may be in the log already. Most
//! of their fixes would count as late ones, because only the latest fixes are remembered one by
//! one.

use crate::bytes::{ByteReader, ByteWriter};

/// Limit of remembered parts: more than a message has.
const PARTS_MAX: usize = 512;
/// Number of later messages after which the parts are forgotten. A device that sends a message
/// again sends it before later ones, of which it has only a few under way.
const LATER_MAX: u8 = 32;

/// The latest parts, oldest first.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ReceivedParts {
    ids: Vec<u64>,
    /// Number of messages after them.
    later: u8,
}

impl ReceivedParts {
    pub(crate) fn contains(&self, part: u64) -> bool {
        self.ids.contains(&part)
    }

    pub(crate) fn add(&mut self, part: u64) {
        if self.ids.len() == PARTS_MAX {
            self.ids.remove(0);
        }
        self.ids.push(part);
        self.later = 0;
    }

    /// Counts a later message. Returns whether the parts are still needed.
    pub(crate) fn age(&mut self) -> bool {
        self.later += 1;
        self.later < LATER_MAX
    }

    pub(crate) fn write(&self, writer: &mut ByteWriter) {
        writer.u32(self.ids.len() as u32);
        self.ids.iter().for_each(|id| writer.u64(*id));
        writer.u8(self.later);
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        let count = reader.u32()? as usize;
        if !(1..=PARTS_MAX).contains(&count) {
            return None;
        }
        let ids: Option<Vec<u64>> = (0..count).map(|_| reader.u64()).collect();
        let parts = ReceivedParts {
            ids: ids?,
            later: reader.u8()?,
        };
        (parts.later < LATER_MAX).then_some(parts)
    }
}
