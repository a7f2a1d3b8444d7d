//! Judges the points of a track again, in the order of their time, by the code that `apply` uses.
//!
//! `checkpoint, points ─► **replay** ─► roles, alerts, checkpoints`.

use std::sync::Arc;

use meridian_geo_engine::{
    AlertFacts, AlertKind, Class, Elapsed, FenceIndex, FenceName, Fix, GeoEngine,
    PendingFenceChange, RejectReason, Suppressed, Travel,
};
use meridian_proto::v1;

use super::corrections::is_correctable;
use super::keys::hour_of;
use super::point::{PointRole, TrackPoint};
use super::reader::TrackReader;
use super::track::timed_place;
use super::way::{self, WayStep};
use crate::convert::alert_of;
use crate::doubts::{self, Front};
use crate::engine_rules::judging_engine;
use crate::fence_versions::FencesByTime;
use crate::log;

/// One device in an engine of its own.
pub(super) struct TrackReplay<'a> {
    engine: GeoEngine,
    device: &'a str,
    fences: &'a mut FencesByTime,
    /// The revision of the fences in `engine`.
    revision: u64,
    now_ms: i64,
    infers_unseen: bool,
    /// Time of the checkpoint at which the replay has begun.
    start_ms: i64,
    /// While a stop may still turn out wrong: the index of its alert, and the way without the stop.
    doubted_stop: Option<(usize, log::Way)>,
    pub(super) way: log::Way,
    pub(super) last: Option<log::TimedPlace>,
    pub(super) checkpoint_hour: Option<i64>,
    /// The results so far. The alerts have no ids.
    pub(super) alerts: Vec<v1::Alert>,
    pub(super) checkpoints: Vec<log::Checkpoint>,
}

