//! The parts of large messages that a device has sent.
//!
//! A device that was offline may send thousands of fixes in one message. They go into the log in
//! parts. If the device has to send the message again, some parts may be in the log already. Most
//! of their fixes would count as late ones, because only the latest fixes are remembered one by
//! one.
//!
//! A part may go into the log in slices, whose lengths depend on the fences. The id of a slice is
//! that of its part, less the number of the part's fixes after the slice. So one id tells how much
//! of a part has arrived, even if the part comes again in other slices.

use crate::bytes::{ByteReader, ByteWriter};

/// Number of fixes in one part.
pub const PART_FIXES_MAX: usize = 1000;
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

    /// Number of the fixes that are missing up to the end of a slice; `None` if no slice of its
    /// part has arrived.
    pub(crate) fn missing_up_to(&self, slice: u64) -> Option<usize> {
        self.ids
            .iter()
            .filter_map(|id| fixes_between(*id, slice))
            .min()
    }

    /// Adds a slice in place of the earlier one of its part.
    pub(crate) fn add_slice(&mut self, slice: u64) {
        self.ids.retain(|id| fixes_between(*id, slice).is_none());
        self.add(slice);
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

/// Number of the fixes after the slice `from`, up to the end of the slice `to`; `None` if the
/// slices are of different parts.
fn fixes_between(from: u64, to: u64) -> Option<usize> {
    let count = to.wrapping_sub(from).cast_signed();
    (count.unsigned_abs() < PART_FIXES_MAX as u64).then(|| usize::try_from(count).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slices_of_a_part_take_the_room_of_one_id() {
        let (mut parts, earlier, part) = (ReceivedParts::default(), 1 << 40, 500_u64);
        parts.add(earlier);
        assert_eq!(parts.missing_up_to(part), None);
        for rest in (100..1000).rev() {
            parts.add_slice(part.wrapping_sub(rest));
        }
        let missing = [999, 100, 70, 0].map(|rest| parts.missing_up_to(part.wrapping_sub(rest)));
        assert_eq!(missing, [0, 0, 30, 100].map(Some));
        parts.add_slice(part);
        assert_eq!(parts.ids, [earlier, part]);
    }
}
