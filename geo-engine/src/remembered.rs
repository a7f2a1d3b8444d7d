//! Recognises positions and alarms that a device sends again, by their ids.
//!
//! The latest ids are in the state of the device. Older ones are stored in pages, which only the
//! leader reads, when a fix is not newer than the last one. So a device costs no more memory when
//! it has had a thousand messages under way.

use crate::bytes::{ByteReader, ByteWriter};
use crate::fix::Fix;

/// Number of ids in a page. The state of a device has at least so many of its latest ids.
pub const PAGE_IDS: usize = 32;
/// Number of pages that are kept for a device: 1,024 ids, as many as messages may be in flight.
pub const PAGES_MAX: u32 = 32;
/// Limit of ids in the state of a device. The last complete page stays there, because its record is
/// written a moment later.
pub(crate) const IDS_MAX: usize = 2 * PAGE_IDS - 1;

/// Identifies a position or an alarm among those of its device, by a hash.
///
/// A *long* id has 64 bits. Release 0.3 knows only *short* ids, which are the lower 32 bits of the
/// long ones. They are too few: a fleet sends different positions with one short id every day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentId(pub u64);

impl SentId {
    /// The short id with these bits.
    #[must_use]
    pub fn short(bits: u32) -> Self {
        SentId(u64::from(bits))
    }

    /// FNV-1a. The lower half is the hash folded to 32 bits, and the upper half is never 0.
    pub(crate) fn of(writer: ByteWriter) -> Self {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let hash = writer.finish().iter().fold(0xcbf2_9ce4_8422_2325, step);
        let upper = (hash >> 32) as u32;
        SentId::short(hash as u32 ^ upper).with_upper_half(upper.max(1))
    }

    /// The bits of the short id.
    #[must_use]
    pub fn lower_half(self) -> u32 {
        self.0 as u32
    }

    fn upper_half(self) -> u32 {
        (self.0 >> 32) as u32
    }

    fn with_upper_half(self, bits: u32) -> Self {
        SentId(u64::from(bits) << 32 | u64::from(self.lower_half()))
    }

    /// Whether only log format 7 can store this id.
    #[must_use]
    pub fn is_long(self) -> bool {
        self.upper_half() != 0
    }

    /// This id, or its short form unless `may_be_long`.
    #[must_use]
    pub fn storable(self, may_be_long: bool) -> Self {
        match may_be_long {
            true => self,
            false => SentId::short(self.lower_half()),
        }
    }

    /// Whether one of `known` identifies the same position or alarm. A short id matches its long
    /// form, so that a repetition is also recognised across an upgrade.
    #[must_use]
    pub fn is_among(self, known: &[SentId]) -> bool {
        known.iter().any(|other| {
            other.lower_half() == self.lower_half()
                && (*other == self || !other.is_long() || !self.is_long())
        })
    }
}

/// Complete ids, to be stored under the device and the slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdPage {
    /// From 0 to [`PAGES_MAX`]. An older page of the slot is replaced.
    pub slot: u32,
    /// The ids, oldest first.
    ids: Vec<SentId>,
}

impl IdPage {
    /// The value in the store: 8 bytes for each id, or 4 if all are short.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let ids = self.ids.iter();
        match ids.clone().any(|id| id.is_long()) {
            true => ids.flat_map(|id| id.0.to_le_bytes()).collect(),
            false => ids.flat_map(|id| id.lower_half().to_le_bytes()).collect(),
        }
    }

    /// Adds the ids in the result of [`IdPage::to_bytes`] to `ids`.
    pub fn read_into(page: &[u8], ids: &mut Vec<SentId>) {
        if page.len() == PAGE_IDS * size_of::<SentId>() {
            let (long, _) = page.as_chunks();
            ids.extend(long.iter().map(|id| SentId(u64::from_le_bytes(*id))));
        } else {
            let (short, _) = page.as_chunks();
            ids.extend((short.iter()).map(|id| SentId::short(u32::from_le_bytes(*id))));
        }
    }
}

