//! Reads the history of all shards as one.
//!
//! `rows ─► **reader** ─► API, repair, figures`. A device has rows in each shard that it has been
//! in, and a repair writes only in its present shard. So a row may supersede one of another shard:
//! the one written after more moves of the device counts, and then the one of the later shard.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use meridian_geo_engine::{DeviceRecord, KeySelection};
use meridian_proto::v1;
use prost::Message;

use super::keys::{self, EventPlace, LAST_MS, day_of, hour_of};
use super::own_alerts::{KeyedRows, OwnAlerts};
use super::point::{PointRole, TrackPoint};
use super::{block, open_block, track};
use crate::keys::{DEVICE, HISTORY_DAY, named};
use crate::log;
use crate::store::{RowKeys, Rows};

/// Index rows that are read from one shard at a time.
const INDEX_ROWS_MAX: usize = 256;
/// The kinds of rows that have points.
pub(super) const ALL_POINTS: &[u8] = &[keys::LASTING, keys::HELD];

/// The stored state of one shard.
#[derive(Clone, Copy)]
pub struct ShardRows<'a> {
    /// The name of the shard.
    pub name: &'a str,
    /// Its rows.
    pub rows: &'a dyn Rows,
}

impl ShardRows<'_> {
    pub(super) fn scan(&self, prefix: &[u8], mut visit: impl FnMut(&[u8], &[u8])) {
        let mut visit = |key: &[u8], value: &[u8]| {
            visit(key, value);
            true
        };
        self.rows
            .scan_range(prefix..&keys::behind(prefix), false, &mut visit);
    }

    pub(super) fn get<T: Message + Default>(&self, key: &[u8]) -> Option<T> {
        self.rows.get(key).map(|value| decoded(&value))
    }

    /// The stored bytes of a device, and their content if it has a position here.
    pub(super) fn device(&self, device: &str) -> Option<(Vec<u8>, DeviceRecord)> {
        let bytes = self.rows.get(&named(DEVICE, device))?;
        DeviceRecord::read(&bytes).map(|record| (bytes, record))
    }

    /// The days in a range of times that may have rows.
    #[must_use]
    pub fn days(&self, times: &RangeInclusive<i64>) -> Vec<i64> {
        let (first, last) = (day_of(*times.start()), day_of(*times.end()));
        if last - first < 2 {
            return (first..=last).collect();
        }
        let key = |day: i64| [HISTORY_DAY, &day.to_be_bytes()].concat();
        let mut days = Vec::new();
        self.rows
            .scan_range(&key(first)..&key(last + 1), false, &mut |key, _| {
                days.extend(key.last_chunk().map(|day| i64::from_be_bytes(*day)));
                true
            });
        days
    }
}

/// # Panics
/// If the row is not of this type. The store's checksums protect it.
pub(super) fn decoded<T: Message + Default>(value: &[u8]) -> T {
    T::decode(value).expect("a row of the history is damaged")
}

/// The history of several shards, in the order of the shard map.
#[derive(Clone)]
pub struct HistoryReader<'a>(pub Vec<ShardRows<'a>>);

