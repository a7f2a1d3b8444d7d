//! The distance that a device has driven between two moments, and the time that it took.
//!
//! `track ─► **driven** ─► figures, reports`.

use std::ops::Range;

use meridian_geo_engine::{STOP_RADIUS_M, distance_m, is_standing};

use super::keys::HOUR_MS;
use super::point::{PointRole, TrackPoint};
use super::reader::TrackReader;
use super::track::STEP_MS_MAX;
use super::way::{millimetres, unseen_ms};

/// A device moves between two positions if its average speed reaches this, in metres per second.
const MOVING_MPS: f64 = 0.5;

/// The driving of a device in a range of times. Ways on which it was carried are left out.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Driven {
    /// The distance, in metres.
    pub distance_m: f64,
    /// The time in motion, in milliseconds.
    pub moving_ms: i64,
    /// The highest speed, in metres per second.
    pub speed_max_mps: f64,
}

impl Driven {
    /// Adds the part of the step between two accepted points that lies in `period`.
    pub(super) fn add(&mut self, from: Option<&TrackPoint>, to: &TrackPoint, period: &Range<i64>) {
        let mut speed_mps = to.fix.speed_mps.filter(|_| to.role != PointRole::Carried);
        if let Some(from) = from.filter(|_| to.role == PointRole::Step) {
            let step_m = length_m(from, to);
            let step_ms = duration_ms(from, to, step_m).max(1);
            let counted_ms = step_ms.min(STEP_MS_MAX);
            let inside_ms = overlap_ms(&(to.fix.ts_ms - counted_ms..to.fix.ts_ms), period);
            let step_mps = step_m * 1_000.0 / step_ms as f64;
            self.distance_m += step_m * inside_ms as f64 / counted_ms as f64;
            self.moving_ms += inside_ms * i64::from(step_mps >= MOVING_MPS);
            speed_mps.get_or_insert(step_mps);
        }
        if period.contains(&to.fix.ts_ms) {
            self.speed_max_mps = self.speed_max_mps.max(speed_mps.unwrap_or(0.0));
        }
    }
}

fn length_m(from: &TrackPoint, to: &TrackPoint) -> f64 {
    let straight_m = distance_m(from.place(), to.place());
    // The points between two reports are deleted early, but the second report has their way.
    match from.way_mm.and(to.way_mm) {
        Some(way_mm) if way_mm > millimetres(straight_m) => way_mm as f64 / 1_000.0,
        _ => straight_m,
    }
}

/// A vehicle that has slept for hours has left when its trip begins, and has not crept all night.
fn duration_ms(from: &TrackPoint, to: &TrackPoint, step_m: f64) -> i64 {
    let elapsed_ms = to.fix.ts_ms - from.fix.ts_ms;
    match elapsed_ms > HOUR_MS && step_m > STOP_RADIUS_M && is_standing(&from.fix) {
        true => elapsed_ms.min(unseen_ms(step_m)),
        false => elapsed_ms,
    }
}

pub(super) fn overlap_ms(one: &Range<i64>, other: &Range<i64>) -> i64 {
    (one.end.min(other.end) - one.start.max(other.start)).max(0)
}

impl TrackReader<'_> {
    /// The driving between each two neighbours of `bounds_ms`, which ascend. `is_wanted` selects
    /// the regions.
    #[must_use]
    pub fn driven(&self, bounds_ms: &[i64], is_wanted: &dyn Fn(&str) -> bool) -> Vec<Driven> {
        let &[since_ms, .., until_ms] = bounds_ms else {
            return Vec::new();
        };
        let mut sums = vec![Driven::default(); bounds_ms.len() - 1];
        let mut from = self.last_accepted(since_ms.saturating_sub(1));
        let is_next = |point: &TrackPoint| point.role.is_accepted() && point.fix.ts_ms >= since_ms;
        let times = since_ms..=until_ms.saturating_add(STEP_MS_MAX);
        self.whole_hours(times, false, &mut |hour| {
            for to in hour.into_iter().filter(is_next) {
                let from_ms = from.as_ref().unwrap_or(&to).fix.ts_ms;
                let first = bounds_ms[1..].partition_point(|end_ms| *end_ms <= from_ms);
                let touched = (first..sums.len()).take_while(|at| bounds_ms[*at] <= to.fix.ts_ms);
                for at in touched.filter(|_| is_wanted(&to.region)) {
                    sums[at].add(from.as_ref(), &to, &(bounds_ms[at]..bounds_ms[at + 1]));
                }
                from = Some(to);
            }
            from.as_ref().is_none_or(|last| last.fix.ts_ms < until_ms)
        });
        sums
    }
}
