//! Warns of fences that may not be as their author means them: properties without effect, and areas
//! with two readings.

use serde_json::Value;

use crate::fence_properties::{FenceProperty, PROPERTIES};

/// The keys of `schedule`. The node that takes a fence adds `utc_offsets`.
const SCHEDULE: [&str; 3] = ["time_zone", "hours", "utc_offsets"];
/// Warnings of one answer.
const WARNINGS_MAX: usize = 20;
/// A longer name is no misspelt one. The comparison needs over a hundred times its size.
const COMPARED_BYTES_MAX: usize = 64;
const TWO_READINGS: &str = "the area crosses the meridian of 180° and is not cut there, so it has \
                            two readings: cut it at 180° to be sure";

/// Warnings about Features that were accepted, by their ids and texts. `own` adds the caller's
/// warnings about a Feature.
pub fn fence_warnings<'a>(
    features: impl IntoIterator<Item = (&'a str, &'a str)>,
    own: impl Fn(&Value) -> Vec<String>,
) -> Vec<String> {
    let of_feature = |(id, text): (&str, &str)| {
        let feature: Value = serde_json::from_str(text).unwrap_or_default();
        let names = feature["properties"].as_object().into_iter().flatten();
        let misspelt = names.filter_map(|(name, _)| {
            let (known, given_in) = similar(name)?;
            Some(format!(
                "unknown property {name}; did you mean {known} ({given_in})?"
            ))
        });
        let two_readings = has_two_readings(&feature["geometry"]).then(|| TWO_READINGS.to_owned());
        let own = own(&feature).into_iter();
        let warnings = own.chain(misspelt).chain(unused(&feature));
        let warnings = warnings.chain(two_readings);
        let warnings = warnings.map(|warning| format!("fence \"{id}\": {warning}"));
        warnings.take(WARNINGS_MAX).collect::<Vec<_>>()
    };
    let all = features.into_iter().flat_map(of_feature);
    all.take(WARNINGS_MAX).collect()
}

/// Whether a geometry is an area that crosses 180° and is not cut there.
fn has_two_readings(geometry: &Value) -> bool {
    let coordinates = &geometry["coordinates"];
    match geometry["type"].as_str() {
        Some("Polygon") => crosses_180(coordinates),
        Some("MultiPolygon") => crosses_180(coordinates) && !is_cut_at_180(coordinates),
        _ => false,
    }
}

/// Whether a `MultiPolygon` is cut at 180° (RFC 7946 §3.1.9): one polygon ends at 180°, and another
/// one begins at -180°. Then a polygon may be wider than 180°. A program that writes one of these
/// longitudes for both has no such pair, and its polygons are misread.
fn is_cut_at_180(polygons: &Value) -> bool {
    let polygons = polygons.as_array().map_or(&[][..], Vec::as_slice);
    let has_only = |polygon: &Value, border: f64| {
        has_longitude(polygon, border) && !has_longitude(polygon, -border)
    };
    let has_side = |border: f64| polygons.iter().any(|polygon| has_only(polygon, border));
    has_side(180.0) && has_side(-180.0)
}

/// Whether a position in these coordinates has the longitude `lon`.
fn has_longitude(coordinates: &Value, lon: f64) -> bool {
    let values = coordinates.as_array().map_or(&[][..], Vec::as_slice);
    match values.first().and_then(Value::as_f64) {
        Some(first) => first == lon,
        None => values.iter().any(|value| has_longitude(value, lon)),
    }
}

/// Whether a ring in these coordinates has edges over more than 180° of longitude. With an odd
/// number of them, it goes around a pole and has only one reading.
fn crosses_180(coordinates: &Value) -> bool {
    let values = coordinates.as_array().map_or(&[][..], Vec::as_slice);
    let lon = |position: &Value| position.get(0).and_then(Value::as_f64);
    let is_long = |pair: &&[Value]| {
        let ends = lon(&pair[0]).zip(lon(&pair[1]));
        ends.is_some_and(|(a, b)| (a - b).abs() > 180.0 && (a - b).abs() < 360.0)
    };
    let long = values.windows(2).filter(is_long).count();
    (long > 0 && long.is_multiple_of(2)) || values.iter().any(crosses_180)
}