/// The alerts that a question is about.
#[derive(Debug, Clone, Copy)]
pub enum AlertsOf<'a> {
    /// Those of the device with this key.
    Device(&'a str),
    /// Those of the fence with this id.
    Fence(&'a str),
    /// All.
    Fleet,
}

impl<'a> HistoryReader<'a> {
    /// The history of the device with this key.
    #[must_use]
    pub fn of_device(&self, device: &'a str) -> TrackReader<'a> {
        self.of_records(device, &|shard| Some(shard.device(device)?.1))
    }

    /// The same, with the state of the device that `record_in` finds in each shard.
    pub(super) fn of_records(
        &self,
        device: &'a str,
        record_in: &dyn Fn(&ShardRows<'_>) -> Option<DeviceRecord>,
    ) -> TrackReader<'a> {
        // Read before the rows: a point that leaves an open block meanwhile is in a row by then.
        let states = self.0.iter().enumerate().filter_map(|(at, shard)| {
            let record = record_in(shard)?;
            Some(StoredTrack {
                track: track::from_notes(&record.notes),
                rank: (record.moves, at),
                last_ms: record.last.ts_ms,
            })
        });
        TrackReader {
            history: self.clone(),
            device,
            states: states.collect(),
        }
    }

    /// The shards that have rows of a device with this track, and the shard `own`.
    pub(super) fn with_rows_of(&self, track: &log::DeviceTrack, own: &str) -> Self {
        let has_rows = |shard: &&ShardRows<'_>| {
            shard.name == own || track.shards.iter().any(|name| name == shard.name)
        };
        HistoryReader(self.0.iter().filter(has_rows).copied().collect())
    }

    /// Each day of a range of times that may have rows, with the shards that have it.
    pub(super) fn days(
        &self,
        times: &RangeInclusive<i64>,
        is_reverse: bool,
    ) -> Vec<(i64, Vec<usize>)> {
        let mut days: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
        for (at, shard) in self.0.iter().enumerate() {
            for day in shard.days(times) {
                days.entry(day).or_default().push(at);
            }
        }
        in_order(days, is_reverse)
    }

    /// The row with this key that supersedes the others.
    pub(super) fn newest<T: Message + Default>(
        &self,
        key: &[u8],
        moves: fn(&T) -> u64,
    ) -> Option<T> {
        self.0
            .iter()
            .filter_map(|shard| shard.get(key))
            .max_by_key(moves)
    }

    /// Calls `visit` with each alert in a range of places, until it returns false.
    pub fn alerts(
        &self,
        of: AlertsOf<'_>,
        places: Range<&EventPlace>,
        is_reverse: bool,
        visit: &mut dyn FnMut(v1::Alert) -> bool,
    ) {
        self.alerts_among(of, &KeySelection::ALL, places, is_reverse, visit);
    }

    /// Like [`HistoryReader::alerts`]. Of a fence or the fleet, it reads only those of `devices`.
    pub fn alerts_among(
        &self,
        of: AlertsOf<'_>,
        devices: &KeySelection,
        places: Range<&EventPlace>,
        is_reverse: bool,
        visit: &mut dyn FnMut(v1::Alert) -> bool,
    ) {
        let (kind, name) = match of {
            AlertsOf::Device(device) => (keys::ALERT, device),
            AlertsOf::Fence(fence) => (keys::BY_FENCE, fence),
            AlertsOf::Fleet => (keys::BY_TIME, ""),
        };
        for (day, shards) in self.days(&(places.start.ts_ms..=places.end.ts_ms), is_reverse) {
            let prefix = keys::of_name(day, kind, name);
            let mut rest = places.start.key(kind, name).max(prefix.clone())
                ..places.end.key(kind, name).min(keys::behind(&prefix));
            let read =
                |keys: &mut Range<Vec<u8>>, is_reverse| self.next_rows(&shards, keys, is_reverse);
            let mut own = OwnAlerts::new(devices, (day, kind, name), is_reverse);
            while !rest.is_empty() {
                let rows = match of {
                    AlertsOf::Device(_) => read(&mut rest, is_reverse),
                    _ => own.next_rows(&mut rest, &read),
                };
                if kind != keys::ALERT {
                    self.read_ahead(&|| {
                        let indexed = rows.iter();
                        let keys = indexed.filter_map(|(key, of)| indexed_key(key, name, &of[0]));
                        keys.map(RowKeys::One).collect()
                    });
                }
                for (key, values) in rows {
                    let row = match of {
                        AlertsOf::Device(_) => {
                            let rows = values.iter().map(|value| decoded::<log::AlertRow>(value));
                            rows.max_by_key(|row| row.moves)
                        }
                        _ => self.indexed_alert(&key, name, &values[0]),
                    };
                    if row
                        .and_then(|row| row.alert)
                        .is_some_and(|alert| !visit(alert))
                    {
                        return;
                    }
                }
            }
        }
    }

    /// The alert whose id has this shard and this offset.
    #[must_use]
    pub fn alert(&self, shard: &str, offset: u64) -> Option<v1::Alert> {
        let days = self.days(&(0..=LAST_MS), true).into_iter();
        let mut rows = days.flat_map(|(day, shards)| {
            let key = keys::of_id(day, shard, offset);
            shards
                .into_iter()
                .filter_map(move |at| self.0[at].rows.get(&key))
        });
        rows.find_map(|row| {
            let (ts_ms, device) = row.split_first_chunk()?;
            let place = EventPlace {
                ts_ms: i64::from_be_bytes(*ts_ms),
                offset,
                shard: shard.to_owned(),
            };
            let key = place.key(keys::ALERT, std::str::from_utf8(device).ok()?);
            self.newest(&key, |row: &log::AlertRow| row.moves)?.alert
        })
    }

    fn indexed_alert(&self, key: &[u8], name: &str, device: &[u8]) -> Option<log::AlertRow> {
        let key = indexed_key(key, name, device)?;
        self.newest(&key, |row: &log::AlertRow| row.moves)
    }

    /// See [`Rows::read_ahead`].
    pub(super) fn read_ahead(&self, keys: &dyn Fn() -> Vec<RowKeys>) {
        self.0.iter().for_each(|shard| shard.rows.read_ahead(keys));
    }

    /// Takes the next rows of `rest` from some shards. Each key has the values of all of them.
    fn next_rows(
        &self,
        shards: &[usize],
        rest: &mut Range<Vec<u8>>,
        is_reverse: bool,
    ) -> KeyedRows {
        let mut rows: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
        for at in shards {
            let mut count = 0;
            self.0[*at]
                .rows
                .scan_range(&rest.start..&rest.end, is_reverse, &mut |key, value| {
                    rows.entry(key.to_vec()).or_default().push(value.to_vec());
                    count += 1;
                    count < INDEX_ROWS_MAX
                });
        }
        let mut rows = in_order(rows, is_reverse);
        // Behind so many rows, a shard may have some that were not read.
        rows.truncate(INDEX_ROWS_MAX);
        match rows.last().filter(|_| rows.len() == INDEX_ROWS_MAX) {
            Some((last, _)) if is_reverse => rest.end.clone_from(last),
            Some((last, _)) => rest.start = [last, &[0][..]].concat(),
            None => rest.start.clone_from(&rest.end),
        }
        rows
    }
}

/// The key of the alert to which a row of the index `name` leads.
fn indexed_key(key: &[u8], name: &str, device: &[u8]) -> Option<Vec<u8>> {
    Some(EventPlace::in_key(key, name)?.key(keys::ALERT, std::str::from_utf8(device).ok()?))
}

/// Whether a box touches one of [`meridian_geo_engine::Area::envelopes`].
#[must_use]
pub fn overlaps(extent: Option<log::Extent>, envelopes: &[[f64; 4]]) -> bool {
    extent.is_some_and(|extent| {
        envelopes.iter().any(|[west, south, east, north]| {
            *west <= extent.east.into()
                && *east >= extent.west.into()
                && *south <= extent.north.into()
                && *north >= extent.south.into()
        })
    })
}

fn in_order<K, V>(map: BTreeMap<K, V>, is_reverse: bool) -> Vec<(K, V)> {
    match is_reverse {
        true => map.into_iter().rev().collect(),
        false => map.into_iter().collect(),
    }
}

/// A point, with the moves of its device and the place of its shard when it was written.
type RankedPoint = (TrackPoint, (u64, usize));

/// The place of a shard, and the bytes of one of its blocks.
pub(super) type StoredBlock = (usize, Vec<u8>);

/// The part of a track that is in the state of its device, in one shard.
struct StoredTrack {
    track: log::DeviceTrack,
    /// See [`RankedPoint`].
    rank: (u64, usize),
    /// Time of the last accepted point.
    last_ms: i64,
}

impl StoredTrack {
    /// The hour and the bytes of each block that is open or waits.
    fn open_blocks(&self, kinds: &[u8]) -> impl Iterator<Item = (i64, &[u8])> {
        let wanted = track::unwritten_blocks(&self.track).filter(|(kind, ..)| kinds.contains(kind));
        wanted.map(|(_, hour, bytes)| (hour, bytes))
    }
}

/// The history of one device.
pub struct TrackReader<'a> {
    pub(super) history: HistoryReader<'a>,
    pub(super) device: &'a str,
    states: Vec<StoredTrack>,
}

