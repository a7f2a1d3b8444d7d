//! Writes the positions and the alerts of devices into their history.
//!
//! `fixes ─► **recording** ─► track`. Without `Settings.history`, only the events are appended.

use meridian_geo_engine::{
    AlertKind, Class, Fix, Observation, RejectReason, Suppressed, Travel, distance_m,
};
use meridian_proto::v1;

use super::ShardState;
use crate::convert::{fix_from_log, suppressed_from_log};
use crate::effect::Effect;
use crate::event::event_id;
use crate::history::days::alert_rows;
use crate::history::keys::hour_of;
use crate::history::track::{TrackNotes, TrackWriter};
use crate::history::way::{self, WayStep};
use crate::history::{PointRole, PublishedPoint, TrackPoint};
use crate::log::{self, event};
use crate::store::Writes;

/// A fix that is this much older than the time at which alerts have assumed its device to be silent
/// was stored in the device. So the assumption was wrong.
const STORED_MS_MIN: i64 = 60_000;

impl ShardState {
    /// Changes the track of a device. Returns `None` if there is no history, or the device has no
    /// position here. The caller saves the device.
    pub(super) fn with_track<T>(
        &mut self,
        device: &str,
        writes: &mut dyn Writes,
        change: impl FnOnce(&mut TrackWriter<'_>) -> T,
    ) -> Option<T> {
        let moves = self.engine.residence(device).moves().unwrap_or(0);
        let rules = self.settings.history;
        let notes = rules.and_then(|_| self.engine.notes_mut(device));
        let Some((rules, TrackNotes(track))) = rules.zip(notes) else {
            // A new shard may get a device before it gets its settings.
            self.work.note_stored(device, &self.engine);
            return None;
        };
        let result = change(&mut TrackWriter {
            rules,
            staggers_blocks: self.settings.staggers_blocks,
            track,
            device,
            moves,
            now_ms: self.now_ms,
            days: &mut self.days,
            writes,
        });
        if !track.shards.contains(&self.shard) {
            track.shards.push(self.shard.clone());
        }
        self.work.note_changed(device, track);
        Some(result)
    }

    /// Reads the suppressed fixes of a device from a command. Those that the command has one by one
    /// are added to its track. The caller merges the result into the state.
    pub(super) fn take_suppressed(
        &mut self,
        device: &str,
        pending: Option<&log::Suppressed>,
        writes: &mut dyn Writes,
    ) -> Option<Suppressed> {
        let (held, mut rest) = (&pending?.held, suppressed_from_log(pending?)?);
        let Some(last) = self.engine.last_fix(device).filter(|_| !held.is_empty()) else {
            return Some(rest);
        };
        let (last_ms, mut before) = (last.ts_ms, last.at);
        let held = held.iter().filter(|fix| fix.ts_ms > last_ms);
        let held: Vec<Fix> = held.filter_map(fix_from_log).collect();
        let places = self.engine.places_of(device, &held);
        let region = self.engine.region_of(device).unwrap_or_default().to_owned();
        let point = |(fix, judged)| TrackPoint {
            judged,
            ..TrackPoint::new(fix, &region, PointRole::Step, self.fences.revision)
        };
        let points: Vec<TrackPoint> = held.into_iter().zip(places).map(point).collect();
        // The engine takes the average interval of the merged fixes for the usual one. A repair
        // knows the last interval, and both must judge a silence alike.
        for point in &points[points.len().saturating_sub(2)..] {
            if point.fix.ts_ms < rest.last.ts_ms {
                let is_last = points.last().is_some_and(|last| std::ptr::eq(last, point));
                let count = if is_last {
                    rest.count
                } else {
                    rest.count.saturating_sub(1)
                };
                let earlier = Suppressed {
                    count,
                    last: point.judged_fix(),
                    distance_m: 0.0,
                    ids: Vec::new(),
                };
                rest.count -= count;
                self.engine.touch(device, &earlier);
            }
        }
        let step_to = |point: &TrackPoint| WayStep {
            step_m: distance_m(std::mem::replace(&mut before, point.place()), point.place()),
            travel: self.engine.suppressed_travel(device, &point.fix),
            ..Default::default()
        };
        let steps: Vec<WayStep> = points.iter().map(step_to).collect();
        self.with_track(device, writes, |writer| {
            for (point, step) in points.into_iter().zip(steps) {
                writer.add_accepted(point, step);
            }
        });
        Some(rest)
    }

    /// Whether a fix is late only compared with an outlier. Outliers are believed when they agree
    /// in the order of their times, so the fix needs a repair, too.
    pub(crate) fn precedes_outlier(&self, device: &str, fix: &Fix) -> bool {
        let outliers = self.engine.outliers(device);
        outliers.last().is_some_and(|last| fix.ts_ms < last.ts_ms)
            && self
                .engine
                .last_fix(device)
                .is_some_and(|last| last.ts_ms < fix.ts_ms)
            && self
                .settings
                .history
                .is_some_and(|rules| rules.max_late_ms.is_some())
            && !outliers.iter().any(|known| known.repeats(fix))
    }

    /// Adds a fix to the track of its device. `published` is its event. Returns whether the hour of
    /// the fix needs a checkpoint.
    pub(super) fn record_fix(
        &mut self,
        (device, region): (&str, &str),
        (fix, observation): (&Fix, &Observation),
        published: Option<PublishedPoint>,
        writes: &mut dyn Writes,
    ) -> bool {
        if self.settings.history.is_none() {
            return false;
        }
        let last_ms = self.engine.last_fix(device).map_or(0, |last| last.ts_ms);
        let mut point = TrackPoint::new(
            fix.clone(),
            region,
            PointRole::Outlier,
            self.judging_revision(device),
        );
        point.published = published;
        let notes_region = self.settings.infers_unseen;
        let add = |writer: &mut TrackWriter<'_>| match observation.class {
            Class::Accepted => {
                let assumed = writer.track.assumed.take();
                let is_wrong =
                    |assumed: &log::TimeSpan| fix.ts_ms < assumed.last_ms - STORED_MS_MIN;
                if let Some(assumed) = assumed.filter(is_wrong)
                    && writer.rules.max_late_ms.is_some()
                {
                    writer.await_repair(assumed.first_ms + 1);
                    writer.await_repair(fix.ts_ms);
                }
                if is_first(observation) {
                    writer.track.way = Some(way::first(fix.ts_ms));
                }
                point.judged = observation
                    .judged
                    .as_ref()
                    .map(|fix| (fix.at, fix.accuracy_m));
                if observation.travel == Travel::Hidden {
                    writer.await_repair(fix.ts_ms);
                }
                writer.add_accepted(point, WayStep::of(observation));
                if notes_region {
                    way::note_region(writer.track.way.get_or_insert_default(), region);
                }
            }
            Class::Late => writer.add_late(point, last_ms),
            Class::Rejected(RejectReason::Outlier) => writer.add(point),
            // A repair has made an outlier of a known fix, and now the next ones agree with it.
            Class::Duplicate if fix.ts_ms > last_ms && writer.rules.max_late_ms.is_some() => {
                writer.await_repair(fix.ts_ms)
            }
            Class::Duplicate | Class::Rejected(_) => {}
        };
        let lacks_checkpoint = self.with_track(device, writes, |writer| {
            add(writer);
            writer.track.checkpoint_hour != Some(hour_of(fix.ts_ms))
        });
        // A repair must see repeated places together with the fix that ends them.
        lacks_checkpoint == Some(true) && !self.engine.is_repeating(device)
    }

