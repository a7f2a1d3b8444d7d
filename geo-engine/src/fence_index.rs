//! Finds the few fences that matter at a place.
//!
//! `fix ─► **fence index** ─► visits`. An index is immutable. It belongs to one revision of the
//! fences, and the shards of a node share it. R-trees hold the boxes of all parts (polygons of a
//! multipolygon, stretches of a corridor), so a lookup costs the same among 100 fences and among
//! 100,000.

#[cfg(test)]
mod tests;
mod trees;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::trees::FenceTrees;
use crate::bounds;
use crate::coordinate::Coordinate;
use crate::distance::Surroundings;
use crate::fence::{Fence, FencePart};

/// Limit of fences that contain one place; the first by id count.
pub const FENCES_PER_PLACE_MAX: usize = 256;

/// The work for a position or an alert. The unit is the comparison of a place with a fence.
pub const EVENT_WORK: usize = 16;

/// Limit of parts near a place. With more, no safe radius is computed there, and each fix is
/// evaluated.
const PARTS_NEAR_MAX: usize = 1_024;

/// Latitude limit for safe radii with hysteresis, in 1e-7 degree. Above it, flat distances vary too
/// much.
const HYSTERESIS_LAT_MAX: i32 = 850_000_000;

/// Margin that is subtracted from a safe radius, in metres: more than all rounding errors of
/// distances.
const MARGIN_M: f64 = 0.05;

/// All fences of one revision.
#[derive(Debug, Default)]
pub struct FenceIndex {
    /// Sorted by id.
    fences: Vec<Arc<Fence>>,
    parts: FenceTrees,
    has_speed_limits: bool,
    /// Greatest `crossed_within_m` of all fences; 0 if no fence has one.
    longest_way_m: f64,
    has_schedules: bool,
    has_dwell_times: bool,
}

/// The fences that contain a place.
#[derive(Debug, Default)]
pub struct Containing<'a> {
    /// At most [`FENCES_PER_PLACE_MAX`] fences, sorted by id.
    pub fences: Vec<&'a Arc<Fence>>,
    /// Number of fences that were not examined because of that limit.
    pub omitted: usize,
}

impl FenceIndex {
    /// Builds an index. If two fences have the same id, the later one counts.
    #[must_use]
    pub fn new(fences: Vec<Arc<Fence>>) -> Self {
        Self::after(None, fences)
    }

    /// Builds the same index as [`FenceIndex::new`]. It shares the trees of the tenants whose
    /// fences are the same objects as in `before`.
    #[must_use]
    pub fn after(before: Option<&FenceIndex>, mut fences: Vec<Arc<Fence>>) -> Self {
        if !fences.is_sorted_by(|a, b| a.id < b.id) {
            fences.reverse();
            fences.sort_by(|a, b| a.id.cmp(&b.id));
            fences.dedup_by(|a, b| a.id == b.id);
        }
        let before = before.map(|before| (&before.parts, &before.fences[..]));
        let has_speed_limits = fences.iter().any(|fence| fence.speed_limit_mps.is_some());
        let ways = fences.iter().filter_map(|fence| fence.crossed_within_m);
        let longest_way_m = ways.fold(0.0, f64::max);
        let has_schedules = fences.iter().any(|fence| fence.schedule.is_some());
        FenceIndex {
            longest_way_m,
            has_schedules,
            has_dwell_times: fences.iter().any(|fence| fence.dwell_ms.is_some()),
            parts: FenceTrees::new(&fences, before),
            fences,
            has_speed_limits,
        }
    }

    /// Number of fences.
    #[must_use]
    pub fn len(&self) -> usize {
        self.fences.len()
    }