impl<'a> TrackReplay<'a> {
    /// Begins behind a checkpoint, or before the first position if it has no state.
    pub(super) fn new(
        device: &'a str,
        start: &log::Checkpoint,
        (settings, fences): (&log::Settings, &'a mut FencesByTime),
        now_ms: i64,
    ) -> Self {
        let mut engine = judging_engine(settings);
        engine.report_every_exit(true);
        // No point of a track was in the future when it came, though the log's clock may lag.
        engine.set_clock_lag(i64::MAX);
        engine.set_fences(fences.index(start.fences_revision));
        let has_state = engine.restore_device(device, &start.state).is_ok();
        let last = engine.last_fix(device);
        TrackReplay {
            last: last.map(|last| timed_place(last.ts_ms, last.at)),
            engine,
            device,
            fences,
            revision: start.fences_revision,
            now_ms,
            infers_unseen: settings.infers_unseen,
            start_ms: start.ts_ms,
            doubted_stop: None,
            way: start.way.unwrap_or_default(),
            checkpoint_hour: has_state.then(|| hour_of(start.ts_ms)),
            alerts: Vec::new(),
            checkpoints: Vec::new(),
        }
    }

    /// Judges the last of `points`. If it is the third outlier that agrees, the two before it are
    /// judged again, too.
    pub(super) fn judge_last(&mut self, points: &mut [TrackPoint]) {
        let Some(point) = points
            .last_mut()
            .filter(|point| point.role <= PointRole::Waiting)
        else {
            return;
        };
        if point.role == PointRole::Waiting {
            // By the fences of its time, but not by older ones than the point before.
            let of_its_time = self.fences.revision_at(point.fix.ts_ms);
            point.fences_revision = point.fences_revision.min(of_its_time);
        }
        point.fences_revision = point.fences_revision.max(self.revision);
        if point.fences_revision != self.revision {
            self.change_fences(point.fences_revision, point.fix.ts_ms);
        }
        let (engine, device) = (&self.engine, self.device);
        let mut front = engine.last_fix(device).map(Front::of);
        let known = || engine.outliers(device).to_vec();
        let (parts, outliers) = doubts::part(engine, &mut front, vec![point.fix.clone()], known);
        for part in parts {
            let mut pending = part.pending(None);
            for fix in &part.fixes {
                if let Some(at) = points.iter().rposition(|point| point.fix.repeats(fix)) {
                    let (earlier, rest) = points.split_at_mut(at);
                    self.observe(earlier, &mut rest[0], pending.take().as_ref());
                }
            }
        }
        if let Some(outliers) = outliers.filter(|outliers| !outliers.is_empty()) {
            self.engine.set_outliers(device, outliers);
        }
    }

    fn observe(
        &mut self,
        earlier: &mut [TrackPoint],
        point: &mut TrackPoint,
        pending: Option<&Suppressed>,
    ) {
        let (device, region) = (self.device, Arc::clone(&point.region));
        let is_first = self.last.is_none();
        let mut seen =
            (self.engine).observe(device, &region, &point.fix, pending, false, self.now_ms);
        let step = WayStep::of(&seen);
        self.add_elapsed(seen.elapsed);
        point.judged = seen.judged.as_ref().map(|fix| (fix.at, fix.accuracy_m));
        point.way_mm = None;
        if seen.class != Class::Accepted {
            point.role = match seen.class {
                Class::Rejected(RejectReason::Outlier) => PointRole::Outlier,
                _ => PointRole::Ignored,
            };
            return;
        }
        let (ts_ms, place) = (point.fix.ts_ms, point.place());
        let here = timed_place(ts_ms, place);
        let before = self.last.replace(here);
        let has_stayed = before.is_some_and(|before| log::TimedPlace { ts_ms, ..before } == here);
        point.role = PointRole::of_step(has_stayed.then_some(place), place, step);
        if is_first {
            self.way = way::first(ts_ms);
        }
        if step.travel == Travel::Hidden {
            self.take_back_halt(earlier);
            seen.alerts
                .retain(|alert| alert.kind != AlertKind::DeviceMoving);
        }
        let is_repeating = self.engine.is_repeating(device);
        match &mut self.doubted_stop {
            Some((_, way)) if is_repeating => _ = way::advance(way, step),
            doubted => *doubted = None,
        }
        point.way_mm = way::advance(&mut self.way, step);
        if self.infers_unseen {
            way::note_region(&mut self.way, &region);
        }
        self.add_alerts(
            &region,
            seen.judged.as_ref().unwrap_or(&point.fix),
            ts_ms,
            seen.alerts,
        );
        if step.is_reported
            && !is_repeating
            && self.checkpoint_hour.replace(hour_of(ts_ms)) != Some(hour_of(ts_ms))
        {
            self.checkpoints.push(log::Checkpoint {
                ts_ms,
                state: self.state().into(),
                way: Some(self.way),
                fences_revision: self.revision,
                is_first,
                moves: 0,
            });
        }
    }

    /// Withdraws the stop at a place that the last of `points` have only repeated, and marks them.
    fn take_back_halt(&mut self, points: &mut [TrackPoint]) {
        if let Some((at, way)) = self.doubted_stop.take() {
            self.alerts.remove(at);
            self.way = way;
        }
        let final_ms = self
            .checkpoints
            .last()
            .map_or(self.start_ms, |last| last.ts_ms);
        let accepted = points.iter_mut().filter(|point| point.role.is_accepted());
        let mut accepted = accepted.rev().peekable();
        while let Some(point) = accepted.next()
            && point.fix.ts_ms > final_ms
            && accepted
                .peek()
                .is_some_and(|before| before.place() == point.place())
        {
            point.role = PointRole::Stale;
        }
    }

    /// The time up to which no further point changes a result.
    pub(super) fn settled_ms(&self) -> i64 {
        match self.engine.halted_ms(self.device) {
            Some(halted_ms) => halted_ms.max(self.start_ms),
            None => self.last.map_or(i64::MIN, |last| last.ts_ms),
        }
    }

    /// Goes on with another revision of the fences. The device is silent until `until_ms`.
    pub(super) fn change_fences(&mut self, revision: u64, until_ms: i64) {
        let changed_ms = self.fences.changed_ms(revision);
        if let Some(changed_ms) = changed_ms.filter(|changed_ms| *changed_ms <= until_ms) {
            self.pass_time(changed_ms);
        }
        let former = Arc::clone(self.engine.fences());
        self.engine.set_fences(self.fences.index(revision));
        self.revision = revision;
        let Some(view) = self.engine.view(self.device) else {
            return;
        };
        let gone = view.fences.iter().filter_map(|id| name_in(&former, id));
        let gone = gone.map(|name| (Arc::clone(&name.id), name)).collect();
        self.engine
            .set_fence_change(Some(PendingFenceChange { gone }));
        let alerts = self.engine.review(self.device);
        self.engine.set_fence_change(None);
        let ts_ms = changed_ms.unwrap_or(view.last.ts_ms);
        self.add_alerts(&view.region, &view.last, ts_ms, alerts);
    }

    /// Judges a silence up to a time.
    pub(super) fn pass_time(&mut self, until_ms: i64) {
        let elapsed = self.engine.end_silence(self.device, until_ms);
        self.add_elapsed(elapsed);
    }

    /// See [`GeoEngine::judged_state`]. Empty before the first position.
    pub(super) fn state(&self) -> Vec<u8> {
        self.engine.judged_state(self.device).unwrap_or_default()
    }

    fn add_elapsed(&mut self, elapsed: Vec<Elapsed>) {
        for elapsed in elapsed {
            self.add_alerts(
                &elapsed.region,
                &elapsed.last,
                elapsed.ts_ms,
                elapsed.alerts,
            );
        }
    }

    fn add_alerts(&mut self, region: &str, fix: &Fix, ts_ms: i64, alerts: Vec<AlertFacts>) {
        for facts in alerts {
            if facts.kind == AlertKind::DeviceStopped {
                self.doubted_stop = Some((self.alerts.len(), self.way));
            }
            let mut alert = alert_of(self.device, region, fix, self.now_ms, facts);
            alert.ts_ms = ts_ms;
            way::follow(&mut self.way, &mut alert, self.infers_unseen);
            self.alerts.extend(Some(alert).filter(is_correctable));
        }
    }
}

fn name_in(fences: &FenceIndex, id: &Arc<str>) -> Option<FenceName> {
    fences.get(id).map(|fence| FenceName {
        id: Arc::clone(id),
        name: fence.name().into(),
        rev: fence.rev(),
    })
}

impl TrackReader<'_> {
    /// The alerts that `fences` would have given from a time on. They have no ids.
    #[must_use]
    pub fn rehearse(
        &self,
        (settings, fences): (&log::Settings, Arc<FenceIndex>),
        since_ms: i64,
        now_ms: i64,
    ) -> Vec<v1::Alert> {
        let start = self.find_checkpoint(0..=since_ms.saturating_sub(1), true);
        let from_ms = start.as_ref().map_or(0, |start| start.ts_ms + 1);
        let (start, mut fences) = (start.unwrap_or_default(), FencesByTime::always(fences));
        let mut replay = TrackReplay::new(self.device, &start, (settings, &mut fences), now_ms);
        replay.change_fences(start.fences_revision, i64::MIN);
        replay.alerts.clear();
        let mut recent: Vec<TrackPoint> = Vec::new();
        self.whole_hours(from_ms..=i64::MAX, false, &mut |points| {
            for point in points
                .into_iter()
                .filter(|point| point.fix.ts_ms >= from_ms)
            {
                recent.push(point);
                replay.judge_last(&mut recent);
            }
            // Only outliers are judged again.
            recent.retain(|point| point.role == PointRole::Outlier);
            true
        });
        replay.pass_time(now_ms);
        let is_wanted = |alert: &v1::Alert| alert.fence.is_some() && alert.ts_ms >= since_ms;
        replay.alerts.into_iter().filter(is_wanted).collect()
    }
}
