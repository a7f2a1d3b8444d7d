//! The days of a shard's history: their sizes and versions, and their deletion.
//!
//! `rows ─► **days** ─► store`. Each row of the history is written here, so that its day is known.

pub(crate) mod archived;

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::v1;
use prost::Message as _;

use super::keys::{self, DAY_MS, EventPlace};
use crate::keys::HISTORY_DAY;
use crate::log;
use crate::store::{Reads, Writes};

/// Held-back positions stay so much longer than repairs reach, because the figures that a repair
/// changes begin up to a day earlier.
const HELD_MARGIN_MS: i64 = 2 * DAY_MS;

/// The days that have rows, by their number since the epoch.
#[derive(Debug, Default, PartialEq)]
pub struct HistoryDays {
    days: BTreeMap<i64, log::HistoryDay>,
    /// The days whose records are not written yet. Empty between two entries.
    changed: BTreeSet<i64>,
    /// The clock of the log.
    now_ms: i64,
}

impl HistoryDays {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut days = BTreeMap::new();
        store.scan(HISTORY_DAY, &mut |key, value| {
            if let (Some(day), Ok(record)) = (key.last_chunk(), log::HistoryDay::decode(value)) {
                days.insert(i64::from_be_bytes(*day), record);
            }
        });
        HistoryDays {
            days,
            ..Default::default()
        }
    }

    /// Begins an entry.
    pub(crate) fn begin(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
    }

    /// Ends an entry.
    pub(crate) fn save(&mut self, writes: &mut dyn Writes) {
        for day in std::mem::take(&mut self.changed) {
            let key = [HISTORY_DAY, &day.to_be_bytes()].concat();
            let Some(record) = self.days.get_mut(&day) else {
                writes.delete(&key);
                continue;
            };
            if let Some(version) = &mut record.version {
                *version = next_version(*version, self.now_ms, record.bytes);
                writes.put_section(&keys::of_day(day), *version, record.bytes);
            }
            writes.put(&key, &record.encode_to_vec());
        }
    }

    /// Whether the days have no versions yet, and the leader should ask for them.
    #[must_use]
    pub fn lack_versions(&self) -> bool {
        let first = self.days.values().next();
        first.is_some_and(|record| record.version.is_none())
    }

    pub(crate) fn begin_versions(&mut self) {
        if self.lack_versions() {
            self.changed.extend(self.days.keys());
            (self.days.values_mut()).for_each(|record| record.version = Some(0));
        }
    }

    fn day(&mut self, day: i64) -> &mut log::HistoryDay {
        self.changed.insert(day);
        let has_versions = !self.days.is_empty() && !self.lack_versions();
        self.days.entry(day).or_insert_with(|| log::HistoryDay {
            version: has_versions.then_some(0),
            first_written_ms: self.now_ms,
            ..Default::default()
        })
    }

    /// Writes a row, unless its key is outside the history.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], writes: &mut dyn Writes) {
        let Some((day, kind)) = keys::head_of(key) else {
            return;
        };
        let (record, bytes) = (self.day(day), (key.len() + value.len()) as u64);
        record.bytes += bytes;
        record.held_bytes += bytes * u64::from(kind == keys::HELD);
        self.note_track(key, false, writes);
        writes.put(key, value);
    }

    /// Writes and deletes the rows of a command.
    pub(crate) fn change(&mut self, rows: &[log::HistoryRow], writes: &mut dyn Writes) {
        for row in rows {
            let Some((day, kind)) = keys::head_of(&row.key) else {
                continue;
            };
            if self.days.contains_key(&day) {
                let record = self.day(day);
                record.bytes = record.bytes.saturating_sub(row.replaced_bytes);
                let held_bytes = row.replaced_bytes * u64::from(kind == keys::HELD);
                record.held_bytes = record.held_bytes.saturating_sub(held_bytes);
            }
            match &row.value {
                Some(value) => self.put(&row.key, value, writes),
                None if kind == keys::ARCHIVED => self.mark_erased(day, &row.key, writes),
                None => {
                    self.note_track(&row.key, true, writes);
                    writes.delete(&row.key);
                }
            }
        }
    }

    /// Notes whether the figures of the fences in a period are outdated.
    pub(crate) fn set_outdated(&mut self, starts_ms: i64, is_outdated: bool) {
        let day = keys::day_of(starts_ms);
        if !self.days.contains_key(&day) {
            return;
        }
        let periods = &mut self.day(day).outdated_periods;
        match (periods.binary_search(&starts_ms), is_outdated) {
            (Err(at), true) => periods.insert(at, starts_ms),
            (Ok(at), false) => _ = periods.remove(at),
            _ => {}
        }
    }

    /// Deletes a day. Returns its end, if it had rows.
    pub(crate) fn delete(&mut self, day: i64, writes: &mut dyn Writes) -> Option<i64> {
        let record = self.days.remove(&day)?;
        if let Some(archive) = record.archive {
            self.discard(archive.folder, writes);
        }
        self.changed.insert(day);
        let from = keys::of_day(day);
        writes.delete_range(&from, &keys::behind(&from));
        if record.version.is_some() {
            writes.end_section(&from);
        }
        Some((day + 1) * DAY_MS)
    }

    /// Gives a new version to a day that has lost rows. Returns the time at which the loss ends.
    pub(crate) fn note_loss(&mut self, day: i64, writes: &mut dyn Writes) -> Option<i64> {
        // Without the whole index and all marks, chunks would keep or show erased devices.
        if self.days.get(&day)?.archive.is_some() {
            return self.delete(day, writes);
        }
        self.changed.insert(day);
        Some(self.now_ms.min((day + 1) * DAY_MS))
    }

    /// Deletes the held-back positions of a day.
    pub(crate) fn delete_held(&mut self, day: i64, writes: &mut dyn Writes) {
        if self.days.contains_key(&day) {
            let record = self.day(day);
            record.bytes = (record.bytes).saturating_sub(std::mem::take(&mut record.held_bytes));
            let from = keys::of_kind(day, keys::HELD);
            writes.delete_range(&from, &keys::behind(&from));
        }
    }

    /// The days, oldest first, each with its size in bytes.
    pub fn sizes(&self) -> impl Iterator<Item = (i64, u64)> {
        self.days.iter().map(|(day, record)| (*day, record.bytes))
    }

    /// The beginnings of the periods whose figures of fences are outdated.
    pub fn outdated_periods(&self) -> impl Iterator<Item = i64> {
        let periods = self.days.values().flat_map(|day| &day.outdated_periods);
        periods.copied()
    }

    /// The command that deletes the rows that are too old, if there are any. A day whose positions
    /// all came later, as from a recording, is as old as their arrival.
    #[must_use]
    pub fn expired(&self, rules: &log::HistoryRules, now_ms: i64) -> Option<log::ChangeHistory> {
        let mut change = log::ChangeHistory::default();
        for (day, record) in &self.days {
            let age_ms = now_ms - record.first_written_ms.max((day + 1) * DAY_MS);
            let held_ms = rules.max_late_ms.unwrap_or(0) + HELD_MARGIN_MS;
            if age_ms >= rules.keep_ms {
                change.delete_days.push(*day);
            } else if age_ms >= held_ms && record.held_bytes > 0 {
                change.delete_held.push(*day);
            }
        }
        (change != log::ChangeHistory::default()).then_some(change)
    }
}