    /// Whether there are no fences.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fences.is_empty()
    }

    /// The fence `id`.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<Fence>> {
        let place = self
            .fences
            .binary_search_by(|fence| (*fence.id).cmp(id))
            .ok()?;
        self.fences.get(place)
    }

    /// All fences, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Fence>> {
        self.fences.iter()
    }

    /// All fences with `at` inside or on their boundary.
    #[must_use]
    pub fn containing(&self, at: Coordinate) -> Containing<'_> {
        self.containing_among(self.parts_at(None, at), at, |_| true)
    }

    /// Like [`FenceIndex::containing`], for the fences that pass `concerns`. Only fences that apply
    /// in `region` may pass.
    pub fn containing_where(
        &self,
        region: &str,
        at: Coordinate,
        concerns: impl Fn(&Fence) -> bool,
    ) -> Containing<'_> {
        self.containing_among(self.parts_at(Some(region), at), at, concerns)
    }

    /// The fences that may be within `reach_m` of a device in `region`.
    #[must_use]
    pub fn near(&self, region: &str, at: Coordinate, reach_m: f64) -> Vec<Arc<Fence>> {
        let boxes = bounds::around(at, at, reach_m + MARGIN_M);
        let parts = boxes.flat_map(|bounds| self.parts.meeting(Some(region), bounds));
        let near = BTreeSet::from_iter(parts.map(|(fence, _)| fence as usize));
        near.into_iter()
            .filter_map(|fence| self.fences.get(fence).cloned())
            .collect()
    }

    /// Estimates the work for each fix of a device on a way, in the unit of [`EVENT_WORK`]. The
    /// first fix counts as entering all its fences.
    pub fn work_along(
        &self,
        region: &str,
        device: &str,
        way: impl Iterator<Item = Coordinate>,
    ) -> impl Iterator<Item = usize> {
        let (mut last, mut before) = (None, Vec::<&Arc<Fence>>::new());
        way.map(move |at| {
            let near = self.parts_at(Some(region), at);
            let compared = near.len();
            let inside = self
                .containing_among(near, at, |fence| fence.concerns(region, device))
                .fences;
            let was_inside =
                |fence: &Fence| before.binary_search_by(|one| one.id.cmp(&fence.id)).is_ok();
            let kept = inside.iter().filter(|fence| was_inside(fence)).count();
            let from = last.replace(at).filter(|_| self.longest_way_m > 0.0);
            let passed = from
                .into_iter()
                .flat_map(|from| self.along(region, from, at));
            let passed = passed.map(|(fence, _)| fence.crossed_within_m.map_or(1, |_| EVENT_WORK));
            let alerts = before.len() + inside.len() - 2 * kept;
            before = inside;
            (1 + alerts) * EVENT_WORK + compared + passed.sum::<usize>()
        })
    }

    /// The indexes of fence and part for the boxes that contain `at`.
    pub(crate) fn parts_at(&self, region: Option<&str>, at: Coordinate) -> Vec<(u32, u32)> {
        let mut near = Vec::new();
        for name in [Some(at), at.across_antimeridian()].into_iter().flatten() {
            (self.parts).add_meeting(region, bounds::of_point(name), &mut near);
        }
        near
    }

    fn containing_among(
        &self,
        mut near: Vec<(u32, u32)>,
        at: Coordinate,
        concerns: impl Fn(&Fence) -> bool,
    ) -> Containing<'_> {
        near.sort_unstable();
        near.dedup();
        let mut containing = Containing::default();
        for group in near.chunk_by(|a, b| a.0 == b.0) {
            let Some(fence) = self.fences.get(group[0].0 as usize) else {
                continue;
            };
            if containing.fences.len() == FENCES_PER_PLACE_MAX {
                containing.omitted += 1;
            } else if concerns(fence)
                && group
                    .iter()
                    .any(|(_, part)| fence.parts[*part as usize].contains(at))
            {
                containing.fences.push(fence);
            }
        }
        containing
    }

    /// Radius around `at`, in metres, within which no fence changes its result: a lower bound, at
    /// most `max_m`.
    #[must_use]
    pub fn safe_radius_m(&self, at: Coordinate, max_m: f64) -> f64 {
        self.safe_radius_where(None, at, max_m, |_| true)
    }

    /// Like [`FenceIndex::safe_radius_m`], for the fences that pass `concerns`. With a region, only
    /// fences that apply there may pass.
    pub(crate) fn safe_radius_where(
        &self,
        region: Option<&str>,
        at: Coordinate,
        max_m: f64,
        concerns: impl Fn(&Fence) -> bool,
    ) -> f64 {
        // A pole is one place with all longitudes, and areas are tested as drawn. So a safe radius
        // must not include a pole.
        let to_pole_m = (90.0 - at.lat_deg().abs()) * 111_000.0;
        let mut safe_m = max_m.min(to_pole_m - MARGIN_M);
        let mut near: Vec<(u32, u32)> = Vec::new();
        for bounds in bounds::around(at, at, max_m) {
            for part in self.parts.meeting(region, bounds) {
                near.push(part);
                if near.len() > PARTS_NEAR_MAX {
                    return 0.0;
                }
            }
        }
        near.sort_unstable();
        near.dedup();
        let around = Surroundings::new(at, max_m);
        for group in near.chunk_by(|a, b| a.0 == b.0) {
            let Some(fence) = self.fences.get(group[0].0 as usize) else {
                continue;
            };
            if !concerns(fence) {
                continue;
            }
            let outside_m = |around: &Surroundings| {
                let parts = group
                    .iter()
                    .map(|(_, part)| fence.parts[*part as usize].outside_m(at, around));
                parts.fold(f64::INFINITY, f64::min)
            };
            if fence.hysteresis_m == 0.0 {
                safe_m = safe_m.min(outside_m(&around).abs() - MARGIN_M);
            } else if at.lat_e7().abs() > HYSTERESIS_LAT_MAX {
                return 0.0;
            } else {
                let outside_m = outside_m(&Surroundings::new(at, max_m + fence.hysteresis_m));
                let to_exit_m = (outside_m - fence.hysteresis_m).abs() * 0.98;
                safe_m = safe_m
                    .min(outside_m.abs().min(to_exit_m) - 0.02 * fence.hysteresis_m - MARGIN_M);
            }
        }
        safe_m.max(0.0)
    }

    /// The parts of fences whose boxes meet the box of the line from `a` to `b`, for a device in
    /// `region`.
    pub(crate) fn along(
        &self,
        region: &str,
        a: Coordinate,
        b: Coordinate,
    ) -> impl Iterator<Item = (&Arc<Fence>, &FencePart)> {
        let boxes = bounds::around(a, b, 0.0);
        let near = boxes.flat_map(move |bounds| self.parts.meeting(Some(region), bounds));
        near.filter_map(|(fence, part)| {
            let fence = self.fences.get(fence as usize)?;
            Some((fence, fence.parts.get(part as usize)?))
        })
    }

    /// The first time after `ts_ms` at which a fence at this place can begin or end to be active,
    /// among the fences that pass `concerns`.
    pub(crate) fn next_change_ms(
        &self,
        region: &str,
        at: Coordinate,
        ts_ms: i64,
        concerns: impl Fn(&Fence) -> bool,
    ) -> i64 {
        let around = self
            .containing_where(region, at, concerns)
            .fences
            .into_iter();
        let schedules = around.filter_map(|fence| fence.schedule.as_ref());
        let changes = schedules.map(|schedule| schedule.next_change_ms(ts_ms));
        changes.min().unwrap_or(i64::MAX)
    }

    /// Whether any fence reports long visits.
    pub(crate) fn has_dwell_times(&self) -> bool {
        self.has_dwell_times
    }

    /// Whether any fence has weekly hours.
    pub(crate) fn has_schedules(&self) -> bool {
        self.has_schedules
    }

    /// The fences with weekly hours that are new or changed since `before`.
    pub(crate) fn new_schedules<'a>(
        &'a self,
        before: &'a FenceIndex,
    ) -> impl Iterator<Item = &'a Arc<Fence>> {
        let is_known = |fence: &Arc<Fence>| {
            before
                .get(&fence.id)
                .is_some_and(|known| Arc::ptr_eq(known, fence))
        };
        let fences = self.iter().take_while(|_| self.has_schedules);
        fences.filter(move |fence| fence.schedule.is_some() && !is_known(fence))
    }

    /// The longest way on which a device can pass a fence between two fixes, in metres.
    pub(crate) fn longest_way_m(&self) -> f64 {
        self.longest_way_m
    }

    /// Whether any fence limits speed.
    pub(crate) fn has_speed_limits(&self) -> bool {
        self.has_speed_limits
    }
}
