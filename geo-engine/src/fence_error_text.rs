//! Describes an error in a fence in words: the fence by its id, and points by their numbers instead
//! of JSON pointers.

use serde_json::Value;

use crate::decode::shown;
use crate::fence_error::{FenceError, FenceFault};

impl FenceError {
    /// The error in words, for example `fence "yard": the edges cross (points 1–2 and 3–4)`, and
    /// those of other fences. `file` is the Feature or the FeatureCollection with the errors; null
    /// if it cannot be parsed.
    #[must_use]
    pub fn in_words(&self, file: &Value) -> String {
        let errors = std::iter::once(self).chain(&self.more);
        let describe = |error: &FenceError| match split(&error.pointer).0 {
            Some(index) => error.describe(&file["features"][index]),
            None => error.describe(file),
        };
        let texts: Vec<String> = errors.map(describe).collect();
        texts.join("; ")
    }

    /// This error alone, which is in `feature`.
    pub(crate) fn describe(&self, feature: &Value) -> String {
        let (index, place) = split(&self.pointer);
        let name = fence_name(feature, index);
        let location = place_text(place, feature);
        let found = feature.pointer(place).filter(|_| !place.is_empty());
        let (place, message) = match &self.fault {
            FenceFault::Missing(expected) => (None, format!("{location} is missing: {expected}")),
            FenceFault::Expected(expected) => {
                let found = found.map(|found| format!(", found {}", shown(found)));
                let found = found.unwrap_or_default();
                (Some(location), format!("expected {expected}{found}"))
            }
            FenceFault::SelfCrossing { other } => {
                let edges = [place, split(other).1].map(|edge| edge_text(edge, feature));
                let [first, second] = &edges;
                // In the only ring, "points 1–2 and 3–4" is enough.
                let second = second.strip_prefix("points ").unwrap_or(second);
                (None, format!("the edges cross ({first} and {second})"))
            }
            FenceFault::SameId { other, .. } => {
                let both = [split(other).0, index].into_iter().flatten();
                let numbers: Vec<String> = both.map(|index| (index + 1).to_string()).collect();
                let numbers = numbers.join(" and ");
                let message = format!("fences {numbers} of the file have the same id");
                (None, message)
            }
            fault => (Some(location), fault.to_string()),
        };
        let place = place.filter(|place| !place.is_empty());
        let parts: Vec<String> = name.into_iter().chain(place).chain([message]).collect();
        parts.join(": ")
    }
}

/// Splits a JSON pointer into the index of a collection's Feature and the place in the Feature.
fn split(pointer: &str) -> (Option<usize>, &str) {
    let Some(rest) = pointer.strip_prefix("/features/") else {
        return (None, pointer);
    };
    let end = rest.find('/').unwrap_or(rest.len());
    (rest[..end].parse().ok(), &rest[end..])
}

/// `fence "yard"`, or `fence 3` if it has no id or an empty one. `None` for an error of the whole
/// file.
fn fence_name(feature: &Value, index: Option<usize>) -> Option<String> {
    let ids = [&feature["id"], &feature["properties"]["id"]];
    let id = ids.into_iter().find_map(|id| match id {
        Value::String(id) if !id.is_empty() => Some(format!("fence {:?}", format!("{id:.200}"))),
        Value::Number(id) => Some(format!("fence \"{id}\"")),
        _ => None,
    });
    id.or_else(|| index.map(|index| format!("fence {}", index + 1)))
}

/// `properties.radius_m`, or `ring 2, point 5` for a place in the coordinates.
fn place_text(place: &str, feature: &Value) -> String {
    match place.strip_prefix("/geometry/coordinates/") {
        Some(indices) => coordinates_text(indices, feature),
        None => place.trim_start_matches('/').replace('/', "."),
    }
}

fn coordinates_text(indices: &str, feature: &Value) -> String {
    let geometry = &feature["geometry"];
    let names: &[&str] = match geometry["type"].as_str() {
        Some("Polygon") => &["ring", "point"],
        Some("MultiPolygon") => &["polygon", "ring", "point"],
        Some("MultiLineString") => &["line", "point"],
        _ => &["point"],
    };
    let mut within = &geometry["coordinates"];
    let mut parts = Vec::new();
    let indices = indices
        .split('/')
        .filter_map(|index| index.parse::<usize>().ok());
    for (name, index) in names.iter().zip(indices) {
        // An only ring or polygon needs no number.
        if *name == "point" || within.as_array().is_none_or(|all| all.len() > 1) {
            parts.push(format!("{name} {}", index + 1));
        }
        within = &within[index];
    }
    parts.join(", ")
}

/// `points 3–4` for the edge that begins at point 3.
fn edge_text(place: &str, feature: &Value) -> String {
    let point = place_text(place, feature);
    let Some((before, number)) = point.rsplit_once("point ") else {
        return point;
    };
    let next = number.parse::<usize>().map_or(0, |number| number + 1);
    format!("{before}points {number}–{next}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::split_collection;

    fn error_text(feature: &Value) -> String {
        let good = json!({ "type": "Feature", "id": "good", "properties": { "radius_m": 5 },
            "geometry": { "type": "Point", "coordinates": [1, 2] } });
        let file = json!({ "type": "FeatureCollection", "features": [good, feature] });
        let error = split_collection(&file.to_string()).expect_err("an error");
        error.in_words(&file)
    }

    #[test]
    fn errors_name_the_fence_and_count_points_from_one() {
        let feature = |geometry: Value| json!({ "type": "Feature", "id": "yard", "properties": {}, "geometry": geometry });
        let polygon = |rings: Value| feature(json!({ "type": "Polygon", "coordinates": rings }));
        let outer = json!([[0, 0], [9, 0], [9, 9], [0, 9], [0, 0]]);
        for (feature, expected) in [
            (
                feature(json!({ "type": "Point", "coordinates": [1, 2] })),
                "fence \"yard\": properties.radius_m is missing: a Point needs a radius in metres",
            ),
            (
                polygon(json!([[[0, 0], [9, 9], [9, 0], [0, 8], [0, 0]]])),
                "fence \"yard\": the edges cross (points 1–2 and 3–4)",
            ),
            (
                polygon(json!([outer, [[1, 1], [2, 1], [95, 91], [1, 1]]])),
                "fence \"yard\": ring 2, point 3: latitude 91 or longitude 95 is out of range",
            ),
            (
                json!({ "type": "Feature", "properties": {}, "geometry": [] }),
                "fence 2: id is missing: ",
            ),
            (
                feature(json!([])),
                "fence \"yard\": geometry: expected a geometry object, found []",
            ),
            (
                json!({ "type": "Feature", "id": "good", "properties": { "radius_m": 5 },
                    "geometry": { "type": "Point", "coordinates": [1, 2] } }),
                "fence \"good\": fences 1 and 2 of the file have the same id",
            ),
        ] {
            let found = error_text(&feature);
            assert!(found.starts_with(expected), "{found}\nexpected {expected}");
        }
    }
}
