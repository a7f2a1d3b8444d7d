//! The last position of every device, with queries by place.
//!
//! [`PositionCache::update`] gets fixes from the log and fixes that the leader suppressed. An older
//! fix never replaces a newer one.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use compact_str::CompactString;
use meridian_prefetch::{PrefetchMap, likely_entries, prefetch};
use rstar::AABB;

use crate::bounds;
use crate::circle::Circle;
use crate::coordinate::{Coordinate, UNITS_PER_DEGREE};
use crate::distance::{EARTH_RADIUS_M, distance_m};
use crate::fence::Fence;
use crate::fix::Fix;
use crate::key_selection::KeySelection;
use crate::places::{CellSlot, Places, unit_vector};

/// Limit of devices that are searched by place. With more of them in an area, the search goes by
/// name, so that the cost depends on the size of the page.
const BY_PLACE_MAX: usize = 2000;
/// Up to so many devices of a tenant are compared one by one in a search for the nearest ones.
const ONE_BY_ONE_MAX: usize = 256;
/// Edge of the cells of [`Places`], in metres: a device reports several times before it leaves one.
const CELL_M: f64 = 1000.0;
/// Margin of boxes in space, in earth radii, for rounding errors.
const ROUNDING: f64 = 1e-9;

/// A device's last position.
#[derive(Debug, Clone, PartialEq)]
pub struct Located {
    /// The device's key: see [`crate::device_name`].
    pub device: String,
    /// Its region.
    pub region: String,
    /// Its last fix.
    pub fix: Fix,
    /// Distance from the queried place, in metres.
    pub distance_m: Option<f64>,
}

/// The area of a query.
#[derive(Debug, Clone, Copy)]
pub enum Area<'a> {
    /// West, south, east and north in degrees, edges included. If west is greater than east, the
    /// box crosses the antimeridian.
    Box([f64; 4]),
    /// All places up to a distance from a centre.
    Circle(Circle),
    /// The devices inside the fence to which it applies.
    Fence(&'a Fence),
}

impl Area<'_> {
    /// Whether a device of `region` is in the area while it is at `at`. `device` is as in
    /// [`Fence::concerns`].
    #[must_use]
    pub fn contains(&self, region: &str, device: &str, at: Coordinate) -> bool {
        let sides = match *self {
            Area::Circle(circle) => return circle.contains(at),
            Area::Fence(fence) => return fence.concerns(region, device) && fence.contains(at),
            Area::Box(sides) => sides,
        };
        let crosses_antimeridian = sides[0] > sides[2];
        // Rounded like the positions: the product for 0.07° is more than 700,000, and a device on
        // that edge would be outside.
        let units = |degrees: f64| libm::round(degrees * f64::from(UNITS_PER_DEGREE));
        let [west, south, east, north] = sides.map(units);
        let between = |lon: f64| {
            if crosses_antimeridian {
                lon >= west || lon <= east
            } else {
                west <= lon && lon <= east
            }
        };
        let names = [Some(at), at.across_antimeridian()].into_iter().flatten();
        (south..=north).contains(&f64::from(at.lat_e7()))
            && names
                .into_iter()
                .any(|name| between(f64::from(name.lon_e7())))
    }

    /// Boxes that together contain the area: west, south, east and north in units of 1e-7 degrees.
    /// None crosses the antimeridian.
    #[must_use]
    pub fn envelopes(&self) -> Vec<[f64; 4]> {
        let sides = |bounds: bounds::Bounds| {
            let ([west, south], [east, north]) = (bounds.lower(), bounds.upper());
            [west, south, east, north]
        };
        let units = |degrees: f64| libm::round(degrees * f64::from(UNITS_PER_DEGREE));
        match *self {
            Area::Circle(Circle { center, radius_m }) => bounds::around(center, center, radius_m)
                .map(sides)
                .collect(),
            Area::Fence(fence) => fence.bounds().map(sides).collect(),
            Area::Box([west, south, east, north]) if west > east => vec![
                [west, south, 180.0, north].map(units),
                [-180.0, south, east, north].map(units),
            ],
            Area::Box(sides) => vec![sides.map(units)],
        }
    }

    /// Boxes in space that together contain the area and all places within `margin_m` of it.
    fn boxes(&self, margin_m: f64) -> Vec<AABB<[f64; 3]>> {
        let (boxes, reach_m) = match *self {
            Area::Box(sides) => (vec![box_on_sphere(sides)], margin_m),
            Area::Circle(circle) => {
                let center = AABB::from_point(unit_vector(circle.center));
                (vec![center], margin_m + circle.radius_m)
            }
            Area::Fence(fence) => {
                let degrees = |units: f64| units / f64::from(UNITS_PER_DEGREE);
                let boxes = fence.bounds().map(|bounds| {
                    let ([west, south], [east, north]) = (bounds.lower(), bounds.upper());
                    box_on_sphere([west, south, east, north].map(degrees))
                });
                (boxes.collect(), margin_m)
            }
        };
        // The way through the earth is shorter than the way over its surface.
        let reach = reach_m / EARTH_RADIUS_M + ROUNDING;
        let wider = |around: AABB<[f64; 3]>| {
            let lower = around.lower().map(|side| side - reach);
            let upper = around.upper().map(|side| side + reach);
            AABB::from_corners(lower, upper)
        };
        boxes.into_iter().map(wider).collect()
    }
}

