//! The stored figures: their revisions, the sums of fences, and the questions about both.
//!
//! `figures of devices ─► **periods** ─► figures of fences, API`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use meridian_geo_engine::KeySelection;
use meridian_geo_engine::device_name;
use meridian_proto::v1;
use prost::Message as _;

use super::boxes::extent_at;
use super::days::new_row;
use super::keys::{self, DAY_MS, HOUR_MS};
use super::reader::{HistoryReader, ShardRows, decoded, overlaps};
use crate::log;
use crate::store::RowKeys;

/// Each period begins at a multiple of this.
pub(super) const SHORTEST_PERIOD_MS: i64 = HOUR_MS / 4;

/// The row that stores the figures of a device.
pub(crate) fn device_row(device: &str, mut row: log::PeriodRow) -> log::HistoryRow {
    let figures = row.figures.get_or_insert_default();
    let key = keys::of_device_period(device, std::mem::take(&mut figures.starts_ms));
    (figures.device, figures.event_id) = (None, String::new());
    let is_revision = figures.revision > 0;
    let value = row.encode_to_vec();
    log::HistoryRow {
        replaced_bytes: (key.len() + value.len()) as u64 * u64::from(is_revision),
        ..new_row(key, value)
    }
}

/// The row that stores the figures of a fence.
pub(crate) fn fence_row(figures: &v1::Figures) -> log::HistoryRow {
    let key = keys::of_fence_period(figures.fence_id(), &figures.region, figures.starts_ms);
    new_row(key, figures.encode_to_vec())
}

