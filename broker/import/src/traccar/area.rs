//! The `area` of a geofence: like WKT, but with the latitude first, and with circles.

use serde_json::{Value, json};

/// The geometry of `area` in GeoJSON, and the radius of a circle in metres.
pub(super) fn geometry(area: &str) -> Option<(Value, Option<f64>)> {
    let (kind, rest) = area.split_once('(')?;
    let content = rest.trim_end().strip_suffix(')')?;
    let points = |text: &str| -> Option<Vec<[f64; 2]>> { text.split(',').map(point).collect() };
    let of = |kind: &str, coordinates: Value| json!({"type": kind, "coordinates": coordinates});
    match kind.trim() {
        "CIRCLE" => {
            let (centre, radius) = content.split_once(',')?;
            Some((
                of("Point", json!(point(centre)?)),
                Some(radius.trim().parse().ok()?),
            ))
        }
        "LINESTRING" => Some((of("LineString", json!(points(content)?)), None)),
        "POLYGON" => {
            let mut ring = points(content.trim().strip_prefix('(')?.strip_suffix(')')?)?;
            // Traccar closes a ring by itself.
            if ring.first() != ring.last() {
                ring.push(ring[0]);
            }
            Some((of("Polygon", json!([ring])), None))
        }
        _ => None,
    }
}

fn point(text: &str) -> Option<[f64; 2]> {
    let (latitude, longitude) = text.trim().split_once(' ')?;
    Some([longitude.trim().parse().ok()?, latitude.parse().ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_gets_the_longitude_first_and_is_closed() {
        let ring = [[24.0, 60.0], [25.0, 60.0], [25.0, 61.0], [24.0, 60.0]];
        let expected = json!({"type": "Polygon", "coordinates": [ring]});
        assert_eq!(
            geometry("POLYGON ((60 24, 60 25, 61 25))"),
            Some((expected, None))
        );
        for area in ["", "POLYGON (())", "CIRCLE (60 24)", "POINT (60 24)"] {
            assert_eq!(geometry(area), None, "{area}");
        }
    }
}