/// A page of the devices in an area, by name.
#[derive(Debug, Default)]
pub struct AreaPage {
    /// The devices.
    pub found: Vec<Located>,
    /// Name to continue after; `None` if there are certainly no more devices.
    pub more_after: Option<String>,
}

#[derive(Debug)]
struct CachedPosition {
    region: CompactString,
    fix: Fix,
    slot: CellSlot,
}

/// Last positions by device and by place. Results are sorted by distance, if there is one, then by
/// device.
#[derive(Debug)]
pub struct PositionCache {
    /// The boxes keep the table small. All replicas copy it at the same time when it grows.
    entries: PrefetchMap<CompactString, Box<CachedPosition>>,
    names: BTreeSet<Arc<str>>,
    places: Places,
}

impl Default for PositionCache {
    fn default() -> Self {
        PositionCache::with_cells(CELL_M)
    }
}

impl PositionCache {
    /// `cell_m` is the edge of the cells of [`Places`].
    pub(crate) fn with_cells(cell_m: f64) -> Self {
        PositionCache {
            entries: PrefetchMap::default(),
            names: BTreeSet::new(),
            places: Places::new(cell_m),
        }
    }

    /// Stores a fix, unless the device has a newer one.
    pub fn update(&mut self, device: &str, region: &str, fix: &Fix) {
        if self
            .entries
            .get(device)
            .is_none_or(|entry| entry.fix.ts_ms <= fix.ts_ms)
        {
            self.put(device, region, fix);
        }
    }

    /// Stores a fix, even if the device has a newer one.
    pub(crate) fn put(&mut self, device: &str, region: &str, fix: &Fix) {
        let Some(entry) = self.entries.get_mut(device) else {
            let name: Arc<str> = device.into();
            self.names.insert(Arc::clone(&name));
            let entry = CachedPosition {
                region: region.into(),
                fix: fix.clone(),
                slot: self.places.add(name, fix.at),
            };
            self.entries.insert(device.into(), Box::new(entry));
            return;
        };
        let (slot, has_moved) = (entry.slot, entry.fix.at != fix.at);
        entry.fix.clone_from(fix);
        if entry.region != region {
            entry.region = region.into();
        }
        if has_moved && !self.places.move_in_cell(slot, fix.at) {
            let name = self.vacate(slot);
            let slot = self.places.add(name, fix.at);
            self.set_slot(device, slot);
        }
    }

    /// Takes a device out of its cell. Returns its name.
    fn vacate(&mut self, slot: CellSlot) -> Arc<str> {
        let (name, successor) = self.places.remove(slot);
        if let Some(successor) = successor {
            self.set_slot(&successor, slot);
        }
        name
    }