/// Warnings about properties that this fence does not use.
fn unused(feature: &Value) -> Vec<String> {
    let properties = &feature["properties"];
    // Programs write other members beside `properties`, but none of these names.
    let misplaced = PROPERTIES.iter().map(|known| known.name).filter(|name| {
        !["id", "name"].contains(name) && !feature[*name].is_null() && properties[*name].is_null()
    });
    let misplaced = misplaced
        .map(|name| format!("{name} has no effect beside `properties`: move it into them"));
    let kind = feature["geometry"]["type"].as_str().unwrap_or_default();
    let sizes = [("radius_m", "Point"), ("buffer_m", "LineString")];
    let sizes = sizes
        .into_iter()
        .filter(|(size, of)| !properties[*size].is_null() && !kind.ends_with(*of));
    let sizes = sizes.map(|(size, of)| format!("{size} has no effect on a {kind}, only on a {of}"));
    let keys = properties["schedule"].as_object().into_iter().flatten();
    let keys = keys.filter(|(key, _)| !SCHEDULE.contains(&key.as_str()));
    let keys = keys.map(|(key, _)| {
        format!("unknown property schedule.{key:.200}; a schedule has time_zone and hours")
    });
    let has_limit = !properties["speed_limit_mps"].is_null();
    let has_time_only = !properties["speed_limit_after_s"].is_null() && !has_limit;
    let time_only = has_time_only
        .then(|| "speed_limit_after_s has no effect without speed_limit_mps".to_owned());
    let sizes = sizes.chain(time_only);
    misplaced
        .chain(sizes)
        .chain(keys)
        .take(WARNINGS_MAX)
        .collect()
}

