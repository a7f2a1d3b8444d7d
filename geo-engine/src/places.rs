//! Finds devices by place.
//!
//! Places are points on a sphere in space. So the antimeridian and the poles need no special cases,
//! and the nearer of two chords belongs to the nearer great circle. Space is divided into cubic
//! cells, and an R-tree has those with devices: to change the tree for every fix would cost more
//! than any other part of its way through the engine.

use std::collections::{BTreeSet, BinaryHeap};
use std::f64::consts::PI;
use std::sync::Arc;

use meridian_prefetch::{PrefetchMap, likely_entries, prefetch};
use rstar::{AABB, Envelope, RTree};

use crate::coordinate::Coordinate;
use crate::distance::{EARTH_RADIUS_M, distance_m};

/// Limit for the distance of two places minus the distance of their cells, in cells: the diagonal
/// of a cell, rounded up.
const DIAGONAL: f64 = 1.75;

const UNKNOWN_SLOT: &str = "a slot is used only until its device is removed";

/// The number of a cell along each axis.
type Cell = [i64; 3];

/// Where [`Places`] has a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CellSlot {
    cell: Cell,
    index: usize,
}

/// Devices, sorted into cells.
#[derive(Debug)]
pub(crate) struct Places {
    /// Number of cells side by side in an earth radius.
    scale: f64,
    /// The cells with devices.
    cells: RTree<Cell>,
    /// The devices of each cell, with their places. The order differs between replicas, so no
    /// result may depend on it.
    devices: PrefetchMap<Cell, Vec<(Coordinate, Arc<str>)>>,
}

impl Places {
    /// `cell_m` is the edge of a cell in metres. A search visits all devices of the cells that it
    /// touches, so a cell should not be much larger than the usual area of a search.
    pub(crate) fn new(cell_m: f64) -> Self {
        Places {
            scale: EARTH_RADIUS_M / cell_m,
            cells: RTree::new(),
            devices: PrefetchMap::default(),
        }
    }

    /// Adds a device at a place.
    pub(crate) fn add(&mut self, device: Arc<str>, at: Coordinate) -> CellSlot {
        let cell = self.cell(at);
        let devices = self.devices.entry(cell).or_default();
        if devices.is_empty() {
            self.cells.insert(cell);
        }
        devices.push((at, device));
        let index = devices.len() - 1;
        CellSlot { cell, index }
    }

    /// Removes the device in `slot`. Returns it, and the device that has this slot from now on.
    pub(crate) fn remove(&mut self, slot: CellSlot) -> (Arc<str>, Option<Arc<str>>) {
        let devices = self.devices.get_mut(&slot.cell).expect(UNKNOWN_SLOT);
        let (_, removed) = devices.swap_remove(slot.index);
        let successor = devices.get(slot.index).map(|(_, name)| Arc::clone(name));
        if devices.is_empty() {
            self.devices.remove(&slot.cell);
            self.cells.remove(&slot.cell);
        } else if devices.len() < devices.capacity() / 4 {
            devices.shrink_to(2 * devices.len());
        }
        (removed, successor)
    }

    /// Moves the device in `slot`, if `to` is in the same cell. Returns whether it has.
    pub(crate) fn move_in_cell(&mut self, slot: CellSlot, to: Coordinate) -> bool {
        let stays = self.cell(to) == slot.cell;
        if stays {
            self.devices.get_mut(&slot.cell).expect(UNKNOWN_SLOT)[slot.index].0 = to;
        }
        stays
    }

    /// See [`crate::GeoEngine::prefetch`].
    pub(crate) fn prefetch(&self, slots: impl Iterator<Item = CellSlot> + Clone) {
        let cells = likely_entries(&self.devices, slots.clone().map(|slot| slot.cell));
        for ((_, devices), slot) in cells.into_iter().zip(slots) {
            devices.get(slot.index).into_iter().for_each(prefetch);
        }
    }

    /// The `max` devices nearest to `at` and within `radius_m`, with their distances in metres.
    /// Sorted by distance, then by name. Only devices that pass `counts` count.
    pub(crate) fn nearest(
        &self,
        at: Coordinate,
        radius_m: f64,
        max: usize,
        counts: impl Fn(f64, &str) -> bool,
    ) -> Vec<(f64, &Arc<str>)> {
        // The farthest one first. The bits of positive numbers are in the order of the numbers.
        let mut found: BinaryHeap<(u64, &Arc<str>)> = BinaryHeap::new();
        let cells = self
            .cells
            .nearest_neighbor_iter_with_distance_2(self.cell(at));
        for (cell, distance_2) in cells {
            let farthest_m = match found.peek() {
                _ if found.len() < max => radius_m,
                Some((bits, _)) => f64::from_bits(*bits),
                None => 0.0,
            };
            if libm::sqrt(distance_2 as f64) > self.reach(farthest_m) {
                break;
            }
            // The next device may have the same place, such as a depot or a default position.
            let mut last = (at, 0.0);
            for (place, device) in self.in_cell(*cell) {
                if last.0 != place {
                    last = (place, distance_m(at, place));
                }
                let next = (last.1.to_bits(), device);
                let is_nearer = found.len() < max || found.peek().is_some_and(|far| next < *far);
                if last.1 <= radius_m && is_nearer && counts(last.1, device) {
                    found.push(next);
                    if found.len() > max {
                        found.pop();
                    }
                }
            }
        }
        let found = found.into_sorted_vec().into_iter();
        found
            .map(|(bits, device)| (f64::from_bits(bits), device))
            .collect()
    }