/// The latest ids of a device.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RecentIds {
    /// Oldest first.
    pub(crate) ids: Vec<SentId>,
    /// Number of pages that were completed.
    pub(crate) pages: u32,
    /// Completed pages that are not stored yet. Empty between two log entries.
    pub(crate) unstored: Vec<IdPage>,
}

impl RecentIds {
    pub(crate) fn add(&mut self, id: SentId) {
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

    pub(crate) fn has(&self, id: SentId) -> bool {
        id.is_among(&self.ids)
    }

    pub(crate) fn has_long_ids(&self) -> bool {
        self.ids.iter().any(|id| id.is_long())
    }

    /// Writes what the long ids have beyond the short ones.
    pub(crate) fn write_upper_halves(&self, writer: &mut ByteWriter) {
        writer.u32((self.ids.len() * size_of::<u32>()) as u32);
        self.ids.iter().for_each(|id| writer.u32(id.upper_half()));
    }

    /// Makes long ids of the short ones, with the bytes of [`RecentIds::write_upper_halves`] after
    /// their length. `None` if these bytes are not canonical.
    pub(crate) fn read_upper_halves(&mut self, halves: &[u8]) -> Option<()> {
        let mut reader = ByteReader::new(halves);
        for id in &mut self.ids {
            *id = id.with_upper_half(reader.u32()?);
        }
        (reader.is_empty() && self.has_long_ids()).then_some(())
    }
}

/// The id of a position: of its time and its place.
#[must_use]
pub fn position_id(fix: &Fix) -> SentId {
    let mut writer = ByteWriter::with_capacity(16);
    writer.i64(fix.ts_ms);
    writer.u32(fix.at.lat_e7() as u32);
    writer.u32(fix.at.lon_e7() as u32);
    SentId::of(writer)
}

/// The id of an alarm, by the time that the device gives for it.
#[must_use]
pub fn alarm_id(ts_ms: i64, alarm: &str) -> SentId {
    let mut writer = ByteWriter::default();
    writer.i64(ts_ms);
    writer.text(alarm);
    SentId::of(writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::Coordinate;

    #[test]
    fn each_id_is_in_memory_or_in_a_page() {
        // The upgrade to long ids comes in the middle of a page.
        let id = |number: u32| SentId::short(number).with_upper_half(number / 2_000);
        let mut remembered = RecentIds::default();
        let mut pages = vec![Vec::new(); PAGES_MAX as usize];
        for number in 0..5_000 {
            remembered.add(id(number));
            for page in remembered.unstored.drain(..) {
                let stored = &mut pages[page.slot as usize];
                stored.clear();
                IdPage::read_into(&page.to_bytes(), stored);
                assert_eq!(*stored, page.ids);
            }
            let oldest = (number + 1).saturating_sub(PAGES_MAX * PAGE_IDS as u32);
            for known in [oldest, number.saturating_sub(40), number].map(id) {
                let is_stored = pages.iter().any(|page| page.contains(&known));
                assert!(is_stored || remembered.has(known), "{known:?} {number}");
            }
            assert!(remembered.ids.len() <= IDS_MAX);
        }
    }

    #[test]
    fn long_ids_tell_two_positions_apart_and_match_the_short_id_of_release_0_3() {
        let id = |ts_ms, lat_e7, lon_e7| {
            let at = Coordinate::from_e7(lat_e7, lon_e7).expect("a place");
            position_id(&Fix::new(ts_ms, at))
        };
        let older = id(1_798_847_658_193, 423_815_890, -37_874_390);
        let newer = id(1_798_847_688_193, 423_828_160, -37_834_500);
        let short = SentId::short(0x21fa_bff5);
        assert!(!newer.is_among(&[older]));
        for long in [older, newer] {
            assert_eq!(long.storable(false), short);
            assert!(long.is_among(&[short]) && short.is_among(&[long]));
        }
    }
}
