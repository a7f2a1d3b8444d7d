//! Applies the commands about the history, whose results the leader has calculated.
//!
//! `repair, figures, import ─► log ─► **history** ─► rows, corrections, figures`.

use meridian_geo_engine::device_name;
use meridian_proto::v1;

use super::ShardState;
use crate::effect::{Effect, Reply};
use crate::event::event_id;
use crate::history::days::archived::garbage_key;
use crate::history::days::{alert_rows, withdrawal_rows};
use crate::history::keys::hour_of;
use crate::history::{device_row, fence_row, track};
use crate::log::{self, event};
use crate::store::Writes;

impl ShardState {
    /// Begins the history, unless it has begun. The events so far are to be copied into it.
    pub(super) fn begin_history(&mut self) {
        self.history.get_or_insert(log::HistoryMeta {
            import_next: 0,
            import_end: self.events.next,
            ..Default::default()
        });
    }

    /// Whether the device and the fences are as they were when `repair` was calculated.
    #[must_use]
    pub fn fits(&self, repair: &log::Repair) -> bool {
        self.settings.history.is_some()
            && self.track_here(&repair.device).is_some()
            && self.engine.device_state(&repair.device).as_deref() == Some(&repair.read_state)
            && (repair.fences_revision, false) == (self.fences.revision, self.is_reviewing())
    }

    pub(super) fn repair(
        &mut self,
        repair: log::Repair,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let device = &repair.device;
        let is_unchanged = self.fits(&repair);
        let mut adopts = |state: &[u8]| self.engine.adopt(device, state).is_ok();
        if !is_unchanged || !repair.state.as_deref().is_none_or(&mut adopts) {
            return Reply::Stale;
        }
        self.days.change(&repair.rows, writes);
        let moves = self.with_track(device, writes, |writer| {
            *writer.track = repair.track.unwrap_or_default();
            writer.moves
        });
        for correction in repair.corrections {
            self.correct((device, moves.unwrap_or(0)), correction, writes, effects);
        }
        self.save_device(device, writes);
        Reply::Done
    }

    fn correct(
        &mut self,
        (device, moves): (&str, u64),
        v1::Correction {
            before, mut alert, ..
        }: v1::Correction,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(region) = alert
            .as_ref()
            .or(before.as_ref())
            .map(|of| of.region.clone())
        else {
            return;
        };
        let (shard, offset) = (self.shard.clone(), self.events.next);
        if let Some(before) = &before {
            self.days
                .change(&withdrawal_rows(device, before, moves), writes);
        }
        if let Some(alert) = &mut alert {
            (alert.shard, alert.offset) = match &before {
                Some(before) => (before.shard.clone(), before.offset),
                None => (shard.clone(), offset),
            };
            alert.event_id = event_id(&alert.shard, alert.offset);
            self.days.change(&alert_rows(device, alert, moves), writes);
        }
        let correction = v1::Correction {
            event_id: event_id(&shard, offset),
            device: device_name(device).to_owned(),
            region,
            shard,
            offset,
            received_ts_ms: self.now_ms,
            corrects: before.as_ref().map(|before| before.event_id.clone()),
            alert,
            before,
        };
        let body = event::Body::Correction(Box::new(correction));
        self.events.append(self.now_ms, body, writes, effects);
    }

    pub(super) fn close_figures(
        &mut self,
        close: log::CloseFigures,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let history = self.history.as_mut();
        let Some(history) = history.filter(|history| history.closings == close.closings) else {
            return Reply::Stale;
        };
        history.closings += 1;
        for closed in close.devices {
            self.close_device(closed, writes, effects);
        }
        for figures in close.fences {
            self.days.change(&[fence_row(&figures)], writes);
            self.append_figures(figures, writes, effects);
        }
        for starts_ms in close.summed_periods {
            self.days.set_outdated(starts_ms, false);
        }
        Reply::Done
    }

