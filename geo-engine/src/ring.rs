//! Closed rings, and whether the edges of an area cross.

use geo::kernels::SimpleKernel;
use geo::{Coord, Intersects as _, Kernel as _, Line, Orientation};
use rstar::{AABB, RTree, RTreeObject};

use crate::coordinate::Coordinate;

/// Limit of positions in one ring.
pub const RING_VERTICES_MAX: usize = 10_000;

/// An error in a ring.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// RFC 7946 §3.1.6 requires four or more positions.
    #[error("a ring needs at least 4 positions, not {found}")]
    TooFewPositions {
        /// Number of positions.
        found: usize,
    },
    /// More than [`RING_VERTICES_MAX`].
    #[error("a ring may have at most {RING_VERTICES_MAX} positions, not {found}")]
    TooManyPositions {
        /// Number of positions.
        found: usize,
    },
    /// The last position differs from the first.
    #[error("the ring is not closed: its last position differs from the first")]
    NotClosed {
        /// The index of the last position.
        last: usize,
    },
    /// It encloses nothing.
    #[error("the ring has no area")]
    NoArea,
}

/// A closed linear ring: four or more positions, the first equal to the last (RFC 7946 §3.1.6),
/// around a nonzero area.
#[derive(Debug, Clone, PartialEq)]
pub struct Ring(Box<[Coordinate]>);

impl Ring {
    /// Validates the positions of a ring.
    ///
    /// # Errors
    ///
    /// If the positions are no valid ring.
    pub fn new(positions: Vec<Coordinate>) -> Result<Self, RingError> {
        let found = positions.len();
        if found < 4 {
            return Err(RingError::TooFewPositions { found });
        }
        if found > RING_VERTICES_MAX {
            return Err(RingError::TooManyPositions { found });
        }
        if positions.first() != positions.last() {
            return Err(RingError::NotClosed { last: found - 1 });
        }
        if !has_area(&positions) {
            return Err(RingError::NoArea);
        }
        Ok(Ring(positions.into_boxed_slice()))
    }

    /// The edges, in order.
    pub fn edges(&self) -> impl Iterator<Item = Edge> {
        self.0.windows(2).map(|edge| Edge {
            from: edge[0],
            to: edge[1],
        })
    }
}

/// Whether closed positions enclose an area.
pub(crate) fn has_area(positions: &[Coordinate]) -> bool {
    let edges = positions.windows(2);
    let doubled_area: i128 = edges
        .map(|edge| Line::new(exact(edge[0]), exact(edge[1])).determinant())
        .sum();
    doubled_area != 0
}

/// With these integers, `geo` neither rounds nor overflows, so all replicas get the same results.
fn exact(at: Coordinate) -> Coord<i128> {
    Coord {
        x: at.lon_e7().into(),
        y: at.lat_e7().into(),
    }
}

/// An edge of an area, straight in longitude and latitude.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edge {
    /// Start of the edge.
    pub from: Coordinate,
    /// End of the edge.
    pub to: Coordinate,
}

impl Edge {
    pub(crate) fn lat_min(&self) -> i32 {
        self.from.lat_e7().min(self.to.lat_e7())
    }

    pub(crate) fn lat_max(&self) -> i32 {
        self.from.lat_e7().max(self.to.lat_e7())
    }

    pub(crate) fn lon_min(&self) -> i32 {
        self.from.lon_e7().min(self.to.lon_e7())
    }

    pub(crate) fn lon_max(&self) -> i32 {
        self.from.lon_e7().max(self.to.lon_e7())
    }

    /// The side of the edge on which `at` lies. Counter-clockwise is left.
    pub(crate) fn side(&self, at: Coordinate) -> Orientation {
        SimpleKernel::orient2d(exact(self.from), exact(self.to), exact(at))
    }

    /// Whether two edges have a point in common.
    pub(crate) fn meets(&self, other: &Edge) -> bool {
        let line = |edge: &Edge| Line::new(exact(edge.from), exact(edge.to));
        line(self).intersects(&line(other))
    }

    fn crosses(&self, other: &Edge) -> bool {
        let opposite = |a, b| a != b && ![a, b].contains(&Orientation::Collinear);
        opposite(self.side(other.from), self.side(other.to))
            && opposite(other.side(self.from), other.side(self.to))
    }
}

struct Boxed {
    index: usize,
    edge: Edge,
}

impl RTreeObject for Boxed {
    type Envelope = AABB<[f64; 2]>;

    fn envelope(&self) -> Self::Envelope {
        let corner = |at: Coordinate| [f64::from(at.lon_e7()), f64::from(at.lat_e7())];
        AABB::from_corners(corner(self.edge.from), corner(self.edge.to))
    }
}