    fn set_slot(&mut self, device: &str, slot: CellSlot) {
        let entry = self.entries.get_mut(device);
        entry.expect("each device in a cell has a position").slot = slot;
    }

    /// See [`crate::GeoEngine::prefetch`].
    pub(crate) fn prefetch(&self, devices: &[&str]) {
        let known = likely_entries(&self.entries, devices.iter());
        known.iter().for_each(|(_, entry)| prefetch(entry.as_ref()));
        self.places
            .prefetch(known.iter().map(|(_, entry)| entry.slot));
    }

    /// Deletes a device.
    pub(crate) fn remove(&mut self, device: &str) {
        if let Some(entry) = self.entries.remove(device) {
            self.names.remove(device);
            self.vacate(entry.slot);
        }
    }

    /// Panics if the names or the places disagree with the positions.
    pub(crate) fn check(&self) {
        assert!(
            self.names
                .iter()
                .all(|name| self.entries.contains_key(&**name))
        );
        assert_eq!(self.names.len(), self.entries.len(), "the names of devices");
        let mut count = 0;
        for (slot, at, device) in self.places.checked() {
            let entry = self.entries.get(&**device);
            assert!(
                entry.is_some_and(|entry| (entry.slot, entry.fix.at) == (slot, at)),
                "{device} is at another place"
            );
            count += 1;
        }
        assert_eq!(count, self.entries.len(), "devices at the places");
    }

    /// Number of devices.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no devices.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Up to `max` device names after `after`, sorted.
    #[must_use]
    pub fn names_after(&self, after: &str, max: usize) -> Vec<Arc<str>> {
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        self.names
            .range::<str, _>(behind)
            .take(max)
            .cloned()
            .collect()
    }

    /// The selected keys after `after`, sorted.
    pub fn keys_among(&self, keys: &KeySelection, after: &str) -> impl Iterator<Item = &Arc<str>> {
        let selected = keys.walk(after, |from| {
            let names = self.names.range::<str, _>((from, Bound::Unbounded));
            names.map(|name| (name, ()))
        });
        selected.map(|(name, ())| name)
    }

    /// The last position of `device`.
    #[must_use]
    pub fn get(&self, device: &str) -> Option<Located> {
        self.entries
            .get(device)
            .map(|entry| located(device, entry, None))
    }

    /// The `k` devices nearest to `at`, nearest first.
    #[must_use]
    pub fn nearest(&self, at: Coordinate, k: usize) -> Vec<Located> {
        self.within(at, f64::INFINITY, k)
    }

    /// The devices within `radius_m` of `at`, nearest first, and at most `max` of them.
    #[must_use]
    pub fn within(&self, at: Coordinate, radius_m: f64, max: usize) -> Vec<Located> {
        self.within_among(&KeySelection::ALL, (at, radius_m), max, |_, _, _| true)
    }

    /// Like [`PositionCache::within`], among the selected keys for whose distance, key and region
    /// `counts` returns true. The search by place goes on only while it is cheaper than a look at
    /// each of the selected keys.
    #[must_use]
    pub fn within_among(
        &self,
        keys: &KeySelection,
        (at, radius_m): (Coordinate, f64),
        max: usize,
        counts: impl Fn(f64, &str, &str) -> bool,
    ) -> Vec<Located> {
        let counts = |away_m: f64, key: &str| counts(away_m, key, &self.entries[key].region);
        let mut count = max;
        let found = loop {
            let own = || self.keys_among(keys, "");
            if !keys.has_all() && own().nth(count.max(ONE_BY_ONE_MAX)).is_none() {
                let all = own().map(|key| (distance_m(at, self.entries[&**key].fix.at), key));
                let near = all.filter(|(away_m, key)| *away_m <= radius_m && counts(*away_m, key));
                let mut found = Vec::from_iter(near);
                found.sort_by(|a, b| a.0.total_cmp(&b.0));
                break found;
            }
            // Other keys count here, so that the search ends after `count` of them.
            let fills = |away_m, key: &str| !keys.has(key) || counts(away_m, key);
            let mut found = self.places.nearest(at, radius_m, count, fills);
            let are_all = found.len() < count;
            found.retain(|(_, key)| keys.has(key));
            if are_all || found.len() >= max {
                break found;
            }
            count = count.saturating_mul(4);
        };
        let first = found.into_iter().take(max);
        first
            .map(|(away_m, key)| located(key, &self.entries[&**key], Some(away_m)))
            .collect()
    }