impl TrackReader<'_> {
    /// Time of the last accepted point. `None` if no shard has the device at the moment.
    #[must_use]
    pub fn last_ms(&self) -> Option<i64> {
        self.states.iter().map(|state| state.last_ms).max()
    }

    /// Whether the figures before a time are known to be up to date.
    pub(super) fn is_closed_until(&self, until_ms: i64) -> bool {
        let is_closed = |state: &StoredTrack| {
            (state.track.open_from_ms).is_none_or(|from_ms| from_ms >= until_ms)
        };
        !self.states.is_empty() && self.states.iter().all(is_closed)
    }

    /// Calls `visit` with the published and the reported points of each hour that touches `times`,
    /// until it returns false. The points of an hour are oldest first.
    pub fn reported_hours(
        &self,
        times: RangeInclusive<i64>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Vec<TrackPoint>) -> bool,
    ) {
        self.hours(&[keys::LASTING], times, is_reverse, visit);
    }

    /// Like [`TrackReader::reported_hours`], with the points that the movement filter held back.
    pub fn whole_hours(
        &self,
        times: RangeInclusive<i64>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Vec<TrackPoint>) -> bool,
    ) {
        self.hours(ALL_POINTS, times, is_reverse, visit);
    }

    fn hours(
        &self,
        kinds: &[u8],
        times: RangeInclusive<i64>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Vec<TrackPoint>) -> bool,
    ) {
        let hours = hour_of(*times.start())..=hour_of(*times.end());
        for (day, shards) in self.days(kinds, &times, is_reverse) {
            let of_day = keys::hours_in(day, &hours);
            let mut blocks = self.blocks(kinds, &shards, &of_day);
            for hour in self.open_hours(kinds).filter(|hour| of_day.contains(hour)) {
                blocks.entry(hour).or_default();
            }
            for (hour, blocks) in in_order(blocks, is_reverse) {
                if !visit(self.points(kinds, hour, blocks.iter())) {
                    return;
                }
            }
        }
    }

    /// Like [`HistoryReader::days`], with the days that have only open blocks.
    pub(super) fn days(
        &self,
        kinds: &[u8],
        times: &RangeInclusive<i64>,
        is_reverse: bool,
    ) -> Vec<(i64, Vec<usize>)> {
        let hours = hour_of(*times.start())..=hour_of(*times.end());
        let mut days: BTreeMap<_, _> = self.history.days(times, false).into_iter().collect();
        for hour in self.open_hours(kinds).filter(|hour| hours.contains(hour)) {
            days.entry(hour / 24).or_default();
        }
        in_order(days, is_reverse)
    }

    /// The hour of each open or waiting block.
    pub(super) fn open_hours(&self, kinds: &[u8]) -> impl Iterator<Item = i64> {
        let blocks = self
            .states
            .iter()
            .flat_map(|state| state.open_blocks(kinds));
        blocks.map(|(hour, _)| hour)
    }

    /// The points of some blocks of an hour and of its open blocks, oldest first.
    pub(super) fn points<'b>(
        &self,
        kinds: &[u8],
        hour: i64,
        blocks: impl Iterator<Item = &'b StoredBlock>,
    ) -> Vec<TrackPoint> {
        let mut parts = Vec::new();
        for (at, bytes) in blocks {
            let (points, moves) = block::decode(bytes);
            parts.push((points, (moves, *at)));
        }
        for state in &self.states {
            let open = state.open_blocks(kinds).filter(|(of, _)| *of == hour);
            parts.extend(open.map(|(_, bytes)| (open_block::points(bytes), state.rank)));
        }
        joined(parts)
    }

    /// The blocks of some hours of one day, by hour, each with the place of its shard.
    fn blocks(
        &self,
        kinds: &[u8],
        shards: &[usize],
        hours: &RangeInclusive<i64>,
    ) -> BTreeMap<i64, Vec<StoredBlock>> {
        let mut blocks: BTreeMap<i64, Vec<_>> = BTreeMap::new();
        let midnight = hours.start() - hours.start() % 24;
        for kind in kinds {
            let Range { start, end } = keys::of_hours(*kind, self.device, hours);
            for at in shards {
                self.history.0[*at]
                    .rows
                    .scan_range(&start..&end, false, &mut |key, value| {
                        let hour = midnight + i64::from(key[start.len() - 1]);
                        blocks.entry(hour).or_default().push((*at, value.to_vec()));
                        true
                    });
            }
        }
        blocks
    }

    /// Calls `visit` with each alert in a range of times, oldest first, until it returns false.
    pub fn visit_alerts(
        &self,
        times: RangeInclusive<i64>,
        visit: &mut dyn FnMut(v1::Alert) -> bool,
    ) {
        let places = [*times.start(), times.end().saturating_add(1)].map(EventPlace::before);
        let of = AlertsOf::Device(self.device);
        self.history
            .alerts(of, &places[0]..&places[1], false, visit);
    }

    /// The alerts from a time on, oldest first.
    #[must_use]
    pub fn alerts_since(&self, since_ms: i64, until_ms: i64) -> Vec<v1::Alert> {
        let mut alerts = Vec::new();
        self.visit_alerts(since_ms..=until_ms, &mut |alert| {
            alerts.push(alert);
            true
        });
        alerts
    }

    /// The checkpoint of an hour.
    pub(super) fn checkpoint(&self, hour: i64) -> Option<log::Checkpoint> {
        let key = keys::of_hour(keys::CHECKPOINT, self.device, hour);
        let found = self
            .history
            .newest(&key, |found: &log::Checkpoint| found.moves);
        found.filter(|found| !found.state.is_empty())
    }

    /// The first checkpoint in a range of times, or the last one.
    pub(super) fn find_checkpoint(
        &self,
        times: RangeInclusive<i64>,
        is_reverse: bool,
    ) -> Option<log::Checkpoint> {
        let mut days = self.history.days(&times, is_reverse).into_iter();
        days.find_map(|(day, shards)| {
            let mut hours = BTreeMap::new();
            let prefix = keys::of_name(day, keys::CHECKPOINT, self.device);
            for at in shards {
                self.history.0[at].scan(&prefix, |key, _| {
                    hours.insert(day * 24 + i64::from(key[prefix.len()]), ());
                });
            }
            let hours = in_order(hours, is_reverse).into_iter();
            let mut found = hours.filter_map(|(hour, ())| self.checkpoint(hour));
            found.find(|found| times.contains(&found.ts_ms))
        })
    }
}