/// `new` as the next revision of `old`, in the shard `own`; `None` if it says the same.
pub(super) fn revised(
    (own, device): (ShardRows<'_>, &str),
    mut new: log::PeriodRow,
    old: Option<log::PeriodRow>,
) -> Option<log::PeriodRow> {
    let figures = new.figures.get_or_insert_default();
    let Some(old) = old else {
        own.name.clone_into(&mut figures.shard);
        return Some(new);
    };
    // Region and shard are in the keys of the tables, so they stay.
    let before = old.figures.unwrap_or_default();
    figures.region.clone_from(&before.region);
    figures.shard.clone_from(&before.shard);
    figures.revision = before.revision;
    let has_same_boxes = (new.extent, &new.part_extents) == (old.extent, &old.part_extents);
    if *figures == before && has_same_boxes && new.stays == old.stays {
        return None;
    }
    figures.revision += 1;
    let mut elsewhere = BTreeMap::new();
    add_stays(&mut elsewhere, &old.stays, 1);
    let key = keys::of_device_period(device, figures.starts_ms);
    if let Some(here) = own.get::<log::PeriodRow>(&key) {
        add_stays(&mut elsewhere, &here.stays, -1);
        add_stays(&mut elsewhere, &here.counted_elsewhere, 1);
    }
    let counts =
        |stay: &log::Stay| [stay.entries, stay.exits, stay.stay_ms, stay.devices] != [0; 4];
    new.counted_elsewhere = elsewhere.into_values().filter(counts).collect();
    Some(new)
}

/// The revision that empties a period, because a longer one contains it now.
pub(super) fn voided(
    of: (ShardRows<'_>, &str),
    old: log::PeriodRow,
    moves: u64,
) -> Option<log::PeriodRow> {
    let figures = old.figures.clone().map(|figures| v1::Figures {
        distance_m: Some(0.0),
        moving_s: Some(0),
        stopped_s: Some(0),
        speed_max_mps: Some(0.0),
        ..figures
    });
    let empty = log::PeriodRow {
        figures,
        moves,
        ..Default::default()
    };
    revised(of, empty, Some(old))
}

/// Adds stays to their sums by region and fence.
fn add_stays(sums: &mut BTreeMap<(String, String), log::Stay>, stays: &[log::Stay], sign: i64) {
    for stay in stays {
        let key = (stay.region.clone(), stay.fence.clone());
        let sum = sums.entry(key).or_default();
        sum.region.clone_from(&stay.region);
        sum.fence.clone_from(&stay.fence);
        sum.entries += sign * stay.entries;
        sum.exits += sign * stay.exits;
        sum.stay_ms += sign * stay.stay_ms;
        sum.devices += sign * stay.devices;
    }
}

impl ShardRows<'_> {
    /// The new revisions of the figures of fences in one period.
    #[must_use]
    pub fn sum_fences(&self, starts_ms: i64) -> Vec<v1::Figures> {
        let mut sums = BTreeMap::new();
        let mut ends_ms = starts_ms;
        self.scan(&keys::of_period(keys::PERIOD, starts_ms), |_, value| {
            let row: log::PeriodRow = decoded(value);
            ends_ms = ends_ms.max(row.figures.unwrap_or_default().ends_ms);
            add_stays(&mut sums, &row.stays, 1);
            add_stays(&mut sums, &row.counted_elsewhere, -1);
        });
        let mut known = BTreeMap::new();
        self.scan(
            &keys::of_period(keys::FENCE_PERIOD, starts_ms),
            |_, value| {
                let old: v1::Figures = decoded(value);
                let key = (old.region.clone(), old.fence_id().to_owned());
                sums.entry(key.clone()).or_default();
                known.insert(key, old);
            },
        );
        let mut revisions = Vec::new();
        for (key, sum) in sums {
            let old = known.remove(&key);
            let (region, fence) = key;
            let new = v1::Figures {
                fence_id: Some(fence),
                region,
                shard: self.name.to_owned(),
                starts_ms,
                ends_ms,
                revision: old.as_ref().map_or(0, |old| old.revision),
                entries: Some(sum.entries),
                exits: Some(sum.exits),
                stay_s: Some(seconds(sum.stay_ms)),
                devices: Some(sum.devices),
                ..Default::default()
            };
            let is_empty = [sum.entries, sum.exits, sum.stay_ms, sum.devices] == [0; 4];
            if old.as_ref().map_or(!is_empty, |old| *old != new) {
                let revision = old.map_or(0, |old| old.revision + 1);
                revisions.push(v1::Figures { revision, ..new });
            }
        }
        revisions
    }
}

impl HistoryReader<'_> {
    /// The row of a device in the period that begins at this time, with all fields of its figures
    /// but the event id.
    pub(super) fn period_of(&self, device: &str, starts_ms: i64) -> Option<log::PeriodRow> {
        let key = keys::of_device_period(device, starts_ms);
        let mut row = self.newest(&key, |row: &log::PeriodRow| row.moves)?;
        let figures = row.figures.get_or_insert_default();
        figures.starts_ms = starts_ms;
        figures.device = Some(device_name(device).to_owned());
        Some(row)
    }

    /// Calls `visit` with the beginning of each possible period in a range of times, and the shards
    /// that have its day, until it returns false. `keys_of`: the rows that it reads of a period.
    fn for_each_period(
        &self,
        times: &Range<i64>,
        keys_of: &dyn Fn(i64) -> RowKeys,
        visit: &mut dyn FnMut(i64, &Self) -> bool,
    ) {
        for (day, shards) in self.days(&(times.start..=times.end), false) {
            let of_day = HistoryReader(shards.into_iter().map(|at| self.0[at]).collect());
            let starts = (day * DAY_MS..(day + 1) * DAY_MS).step_by(SHORTEST_PERIOD_MS as usize);
            let mut starts = starts.filter(|starts_ms| times.contains(starts_ms));
            of_day.read_ahead(&|| starts.clone().map(keys_of).collect());
            if !starts.all(|starts_ms| visit(starts_ms, &of_day)) {
                return;
            }
        }
    }

    /// The keys of the devices that may have been in one of `envelopes` in a range of times, as far
    /// as their periods are closed. See [`crate::ShardState::open_devices_near`] for the others.
    /// Keys that are not `selected` may be left out.
    #[must_use]
    pub fn closed_devices_near(
        &self,
        selected: &KeySelection,
        times: RangeInclusive<i64>,
        envelopes: &[[f64; 4]],
    ) -> BTreeSet<String> {
        let starts = keys::hour_of(*times.start()) * HOUR_MS..times.end().saturating_add(1);
        let at_ms = Some(*times.end()).filter(|at_ms| at_ms == times.start());
        let mut devices = BTreeSet::new();
        let keys_of = |starts_ms| below(keys::of_period(keys::PERIOD, starts_ms));
        self.for_each_period(&starts, &keys_of, &mut |starts_ms, of_day| {
            let prefix = keys::of_period(keys::PERIOD, starts_ms);
            let scans = selected.beginnings().into_iter();
            let scans = scans.flat_map(|start| of_day.0.iter().map(move |shard| (shard, start)));
            for (shard, start) in scans {
                shard.scan(&[&prefix[..], start.as_bytes()].concat(), |key, value| {
                    if overlaps(decoded::<log::PeriodExtent>(value).extent, envelopes)
                        && at_ms.is_none_or(|at_ms| {
                            overlaps(extent_at(&decoded(value), starts_ms, at_ms), envelopes)
                        })
                    {
                        devices.insert(String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
                    }
                });
            }
            true
        });
        devices
    }

    /// Calls `visit` with the figures of a device and its stays, for each closed period that begins
    /// in `times`, until it returns false.
    pub fn device_periods(
        &self,
        device: &str,
        times: &Range<i64>,
        visit: &mut dyn FnMut(v1::Figures, Vec<log::Stay>) -> bool,
    ) {
        let mut next_ms = i64::MIN;
        let keys_of = |starts_ms| RowKeys::One(keys::of_device_period(device, starts_ms));
        self.for_each_period(times, &keys_of, &mut |starts_ms, of_day| {
            let row = (starts_ms >= next_ms).then(|| of_day.period_of(device, starts_ms));
            row.flatten().is_none_or(|row| {
                let figures = row.figures.unwrap_or_default();
                next_ms = figures.ends_ms;
                visit(figures, row.stays)
            })
        });
    }

    /// The same for a fence, whose periods have figures for each region and shard.
    pub fn fence_periods(
        &self,
        fence: &str,
        times: &Range<i64>,
        visit: &mut dyn FnMut(v1::Figures) -> bool,
    ) {
        let keys_of = |starts_ms| below(keys::of_fence_period(fence, "", starts_ms));
        self.for_each_period(times, &keys_of, &mut |starts_ms, of_day| {
            let (prefix, mut found) = (keys::of_fence_period(fence, "", starts_ms), Vec::new());
            for shard in &of_day.0 {
                shard.scan(&prefix, |_, value| found.push(decoded(value)));
            }
            found.into_iter().all(&mut *visit)
        });
    }
}

/// The keys that begin with `prefix`.
fn below(prefix: Vec<u8>) -> RowKeys {
    RowKeys::Range(keys::below(prefix))
}

pub(super) fn seconds(duration_ms: i64) -> i64 {
    (duration_ms + 500).div_euclid(1_000)
}