    fn close_device(
        &mut self,
        closed: log::ClosedDevice,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let device = &closed.device;
        let last_ms = self.engine.last_fix(device).map_or(0, |last| last.ts_ms);
        let is_unchanged = |track: log::DeviceTrack| {
            track.reopenings == closed.reopenings
                && (closed.open_from_ms.is_some() || closed.last_ms == last_ms)
        };
        if !self.track_here(device).is_some_and(is_unchanged) {
            return;
        }
        for row in closed.periods {
            let figures = row.figures.clone().unwrap_or_default();
            let changes_fences = figures.revision > 0 || !row.stays.is_empty();
            self.days.change(&[device_row(device, row)], writes);
            if changes_fences {
                self.days.set_outdated(figures.starts_ms, true);
            }
            self.append_figures(figures, writes, effects);
        }
        self.with_track(device, writes, |writer| {
            let open_hour = closed.open_from_ms.map_or(i64::MAX, hour_of);
            writer.flush_before(open_hour);
            let track = &mut *writer.track;
            if open_hour >= hour_of(last_ms) {
                track.open_extent = track.hour_extent.or(track.open_extent);
            }
            (track.open_from_ms, track.reopened) = (closed.open_from_ms, None);
            // Another command that was calculated from the same rows must have no effect.
            track.reopenings += 1;
        });
        self.save_device(device, writes);
    }

    /// Appends figures, unless they are older than the history keeps, as those of a recording are.
    fn append_figures(
        &mut self,
        mut figures: v1::Figures,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let keep_ms = self.settings.history.map_or(0, |rules| rules.keep_ms);
        if figures.ends_ms > self.now_ms.saturating_sub(keep_ms) && !self.is_closed() {
            figures.event_id = event_id(&self.shard, self.events.next);
            let body = event::Body::Figures(figures);
            self.events.append(self.now_ms, body, writes, effects);
        }
    }

    pub(super) fn change_history(
        &mut self,
        change: log::ChangeHistory,
        writes: &mut dyn Writes,
    ) -> Reply {
        let Some(mut history) = self.history else {
            return Reply::Stale;
        };
        if let Some(import) = &change.import {
            let goes_on = (history.import_next..history.import_end).contains(&import.from);
            if !goes_on || import.erasures != self.erasures {
                return Reply::Stale;
            }
            if import.from > history.import_next {
                // The event log has deleted the events between.
                let since_ms = import.first_logged_ms.unwrap_or(self.now_ms);
                history.complete_since_ms = history.complete_since_ms.max(Some(since_ms));
            }
            history.import_next = import.upto.min(history.import_end);
            for imported in &import.devices {
                self.import_device(imported, writes);
            }
        }
        if let Some(piece) = &change.archived
            && !self.days.finish_upload(piece, writes)
        {
            return Reply::Stale;
        }
        if let Some(day) = change.begin_upload {
            self.days.begin_upload(&self.shard, day, writes);
        }
        for garbage in &change.swept {
            writes.delete(&garbage_key(garbage));
        }
        history.archive_changes += u64::from(
            change.archived.is_some() || change.begin_upload.is_some() || !change.swept.is_empty(),
        );
        if change.begins_versions {
            self.days.begin_versions();
        }
        self.days.change(&change.rows, writes);
        for day in change.delete_days {
            let end_ms = self.days.delete(day, writes);
            history.complete_since_ms = history.complete_since_ms.max(end_ms);
        }
        for day in change.lost_days {
            let end_ms = self.days.note_loss(day, writes);
            history.complete_since_ms = history.complete_since_ms.max(end_ms);
        }
        for day in change.delete_held {
            self.days.delete_held(day, writes);
        }
        self.history = Some(history);
        Reply::Done
    }

    /// Has the figures of imported positions calculated.
    fn import_device(&mut self, imported: &log::ImportedDevice, writes: &mut dyn Writes) {
        let device = &imported.device;
        if self.track_here(device).is_some() {
            self.with_track(device, writes, |writer| {
                writer.reopen(imported.first_ms);
                track::cover(
                    &mut writer.track.open_extent,
                    imported.extent.unwrap_or_default(),
                );
            });
            self.save_device(device, writes);
        }
    }
}
