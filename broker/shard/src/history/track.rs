//! Adds points to the track of a device, and notes the work that they cause.
//!
//! `apply ─► **track** ─► blocks`. The newest points are in the state of the device, which
//! each logged fix changes anyway. A full block becomes a row.
//!
//! A row takes at least the work of a fix. If all devices wrote one within the same interval, that
//! work would delay the positions of a fleet. So their blocks end at different points, and a block
//! that ends at the same time for all of them waits.

use meridian_geo_engine::{Coordinate, DecodedNotes};
use meridian_prefetch::prefetch;
use prost::Message as _;

use super::block::{self, POINTS_MAX};
use super::days::HistoryDays;
use super::keys::{self, DAY_MS};
use super::open_block;
use super::point::{PointRole, TrackPoint};
use super::way::{self, WayStep};
use crate::log;
use crate::part::hash_of;
use crate::store::Writes;

/// The way between two fixes is divided among the periods of at most this time before the second.
pub(super) const STEP_MS_MAX: i64 = DAY_MS;

/// A device that sends less often fills few blocks in an hour, so one more would cost much space.
/// No usual interval is near this one, because its jitter would decide for each block.
const STAGGERED_INTERVAL_MS_MAX: i64 = 35_000;
/// The waiting blocks of a fleet become rows over so many points. More would make states larger.
const WAITING_SPREAD_POINTS: u32 = 16;

/// The track in the notes of a device. A device that has none yet gets an empty one.
pub(crate) fn from_notes(notes: &[u8]) -> log::DeviceTrack {
    // Only this module writes notes, and the store's checksums protect them.
    log::DeviceTrack::decode(notes).unwrap_or_default()
}

/// The track as the notes of its device.
#[derive(Debug)]
pub(crate) struct TrackNotes(pub(crate) log::DeviceTrack);

impl DecodedNotes for TrackNotes {
    fn from_bytes(bytes: &[u8]) -> Self {
        TrackNotes(from_notes(bytes))
    }

    fn to_bytes(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }

    fn prefetch_parts(&self) {
        let track = &self.0;
        (track.reported.iter()).for_each(|open| prefetch(&*open.points));
        (track.shards.iter()).for_each(|shard| prefetch(shard.as_str()));
    }
}

/// The blocks of a track that are no rows yet, oldest first: the kind of the row, the hour, and the
/// bytes for [`open_block::points`].
pub(super) fn unwritten_blocks(track: &log::DeviceTrack) -> impl Iterator<Item = (u8, i64, &[u8])> {
    let waiting = track.waiting.iter();
    let waiting = waiting.map(|block| (kind_of(block.is_held), block.hour, &*block.points));
    let open = [(keys::LASTING, &track.reported), (keys::HELD, &track.held)].into_iter();
    waiting.chain(open.filter_map(|(kind, open)| Some((kind, track.hour, &*open.as_ref()?.points))))
}

fn kind_of(is_held: bool) -> u8 {
    if is_held { keys::HELD } else { keys::LASTING }
}

/// Extends a span so that it contains a time.
pub(crate) fn include(span: &mut Option<log::TimeSpan>, ts_ms: i64) {
    let known = span.map_or((ts_ms, ts_ms), |span| (span.first_ms, span.last_ms));
    *span = Some(log::TimeSpan {
        first_ms: known.0.min(ts_ms),
        last_ms: known.1.max(ts_ms),
    });
}

pub(super) fn timed_place(ts_ms: i64, place: Coordinate) -> log::TimedPlace {
    log::TimedPlace {
        ts_ms,
        lat_e7: place.lat_e7(),
        lon_e7: place.lon_e7(),
    }
}

/// The box of one place.
pub(crate) fn extent_of(place: Coordinate) -> log::Extent {
    log::Extent {
        west: place.lon_e7(),
        south: place.lat_e7(),
        east: place.lon_e7(),
        north: place.lat_e7(),
    }
}

