//! Finds the devices for which the leader has to read the history: for a repair, for their figures,
//! or for a question. Nothing here changes replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use meridian_geo_engine::{GeoEngine, Residence};

use super::ShardState;
use crate::history::boxes::OpenBoxes;
use crate::history::{HistoryDays, closable_ms, track};
use crate::keys;
use crate::log;
use crate::store::Rows;
use prost::Message as _;

/// A device is repaired when no late position has come for the first time, or after the second.
const REPAIR_AFTER_MS: (i64, i64) = (2_000, 10_000);
/// The same for the next revision of figures that have changed after the end of their period.
const REVISION_AFTER_MS: (i64, i64) = (10_000, 60_000);

/// An index of the tracks of the devices. It may list work that is done.
#[derive(Debug, Default)]
pub(super) struct HistoryWork {
    /// By device: when its late positions came.
    late: BTreeMap<String, log::TimeSpan>,
    /// The end of the last period that the leader may close.
    closable_ms: Option<i64>,
    /// The devices with open figures before that time, and whether all were searched for them.
    overdue: BTreeSet<String>,
    is_searched: bool,
    pub(super) open: OpenBoxes,
}

impl HistoryWork {
    /// Notes the new track of a device.
    pub(super) fn note_changed(&mut self, device: &str, track: &log::DeviceTrack) {
        self.note(device, track);
        self.open
            .set(device, track.open_from_ms.zip(track.open_extent));
    }

    /// Notes that a search by place no longer finds a device here.
    pub(super) fn forget(&mut self, device: &str) {
        self.open.set(device, None);
    }

    fn note(&mut self, device: &str, track: &log::DeviceTrack) {
        match track.late_received {
            Some(received) => _ = self.late.insert(device.to_owned(), received),
            None => _ = self.late.remove(device),
        }
        match track.open_from_ms.zip(self.closable_ms) {
            Some((from_ms, until_ms)) if from_ms < until_ms => {
                self.overdue.insert(device.to_owned());
            }
            _ => _ = self.overdue.remove(device),
        }
    }

    /// Notes a device whose state was read.
    pub(super) fn note_stored(&mut self, device: &str, engine: &GeoEngine) {
        self.note_changed(
            device,
            &track::from_notes(&engine.notes(device).unwrap_or_default()),
        );
    }
}

fn progress_of(now_ms: i64, next_offset: u64, history: Option<log::HistoryMeta>) -> [u64; 3] {
    let commands = history.map_or(0, |history| {
        history.closings + history.import_next + history.archive_changes
    });
    [now_ms.unsigned_abs(), next_offset, commands]
}

fn is_due(changed: log::TimeSpan, (quiet_ms, longest_ms): (i64, i64), now_ms: i64) -> bool {
    now_ms - changed.last_ms >= quiet_ms || now_ms - changed.first_ms >= longest_ms
}

impl ShardState {
    /// The progress of the history; `None` before it has begun.
    #[must_use]
    pub fn history(&self) -> Option<log::HistoryMeta> {
        self.history
    }

    /// A value that grows with each entry that changes the history. The state has the entry a
    /// moment before the store has.
    #[must_use]
    pub fn progress(&self) -> [u64; 3] {
        progress_of(self.now_ms, self.events.next, self.history)
    }

    /// The [`ShardState::progress`] of a store.
    #[must_use]
    pub fn progress_in(rows: &dyn Rows) -> [u64; 3] {
        let meta = rows
            .get(keys::META)
            .and_then(|meta| log::ShardMeta::decode(&meta[..]).ok());
        meta.map_or([0; 3], |meta| {
            progress_of(meta.now_ms, meta.next_offset, meta.history)
        })
    }

    /// The days of the history.
    #[must_use]
    pub fn history_days(&self) -> &HistoryDays {
        self.expect_replica();
        &self.days
    }

    /// Whether a device has late positions that are not judged yet.
    #[must_use]
    pub fn awaits_repair(&self, device: &str) -> bool {
        self.expect_replica();
        self.work.late.contains_key(device)
    }

    /// Number of such devices.
    #[must_use]
    pub fn awaited_repairs(&self) -> usize {
        self.work.late.len()
    }

    /// Up to `max` devices after the key `after` whose repair is due, each with whether other
    /// shards have rows of it.
    pub fn due_repairs(&mut self, (after, max): (&str, usize), now_ms: i64) -> Vec<(String, bool)> {
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let late = self.work.late.range::<str, _>(later);
        let due = late.filter(|(_, received)| is_due(**received, REPAIR_AFTER_MS, now_ms));
        let due: Vec<String> = due.map(|(device, _)| device.clone()).take(max).collect();
        let here = due
            .into_iter()
            .filter_map(|device| match self.track_here(&device) {
                Some(track) => Some((device, track.shards.len() > 1)),
                None => {
                    self.work.late.remove(&device);
                    None
                }
            });
        here.collect()
    }

    /// Visits up to `max` devices after the key `after`: all devices once for each period that
    /// ends, and then only those that are still open. Returns those with periods to close, as in
    /// [`ShardState::due_repairs`]. Also returns the key after which there may be more.
    pub fn due_closings(
        &mut self,
        (after, max): (&str, usize),
        now_ms: i64,
    ) -> (Vec<(String, bool)>, Option<String>) {
        let rules = self.settings.history;
        let until_ms = rules.map(|rules| closable_ms(&rules, now_ms));
        if after.is_empty() && self.work.closable_ms != until_ms {
            (self.work.closable_ms, self.work.is_searched) = (until_ms, false);
        }
        let mut names: Vec<String> = if self.work.is_searched {
            let later = (Bound::Excluded(after), Bound::Unbounded);
            let overdue = self.work.overdue.range::<str, _>(later);
            overdue.take(max).cloned().collect()
        } else {
            let all = self.engine.positions().names_after(after, max);
            all.iter().map(ToString::to_string).collect()
        };
        let mut due = Vec::new();
        for device in &names {
            let track = self.track_here(device).unwrap_or_default();
            self.work.note(device, &track);
            let is_quiet = |reopened| is_due(reopened, REVISION_AFTER_MS, now_ms);
            if self.work.overdue.contains(device)
                && track.late.is_none()
                && track.reopened.is_none_or(is_quiet)
            {
                due.push((device.clone(), track.shards.len() > 1));
            }
        }
        // A search that began with an earlier state of the shard has left devices out.
        self.work.is_searched |= names.len() < max && self.work.closable_ms == until_ms;
        (due, names.pop().filter(|_| names.len() + 1 == max))
    }

    /// The keys of the devices that may have been in one of `envelopes` in a period up to `at_ms`
    /// that is not closed.
    #[must_use]
    pub fn open_devices_near(&self, at_ms: i64, envelopes: &[[f64; 4]]) -> Vec<Arc<str>> {
        self.expect_replica();
        self.work.open.near(at_ms, envelopes)
    }

    /// Panics if a search by place would miss a device, or find one that is not here.
    pub(super) fn check_open_devices(&self) {
        let open = self.engine.devices().filter_map(|(device, _)| {
            let track = track::from_notes(&self.engine.notes(device)?);
            Some((device, track.open_from_ms.zip(track.open_extent)?))
        });
        self.work.open.check(open);
    }

    /// The track of a device that is in this shard.
    pub(super) fn track_here(&self, device: &str) -> Option<log::DeviceTrack> {
        let is_here = matches!(self.engine.residence(device), Residence::Here { .. });
        let notes = self.engine.notes(device).filter(|_| is_here)?;
        Some(track::from_notes(&notes))
    }
}
