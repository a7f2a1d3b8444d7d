//! Mistakes in a request are reported with their place (RFC 9457).

use std::time::Duration;

use serde_json::{Value, json};

use super::{call, circle, field, raw};
use crate::support::Broker;

/// A problem document's status and field; panics if the answer is not one.
fn problem(broker: &Broker, method: &str, path: &str, body: &str) -> (u16, String) {
    let (status, answer) = call(broker, method, path, body);
    (status, field(status, &answer, &format!("{method} {path}")))
}

#[test]
fn a_body_that_is_no_object_is_a_problem_and_no_panic() {
    let broker = Broker::start("");
    for (method, path) in [("PUT", "fences/x"), ("PUT", "fences"), ("POST", "publish")] {
        for body in ["[]", "5", "\"a\"", "null", "true"] {
            assert_eq!(
                problem(&broker, method, path, body),
                (422, "/".to_owned()),
                "{method} {path} {body}"
            );
        }
        for body in ["", "{", "nonsense", "{\"a\":1}}"] {
            assert_eq!(problem(&broker, method, path, body).0, 400, "{path} {body}");
        }
    }
    assert!(!broker.log().contains("panicked"), "{}", broker.log());
}

/// Checks that a request is refused because of the value at `field`, and that the answer says what
/// was `found` there.
fn assert_mistake(
    broker: &Broker,
    (method, path): (&str, &str),
    body: &Value,
    field: &str,
    found: &str,
) {
    let (status, answer) = call(broker, method, path, &body.to_string());
    let place = (status, answer["field"].as_str());
    assert_eq!(place, (422, Some(field)), "{answer}");
    let detail = answer["detail"].as_str().unwrap();
    assert!(detail.contains(found), "{answer}");
}

#[test]
fn a_wrong_value_is_reported_with_its_place_and_the_found_value() {
    let broker = Broker::start("");
    for (field, value, found) in [
        ("/geometry", json!([]), "found []"),
        ("/properties", json!("a"), "found \"a\""),
        ("/properties/radius_m", json!("far"), "found \"far\""),
        (
            "/geometry/coordinates",
            json!({"lon": 1}),
            "found {\"lon\":1}",
        ),
        ("/id", json!(true), "true"),
        ("/type", json!("Fence"), "found \"Fence\""),
    ] {
        let mut feature = circle("x", 24.94);
        *feature.pointer_mut(field).unwrap() = value;
        assert_mistake(&broker, ("PUT", "fences/x"), &feature, field, found);
        if field != "/id" {
            let all = json!({"type": "FeatureCollection", "features": [circle("y", 1.0), feature]});
            let field = format!("/features/1{field}");
            assert_mistake(&broker, ("PUT", "fences"), &all, &field, found);
        }
    }
    for (body, field, found) in [
        (json!({"topic": 5}), "/topic", "integer `5`"),
        (
            json!({"topic": "a", "payload": ["x"]}),
            "/payload",
            "sequence",
        ),
        (json!({"topic": "a", "qos": "1"}), "/qos", "string"),
        (json!({"topic": "a", "retain": 1}), "/retain", "integer `1`"),
    ] {
        assert_mistake(&broker, ("POST", "publish"), &body, field, found);
    }
}

/// Searches for positions with a wrong parameter, and its name.
const WRONG_SEARCHES: [(&str, &str); 34] = [
    ("bbox=0,0,1,1&cursor=18446744073709551615", "cursor"),
    ("bbox=0,0,1,1&cursor=18446744073709551614", "cursor"),
    (
        "bbox=0,0,1,1&limit=10000&cursor=18446744073709541615",
        "cursor",
    ),
    ("bbox=0,0,1,1&cursor=-1", "cursor"),
    ("bbox=0,0,1,1&cursor=x", "cursor"),
    ("near=0,0&cursor=5", "cursor"),
    ("near=0,0&radius_m=5&cursor=farther:x:d", "cursor"),
    ("near=0,0&limit=0", "limit"),
    ("near=0,0&limit=10001", "limit"),
    ("near=0,0&limit=-1", "limit"),
    ("near=0,0&limit=18446744073709551616", "limit"),
    ("near=NaN,0", "near"),
    ("near=0,inf", "near"),
    ("near=0,90.1", "near"),
    ("near=0,-90.1", "near"),
    ("near=180.1,0", "near"),
    ("near=1", "near"),
    ("near=1,2,3", "near"),
    ("near=0,0&radius_m=-1", "radius_m"),
    ("near=0,0&radius_m=NaN", "radius_m"),
    ("near=0,0&radius_m=inf", "radius_m"),
    ("near=0,0&radius_m=1e9", "radius_m"),
    ("radius_m=5", "radius_m"),
    ("bbox=0,-91,1,1", "bbox"),
    ("bbox=0,0,1,91", "bbox"),
    ("bbox=-181,0,1,1", "bbox"),
    ("bbox=0,0,181,1", "bbox"),
    ("bbox=0,2,1,1", "bbox"),
    ("bbox=0,0,NaN,1", "bbox"),
    ("near=0,0&bbox=0,0,1,1", "bbox"),
    ("near=0,0&fence=x", "fence"),
    ("near=0,0&near=1,1", "near"),
    ("nea=0,0", "nea"),
    ("", "near"),
];