/// Extends a box so that it contains another one.
pub(crate) fn cover(extent: &mut Option<log::Extent>, other: log::Extent) {
    let known = extent.unwrap_or(other);
    *extent = Some(log::Extent {
        west: known.west.min(other.west),
        south: known.south.min(other.south),
        east: known.east.max(other.east),
        north: known.north.max(other.north),
    });
}

/// Notes that the figures change from a time on. `now_ms` is the clock of the log.
pub(crate) fn reopen(track: &mut log::DeviceTrack, from_ms: i64, period_ms: i64, now_ms: i64) {
    track.open_from_ms = Some(
        track
            .open_from_ms
            .map_or(from_ms, |known| known.min(from_ms)),
    );
    // The leader may be closing a period that has ended.
    if from_ms < now_ms - now_ms.rem_euclid(period_ms) {
        track.reopenings += 1;
        include(&mut track.reopened, now_ms);
    }
}

/// The track of one device while a command changes it.
pub(crate) struct TrackWriter<'a> {
    pub(crate) track: &'a mut log::DeviceTrack,
    /// The key of the device.
    pub(crate) device: &'a str,
    pub(crate) moves: u64,
    pub(crate) rules: log::HistoryRules,
    /// See [`log::Settings::staggers_blocks`].
    pub(crate) staggers_blocks: bool,
    /// The clock of the log.
    pub(crate) now_ms: i64,
    pub(crate) days: &'a mut HistoryDays,
    pub(crate) writes: &'a mut dyn Writes,
}

