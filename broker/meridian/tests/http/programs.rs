//! The API for programs: conditional changes, history, GraphQL, and the document of all routes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

use super::{call, circle, publish_fix, run};
use crate::support::Broker;

/// Sends a request with one more header. Returns the status, the header `wanted`, and the body.
fn call_with(
    broker: &Broker,
    (method, path): (&str, &str),
    (name, value): (&str, &str),
    body: &str,
    wanted: &str,
) -> (u16, String, String) {
    let request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://127.0.0.1:{}{path}", broker.http))
        .header(name, value)
        .body(body.to_owned())
        .unwrap();
    let mut response = run(request);
    let header = response.headers().get(wanted);
    let header = header.map(|value| value.to_str().unwrap().to_owned());
    let text = response.body_mut().read_to_string().unwrap();
    (response.status().as_u16(), header.unwrap_or_default(), text)
}

#[test]
fn a_change_does_not_overwrite_the_change_of_another_program() {
    let broker = Broker::start("");
    let path = "/api/v1/fences/f";
    let fence = circle("f", 24.94).to_string();
    let put = |name, value: &str| call_with(&broker, ("PUT", path), (name, value), &fence, "etag");
    let (status, first, _) = put("If-None-Match", "*");
    assert_eq!(status, 201);
    assert_eq!(put("If-None-Match", "*").0, 412, "it exists");
    let (status, second, _) = put("If-Match", &first);
    assert_eq!(status, 200);
    assert_ne!(first, second);
    let (status, _, problem) = put("If-Match", &first);
    assert!(
        status == 412 && problem.contains("fence f has changed"),
        "{problem}"
    );
    let get = |tag: &str| call_with(&broker, ("GET", path), ("If-None-Match", tag), "", "etag");
    assert_eq!(get(&first).0, 200);
    assert_eq!(get(&second).0, 304);
    let remove = |tag: &str| call_with(&broker, ("DELETE", path), ("If-Match", tag), "", "etag").0;
    assert_eq!((remove(&first), remove(&second)), (412, 204));
}