    /// Writes the checkpoint of a fix that is the first reported one of its hour. Comes after the
    /// alerts of the fix, which may begin or end a trip.
    pub(super) fn record_checkpoint(
        &mut self,
        device: &str,
        (ts_ms, is_first): (i64, bool),
        writes: &mut dyn Writes,
    ) {
        let state = self.engine.judged_state(device).unwrap_or_default();
        let fences_revision = self.judging_revision(device);
        self.with_track(device, writes, |writer| {
            writer.add_checkpoint(&log::Checkpoint {
                ts_ms,
                state: state.into(),
                way: writer.track.way,
                fences_revision,
                is_first,
                moves: writer.moves,
            });
        });
    }

    /// Gives an alert about the device with this key its id, and appends it. The caller saves the
    /// device.
    pub(super) fn append_alert(
        &mut self,
        device: &str,
        mut alert: v1::Alert,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        alert.event_id = event_id(&self.shard, self.events.next);
        (alert.shard, alert.offset) = (self.shard.clone(), self.events.next);
        if self.settings.history.is_some() {
            let infers_unseen = self.settings.infers_unseen;
            let moves = self.with_track(device, writes, |writer| {
                way::follow(
                    writer.track.way.get_or_insert_default(),
                    &mut alert,
                    infers_unseen,
                );
                let changes_stays = [AlertKind::GeofenceEnter, AlertKind::GeofenceExit];
                if changes_stays
                    .iter()
                    .any(|kind| alert.r#type == kind.as_str())
                {
                    writer.reopen(alert.ts_ms);
                }
                writer.moves
            });
            self.days
                .change(&alert_rows(device, &alert, moves.unwrap_or(0)), writes);
        }
        self.events.append(
            self.now_ms,
            event::Body::Alert(Box::new(alert)),
            writes,
            effects,
        );
    }
}

/// Whether an accepted fix is the first one of its device.
pub(super) fn is_first(observation: &Observation) -> bool {
    let report = observation.report.as_ref();
    report.is_some_and(|report| report.distance_m.is_none())
}