/// Limit of edge pairs in [`first_crossing`]: about 0.3 s. A coastline of 10,000 edges needs fewer
/// than 100,000. Thousands of long, parallel, slanted edges would need the square of their number,
/// because all their boxes overlap.
pub const EDGE_PAIRS_MAX: usize = 10_000_000;

/// Finding a crossing of these edges would take more than [`EDGE_PAIRS_MAX`] pairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many long parallel edges to check whether they cross: simplify the shape")]
pub struct TooEntangled;

/// The first two edges that cross, by their indexes in `edges`. Edges may touch: the area is the
/// same whichever way a ring runs through a shared point.
///
/// # Errors
///
/// If the work exceeds its limit. The limit exists because every replica parses a fence again when
/// it applies it.
pub fn first_crossing(edges: &[Edge]) -> Result<Option<(usize, usize)>, TooEntangled> {
    let boxed = edges
        .iter()
        .enumerate()
        .map(|(index, edge)| Boxed { index, edge: *edge })
        .collect();
    let tree = RTree::bulk_load(boxed);
    let mut pairs = 0;
    for (index, edge) in edges.iter().enumerate() {
        let mut first: Option<usize> = None;
        for other in tree.locate_in_envelope_intersecting(Boxed { index, edge: *edge }.envelope()) {
            pairs += 1;
            if pairs > EDGE_PAIRS_MAX {
                return Err(TooEntangled);
            }
            let sooner = other.index > index && first.is_none_or(|first| other.index < first);
            if sooner && edge.crosses(&other.edge) {
                first = Some(other.index);
            }
        }
        if let Some(other) = first {
            return Ok(Some((index, other)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(positions: &[(i32, i32)]) -> Result<Ring, RingError> {
        Ring::new(
            positions
                .iter()
                .map(|(lon, lat)| Coordinate::from_e7(*lat, *lon).expect("a place"))
                .collect(),
        )
    }

    /// Replicas of both releases judge the same crossings.
    #[test]
    fn edges_meet_exactly_where_they_did_in_release_0_3() {
        let lattice = (0..16).map(|at| (at / 4 - 2, at % 4 - 2));
        let places = lattice.map(|(y, x)| Coordinate::from_e7(y * 450_000_000, x * 900_000_000));
        let places = Vec::from_iter(places.map(Option::unwrap));
        let edges_from = |&from| places.iter().map(move |&to| Edge { from, to });
        let edges = Vec::from_iter(places.iter().flat_map(edges_from));
        let reaches = |a: &Edge, b: &Edge| {
            let (from, along) = (exact(a.from), exact(a.to) - exact(a.from));
            let side = |at| along.x * (exact(at).y - from.y) - along.y * (exact(at).x - from.x);
            a.lat_min() <= b.lat_max()
                && a.lon_min() <= b.lon_max()
                && side(b.from).signum() * side(b.to).signum() <= 0
        };
        for a in &edges {
            for b in &edges {
                assert_eq!(a.meets(b), reaches(a, b) && reaches(b, a), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn a_ring_that_is_too_short_open_or_without_area_is_refused() {
        assert_eq!(
            ring(&[(0, 0), (1, 0), (0, 0)]),
            Err(RingError::TooFewPositions { found: 3 })
        );
        assert_eq!(
            ring(&[(0, 0), (1, 0), (1, 1), (0, 1)]),
            Err(RingError::NotClosed { last: 3 })
        );
        assert_eq!(
            ring(&[(0, 0), (1, 1), (2, 2), (0, 0)]),
            Err(RingError::NoArea)
        );
    }

    #[test]
    fn a_bow_tie_crosses_itself() {
        let tie: Vec<Edge> = ring(&[(0, 0), (10, 10), (10, 0), (0, 9), (0, 0)])
            .expect("a ring")
            .edges()
            .collect();
        assert_eq!(first_crossing(&tie), Ok(Some((0, 2))));
        let square: Vec<Edge> = ring(&[(0, 0), (10, 0), (10, 10), (0, 10), (0, 0)])
            .expect("a ring")
            .edges()
            .collect();
        assert_eq!(first_crossing(&square), Ok(None));
    }

    #[test]
    fn ten_thousand_edges_are_checked_at_once() {
        let mut comb = vec![(0, -10)];
        for tooth in 0..4_999 {
            comb.extend([(tooth * 20, 100_000_000), (tooth * 20 + 10, 0)]);
        }
        comb.push((0, -10));
        let edges: Vec<Edge> = ring(&comb).expect("a ring").edges().collect();
        assert_eq!((edges.len(), first_crossing(&edges)), (9_999, Ok(None)));
    }
}