#[test]
fn history_is_filtered_and_paged_from_its_newest_event() {
    let broker = Broker::start("[sharding]\ndefault_shards = 3\n");
    for id in ["f", "g"] {
        call(
            &broker,
            "PUT",
            &format!("fences/{id}"),
            &circle(id, 24.94).to_string(),
        );
    }
    for device in ["a", "b", "c"] {
        publish_fix(&broker, device, 24.94, 60.17);
    }
    let mut devices = BTreeSet::new();
    let mut cursor = String::new();
    for _ in 0..4 {
        let page = broker.get(&format!("alerts?fence=f&order=newest&limit=1{cursor}"));
        let alerts = page["data"].as_array().unwrap();
        assert!(alerts.len() <= 1, "{page}");
        devices.extend(alerts.iter().map(|alert| alert["device"].to_string()));
        match page["meta"]["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    assert_eq!(devices.len(), 3, "{devices:?}");
    let ids = |query: &str| -> Vec<String> {
        let alerts = broker.get(query)["data"].as_array().unwrap().clone();
        let ids = alerts.iter().map(|alert| alert["event_id"].to_string());
        ids.collect()
    };
    let mut oldest_first = ids("alerts?device=b");
    oldest_first.reverse();
    assert_eq!(ids("alerts?device=b&order=newest"), oldest_first);
    let count = |query: &str| broker.get(query)["data"].as_array().unwrap().len();
    assert_eq!(count("alerts?device=b"), 2);
    assert_eq!(count("alerts?device=b&type=geofenceExit"), 0);
    let ts = 1_700_000_000_000_u64;
    assert_eq!(count(&format!("devices/b/track?since={ts}&until={ts}")), 1);
    assert_eq!(count(&format!("devices/b/track?until={}", ts - 1)), 0);
    let (status, problem) = call(&broker, "GET", "alerts?type=enter", "");
    assert_eq!((status, &problem["field"]), (422, &json!("type")));
}

/// Sends a query, and returns the answer.
fn graphql(broker: &Broker, query: &str, variables: Value) -> Value {
    let body = json!({ "query": query, "variables": variables }).to_string();
    let (status, answer) = call(broker, "POST", "graphql", &body);
    assert_eq!(status, 200, "{answer}");
    answer
}

/// Opens a WebSocket for subscriptions. `origin`: the page that opens it.
pub(super) fn connect(
    broker: &Broker,
    origin: Option<&'static str>,
) -> Result<WebSocket<TcpStream>, String> {
    let stream = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
    let timeout = Some(Duration::from_secs(60));
    stream.set_read_timeout(timeout).unwrap();
    upgrade(broker, stream, origin)
}

/// Turns a connection into a WebSocket for subscriptions.
pub(super) fn upgrade<S: Read + Write>(
    broker: &Broker,
    stream: S,
    origin: Option<&'static str>,
) -> Result<WebSocket<S>, String> {
    let url = format!("ws://127.0.0.1:{}/api/v1/graphql", broker.http);
    let mut request = url.into_client_request().unwrap();
    let headers = request.headers_mut();
    let protocol = HeaderValue::from_static("graphql-transport-ws");
    headers.insert("sec-websocket-protocol", protocol);
    if let Some(origin) = origin {
        headers.insert("origin", HeaderValue::from_static(origin));
    }
    let opened = tungstenite::client(request, stream);
    opened
        .map(|(socket, _)| socket)
        .map_err(|error| error.to_string())
}

pub(super) fn send<S: Read + Write>(socket: &mut WebSocket<S>, message: &Value) {
    socket.send(Message::text(message.to_string())).unwrap();
}

pub(super) fn receive<S: Read + Write>(socket: &mut WebSocket<S>) -> Value {
    loop {
        if let Message::Text(text) = socket.read().unwrap() {
            return serde_json::from_str(text.as_str()).unwrap();
        }
    }
}

/// Begins a subscription, whose events come with this id.
pub(super) fn subscribe<S: Read + Write>(socket: &mut WebSocket<S>, id: &str, query: &str) {
    let payload = json!({ "query": query });
    let subscribe = json!({ "type": "subscribe", "id": id, "payload": payload });
    send(socket, &subscribe);
}

/// Publishes again and again until `receive` has returned, because a subscription begins at some
/// time after the request for it. `publish` gets the number of the round.
pub(super) fn publish_during<T>(publish: impl Fn(usize) + Sync, receive: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..1000 {
                if is_done.load(Ordering::Relaxed) {
                    break;
                }
                publish(number);
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        let received = receive();
        is_done.store(true, Ordering::Relaxed);
        received
    })
}

#[test]
fn a_graphql_client_changes_fences_follows_events_and_reads_them_again() {
    let broker = Broker::start("");
    put_fence_with_its_revision(&broker);

    let foreign = connect(&broker, Some("https://evil.example"));
    assert!(foreign.is_err(), "a page of another origin reads nothing");
    let mut socket = connect(&broker, None).unwrap();
    send(&mut socket, &json!({ "type": "connection_init" }));
    assert_eq!(receive(&mut socket)["type"], "connection_ack");
    let alerts = "subscription { alerts(fence: \"f\") { type device position { lon } } }";
    subscribe(&mut socket, "alerts", alerts);
    let positions = "subscription { positions { device lon fences } }";
    subscribe(&mut socket, "positions", positions);
    let publish = |number: usize| publish_fix(&broker, &format!("v{number}"), 24.94, 60.17);
    let seen = publish_during(publish, || {
        let mut seen = BTreeMap::new();
        while seen.len() < 2 {
            let mut event = receive(&mut socket);
            let id = event["id"].as_str().unwrap().to_owned();
            let event = event["payload"]["data"][&id].take();
            seen.insert(id, event);
        }
        seen
    });
    let (alert, position) = (&seen["alerts"], &seen["positions"]);
    assert_eq!(alert["type"], "geofenceEnter", "{alert}");
    assert_eq!(alert["position"], json!({ "lon": 24.94 }));
    assert_eq!(position["fences"], json!(["f"]), "{position}");

    publish_fix(&broker, "d", 24.941, 60.17);
    assert_queries_find_the_device(&broker);
}

/// Receives the next event of a subscription that has the name of its field as its id.
fn next_of(socket: &mut WebSocket<TcpStream>, field: &str) -> Value {
    let mut event = receive(socket);
    assert_eq!(event["id"], field, "{event}");
    event["payload"]["data"][field].take()
}

#[test]
fn a_graphql_client_gets_the_present_devices_and_then_those_that_change() {
    let broker = Broker::start("");
    let fence = circle("f", 24.94).to_string();
    assert_eq!(call(&broker, "PUT", "fences/f", &fence).0, 201);
    let publish = |region: &str, minute: u64, lon: f64| {
        let ts = 1_700_000_000_000 + minute * 60_000;
        let fix = json!({ "ts": ts, "lat": 60.17, "lon": lon }).to_string();
        let topic = format!("gps/{region}/bus/position");
        let message = json!({ "topic": topic, "payload": fix, "qos": 1 });
        assert_eq!(
            call(&broker, "POST", "publish", &message.to_string()).0,
            204
        );
    };
    publish("x", 0, 24.94);
    publish_fix(&broker, "tram", 24.94, 60.17);

    let mut socket = connect(&broker, None).unwrap();
    send(&mut socket, &json!({ "type": "connection_init" }));
    assert_eq!(receive(&mut socket)["type"], "connection_ack");
    let query = "subscription { devices(q: \"bus\") { device region state motion fences } }";
    subscribe(&mut socket, "devices", query);
    let bus = |region: &str, motion: &str, fences: Value| json!({ "device": "bus", "region": region, "state": "online", "motion": motion, "fences": fences });
    let mut next = || next_of(&mut socket, "devices");
    assert_eq!(next(), bus("x", "moving", json!(["f"])));
    publish("x", 60, 24.99);
    assert_eq!(next(), bus("x", "moving", json!([])));
    publish("y", 61, 24.99);
    assert_eq!(next(), bus("y", "moving", json!([])));
    publish("y", 70, 24.99);
    assert_eq!(next(), bus("y", "parked", json!([])));

    subscribe(
        &mut socket,
        "wrong",
        "subscription { devices(state: \"lost\") { device } }",
    );
    let refused = receive(&mut socket).to_string();
    assert!(refused.contains("must be one of online"), "{refused}");
}

#[test]
fn a_graphql_client_gets_the_present_fences_and_then_their_changes() {
    let broker = Broker::start("");
    let put = |id: &str, lon: f64| {
        let path = format!("fences/{id}");
        let (status, answer) = call(&broker, "PUT", &path, &circle(id, lon).to_string());
        assert!(matches!(status, 200 | 201), "{answer}");
    };
    put("f", 24.94);
    let mut socket = connect(&broker, None).unwrap();
    send(&mut socket, &json!({ "type": "connection_init" }));
    assert_eq!(receive(&mut socket)["type"], "connection_ack");
    let query = "subscription { fences { revision keep removed fence { id rev feature } } }";
    subscribe(&mut socket, "fences", query);
    let first = next_of(&mut socket, "fences");
    assert_eq!(first["keep"], json!(["f"]), "{first}");
    let present = next_of(&mut socket, "fences");
    assert_eq!(present["fence"]["feature"], circle("f", 24.94), "{present}");
    let mut revision = present["revision"].as_u64().unwrap();
    for (id, lon) in [("g", 24.94), ("f", 24.95)] {
        put(id, lon);
        let change = next_of(&mut socket, "fences");
        revision += 1;
        let fence = json!({ "id": id, "rev": revision, "feature": circle(id, lon) });
        let expected =
            json!({ "revision": revision, "keep": null, "removed": null, "fence": fence });
        assert_eq!(change, expected);
    }
    assert_eq!(call(&broker, "DELETE", "fences/f", "").0, 204);
    let removal = next_of(&mut socket, "fences");
    let expected = json!({ "revision": revision + 1, "keep": null, "removed": "f", "fence": null });
    assert_eq!(removal, expected);

    subscribe(
        &mut socket,
        "again",
        "subscription { again: fences { keep } }",
    );
    assert_eq!(next_of(&mut socket, "again"), json!({ "keep": ["g"] }));
}

/// Stores the fence `f`, and checks that a change of an older revision is refused.
fn put_fence_with_its_revision(broker: &Broker) {
    let put = "mutation($feature: JSON!, $rev: Long) { put_fence(id: \"f\", feature: $feature, if_rev: $rev) { rev } }";
    let feature = circle("f", 24.94);
    let stored = graphql(broker, put, json!({ "feature": feature, "rev": null }));
    let rev = &stored["data"]["put_fence"]["rev"];
    assert!(rev.is_u64(), "{stored}");
    graphql(broker, put, json!({ "feature": feature, "rev": rev }));
    let refused = graphql(broker, put, json!({ "feature": feature, "rev": rev }));
    let status = &refused["errors"][0]["extensions"]["status"];
    assert_eq!(*status, 412, "{refused}");
}

/// Checks all queries for the device `d` in the fence `f`, and one with a mistake beside them.
fn assert_queries_find_the_device(broker: &Broker) {
    let query = "{
        alerts(filter: { device: \"d\" }) { data { type fence { id } } meta { cursor } }
        devices(filter: { q: \"d\" }) { data { device position { lat } } }
        positions(filter: { near: [24.941, 60.17] }, limit: 1) { data { device region } }
        track(device: \"d\") { data { lon late } }
        fences { data { id feature } }
        wrong: positions(filter: { near: [24.94] }) { data { device } }
    }";
    let answer = graphql(broker, query, json!({}));
    let data = &answer["data"];
    assert_eq!(data["alerts"]["data"][0]["fence"]["id"], "f", "{answer}");
    assert_eq!(data["devices"]["data"][0]["position"]["lat"], 60.17);
    assert_eq!(
        data["positions"]["data"],
        json!([{ "device": "d", "region": "x" }])
    );
    assert_eq!(
        data["track"]["data"],
        json!([{ "lon": 24.941, "late": false }])
    );
    assert_eq!(data["fences"]["data"][0]["feature"]["id"], "f");
    let rest = call(broker, "GET", "positions?near=24.94", "").1;
    let errors = answer["errors"].as_array().unwrap();
    assert_eq!((errors.len(), &errors[0]["message"]), (1, &rest["detail"]));
}

#[test]
fn the_server_answers_every_path_of_its_document_with_the_same_methods_and_parameters() {
    let broker = Broker::start("");
    publish_fix(&broker, "d", 24.94, 60.17);
    let (_, _, text) = call_with(
        &broker,
        ("GET", "/openapi.json"),
        ("Accept", "*/*"),
        "",
        "x",
    );
    let document: Value = serde_json::from_str(&text).unwrap();
    for (path, item) in document["paths"].as_object().unwrap() {
        let parts = path.split('/');
        let parts = parts.map(|part| if part.starts_with('{') { "d" } else { part });
        let url = parts.collect::<Vec<_>>().join("/");
        // No path supports PATCH, so this changes nothing.
        let (status, allowed, _) =
            call_with(&broker, ("PATCH", &url), ("Accept", "*/*"), "", "allow");
        assert_eq!(status, 405, "{path}");
        let allowed: BTreeSet<&str> = allowed.split(',').filter(|one| *one != "HEAD").collect();
        let operations = item.as_object().unwrap();
        let described: Vec<String> = operations.keys().map(|key| key.to_uppercase()).collect();
        let described: BTreeSet<&str> = described.iter().map(String::as_str).collect();
        assert_eq!(allowed, described, "{path}");

        if let Some(operation) = operations.get("get") {
            assert_parameters(&broker, path, &url, operation);
        }
    }
}

/// Lists that release 0.1 answered with any parameters.
const LENIENT: [&str; 5] = [
    "/api/v1/fences",
    "/api/v1/nodes",
    "/api/v1/regions",
    "/api/v1/shards",
    "/api/v1/sinks",
];

/// Checks that a reading request ignores a parameter against caches, and knows the parameters that
/// its description has.
fn assert_parameters(broker: &Broker, path: &str, url: &str, operation: &Value) {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    let described: BTreeSet<&str> = in_query.filter_map(|one| one["name"].as_str()).collect();
    let get = |query: &str| {
        let asked = format!("{url}?_=1700000000&{query}");
        let answer = call_with(broker, ("GET", &asked), ("Accept", "*/*"), "", "x");
        let problem: Value = serde_json::from_str(&answer.2).unwrap_or_default();
        (answer.0, problem)
    };
    let (status, problem) = get("unknown=1");
    // Load balancers add parameters of their own to a probe.
    if path == "/readyz" {
        assert_eq!((status, described), (200, BTreeSet::from(["strict"])));
        return;
    }
    if LENIENT.contains(&path) {
        assert_eq!(status, 200, "{path}");
        assert_eq!(described, BTreeSet::from(["cursor", "limit"]), "{path}");
        let (status, problem) = get("limit=0");
        assert_eq!((status, &problem["field"]), (422, &json!("limit")));
        return;
    }
    let known = problem["detail"].as_str().unwrap_or_default();
    let known = known.strip_prefix("unknown parameter; the parameters are ");
    let known: BTreeSet<&str> = known
        .into_iter()
        .flat_map(|known| known.split(", "))
        .collect();
    assert_eq!(known, described, "{path}");
}