/// The points of several blocks, oldest first. Each block has the rank of a [`RankedPoint`].
fn joined(parts: Vec<(Vec<TrackPoint>, (u64, usize))>) -> Vec<TrackPoint> {
    let all = || parts.iter().flat_map(|(points, _)| points);
    let times = all().map(|point| point.fix.ts_ms);
    // The usual case. Points are large, so to sort them takes as long as to decode them.
    if times.is_sorted_by(|before, next| before < next) {
        let mut points = Vec::with_capacity(all().count());
        parts.into_iter().for_each(|(part, _)| points.extend(part));
        return points;
    }
    let ranked = parts
        .into_iter()
        .flat_map(|(points, rank)| points.into_iter().map(move |point| (point, rank)));
    merged(ranked.collect())
}

/// Sorts points by time, and leaves one of each time and place.
fn merged(mut points: Vec<RankedPoint>) -> Vec<TrackPoint> {
    let offset = |point: &TrackPoint| point.published.as_ref().map_or(0, |event| event.offset);
    let identity = |point: &TrackPoint| {
        let repetition = (point.role == PointRole::Repeated).then(|| offset(point));
        (point.fix.ts_ms, point.fix.at, repetition)
    };
    // A point that was judged supersedes its late repetition, and a believed outlier its rejection.
    points.sort_by_key(|(point, rank)| {
        let is_late = point.role >= PointRole::Waiting;
        (
            identity(point),
            is_late,
            Reverse(*rank),
            point.role,
            offset(point),
        )
    });
    points.dedup_by(|(other, _), (kept, _)| {
        let is_same = identity(other) == identity(kept);
        if is_same && kept.published.is_none() {
            kept.published = other.published.take();
        }
        is_same
    });
    points.sort_by_key(|(point, _)| (point.fix.ts_ms, point.role, offset(point)));
    points.into_iter().map(|(point, _)| point).collect()
}
