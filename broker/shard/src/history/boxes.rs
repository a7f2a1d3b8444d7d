//! The boxes by which a search by place leaves out devices without reading their tracks.
//!
//! `track, figures ─► **boxes** ─► search by place`.

use std::ops::Range;
use std::sync::Arc;

use compact_str::CompactString;
use meridian_prefetch::{PrefetchMap, likely_entries, prefetch};

use super::point::TrackPoint;
use super::reader::overlaps;
use super::track::{cover, extent_of};
use crate::log;

/// A period has a box for each of so many equal parts of its time. The box of a whole hour of
/// driving covers half a town, so a search would read the tracks of one device in a hundred.
const PARTS: i64 = 8;
/// The sides of such a box are stored in so many steps of the period's box.
const STEPS: i64 = u8::MAX as i64;
/// A period whose box is smaller than this in both directions has no parts, in 1e-7 degrees.
const DIVIDED_SIZE_MIN: i64 = 50_000;

/// The value of [`log::PeriodRow::part_extents`]. `points` are the accepted ones up to the end of
/// the period, and `whole` contains those of the period and the last one before it.
pub(super) fn part_extents(
    points: &[TrackPoint],
    period: &Range<i64>,
    whole: log::Extent,
) -> Vec<u8> {
    let (width, height) = size_of_box(whole);
    if width.max(height) < DIVIDED_SIZE_MIN {
        return Vec::new();
    }
    let next_at = |part: i64| {
        let from_ms = period.start + (period.end - period.start) * part / PARTS;
        points.partition_point(|point| point.fix.ts_ms < from_ms)
    };
    let of_part = |part: i64| {
        let first = next_at(part).saturating_sub(1);
        // Held-back points are deleted after some days. The point before them counts then.
        let known = &points[next_at(0).saturating_sub(1)..first];
        let lasting = known.iter().rev().find(|point| point.is_lasting());
        let lasting = lasting.filter(|_| !points[first].is_lasting());
        let mut extent = None;
        for point in points[first..next_at(part + 1)].iter().chain(lasting) {
            cover(&mut extent, extent_of(point.place()));
        }
        // Before the first position of a device, any box will do.
        let extent = extent.unwrap_or(whole);
        // The distances from the sides of the whole box are rounded down, so the box only grows.
        let inset = |outer: i32, inner: i32, size: i64| {
            (i64::from(outer.abs_diff(inner)) * STEPS / size.max(1)) as u8
        };
        [
            inset(whole.west, extent.west, width),
            inset(whole.south, extent.south, height),
            inset(whole.east, extent.east, width),
            inset(whole.north, extent.north, height),
        ]
    };
    (0..PARTS).flat_map(of_part).collect()
}

/// A box with the place of a device at a time, by its row of the period that begins at `starts_ms`.
pub(super) fn extent_at(row: &log::PeriodRow, starts_ms: i64, at_ms: i64) -> Option<log::Extent> {
    let (whole, ends_ms) = (row.extent?, row.figures.as_ref()?.ends_ms);
    let part = ((at_ms - starts_ms) * PARTS).checked_div(ends_ms - starts_ms);
    let (parts, _) = row.part_extents.as_chunks::<4>();
    let part = part.and_then(|part| parts.get(usize::try_from(part).ok()?));
    let Some([west, south, east, north]) = part else {
        return Some(whole);
    };
    let (width, height) = size_of_box(whole);
    let side = |outer: i32, steps: &u8, size: i64| {
        (i64::from(outer) + i64::from(*steps) * size / STEPS) as i32
    };
    Some(log::Extent {
        west: side(whole.west, west, width),
        south: side(whole.south, south, height),
        east: side(whole.east, east, -width),
        north: side(whole.north, north, -height),
    })
}

fn size_of_box(extent: log::Extent) -> (i64, i64) {
    let (width, height) = (
        extent.east.abs_diff(extent.west),
        extent.north.abs_diff(extent.south),
    );
    (width.into(), height.into())
}

/// The devices with open figures, each with the time from which they are open, and the box of its
/// places since then. They lie side by side, so that a search needs nanoseconds for each.
#[derive(Debug, Default)]
pub(crate) struct OpenBoxes {
    boxes: Vec<(Arc<str>, (i64, log::Extent))>,
    /// By device: its index in `boxes`.
    indexes: PrefetchMap<CompactString, usize>,
}

impl OpenBoxes {
    /// Sets the time and the box of a device, or removes them.
    pub(crate) fn set(&mut self, device: &str, open: Option<(i64, log::Extent)>) {
        match (self.indexes.get(device).copied(), open) {
            (Some(at), Some(open)) => self.boxes[at].1 = open,
            (None, Some(open)) => {
                self.indexes.insert(device.into(), self.boxes.len());
                self.boxes.push((device.into(), open));
            }
            (Some(at), None) => {
                self.indexes.remove(device);
                self.boxes.swap_remove(at);
                if let Some((moved, _)) = self.boxes.get(at) {
                    self.indexes.insert((**moved).into(), at);
                }
            }
            (None, None) => {}
        }
    }

    /// See [`meridian_geo_engine::GeoEngine::prefetch`].
    pub(crate) fn prefetch(&self, devices: &[&str]) {
        for (_, at) in likely_entries(&self.indexes, devices.iter()) {
            prefetch(&self.boxes[*at]);
        }
    }

    /// The devices that may have been in one of `envelopes` in an open period up to `at_ms`.
    pub(crate) fn near(&self, at_ms: i64, envelopes: &[[f64; 4]]) -> Vec<Arc<str>> {
        let near = (self.boxes.iter()).filter(|(_, (from_ms, extent))| {
            *from_ms <= at_ms && overlaps(Some(*extent), envelopes)
        });
        near.map(|(device, _)| Arc::clone(device)).collect()
    }

    /// Panics unless it has these devices, and no others.
    pub(crate) fn check<'a>(&self, expected: impl Iterator<Item = (&'a str, (i64, log::Extent))>) {
        let mut count = 0;
        for (device, open) in expected {
            let known = self.indexes.get(device).map(|at| &self.boxes[*at]);
            assert_eq!(
                known,
                Some(&(device.into(), open)),
                "the open box of {device}"
            );
            count += 1;
        }
        assert_eq!(
            [self.boxes.len(), self.indexes.len()],
            [count; 2],
            "the open boxes"
        );
    }
}
