//! Areas and lines that cross 180° and are not split there.
//!
//! A ring from 177° to -178° is 5° wide. Read as drawn, it would cover the other 355°. The smaller
//! area is meant, unless the ring goes around a pole.

use crate::coordinate::{Coordinate, UNITS_PER_DEGREE};
use crate::ring::has_area;

const HALF: i64 = 180 * UNITS_PER_DEGREE as i64;
const WHOLE: i64 = 2 * HALF;

/// A place with a longitude that may exceed 180°, in 1e-7 degree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Unwrapped {
    lon: i64,
    lat: i64,
}

/// Splits an area that crosses 180° into its rings west and east of that line. Either side may have
/// none. `None` if the area does not cross 180° or is already split.
pub(crate) fn cut_at_180(rings: &[Vec<Coordinate>]) -> Option<[Vec<Vec<Coordinate>>; 2]> {
    let mut outer = unwrap(rings.first()?)?;
    let westernmost = outer.iter().map(|place| place.lon).min()?;
    if westernmost < -HALF {
        outer.iter_mut().for_each(|place| place.lon += WHOLE);
    }
    let centre =
        outer.iter().map(|place| place.lon).sum::<i64>() / i64::try_from(outer.len()).ok()?;
    let holes = rings[1..].iter().map(|hole| {
        let mut hole = unwrap(hole).unwrap_or_else(|| hole.iter().copied().map(as_drawn).collect());
        let first = hole.first().map_or(centre, |place| place.lon);
        // Move the hole to the same side as the outer ring.
        let turns = if centre - first > HALF { WHOLE } else { 0 };
        hole.iter_mut().for_each(|place| place.lon += turns);
        hole
    });
    let rings: Vec<Vec<Unwrapped>> = std::iter::once(outer).chain(holes).collect();
    let side = |is_east: bool| -> Vec<Vec<Coordinate>> {
        let cut = rings.iter().map(|ring| clip(ring, is_east));
        // A ring that only touches 180° has a line on the other side.
        cut.filter(|ring| has_area(ring)).collect()
    };
    Some([side(false), side(true)])
}

/// The shorter way between two places: two lines if it crosses the meridian of 180°.
pub(crate) fn shorter_way(a: Coordinate, b: Coordinate) -> Vec<(Coordinate, Coordinate)> {
    const HALF: i32 = 180 * UNITS_PER_DEGREE;
    let (a_lon, b_lon) = (f64::from(a.lon_e7()), f64::from(b.lon_e7()));
    if (a_lon - b_lon).abs() <= f64::from(HALF) {
        return vec![(a, b)];
    }
    let border = if a_lon > 0.0 { HALF } else { -HALF };
    let to_border = f64::from(border) - a_lon;
    let whole = b_lon + 2.0 * f64::from(border) - a_lon;
    let (a_lat, b_lat) = (f64::from(a.lat_e7()), f64::from(b.lat_e7()));
    let share = if whole == 0.0 { 0.0 } else { to_border / whole };
    let lat = libm::round(a_lat + (b_lat - a_lat) * share) as i32;
    let ends = Coordinate::from_e7(lat, border).zip(Coordinate::from_e7(lat, -border));
    ends.map_or_else(|| vec![(a, b)], |(end, start)| vec![(a, end), (start, b)])
}

fn as_drawn(place: Coordinate) -> Unwrapped {
    Unwrapped {
        lon: place.lon_e7().into(),
        lat: place.lat_e7().into(),
    }
}

/// The ring with each edge on the shorter way around the earth. `None` if the ring is already drawn
/// that way, or if the result goes around a pole.
fn unwrap(ring: &[Coordinate]) -> Option<Vec<Unwrapped>> {
    let mut unwrapped: Vec<Unwrapped> = Vec::with_capacity(ring.len());
    let mut crosses = false;
    for place in ring.iter().copied().map(as_drawn) {
        let Some(before) = unwrapped.last() else {
            unwrapped.push(place);
            continue;
        };
        let mut lon = place.lon + (before.lon - place.lon).div_euclid(WHOLE) * WHOLE;
        if before.lon - lon > HALF {
            lon += WHOLE;
        }
        let drawn = as_drawn(ring[unwrapped.len() - 1]);
        let step = (place.lon - drawn.lon).abs();
        // An edge along the border of the map, between the two longitudes of one place, as in a
        // polar cap.
        if step == WHOLE {
            return None;
        }
        crosses |= step > HALF;
        unwrapped.push(Unwrapped { lon, ..place });
    }
    let is_closed = unwrapped.first()?.lon == unwrapped.last()?.lon;
    (crosses && is_closed).then_some(unwrapped)
}

