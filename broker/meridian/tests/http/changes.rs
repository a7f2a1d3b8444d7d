//! Changes and publications through the API.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{call, circle, meridian};
use crate::support::Broker;

#[test]
fn fences_are_stored_returned_unchanged_and_survive_a_kill() {
    let mut broker = Broker::start("");
    assert_eq!(
        call(&broker, "PUT", "fences/a", &circle("a", 24.94).to_string()).0,
        201
    );
    assert_eq!(
        call(&broker, "PUT", "fences/a", &circle("a", 24.95).to_string()).0,
        200
    );
    assert_eq!(
        call(&broker, "GET", "fences/a", "").1,
        circle("a", 24.95),
        "unknown properties are kept"
    );
    broker.kill_and_restart();
    assert_eq!(
        call(&broker, "GET", "fences", "").1["features"],
        json!([circle("a", 24.95)])
    );
    assert_eq!(call(&broker, "DELETE", "fences/a", "").0, 204);
    assert_eq!(call(&broker, "GET", "fences/a", "").0, 404);
}

#[test]
fn a_collection_of_fences_is_added_whole_or_refused_with_all_its_mistakes() {
    let broker = Broker::start("");
    let put = |features: Value| {
        let all = json!({ "type": "FeatureCollection", "features": features });
        call(&broker, "POST", "fences", &all.to_string())
    };
    let ids = || {
        let all = call(&broker, "GET", "fences", "").1;
        let features = all["features"].as_array().unwrap().iter();
        let ids: Vec<Value> = features.map(|feature| feature["id"].clone()).collect();
        ids
    };
    assert_eq!(put(json!([circle("a", 24.94)])).0, 200);
    assert_eq!(put(json!([circle("b", 24.94), circle("c", 24.94)])).0, 200);
    assert_eq!(ids(), ["a", "b", "c"]);
    let (status, answer) = put(json!([
        circle("d", 24.94),
        circle("e", 240.0),
        circle("f", 24.94),
        circle("", 24.94)
    ]));
    assert_eq!(status, 422);
    let detail = answer["detail"].as_str().unwrap();
    assert_eq!(answer["field"], "/features/1/geometry/coordinates");
    assert!(
        detail.contains("fence \"e\": ") && detail.contains("fence 4: "),
        "{detail}"
    );
    assert_eq!(ids(), ["a", "b", "c"]);
}

#[test]
fn fences_without_ids_get_them_from_a_property_that_is_named() {
    let broker = Broker::start("");
    let without_id = |name: &str| {
        let mut fence = circle(name, 24.94);
        fence.as_object_mut().unwrap().remove("id");
        json!({ "type": "FeatureCollection", "features": [fence] }).to_string()
    };
    let post = |path: &str| call(&broker, "POST", path, &without_id("a")).0;
    assert_eq!(post("fences"), 422);
    assert_eq!(post("fences?id_property=name"), 200);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("zones.geojson");
    std::fs::write(&file, without_id("b")).unwrap();
    let file = file.to_str().unwrap();
    let api = format!("http://127.0.0.1:{}", broker.http);
    let put = ["fence", "put", file, "--id-property", "name"];
    let (code, _, error) = meridian(&[&put[..], &["--api", &api]].concat());
    assert_eq!(code, 0, "{error}");
    for id in ["a", "b"] {
        assert_eq!(call(&broker, "GET", &format!("fences/{id}"), "").0, 200);
    }
}

#[test]
fn the_api_publishes_what_a_client_may_publish_and_no_more() {
    let broker = Broker::start("[limits]\nmax_packet = \"4KB\"\n");
    let publish = |body: Value| call(&broker, "POST", "publish", &body.to_string());
    let fits = "x".repeat(4096 - 1 - 2 - 2 - 1 - 2 - 1);
    assert_eq!(
        publish(json!({"topic": "t", "payload": fits, "qos": 1})).0,
        204
    );
    let (status, answer) = publish(json!({"topic": "t", "payload": format!("{fits}x"), "qos": 1}));
    assert_eq!(
        (status, answer["field"].as_str()),
        (413, Some("/payload")),
        "{answer}"
    );
    // 4096 bytes, in base64.
    let (status, answer) = publish(json!({"topic": "t", "payload_base64": "AAAA".repeat(1366)}));
    assert_eq!(
        (status, answer["field"].as_str()),
        (413, Some("/payload_base64")),
        "{answer}"
    );
    for (topic, status) in [
        ("", 422),
        ("a/+/b", 422),
        ("a/#", 422),
        ("a\0b", 422),
        ("$SYS/broker/uptime", 403),
        ("$share/g/a", 403),
        ("geo/x/y/position", 403),
    ] {
        let (found, answer) = publish(json!({"topic": topic, "payload": "x"}));
        assert_eq!(
            (found, answer["field"].as_str()),
            (status, Some("/topic")),
            "{topic:?} {answer}"
        );
    }
    for qos in [json!(2), json!(3), json!(-1), json!(256), json!(0.5)] {
        let (status, answer) = publish(json!({"topic": "t", "qos": qos}));
        assert_eq!(
            (status, answer["field"].as_str()),
            (422, Some("/qos")),
            "{qos} {answer}"
        );
    }
    for (body, field) in [
        (
            json!({"topic": "t", "payload": "a", "payload_base64": "AA=="}),
            "/payload",
        ),
        (
            json!({"topic": "t", "payload_base64": "!"}),
            "/payload_base64",
        ),
        (json!({"topic": "t", "payloat": "a"}), "/payloat"),
        (json!({"payload": "a"}), "/"),
    ] {
        let (status, answer) = publish(body);
        assert_eq!(
            (status, answer["field"].as_str()),
            (422, Some(field)),
            "{answer}"
        );
    }
}

#[test]
fn a_request_under_way_is_answered_when_the_node_stops() {
    let mut broker = Broker::start("");
    let body = circle("late", 24.94).to_string();
    let (first, second) = body.split_at(10);
    let mut stream = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
    let head = format!(
        "PUT /api/v1/fences/late HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{first}",
        body.len()
    );
    stream.write_all(head.as_bytes()).unwrap();
    // An idle connection is closed at once, which shows that the node has begun to stop.
    let mut idle = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
    idle.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let mut byte = [0; 12];
    idle.read_exact(&mut byte).unwrap();
    broker.terminate();
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).unwrap();
    stream.write_all(second.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
    assert!(broker.wait_until_stopped().success(), "{}", broker.log());
    assert!(TcpStream::connect(("127.0.0.1", broker.http)).is_err());
}
