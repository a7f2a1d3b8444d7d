//! Finds the place at which a position is compared with the most fences.
//!
//! The index compares a position with each part of a fence whose box contains it. So boxes count,
//! and not the exact shapes. A line that sweeps from west to east takes O(n log n) for n boxes.

use std::ops::Deref;

use crate::coordinate::UNITS_PER_DEGREE;
use crate::fence::{Fence, FencePart};

/// So many stretches of corridors count as one area. The stretches of one line overlap each other.
const STRETCHES_PER_AREA: i32 = 20;

/// A place, and the fences there.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct FenceOverlap {
    /// Number of the circles and polygons whose boxes contain the place. 20 stretches count as one.
    pub areas: u32,
    /// Longitude and latitude, in degrees.
    pub place: [f64; 2],
}

impl Fence {
    /// West, south, east and north of one box around all its boxes, in 1e-7 degree.
    #[must_use]
    pub fn extent_e7(&self) -> [i32; 4] {
        let boxes = self
            .parts
            .iter()
            .flat_map(|part| part.bounds(self.hysteresis_m));
        boxes.fold([i32::MAX, i32::MAX, i32::MIN, i32::MIN], |all, bounds| {
            let [west, south] = bounds.lower().map(|units| units as i32);
            let [east, north] = bounds.upper().map(|units| units as i32);
            [
                all[0].min(west),
                all[1].min(south),
                all[2].max(east),
                all[3].max(north),
            ]
        })
    }
}

/// The place at which the most of these fences overlap.
pub fn deepest_overlap(fences: impl Iterator<Item = impl Deref<Target = Fence>>) -> FenceOverlap {
    // The western and eastern sides of the boxes: longitude, change of the depth, and latitudes.
    let (mut sides, mut rows) = (Vec::new(), Vec::new());
    for fence in fences {
        for part in &fence.parts {
            let weight = match part {
                FencePart::Stretch(_) => 1,
                FencePart::Circle(_) | FencePart::Polygon(_) => STRETCHES_PER_AREA,
            };
            for bounds in part.bounds(fence.hysteresis_m) {
                let corners = [bounds.lower(), bounds.upper()];
                let [[west, south], [east, north]] = corners.map(|at| at.map(|units| units as i32));
                sides.extend([
                    (west, weight, south, north),
                    (east + 1, -weight, south, north),
                ]);
                rows.extend([south, north + 1]);
            }
        }
    }
    sides.sort_unstable();
    rows.sort_unstable();
    rows.dedup();
    let row_of = |lat: i32| rows.partition_point(|row| *row < lat);
    let (mut depths, mut deepest) = (RowDepths::new(rows.len()), FenceOverlap::default());
    for (lon, change, south, north) in sides {
        depths.add_from(row_of(south), change);
        depths.add_from(row_of(north + 1), -change);
        let all = depths.all();
        let areas = (all.depth / STRETCHES_PER_AREA).unsigned_abs();
        if areas > deepest.areas {
            let degrees = |units: i32| f64::from(units) / f64::from(UNITS_PER_DEGREE);
            let place = [lon, rows[all.deepest_row]].map(degrees);
            deepest = FenceOverlap { areas, place };
        }
    }
    deepest
}

/// Neighbouring rows of latitude. Depths are relative to the row before them.
#[derive(Clone, Copy, Default)]
struct RowSpan {
    last_depth: i32,
    /// The greatest depth.
    depth: i32,
    deepest_row: usize,
}

/// A binary tree of spans. The halves of span `n` are `2n` and `2n + 1`, and single rows come last.
struct RowDepths(Vec<RowSpan>);

impl RowDepths {
    fn new(rows: usize) -> Self {
        RowDepths(vec![RowSpan::default(); 2 * rows.next_power_of_two()])
    }

    fn all(&self) -> RowSpan {
        self.0[1]
    }

    /// Changes the depth of `row` and of all rows north of it.
    fn add_from(&mut self, row: usize, change: i32) {
        let mut at = self.0.len() / 2 + row;
        let depth = self.0[at].depth + change;
        self.0[at] = RowSpan {
            last_depth: depth,
            depth,
            deepest_row: row,
        };
        while at > 1 {
            at /= 2;
            let (south, mut north) = (self.0[2 * at], self.0[2 * at + 1]);
            north.depth += south.last_depth;
            let deeper = if north.depth > south.depth {
                north
            } else {
                south
            };
            self.0[at] = RowSpan {
                last_depth: south.last_depth + north.last_depth,
                ..deeper
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn fence(kind: &str, coordinates: &Value, properties: &Value) -> Fence {
        let geometry = json!({ "type": kind, "coordinates": coordinates });
        let feature = json!({
            "type": "Feature", "id": "f", "properties": properties, "geometry": geometry,
        });
        Fence::from_record(&feature.to_string(), 1, true).expect("a fence")
    }

    fn square(&(x, y, size): &(i32, i32, i32)) -> Fence {
        let ring = [
            [x, y],
            [x + size, y],
            [x + size, y + size],
            [x, y + size],
            [x, y],
        ];
        fence("Polygon", &json!([ring]), &json!({}))
    }

    proptest! {
        #[test]
        fn the_sweep_agrees_with_a_count_at_each_place(
            squares in prop::collection::vec((0..12, 0..12, 1..6), 0..30),
        ) {
            let count_at = |[lon, lat]: [i32; 2]| {
                let has = |from: i32, size: i32, at: i32| (from..=from + size).contains(&at);
                let all = squares.iter();
                all.filter(|(x, y, size)| has(*x, *size, lon) && has(*y, *size, lat)).count()
            };
            let most = (0..144).map(|at| count_at([at / 12, at % 12])).max();
            let found = deepest_overlap(Vec::from_iter(squares.iter().map(square)).iter());
            prop_assert_eq!(Some(found.areas as usize), most);
            prop_assert_eq!(Some(count_at(found.place.map(|at| libm::round(at) as i32))), most);
        }
    }

    #[test]
    fn twenty_stretches_of_a_corridor_count_as_one_area() {
        let line = Vec::from_iter((0..=100).map(|step| [25.0, 60.0 + f64::from(step) / 1e5]));
        let corridor = fence("LineString", &json!(line), &json!({ "buffer_m": 500 }));
        assert_eq!(deepest_overlap([corridor].iter()).areas, 5);
    }
}