/// The part of a ring on one side of 180°, closed, with longitudes of that side.
fn clip(ring: &[Unwrapped], is_east: bool) -> Vec<Coordinate> {
    let is_inside = |place: Unwrapped| {
        if is_east {
            place.lon >= HALF
        } else {
            place.lon <= HALF
        }
    };
    let mut clipped: Vec<Unwrapped> = Vec::new();
    let mut add = |place: Unwrapped| {
        if clipped.last() != Some(&place) {
            clipped.push(place);
        }
    };
    for pair in ring.windows(2) {
        let (from, to) = (pair[0], pair[1]);
        if is_inside(from) {
            add(from);
        }
        if is_inside(from) != is_inside(to) {
            let share = (HALF - from.lon) as f64 / (to.lon - from.lon) as f64;
            let lat = from.lat + libm::round(share * (to.lat - from.lat) as f64) as i64;
            add(Unwrapped { lon: HALF, lat });
        }
    }
    if let (Some(first), Some(last)) = (clipped.first().copied(), clipped.last())
        && first != *last
    {
        clipped.push(first);
    }
    let shift = if is_east { WHOLE } else { 0 };
    let named = |place: &Unwrapped| {
        let lon = i32::try_from(place.lon - shift).ok()?;
        Coordinate::from_e7(i32::try_from(place.lat).ok()?, lon)
    };
    clipped.iter().filter_map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fence::Fence;

    fn fence(coordinates: &str) -> Fence {
        let text = format!(
            r#"{{"type":"Feature","id":"f","properties":{{}},"geometry":{{"type":"Polygon","coordinates":{coordinates}}}}}"#
        );
        Fence::from_geojson(&text, 1).expect("a fence")
    }

    fn has(fence: &Fence, lon: f64, lat: f64) -> bool {
        fence.contains(Coordinate::from_degrees(lat, lon).expect("a place"))
    }

    #[test]
    fn an_area_across_180_degrees_is_the_small_one_whichever_way_it_is_drawn() {
        for ring in [
            "[[[177,-19],[-178,-19],[-178,-16],[177,-16],[177,-19]]]",
            "[[[-178,-16],[177,-16],[177,-19],[-178,-19],[-178,-16]]]",
        ] {
            let fiji = fence(ring);
            for (lon, lat, expected) in [
                (178.0, -17.0, true),
                (-179.0, -17.0, true),
                (180.0, -17.0, true),
                (-180.0, -17.0, true),
                (0.0, -17.0, false),
                (-177.0, -17.0, false),
                (176.0, -17.0, false),
            ] {
                assert_eq!(has(&fiji, lon, lat), expected, "{lon} {lat}");
            }
        }
    }

    /// Some programs write -180 for 180.
    #[test]
    fn an_area_up_to_180_degrees_may_name_that_meridian_either_way() {
        let bay = fence("[[[177,-19],[-180,-19],[-180,-17],[-180,-16],[177,-16],[177,-19]]]");
        for (lon, expected) in [
            (178.0, true),
            (180.0, true),
            (-180.0, true),
            (0.0, false),
            (-179.0, false),
        ] {
            assert_eq!(has(&bay, lon, -17.5), expected, "{lon}");
        }
    }

    #[test]
    fn a_corridor_across_180_degrees_takes_the_shorter_way() {
        let text = r#"{"type":"Feature","id":"f","properties":{"buffer_m":5000},
            "geometry":{"type":"LineString","coordinates":[[179,-18],[-179,-17]]}}"#;
        let route = Fence::from_geojson(text, 1).expect("a fence");
        assert!(has(&route, 179.5, -17.75) && has(&route, -179.5, -17.25));
        assert!(!has(&route, 0.0, -17.5));
        // Release 0.1 reads it as it is drawn.
        assert!(Fence::is_new_in_kind(text));
        let former = Fence::from_record(text, 1, false).expect("a fence");
        assert!(has(&former, 0.0, -17.5));
    }

    #[test]
    fn islands_on_both_sides_of_180_degrees_are_one_fence() {
        let fence = |coordinates: &str| {
            let text = format!(
                r#"{{"type":"Feature","id":"f","properties":{{}},"geometry":{{"type":"MultiPolygon","coordinates":{coordinates}}}}}"#
            );
            Fence::from_geojson(&text, 1).expect("a fence")
        };
        let island = "[[[175,-19],[176,-19],[176,-18],[175,-19]]]";
        let uncut = "[[[177,-19],[-178,-19],[-178,-16],[177,-16],[177,-19]]]";
        let small = fence(&format!("[{island},{uncut}]"));
        assert!(has(&small, -179.0, -17.0) && !has(&small, 0.0, -17.0));
        let cut = "[[[177,-19],[180,-19],[180,-16],[177,-16],[177,-19]]]";
        // The other parts of a file that was cut mean what they say.
        let drawn = fence(&format!("[{cut},{uncut}]"));
        assert!(has(&drawn, 0.0, -17.0));
    }

    #[test]
    fn a_hole_stays_on_its_side_of_180_degrees() {
        let ring = "[[177,-19],[-178,-19],[-178,-16],[177,-16],[177,-19]]";
        let hole = "[[-179.5,-18],[-179,-18],[-179,-17],[-179.5,-17],[-179.5,-18]]";
        let fence = fence(&format!("[{ring},{hole}]"));
        assert!(!has(&fence, -179.2, -17.5));
        assert!(has(&fence, -178.5, -17.5) && has(&fence, 179.2, -17.5));
    }

    #[test]
    fn a_polar_cap_and_a_wide_country_are_read_as_drawn() {
        let cap = fence("[[[-180,-90],[180,-90],[180,-70],[-180,-70],[-180,-90]]]");
        assert!(has(&cap, 0.0, -80.0) && !has(&cap, 0.0, -60.0));
        let round_a_pole = fence("[[[-160,-84],[170,-84],[60,-70],[-60,-70],[-160,-84]]]");
        assert!(has(&round_a_pole, 0.0, -75.0));
    }
}