impl TrackWriter<'_> {
    /// Time and place of the last accepted point.
    pub(crate) fn last(&self) -> Option<(i64, Coordinate)> {
        let last = self.track.last?;
        Some((last.ts_ms, Coordinate::from_e7(last.lat_e7, last.lon_e7)?))
    }

    /// Adds an accepted point, and gives it its role and its way.
    pub(crate) fn add_accepted(&mut self, mut point: TrackPoint, step: WayStep) {
        let (ts_ms, place, before) = (point.fix.ts_ms, point.place(), self.last());
        point.role = PointRole::of_step(before.map(|(_, from)| from), place, step);
        point.way_mm = way::advance(self.track.way.get_or_insert_default(), step);
        self.track.last = Some(timed_place(ts_ms, place));
        let (before_ms, from) = before.unwrap_or((ts_ms, place));
        // A device that has not moved changes nothing in the periods before its fix.
        let has_moved = point.role == PointRole::Step && from != place;
        match has_moved {
            true => self.reopen(before_ms.max(ts_ms - STEP_MS_MAX)),
            false => self.reopen(ts_ms),
        }
        if keys::hour_of(before_ms) != keys::hour_of(ts_ms) {
            self.track.hour_extent = None;
        }
        for extent in [from, place].map(extent_of) {
            cover(&mut self.track.hour_extent, extent);
            cover(&mut self.track.open_extent, extent);
        }
        self.add_after(point, ts_ms.saturating_sub(before_ms));
    }

    /// Adds a point that is not older than the last accepted one.
    pub(crate) fn add(&mut self, point: TrackPoint) {
        let last_ms = self.track.last.map_or(0, |last| last.ts_ms);
        let interval_ms = point.fix.ts_ms.saturating_sub(last_ms);
        self.add_after(point, interval_ms);
    }

    /// `interval_ms` is the time since the accepted point before, or 0 without one.
    fn add_after(&mut self, point: TrackPoint, interval_ms: i64) {
        let hour = keys::hour_of(point.fix.ts_ms);
        let begins_hour = hour != self.track.hour;
        if begins_hour {
            self.end_hour();
            self.track.hour = hour;
        }
        let kind = kind_of(!point.is_lasting());
        let mut open = self.open_block(kind).take().unwrap_or_default();
        let is_staggered = self.staggers_blocks && interval_ms <= STAGGERED_INTERVAL_MS_MAX;
        if begins_hour && is_staggered {
            open.unused_points = hash_of(self.device) % POINTS_MAX as u32;
        }
        open.point_count += 1;
        open_block::add_point(&mut open.points, &point);
        if ((open.point_count + open.unused_points) as usize) < POINTS_MAX {
            *self.open_block(kind) = Some(open);
        } else if is_staggered {
            self.write_block(kind, hour, &open_block::points(&open.points));
        } else {
            self.end_block(kind, open);
        }
        self.write_waiting(|waiting| waiting.delay_points == 0);
        (self.track.waiting.iter_mut()).for_each(|waiting| waiting.delay_points -= 1);
    }

    /// Adds a late point. `last_ms` is the time of the last accepted one.
    pub(crate) fn add_late(&mut self, mut point: TrackPoint, last_ms: i64) {
        let ts_ms = point.fix.ts_ms;
        let max_late_ms = self.rules.max_late_ms;
        point.role = PointRole::Ignored;
        if max_late_ms.is_some_and(|max_late_ms| last_ms - ts_ms <= max_late_ms) {
            point.role = PointRole::Waiting;
            self.await_repair(ts_ms);
        }
        self.write_block(keys::LASTING, keys::hour_of(ts_ms), &[point]);
    }

    /// Notes that the track must be judged again at a time.
    pub(crate) fn await_repair(&mut self, ts_ms: i64) {
        include(&mut self.track.late, ts_ms);
        include(&mut self.track.late_received, self.now_ms);
    }

    /// See [`reopen`].
    pub(crate) fn reopen(&mut self, from_ms: i64) {
        reopen(self.track, from_ms, self.rules.period_ms, self.now_ms);
    }

    /// Writes the checkpoint of the hour of a reported point.
    pub(crate) fn add_checkpoint(&mut self, checkpoint: &log::Checkpoint) {
        let hour = keys::hour_of(checkpoint.ts_ms);
        self.track.checkpoint_hour = Some(hour);
        let key = keys::of_hour(keys::CHECKPOINT, self.device, hour);
        self.days
            .put(&key, &checkpoint.encode_to_vec(), self.writes);
    }

    /// Makes rows of the open and the waiting blocks.
    pub(crate) fn flush(&mut self) {
        self.flush_before(i64::MAX);
    }

    /// The same for the blocks of the hours before `hour`.
    pub(crate) fn flush_before(&mut self, hour: i64) {
        if self.track.hour < hour {
            self.end_hour();
        }
        self.write_waiting(|waiting| waiting.hour < hour);
    }

    fn end_hour(&mut self) {
        for kind in [keys::LASTING, keys::HELD] {
            if let Some(open) = self.open_block(kind).take() {
                self.end_block(kind, open);
            }
        }
    }

    fn end_block(&mut self, kind: u8, open: log::OpenBlock) {
        if !self.staggers_blocks {
            return self.write_block(kind, self.track.hour, &open_block::points(&open.points));
        }
        self.track.waiting.push(log::WaitingBlock {
            hour: self.track.hour,
            is_held: kind == keys::HELD,
            points: open.points.into(),
            // Not the bits of `unused_points`, whose effect the delay would cancel.
            delay_points: hash_of(self.device) / POINTS_MAX as u32 % WAITING_SPREAD_POINTS,
        });
    }

    fn write_waiting(&mut self, is_due: impl Fn(&log::WaitingBlock) -> bool) {
        while let Some(at) = self.track.waiting.iter().position(&is_due) {
            let block = self.track.waiting.remove(at);
            let points = open_block::points(&block.points);
            self.write_block(kind_of(block.is_held), block.hour, &points);
        }
    }

    fn open_block(&mut self, kind: u8) -> &mut Option<log::OpenBlock> {
        match kind {
            keys::LASTING => &mut self.track.reported,
            _ => &mut self.track.held,
        }
    }

    fn write_block(&mut self, kind: u8, hour: i64, points: &[TrackPoint]) {
        let key = keys::of_block(kind, self.device, hour, self.track.next_block);
        self.track.next_block += 1;
        self.days
            .put(&key, &block::encode(points, self.moves), self.writes);
    }
}
