//! Every error in a fence is rejected, with its place.

use meridian_geo_engine::{Fence, split_collection};

fn error(geometry: &str, properties: &str) -> String {
    let text = format!(
        r#"{{"type":"Feature","id":"f","properties":{{{properties}}},"geometry":{geometry}}}"#
    );
    Fence::from_geojson(&text, 1)
        .expect_err("a mistake")
        .to_string()
}

fn polygon(coordinates: &str) -> String {
    format!(r#"{{"type":"Polygon","coordinates":{coordinates}}}"#)
}

#[track_caller]
fn assert_begins(found: &str, message: &str) {
    assert!(found.starts_with(message), "{found}\nexpected {message}");
}

#[test]
fn ring_mistakes_are_placed() {
    let open_hole = "[[[0,0],[9,0],[9,9],[0,9],[0,0]],[[1,1],[2,1],[2,2],[1,2],[1,1.5]]]";
    let long = format!("[[{}]]", vec!["[0,0]"; 10_001].join(","));
    for (rings, message) in [
        (
            open_hole,
            "/geometry/coordinates/1/4: the ring is not closed",
        ),
        (
            "[[[0,0],[9,9],[9,0],[0,8],[0,0]]]",
            "/geometry/coordinates/0/0: the edge that begins here crosses the edge that begins at /geometry/coordinates/0/2",
        ),
        (
            "[[[0,0],[9,0],[9,91],[0,0]]]",
            "/geometry/coordinates/0/2: latitude 91",
        ),
        (
            "[[[0,0],[9,0],[\"9\",9],[0,0]]]",
            "/geometry/coordinates/0/2: expected a position",
        ),
        (
            "[[[0,0],[1,1],[2,2],[0,0]]]",
            "/geometry/coordinates/0: the ring has no area",
        ),
        ("[]", "/geometry/coordinates: expected an array of rings"),
        (
            &long,
            "/geometry/coordinates/0: a ring may have at most 10000",
        ),
    ] {
        assert_begins(&error(&polygon(rings), ""), message);
    }
}

#[test]
fn geometry_mistakes_are_placed() {
    // (S30): the JSON parser limits the depth of nesting.
    let nested =
        r#"{"type":"GeometryCollection","geometries":["#.repeat(3_000) + &"]}".repeat(3_000);
    for (geometry, properties, message) in [
        (
            r#"{"type":"LineString","coordinates":[[1,2]]}"#,
            r#""buffer_m":5"#,
            "/geometry/coordinates: expected two",
        ),
        (
            r#"{"type":"GeometryCollection","geometries":[]}"#,
            "",
            "/geometry/type: expected Polygon",
        ),
        (&nested, "", "not JSON"),
        (r#"{"type":"Point","coordinates":[NaN,2]}"#, "", "not JSON"),
        (
            r#"{"type":"Point","coordinates":[2776287.5,8437000]}"#,
            r#""radius_m":5"#,
            "/geometry/coordinates: 2776287.5, 8437000 seem to be metres: export",
        ),
    ] {
        assert_begins(&error(geometry, properties), message);
    }
}

#[test]
fn property_mistakes_are_placed() {
    let point = r#"{"type":"Point","coordinates":[1,2]}"#;
    for (properties, message) in [
        ("", "/properties/radius_m: missing"),
        (
            r#""radius_m":-1"#,
            "/properties/radius_m: -1 is not between",
        ),
        (r#""radius_m":5,"min_samples":0"#, "/properties/min_samples"),
        (r#""radius_m":5,"devices":["a",1]"#, "/properties/devices/1"),
    ] {
        assert_begins(&error(point, properties), message);
    }
}

#[test]
fn collections_are_all_or_nothing() {
    let good = |id: &str| {
        format!(
            r#"{{"type":"Feature","properties":{{"id":"{id}","radius_m":5, "own":[1]}},"geometry":{{"type":"Point","coordinates":[1,2]}}}}"#
        )
    };
    let collection = |features: &[String]| {
        format!(
            r#"{{"type":"FeatureCollection","features":[{}]}}"#,
            features.join(",")
        )
    };
    let split = split_collection(&collection(&[good("a"), good("b")])).expect("two fences");
    assert_eq!(
        split,
        [("a".to_owned(), good("a")), ("b".to_owned(), good("b"))],
        "the text is kept as it came"
    );
    let error = |features: &[String]| {
        split_collection(&collection(features))
            .expect_err("a mistake")
            .to_string()
    };
    assert!(
        error(&[good("a"), good(&"b".repeat(200))])
            .starts_with("/features/1/properties/id: an id must have")
    );
    assert_eq!(
        error(&[good("a"), good("a")]),
        "/features/1: /features/0 has the same id \"a\""
    );
    assert!(error(&[good("a"), "{}".into()]).starts_with("/features/1/type: expected"));
}

/// No unit test, because those are not optimised, and this one compares ten million pairs of edges.
#[test]
fn edges_that_all_overlap_are_refused_in_bounded_time() {
    let low = |step: i32| (step * 1_000, step * 500);
    let high = |step: i32| (step * 1_000 + 100_000_100, step * 500 + 90_000_000);
    let zigzag = (0..4_998).flat_map(|step| [low(step), high(step)]);
    let corners = zigzag.chain([(6_000_000, 2_900_000), low(0)]);
    let ring = Vec::from_iter(corners.map(|(lon, lat)| format!("[{lon}e-7,{lat}e-7]")));
    let found = error(&polygon(&format!("[[{}]]", ring.join(","))), "");
    assert!(found.contains("too many long parallel edges"), "{found}");
}