/// The known property that differs from `name` by one letter or by its unit.
fn similar(name: &str) -> Option<(&'static str, &'static str)> {
    if name.len() > COMPARED_BYTES_MAX || PROPERTIES.iter().any(|known| known.name == name) {
        return None;
    }
    let plain = |name: &str| name.to_lowercase().replace(['-', ' ', '_'], "");
    let stem = |known: &str| {
        let units = ["_mps", "_m", "_s"];
        let cut = units.iter().find_map(|unit| known.strip_suffix(unit));
        plain(cut.unwrap_or(known))
    };
    let (given, given_stem) = (
        plain(name),
        plain(name.rsplit_once('_').map_or(name, |(stem, _)| stem)),
    );
    let is_near = |known: &&FenceProperty| {
        let known = known.name;
        let is_long = known.len() > 3;
        let is_misspelt = is_long && strsim::damerau_levenshtein(&given, &plain(known)) <= 1;
        let has_unit = stem(known) != plain(known);
        is_misspelt || has_unit && (given == stem(known) || given_stem == stem(known))
    };
    let known = PROPERTIES.iter().find(is_near)?;
    Some((known.name, known.form.in_words()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn warnings(features: [(&str, &str); 1]) -> Vec<String> {
        fence_warnings(features, |_| Vec::new())
    }

    #[test]
    fn properties_that_the_fence_does_not_use_are_told() {
        let hours = ["07:00-18:00"];
        for (geometry, properties, expected) in [
            (
                "Polygon",
                json!({ "buffer_m": 5, "radius_m": null }),
                Some("buffer_m has no effect on a Polygon, only on a LineString"),
            ),
            (
                "LineString",
                json!({ "buffer_m": 5, "radius_m": 5 }),
                Some("radius_m has no effect on a LineString, only on a Point"),
            ),
            (
                "Point",
                json!({ "radius_m": 5, "schedule": { "timezone": "Europe/Helsinki", "hours": hours } }),
                Some("unknown property schedule.timezone; a schedule has time_zone and hours"),
            ),
            (
                "Point",
                json!({ "radius_m": 5, "speed_limit_after_s": 5 }),
                Some("speed_limit_after_s has no effect without speed_limit_mps"),
            ),
            (
                "MultiLineString",
                json!({ "buffer_m": 5, "schedule": { "time_zone": "UTC", "utc_offsets": [[0, 0]], "hours": hours } }),
                None,
            ),
        ] {
            let feature = json!({ "properties": properties, "geometry": { "type": geometry } });
            let expected = expected.map(|warning| format!("fence \"a\": {warning}"));
            let found = warnings([("a", feature.to_string().as_str())]);
            assert_eq!(found, Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_property_beside_the_others_is_told() {
        let feature = json!({
            "id": "a", "name": "A", "dwell_s": 5, "properties": { "radius_m": 5 },
            "geometry": { "type": "Point", "coordinates": [1, 2] },
        });
        let expected = "fence \"a\": dwell_s has no effect beside `properties`: move it into them";
        assert_eq!(
            warnings([("a", feature.to_string().as_str())]),
            [expected.to_owned()]
        );
    }

    #[test]
    fn an_area_with_two_readings_is_told() {
        let warned = |coordinates: Value| {
            let geometry = json!({ "type": "Polygon", "coordinates": coordinates });
            let feature = json!({ "properties": {}, "geometry": geometry });
            warnings([("a", feature.to_string().as_str())]).len() == 1
        };
        let fiji = json!([[[177, -19], [-178, -19], [-178, -16], [177, -16], [177, -19]]]);
        assert!(warned(fiji));
        let cut = json!([[[177, -19], [180, -19], [180, -16], [177, -16], [177, -19]]]);
        assert!(!warned(cut));
        let cap = json!([[
            [-180, -90],
            [180, -90],
            [180, -70],
            [-180, -70],
            [-180, -90]
        ]]);
        assert!(!warned(cap));
        let round_a_pole = json!([[[-160, -84], [170, -84], [60, -70], [-60, -70], [-160, -84]]]);
        assert!(!warned(round_a_pole));
    }

    #[test]
    fn an_area_that_is_cut_at_180_degrees_has_one_reading() {
        let warned = |polygons: Value| {
            let geometry = json!({ "type": "MultiPolygon", "coordinates": polygons });
            let feature = json!({ "properties": {}, "geometry": geometry });
            warnings([("a", feature.to_string().as_str())]).len() == 1
        };
        let area = |west: i32, east: i32| {
            json!([[
                [west, -19],
                [east, -19],
                [east, -16],
                [west, -16],
                [west, -19]
            ]])
        };
        for (polygons, expected) in [
            ([area(177, 180), area(-180, -178)], false),
            // From 10° west over Asia and 180° to 20° west. The first polygon is 190° wide.
            ([area(-10, 180), area(-180, -20)], false),
            ([area(177, -178), area(170, 175)], true),
            // The first polygon ends at 180°, but is read as 357° wide.
            ([area(177, -180), area(-180, -178)], true),
        ] {
            assert_eq!(warned(json!(polygons)), expected, "{polygons:?}");
        }
    }

    #[test]
    fn a_property_one_letter_or_unit_away_from_a_known_one_is_told() {
        for (name, known) in [
            ("dwell", "dwell_s"),
            ("dwell_min", "dwell_s"),
            ("speed_limit_kmh", "speed_limit_mps"),
            ("speedLimit", "speed_limit_mps"),
            ("radius", "radius_m"),
            ("region", "regions"),
            ("Name", "name"),
            ("hysteresis-m", "hysteresis_m"),
        ] {
            assert_eq!(similar(name).map(|(known, _)| known), Some(known), "{name}");
        }
        for harmless in [
            "name",
            "colour",
            "stroke",
            "fill-opacity",
            "osm_id",
            "kind",
            "names_en",
            "iso",
        ] {
            assert_eq!(similar(harmless), None, "{harmless}");
        }
    }
}
