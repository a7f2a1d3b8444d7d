//! The streets of central Helsinki, and the shortest ways on them.
//!
//! `scripts/demo-map ─► **streets** ─► itinerary`. The licence of the data is in `helsinki/NOTICE`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Each point has its longitude, its latitude, and the points that a car can drive to next.
const GRAPH: &str = include_str!("helsinki/streets.json");
const LAT_DEGREE_M: f64 = 111_195.0;
const LON_DEGREE_M: f64 = 55_315.0;
/// A way keeps so close to the middle of its street.
const TOLERANCE_M: f64 = 9.0;
/// A longer straight piece could pass a speed limit without a position inside.
const STRAIGHT_M_MAX: f64 = 300.0;

/// A place in the town, which is small enough to count as flat.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct TownSpot {
    pub(super) lon: f64,
    pub(super) lat: f64,
}

impl TownSpot {
    /// Metres to the east and to the north.
    fn offset_m(self, to: TownSpot) -> (f64, f64) {
        (
            (to.lon - self.lon) * LON_DEGREE_M,
            (to.lat - self.lat) * LAT_DEGREE_M,
        )
    }

    pub(super) fn distance_m(self, to: TownSpot) -> f64 {
        let (east, north) = self.offset_m(to);
        east.hypot(north)
    }

    pub(super) fn course_deg(self, to: TownSpot) -> f64 {
        let (east, north) = self.offset_m(to);
        east.atan2(north).to_degrees().rem_euclid(360.0)
    }

    /// The place after `share` of the straight line to `to`.
    pub(super) fn toward(self, to: TownSpot, share: f64) -> TownSpot {
        TownSpot {
            lon: self.lon + (to.lon - self.lon) * share,
            lat: self.lat + (to.lat - self.lat) * share,
        }
    }

    fn distance_to_line_m(self, from: TownSpot, to: TownSpot) -> f64 {
        let (line, own) = (from.offset_m(to), from.offset_m(self));
        let square = (line.0 * line.0 + line.1 * line.1).max(f64::EPSILON);
        let share = (own.0 * line.0 + own.1 * line.1) / square;
        self.distance_m(from.toward(to, share.clamp(0.0, 1.0)))
    }
}

/// See the module.
pub(super) struct Streets {
    points: Vec<TownSpot>,
    /// For each destination and each point, the next point of the shortest way.
    signposts: Vec<Vec<Option<usize>>>,
}

impl Streets {
    /// Finds the ways from all points to the `destinations`.
    pub(super) fn leading_to(destinations: &[TownSpot]) -> Streets {
        let graph: Vec<(f64, f64, Vec<usize>)> =
            serde_json::from_str(GRAPH).expect("the tests read the same graph");
        let mut before = vec![Vec::new(); graph.len()];
        for (from, (_, _, next)) in graph.iter().enumerate() {
            next.iter().for_each(|to| before[*to].push(from));
        }
        let points: Vec<TownSpot> = graph
            .iter()
            .map(|&(lon, lat, _)| TownSpot { lon, lat })
            .collect();
        let signposts = destinations
            .iter()
            .map(|to| signposts(&points, &before, *to))
            .collect();
        Streets { points, signposts }
    }

    /// The corners of the way from `from` to the destination with this index, with both ends. The
    /// way ends up to `short_m` before the destination.
    pub(super) fn way(&self, from: TownSpot, destination: usize, short_m: f64) -> Vec<TownSpot> {
        let next = |point: &usize| self.signposts[destination][*point];
        let points = std::iter::successors(Some(nearest(&self.points, from)), next);
        let mut line = vec![from];
        line.extend(points.map(|point| self.points[point]));
        let end = line[line.len() - 1];
        while line.len() > 2 && line[line.len() - 2].distance_m(end) < short_m {
            line.pop();
        }
        let mut corners = vec![from];
        add_corners(&line, &mut corners);
        corners
    }
}

fn nearest(points: &[TownSpot], to: TownSpot) -> usize {
    let by_distance = (0..points.len()).min_by_key(|point| points[*point].distance_m(to) as u64);
    by_distance.expect("the graph has points")
}

/// Dijkstra's algorithm, backwards from the destination.
fn signposts(
    points: &[TownSpot],
    before: &[Vec<usize>],
    destination: TownSpot,
) -> Vec<Option<usize>> {
    let mut signposts = vec![None; points.len()];
    let mut is_reached = vec![false; points.len()];
    let mut open = BinaryHeap::from([(Reverse(0), nearest(points, destination), None)]);
    while let Some((Reverse(way_cm), point, next)) = open.pop() {
        if std::mem::replace(&mut is_reached[point], true) {
            continue;
        }
        signposts[point] = next;
        for &earlier in &before[point] {
            let step_cm = (points[earlier].distance_m(points[point]) * 100.0) as u64;
            open.push((Reverse(way_cm + step_cm), earlier, Some(point)));
        }
    }
    signposts
}

/// Adds the corners of `line` and its end (Douglas and Peucker).
fn add_corners(line: &[TownSpot], corners: &mut Vec<TownSpot>) {
    let (from, to) = (line[0], line[line.len() - 1]);
    let inner = (1..line.len() - 1).map(|at| (at, line[at].distance_to_line_m(from, to)));
    let corner = match inner.max_by(|a, b| a.1.total_cmp(&b.1)) {
        Some((farthest, off_m)) if off_m > TOLERANCE_M => farthest,
        Some(_) if from.distance_m(to) > STRAIGHT_M_MAX => line.len() / 2,
        _ => return corners.push(to),
    };
    add_corners(&line[..=corner], corners);
    add_corners(&line[corner..], corners);
}