    /// The devices within `radius_m` of `at`, and others beside them, each with its place.
    pub(crate) fn around(
        &self,
        at: Coordinate,
        radius_m: f64,
    ) -> impl Iterator<Item = (Coordinate, &Arc<str>)> {
        let reach = self.reach(radius_m);
        let cells = self
            .cells
            .locate_within_distance(self.cell(at), libm::ceil(reach * reach) as i64);
        cells.flat_map(|cell| self.in_cell(*cell))
    }

    /// The devices in a box in space. Its unit is the earth radius.
    pub(crate) fn in_box(&self, sides: AABB<[f64; 3]>) -> impl Iterator<Item = &Arc<str>> {
        let cells = AABB::from_corners(self.cell_of(sides.lower()), self.cell_of(sides.upper()));
        let cells = self.cells.locate_in_envelope_intersecting(cells);
        let devices = cells.flat_map(|cell| self.in_cell(*cell));
        let inside = devices.filter(move |(at, _)| sides.contains_point(&unit_vector(*at)));
        inside.map(|(_, device)| device)
    }

    /// All devices with their slots and places. Panics if the cells disagree with them.
    pub(crate) fn checked(&self) -> impl Iterator<Item = (CellSlot, Coordinate, &Arc<str>)> {
        let used: BTreeSet<Cell> = self.devices.keys().copied().collect();
        let known: BTreeSet<Cell> = self.cells.iter().copied().collect();
        assert_eq!(used, known, "the cells with devices");
        assert_eq!(known.len(), self.cells.size(), "each cell once");
        used.into_iter().flat_map(move |cell| {
            assert!(self.in_cell(cell).next().is_some(), "{cell:?} is empty");
            let devices = self.in_cell(cell).enumerate();
            devices.map(move |(index, (at, device))| {
                assert_eq!(cell, self.cell(at), "{device} is in another cell");
                (CellSlot { cell, index }, at, device)
            })
        })
    }

    fn in_cell(&self, cell: Cell) -> impl Iterator<Item = (Coordinate, &Arc<str>)> {
        let devices = self.devices.get(&cell).into_iter().flatten();
        devices.map(|(at, device)| (*at, device))
    }

    fn cell(&self, at: Coordinate) -> Cell {
        self.cell_of(unit_vector(at))
    }

    fn cell_of(&self, point: [f64; 3]) -> Cell {
        point.map(|side| libm::floor(side * self.scale) as i64)
    }

    /// The largest distance of two cells with places up to `distance_m` apart, in cells.
    fn reach(&self, distance_m: f64) -> f64 {
        let angle = (distance_m / EARTH_RADIUS_M).clamp(0.0, PI);
        2.0 * libm::sin(angle * 0.5) * self.scale + DIAGONAL
    }
}

/// A place as a point on the unit sphere.
pub(crate) fn unit_vector(at: Coordinate) -> [f64; 3] {
    let (sin_lat, cos_lat) = libm::sincos(at.lat_deg().to_radians());
    let (sin_lon, cos_lon) = libm::sincos(at.lon_deg().to_radians());
    [cos_lat * cos_lon, cos_lat * sin_lon, sin_lat]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Places in an area of 3 km that is at a pole or crosses the antimeridian, and everywhere.
    fn place() -> impl Strategy<Value = Coordinate> {
        let near = (-0.015..0.015_f64, -0.015..0.015_f64);
        let everywhere = (-90.0..=90.0_f64, -180.0..=180.0_f64);
        let at = |lat: f64, lon: f64| Coordinate::from_degrees(lat, lon).expect("a place");
        prop_oneof![
            near.clone().prop_map(move |(lat, lon)| at(
                lat,
                if lon < 0.0 { lon + 180.0 } else { lon - 180.0 }
            )),
            near.prop_map(move |(lat, lon)| at(90.0 - lat.abs(), lon * 12_000.0)),
            everywhere.prop_map(move |(lat, lon)| at(lat, lon)),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn searches_find_what_a_comparison_with_every_device_finds(
            moves in prop::collection::vec((0..40_usize, place()), 1..120),
            at in place(),
            radius_m in prop_oneof![0.0..3e3_f64, 0.0..2.1e7_f64],
            max in 0..20_usize,
            cell_m in prop_oneof![Just(50.0), Just(1e3)],
        ) {
            let mut places = Places::new(cell_m);
            let mut known: Vec<Option<(Coordinate, Arc<str>)>> = vec![None; 40];
            let mut slots: PrefetchMap<Arc<str>, CellSlot> = PrefetchMap::default();
            for (number, to) in moves {
                let name: Arc<str> = format!("d{number:02}").into();
                // Every third device stays at one depot.
                let to = if number % 3 == 0 { at } else { to };
                known[number] = Some((to, Arc::clone(&name)));
                if let Some(slot) = slots.get(&name).copied() {
                    if places.move_in_cell(slot, to) {
                        continue;
                    }
                    let (removed, successor) = places.remove(slot);
                    prop_assert_eq!(&removed, &name);
                    slots.extend(successor.map(|successor| (successor, slot)));
                }
                slots.insert(Arc::clone(&name), places.add(name, to));
            }
            let known: Vec<_> = known.into_iter().flatten().collect();
            prop_assert_eq!(places.checked().count(), known.len());
            prop_assert!(places.checked().all(|(slot, _, name)| slots[name] == slot));

            let distances = known.iter().map(|(place, name)| (distance_m(at, *place), name));
            let mut near: Vec<_> = distances.filter(|(far_m, _)| *far_m <= radius_m).collect();
            near.sort_by(|a, b| a.partial_cmp(b).expect("numbers"));
            let around: BTreeSet<_> = places.around(at, radius_m).map(|(_, name)| name).collect();
            prop_assert!(near.iter().all(|(_, name)| around.contains(name)));
            near.truncate(max);
            prop_assert_eq!(places.nearest(at, radius_m, max, |_, _| true), near);
        }
    }
}