/// The version of a day after a change. A counter would repeat its values for other rows after a
/// restore, and in a day that was deleted and has begun again.
fn next_version(version: u64, now_ms: i64, bytes: u64) -> u64 {
    let mix = |hash: u64, part: u64| {
        let product = (hash ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    };
    mix(mix(version, now_ms.unsigned_abs()), bytes)
}

/// A row that replaces none.
pub(super) fn new_row(key: Vec<u8>, value: Vec<u8>) -> log::HistoryRow {
    log::HistoryRow {
        key: key.into(),
        value: Some(value.into()),
        replaced_bytes: 0,
    }
}

/// The deletion of a row.
pub(super) fn deletion(key: &[u8], value: &[u8]) -> log::HistoryRow {
    log::HistoryRow {
        key: key.to_vec().into(),
        value: None,
        replaced_bytes: (key.len() + value.len()) as u64,
    }
}

/// The rows of an alert of a device.
pub(crate) fn alert_rows(device: &str, alert: &v1::Alert, moves: u64) -> Vec<log::HistoryRow> {
    let place = EventPlace::of(alert);
    let row = log::AlertRow {
        alert: Some(alert.clone()),
        moves,
    };
    let index = |kind, name| new_row(place.key(kind, name), device.into());
    let by_fence = alert.fence.iter();
    let by_fence = by_fence.map(|fence| index(keys::BY_FENCE, &fence.id));
    let row = new_row(place.key(keys::ALERT, device), row.encode_to_vec());
    let by_id = keys::of_id(keys::day_of(place.ts_ms), &place.shard, place.offset);
    let by_id = new_row(
        by_id,
        [&place.ts_ms.to_be_bytes(), device.as_bytes()].concat(),
    );
    [row, index(keys::BY_TIME, ""), by_id]
        .into_iter()
        .chain(by_fence)
        .collect()
}

/// The rows that hide an alert, which may be in another shard, and delete its index rows here.
pub(crate) fn withdrawal_rows(device: &str, alert: &v1::Alert, moves: u64) -> Vec<log::HistoryRow> {
    let mut rows = alert_rows(device, alert, moves);
    let withdrawn = log::AlertRow { alert: None, moves };
    rows[0].value = Some(withdrawn.encode_to_vec().into());
    rows[1..].iter_mut().for_each(|index| index.value = None);
    rows
}
