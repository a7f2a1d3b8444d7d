//! Recognises positions and alarms that a device sends again, by their ids.
//!
//! The latest ids are in the state of the device. Older ones are stored in pages, which only the
//! leader reads, when a fix is not newer than the last one. So a device costs no more memory when
//! it has had a thousand messages under way.

use crate::bytes::ByteWriter;
use crate::fix::Fix;

/// Number of ids in a page.
const PAGE_IDS: usize = 32;
/// Number of pages that are kept for a device: 1,024 ids, as many as messages may be in flight.
pub const PAGES_MAX: u32 = 32;
/// Limit of ids in the state of a device. The last complete page stays there, because its record is
/// written a moment later.
pub(crate) const IDS_MAX: usize = 2 * PAGE_IDS - 1;

/// Complete ids, to be stored under the device and the slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdPage {
    /// From 0 to [`PAGES_MAX`]. An older page of the slot is replaced.
    pub slot: u32,
    /// The ids, oldest first.
    pub ids: Vec<u32>,
}

/// The latest ids of a device.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RecentIds {
    /// Oldest first.
    pub(crate) ids: Vec<u32>,
    /// Number of pages that were completed.
    pub(crate) pages: u32,
    /// Completed pages that are not stored yet. Empty between two log entries.
    pub(crate) unstored: Vec<IdPage>,
}

impl RecentIds {
    pub(crate) fn add(&mut self, id: u32) {
        if self.ids.len() >= IDS_MAX {
            self.ids.drain(..PAGE_IDS);
        }
        self.ids.push(id);
        if let Some(before) = self.ids.len().checked_sub(PAGE_IDS)
            && before.is_multiple_of(PAGE_IDS)
        {
            self.unstored.push(IdPage {
                slot: self.pages % PAGES_MAX,
                ids: self.ids[before..].to_vec(),
            });
            self.pages = self.pages.wrapping_add(1);
        }
    }

    pub(crate) fn has(&self, id: u32) -> bool {
        self.ids.contains(&id)
    }
}

/// The id of a position: of its time and its place.
#[must_use]
pub fn position_id(fix: &Fix) -> u32 {
    let mut writer = ByteWriter::with_capacity(16);
    writer.i64(fix.ts_ms);
    writer.u32(fix.at.lat_e7() as u32);
    writer.u32(fix.at.lon_e7() as u32);
    fnv1a(writer)
}

/// The id of an alarm, by the time that the device gives for it.
#[must_use]
pub fn alarm_id(ts_ms: i64, alarm: &str) -> u32 {
    let mut writer = ByteWriter::default();
    writer.i64(ts_ms);
    writer.text(alarm);
    fnv1a(writer)
}

/// FNV-1a, folded to 32 bits.
pub(crate) fn fnv1a(writer: ByteWriter) -> u32 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    let hash = writer.finish().iter().fold(0xcbf2_9ce4_8422_2325, step);
    (hash ^ (hash >> 32)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_id_is_in_memory_or_in_a_page() {
        let mut remembered = RecentIds::default();
        let mut pages = vec![Vec::new(); PAGES_MAX as usize];
        for id in 0..5_000 {
            remembered.add(id);
            for page in remembered.unstored.drain(..) {
                pages[page.slot as usize] = page.ids;
            }
            let oldest = (id + 1).saturating_sub(PAGES_MAX * PAGE_IDS as u32);
            for known in [oldest, id.saturating_sub(40), id] {
                let is_stored = pages.iter().flatten().any(|stored| *stored == known);
                assert!(is_stored || remembered.has(known), "{known} after {id}");
            }
            assert!(remembered.ids.len() <= IDS_MAX);
        }
    }
}