    /// The first `max` devices by name that pass `counts`, and are within `radius_m` of `at` but
    /// not of `other`. Devices at one place are compared together.
    pub(crate) fn within_only(
        &self,
        counts: impl Fn(&str) -> bool,
        at: Coordinate,
        other: Option<Coordinate>,
        radius_m: f64,
        max: usize,
    ) -> Vec<Arc<str>> {
        let is_selected = |place: Coordinate| {
            distance_m(at, place) <= radius_m
                && other.is_none_or(|other| distance_m(other, place) > radius_m)
        };
        // The next device may be at the same place.
        let mut last = (at, is_selected(at));
        let near = self.places.around(at, radius_m).filter(|(place, known)| {
            if last.0 != *place {
                last = (*place, is_selected(*place));
            }
            last.1 && counts(known)
        });
        let mut found: Vec<&Arc<str>> = near.map(|(_, known)| known).collect();
        found.sort_unstable();
        found.into_iter().take(max).cloned().collect()
    }

    /// Up to `limit` devices of `area` with names after `after`. Examines at most `visits` names.
    #[must_use]
    pub fn page(&self, area: Area<'_>, after: &str, limit: usize, visits: usize) -> AreaPage {
        self.page_among(&KeySelection::ALL, area, after, limit, visits)
    }

    /// Like [`PositionCache::page`], among the selected keys.
    #[must_use]
    pub fn page_among(
        &self,
        keys: &KeySelection,
        area: Area<'_>,
        after: &str,
        limit: usize,
        visits: usize,
    ) -> AreaPage {
        let few = self.few(area.boxes(0.0).into_iter());
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        match &few {
            Some(few) => {
                let own = few.range::<str, _>(behind).filter(|key| keys.has(key));
                self.pick(area, own, limit, usize::MAX)
            }
            None => self.pick(area, self.keys_among(keys, after), limit, visits),
        }
    }

    /// Up to `limit` devices with names after `after`, each with its region. All devices within
    /// `margin_m` of `area` are among them, and others may be.
    #[must_use]
    pub fn candidates(
        &self,
        area: Area<'_>,
        margin_m: f64,
        after: &str,
        limit: usize,
    ) -> Vec<(Arc<str>, &str)> {
        let few = self.few(area.boxes(margin_m).into_iter());
        let names = few.as_ref().unwrap_or(&self.names);
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let names = names.range::<str, _>(behind).take(limit);
        let with_region = |name: &Arc<str>| {
            let entry = self.entries.get(&**name).expect("each name has a position");
            (Arc::clone(name), &*entry.region)
        };
        names.map(with_region).collect()
    }

    /// The devices in some boxes; `None` if there are more than [`BY_PLACE_MAX`].
    fn few(&self, boxes: impl Iterator<Item = AABB<[f64; 3]>>) -> Option<BTreeSet<Arc<str>>> {
        let mut few = BTreeSet::new();
        for around in boxes {
            for device in self.places.in_box(around) {
                if few.len() == BY_PLACE_MAX {
                    return None;
                }
                few.insert(Arc::clone(device));
            }
        }
        Some(few)
    }

    fn pick<'a>(
        &self,
        area: Area<'_>,
        names: impl Iterator<Item = &'a Arc<str>>,
        limit: usize,
        visits: usize,
    ) -> AreaPage {
        let mut page = AreaPage::default();
        for (count, name) in names.enumerate() {
            let Some(entry) = self.entries.get(&**name) else {
                continue;
            };
            if area.contains(&entry.region, name, entry.fix.at) {
                page.found.push(located(name, entry, None));
            }
            if page.found.len() >= limit || count + 1 >= visits {
                page.more_after = Some(name.to_string());
                break;
            }
        }
        page
    }
}