#[test]
fn parameters_out_of_range_are_problems_that_name_them() {
    let broker = Broker::start("");
    let searches = WRONG_SEARCHES.map(|(query, field)| (format!("positions?{query}"), field));
    let lists = [
        ("alerts?since=yesterday", "since"),
        ("alerts?limit=0", "limit"),
        ("alerts?cursor=18446744073709551615", "cursor"),
        ("alerts?cursor=1.2.3.x", "cursor"),
        ("clients?limit=0", "limit"),
        ("clients?limt=1", "limt"),
        ("clients?slow=perhaps", "slow"),
    ];
    let lists = lists.map(|(path, field)| (path.to_owned(), field));
    for (path, field) in searches.into_iter().chain(lists) {
        let found = problem(&broker, "GET", &path, "");
        assert_eq!(found, (422, field.to_owned()), "{path}");
    }
    let largest = u64::MAX;
    for path in [
        format!("alerts?cursor={largest}.{largest}.{largest}.{largest}"),
        format!("positions?bbox=0,0,1,1&cursor={}", u64::from(u32::MAX)),
    ] {
        let (status, answer) = call(&broker, "GET", &path, "");
        assert_eq!(
            (status, &answer["data"]),
            (200, &json!([])),
            "beyond the end is nothing"
        );
    }
    assert_eq!(problem(&broker, "GET", "positions/%FF", "").0, 400);
    assert!(!broker.log().contains("panicked"), "{}", broker.log());
}

#[test]
fn a_wrong_fence_is_refused_with_the_place_of_the_mistake() {
    let broker = Broker::start("");
    let ring = |ring: Value| {
        json!({"type": "Feature", "id": "x", "properties": {}, "geometry": {"type": "Polygon", "coordinates": [ring]}}).to_string()
    };
    let unclosed = ring(json!([[0, 0], [1, 0], [1, 1], [0, 1]]));
    let crossing = ring(json!([[0, 0], [9, 9], [9, 0], [0, 8], [0, 0]]));
    let outside = ring(json!([[0, 0], [181, 0], [1, 1], [0, 0]]));
    for (body, place, expected) in [
        (
            unclosed,
            "/geometry/coordinates/0/3",
            "fence \"x\": point 4: the ring is not closed",
        ),
        (
            crossing,
            "/geometry/coordinates/0/0",
            "fence \"x\": the edges cross (points 1–2 and 3–4)",
        ),
        (
            outside,
            "/geometry/coordinates/0/1",
            "fence \"x\": point 2: latitude 0 or longitude 181",
        ),
    ] {
        let (status, problem) = call(&broker, "PUT", "fences/x", &body);
        assert_eq!(
            (status, problem["field"].as_str()),
            (422, Some(place)),
            "{problem}"
        );
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.starts_with(expected), "{detail}");
    }
    let both = json!({"type": "FeatureCollection", "features": [circle("good", 1.0), {"type": "Feature", "id": "bad", "properties": {}, "geometry": null}]});
    let (status, problem) = call(&broker, "PUT", "fences", &both.to_string());
    assert_eq!(
        (status, problem["field"].as_str()),
        (422, Some("/features/1/geometry"))
    );
    assert_eq!(
        call(&broker, "GET", "fences", "").1["features"],
        json!([]),
        "all or nothing"
    );
}

#[test]
fn unknown_paths_and_wrong_methods_are_answered_with_a_problem_document() {
    let broker = Broker::start("");
    let (status, answer) = call(&broker, "GET", "nothing", "");
    assert_eq!((status, &answer["status"]), (404, &json!(404)));
    let (status, answer) = call(&broker, "PATCH", "fences", "");
    assert_eq!((status, &answer["status"]), (405, &json!(405)), "{answer}");
    let options = "OPTIONS /api/v1/fences HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let allowed = raw(broker.http, options, Duration::from_secs(30)).to_lowercase();
    assert!(allowed.contains("allow: get,head,put"), "{allowed}");
}
