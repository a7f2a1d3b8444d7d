//! Fences that a device has passed between two fixes.
//!
//! `two fixes outside ─► **passage** ─► geofenceCrossed`. The way between the fixes is assumed to
//! be straight, so each fence limits its length.

use std::sync::Arc;

use crate::antimeridian::shorter_way;
use crate::coordinate::Coordinate;
use crate::corridor::Stretch;
use crate::distance::distance_m;
use crate::fence::{Fence, FencePart};
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::ring::Edge;
use crate::visit::VisitDevice;

/// Returns the fences that contain neither `previous` nor `fix`, but a point of the way between, by
/// id.
pub(crate) fn passed<'a>(
    index: &'a FenceIndex,
    subject: VisitDevice<'_>,
    previous: &Fix,
    fix: &Fix,
) -> Vec<&'a Arc<Fence>> {
    let from = previous.at;
    if index.longest_way_m() == 0.0 || from == fix.at {
        return Vec::new();
    }
    let way_m = distance_m(from, fix.at);
    if way_m > index.longest_way_m() {
        return Vec::new();
    }
    let is_short_enough = |fence: &Fence| {
        fence
            .crossed_within_m
            .is_some_and(|longest_m| way_m <= longest_m)
    };
    let mut passed = Vec::new();
    for (a, b) in shorter_way(from, fix.at) {
        let near = index
            .along(subject.region, a, b)
            .filter(|(fence, _)| is_short_enough(fence));
        passed.extend(
            near.filter(|(_, part)| meets(part, a, b))
                .map(|(fence, _)| fence),
        );
    }
    passed.retain(|fence| {
        let is_outside = |at| !fence.holds(at);
        subject.is_concern_of(fence)
            && fence.is_judged_by(previous)
            && fence.is_judged_by(fix)
            && is_outside(from)
            && is_outside(fix.at)
    });
    passed.sort_by(|a, b| a.id.cmp(&b.id));
    passed.dedup_by(|a, b| a.id == b.id);
    passed
}

/// Whether the line from `a` to `b`, both outside, has a point in common with an area.
fn meets(part: &FencePart, a: Coordinate, b: Coordinate) -> bool {
    let way = Edge { from: a, to: b };
    let within = |buffer_m: f64| Stretch {
        from: a,
        to: b,
        buffer_m,
    };
    match part {
        FencePart::Circle(circle) => within(circle.radius_m).contains(circle.center),
        // Two lines that do not cross are nearest at an end of one of them.
        FencePart::Stretch(stretch) => {
            let around = within(stretch.buffer_m);
            let line = Edge {
                from: stretch.from,
                to: stretch.to,
            };
            way.meets(&line) || around.contains(stretch.from) || around.contains(stretch.to)
        }
        FencePart::Polygon(polygon) => {
            let mut is_met = false;
            polygon.for_each_between(way.lat_min(), way.lat_max(), &mut |edge| {
                is_met = is_met || way.meets(edge);
            });
            is_met
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(geometry: &str, properties: &str) -> Arc<Fence> {
        let text = format!(
            r#"{{"type":"Feature","id":"f","properties":{{{properties}}},"geometry":{geometry}}}"#
        );
        Arc::new(Fence::from_geojson(&text, 1).unwrap())
    }

    fn is_passed(fence: &Arc<Fence>, from: (f64, f64), to: (f64, f64)) -> bool {
        let index = FenceIndex::new(vec![Arc::clone(fence)]);
        let place = |(lat, lon)| Coordinate::from_degrees(lat, lon).unwrap();
        let fix = Fix::new(1, place(to));
        !passed(
            &index,
            VisitDevice::of("d", "r", 1),
            &Fix::new(0, place(from)),
            &fix,
        )
        .is_empty()
    }

    #[test]
    fn a_fence_of_each_shape_is_passed() {
        let square = "[[[25.0,60.0],[25.01,60.0],[25.01,60.01],[25.0,60.01],[25.0,60.0]]]";
        let shapes = [
            (
                format!(r#"{{"type":"Polygon","coordinates":{square}}}"#),
                "",
            ),
            (
                r#"{"type":"Point","coordinates":[25.005,60.005]}"#.to_owned(),
                r#""radius_m":200,"#,
            ),
            (
                r#"{"type":"LineString","coordinates":[[25.005,60.0],[25.005,60.01]]}"#.to_owned(),
                r#""buffer_m":20,"#,
            ),
        ];
        for (geometry, size) in &shapes {
            let long = fence(geometry, &format!(r#"{size}"crossed_within_m":5000"#));
            assert!(
                is_passed(&long, (60.005, 24.99), (60.005, 25.02)),
                "{geometry}"
            );
            assert!(
                !is_passed(&long, (60.03, 24.99), (60.03, 25.02)),
                "it is south of the way"
            );
            assert!(
                !is_passed(&long, (60.005, 24.99), (60.005, 25.005)),
                "it is entered"
            );
            let short = fence(geometry, &format!(r#"{size}"crossed_within_m":100"#));
            assert!(
                !is_passed(&short, (60.005, 24.99), (60.005, 25.02)),
                "too long a way"
            );
        }
    }

    #[test]
    fn a_way_over_180_degrees_is_the_short_one() {
        let strait = fence(
            r#"{"type":"Point","coordinates":[179.999,0.0]}"#,
            r#""radius_m":50,"crossed_within_m":5000"#,
        );
        assert!(is_passed(&strait, (0.0, 179.99), (0.0, -179.99)));
        let elsewhere = fence(
            r#"{"type":"Point","coordinates":[10.0,0.0]}"#,
            r#""radius_m":50,"crossed_within_m":5000"#,
        );
        assert!(!is_passed(&elsewhere, (0.0, 179.99), (0.0, -179.99)));
    }
}
