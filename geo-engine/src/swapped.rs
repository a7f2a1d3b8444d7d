//! Hints for clients that send latitude and longitude in the wrong order: longitude comes first.
//!
//! The wrong order is mostly a valid place, far from every device: the answer would be correct and
//! useless.

use serde_json::Value;

use crate::coordinate::Coordinate;
use crate::position_cache::Located;

/// A place is far from all devices when the nearest one is farther away, metres.
const FAR_M: f64 = 500_000.0;
/// The swapped place must be as near to a device as this, metres.
const NEAR_M: f64 = 100_000.0;
/// Fences of one request to check. A program that swaps coordinates swaps them in all.
const FENCES_MAX: usize = 3;

/// Returns warnings about fences that are far from all devices, but would be near one with swapped
/// coordinates. `features`: their ids and texts. `nearest` finds the device nearest to a place.
pub fn swapped_fences<'a>(
    features: impl IntoIterator<Item = (&'a str, &'a str)>,
    nearest: impl Fn(Coordinate) -> Option<Located>,
) -> Vec<String> {
    let warning = |(id, text): (&str, &str)| {
        let feature: Value = serde_json::from_str(text).ok()?;
        let at = first_position(&feature["geometry"]["coordinates"])?;
        Some(format!("fence \"{id}\": {}", swapped_hint(at, &nearest)?))
    };
    features
        .into_iter()
        .take(FENCES_MAX)
        .filter_map(warning)
        .collect()
}

fn first_position(coordinates: &Value) -> Option<Coordinate> {
    let first = coordinates.get(0)?;
    match first.as_f64() {
        Some(lon) => Coordinate::from_degrees(coordinates.get(1)?.as_f64()?, lon),
        None => first_position(first),
    }
}

/// Returns a hint for a client that asked for devices at `asked`. `nearest` finds the device
/// nearest to a place.
pub fn swapped_hint(
    asked: Coordinate,
    nearest: impl Fn(Coordinate) -> Option<Located>,
) -> Option<String> {
    let is_within = |located: &Located, metres| {
        located
            .distance_m
            .is_some_and(|distance| distance <= metres)
    };
    if nearest(asked).is_some_and(|located| is_within(&located, FAR_M)) {
        return None;
    }
    let (lat, lon) = (asked.lat_deg(), asked.lon_deg());
    let swapped = Coordinate::from_degrees(lon, lat)?;
    let near = nearest(swapped).filter(|located| is_within(located, NEAR_M))?;
    Some(format!(
        "no device is within {} km of {lon},{lat}, but {} is near {lat},{lon}: write the longitude first",
        FAR_M / 1000.0,
        near.device
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fix, PositionCache};

    fn place(lon: f64, lat: f64) -> Coordinate {
        Coordinate::from_degrees(lat, lon).expect("a place")
    }

    #[test]
    fn a_hint_to_swap_coordinates_comes_only_if_a_device_is_near_the_swapped_place() {
        let mut positions = PositionCache::default();
        let none = swapped_hint(place(60.17, 24.94), |at| positions.nearest(at, 1).pop());
        assert_eq!(none, None, "there are no devices");
        positions.update("truck-1", "hel", &Fix::new(1, place(24.94, 60.17)));
        let hint = |lon, lat| swapped_hint(place(lon, lat), |at| positions.nearest(at, 1).pop());
        let text = hint(60.17, 24.94).expect("a hint");
        assert!(text.contains("truck-1 is near 24.94,60.17"), "{text}");
        for (lon, lat) in [(24.94, 60.17), (25.5, 61.0), (-60.0, 24.94), (139.7, 35.6)] {
            assert_eq!(hint(lon, lat), None, "{lon},{lat}");
        }
    }

    #[test]
    fn a_fence_with_swapped_coordinates_is_told() {
        let mut positions = PositionCache::default();
        positions.update("truck-1", "hel", &Fix::new(1, place(24.94, 60.17)));
        let warnings = |ring: &str| {
            let feature_json =
                format!(r#"{{"geometry":{{"type":"Polygon","coordinates":[[{ring}]]}}}}"#);
            swapped_fences([("yard", &*feature_json)], |at| {
                positions.nearest(at, 1).pop()
            })
        };
        assert_eq!(warnings("[24.9,60.1],[24.9,60.2]"), [""; 0]);
        let text = warnings("[60.1,24.9],[60.2,24.9]");
        assert!(
            text.len() == 1 && text[0].starts_with("fence \"yard\": no device is within"),
            "{text:?}"
        );
    }
}