fn located(device: &str, entry: &CachedPosition, distance_m: Option<f64>) -> Located {
    Located {
        device: device.to_owned(),
        region: entry.region.to_string(),
        fix: entry.fix.clone(),
        distance_m,
    }
}

/// The box in space that contains a box of longitudes and latitudes.
fn box_on_sphere([west, south, east, north]: [f64; 4]) -> AABB<[f64; 3]> {
    let east = if west <= east { east } else { east + 360.0 };
    let radians = f64::to_radians;
    // Distance from the axis: smallest at the parallel nearer to a pole, largest at the one nearer
    // to the equator.
    let (a, b) = (libm::cos(radians(south)), libm::cos(radians(north)));
    let near_axis = a.min(b);
    let off_axis = if south <= 0.0 && north >= 0.0 {
        1.0
    } else {
        a.max(b)
    };
    let extent = |turned: f64| {
        // The range of the cosine over the longitudes: its values at the ends, and its extremes if
        // a multiple of 180 degrees is between them.
        let (west, east) = (west - turned, east - turned);
        let (first, second) = (libm::cos(radians(west)), libm::cos(radians(east)));
        let passes = |degrees: f64| libm::ceil((west - degrees) / 360.0) * 360.0 + degrees <= east;
        let low = if passes(180.0) {
            -1.0
        } else {
            first.min(second)
        };
        let high = if passes(0.0) { 1.0 } else { first.max(second) };
        let low = low * if low < 0.0 { off_axis } else { near_axis };
        let high = high * if high > 0.0 { off_axis } else { near_axis };
        (low - ROUNDING, high + ROUNDING)
    };
    let (x, y) = (extent(0.0), extent(90.0));
    let z = (
        libm::sin(radians(south)) - ROUNDING,
        libm::sin(radians(north)) + ROUNDING,
    );
    AABB::from_corners([x.0, y.0, z.0], [x.1, y.1, z.1])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(lat: f64, lon: f64) -> Coordinate {
        Coordinate::from_degrees(lat, lon).expect("a place")
    }

    fn put(cache: &mut PositionCache, number: usize, at: Coordinate) {
        cache.put(&format!("d{number:05}"), "r", &Fix::new(1, at));
    }

    #[test]
    fn a_tenant_finds_its_devices_without_visiting_those_of_a_larger_one() {
        let mut cache = PositionCache::default();
        for (tenant, count, lat) in [
            ("acme", 3000, 60.0),
            ("bolt", 300, 60.01),
            ("zeta", 2, 61.0),
        ] {
            for number in 0..count {
                let fix = Fix::new(1, at(lat + f64::from(number / 2) / 1e4, 25.0));
                cache.put(&format!("{tenant}/{number}"), "r", &fix);
            }
        }
        for tenant in ["acme", "bolt", "zeta"] {
            let (keys, center) = (KeySelection::new([tenant], false), at(60.0, 25.0));
            let all = cache.nearest(center, usize::MAX).into_iter();
            let expected = all.filter(|one| keys.has(&one.device)).take(5);
            assert!(
                expected.eq(cache.within_among(&keys, (center, 1e6), 5, |_, _, _| true)),
                "{tenant}"
            );
        }
        let (zeta, visits) = (KeySelection::new(["zeta"], false), 3);
        let page = cache.page_among(&zeta, Area::Box([24.0, 59.0, 26.0, 62.0]), "", 10, visits);
        assert_eq!((page.found.len(), page.more_after), (2, None));
    }

    #[test]
    fn devices_at_one_place_are_all_found_there_and_leave_one_by_one() {
        let (depot, road) = (at(60.0, 25.0), at(60.5, 25.0));
        let mut cache = PositionCache::default();
        (0..100).for_each(|number| put(&mut cache, number, depot));
        assert_eq!(cache.within(depot, 1.0, usize::MAX).len(), 100);
        assert_eq!(cache.nearest(depot, 3).len(), 3);
        (0..99).for_each(|number| put(&mut cache, number, road));
        cache.remove("d00000");
        assert_eq!(cache.within(depot, 1.0, usize::MAX)[0].device, "d00099");
        assert_eq!(cache.within(road, 1.0, usize::MAX).len(), 98);
        (1..100).for_each(|number| cache.remove(&format!("d{number:05}")));
        cache.check();
        assert!(cache.is_empty());
    }

    #[test]
    fn devices_near_one_of_two_places_are_found_by_name_and_those_near_both_are_not() {
        let (depot, gate, road) = (at(60.0, 25.0), at(60.0005, 25.0), at(60.001, 25.0));
        let mut cache = PositionCache::default();
        for (number, place) in [depot, road, depot, gate, depot].into_iter().enumerate() {
            put(&mut cache, number, place);
        }
        let found = |from, other, max| {
            let found = cache.within_only(|known| known != "d00002", from, other, 100.0, max);
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(found(depot, Some(road), 9), ["d00000", "d00004"]);
        assert_eq!(found(depot, Some(road), 1), ["d00000"]);
        assert_eq!(found(road, Some(depot), 9), ["d00001"]);
        assert_eq!(found(depot, None, 9), ["d00000", "d00003", "d00004"]);
    }

    #[test]
    fn a_circle_has_the_devices_within_its_radius_and_candidates_include_those_beside_it() {
        let mut cache = PositionCache::default();
        // 0.001 degrees of latitude are 111 m. The circle crosses the antimeridian.
        for (number, lon) in [179.999, -179.999, -179.99].into_iter().enumerate() {
            put(&mut cache, number, at(0.0, lon));
        }
        let circle = Area::Circle(Circle {
            center: at(0.0, 180.0),
            radius_m: 200.0,
        });
        let page = cache.page(circle, "", 9, 9);
        let found: Vec<_> = page.found.iter().map(|found| &*found.device).collect();
        assert_eq!(found, ["d00000", "d00001"]);
        assert_eq!(cache.candidates(circle, 0.0, "", 9).len(), 2);
        let near = cache.candidates(circle, 2000.0, "d00000", 9);
        let near: Vec<_> = near
            .iter()
            .map(|(name, region)| (&**name, *region))
            .collect();
        assert_eq!(near, [("d00001", "r"), ("d00002", "r")]);
    }

    #[test]
    fn a_device_on_the_edge_of_a_box_is_inside() {
        let mut cache = PositionCache::default();
        put(&mut cache, 0, at(0.07, 0.41));
        for sides in [
            [0.41, 0.07, 1.0, 1.0],
            [-1.0, -1.0, 0.41, 0.07],
            [0.41, 0.07, 0.41, 0.07],
            // Almost the whole way around the earth, and not a line.
            [0.400_000_01, -1.0, 0.4, 1.0],
        ] {
            let page = cache.page(Area::Box(sides), "", 9, 9);
            assert_eq!(page.found.len(), 1, "{sides:?}");
        }
    }

    #[test]
    fn pages_of_an_area_have_each_device_once_however_many_there_are() {
        for count in [100, BY_PLACE_MAX + 500] {
            let mut cache = PositionCache::default();
            for number in 0..count {
                let lon = if number % 10 == 0 { 25.0 } else { 35.0 };
                put(&mut cache, number, at(60.0, lon + number as f64 / 1e5));
            }
            for (sides, expected) in [
                ([20.0, 50.0, 30.0, 70.0], count / 10),
                ([-180.0, -90.0, 180.0, 90.0], count),
            ] {
                let (mut found, mut after) = (Vec::new(), Some(String::new()));
                while let Some(behind) = after {
                    let page = cache.page(Area::Box(sides), &behind, 7, 50);
                    assert!(page.found.len() <= 7);
                    found.extend(page.found.into_iter().map(|located| located.device));
                    after = page.more_after;
                }
                assert_eq!(found.len(), expected);
                assert!(found.is_sorted_by(|a, b| a < b), "by name, each once");
            }
        }
    }
}
