//! The HTTP API, on the real binary.

mod acknowledgements;
mod attacks;
mod changes;
mod lists;
mod media_types;
mod mistakes;
mod problems;
mod programs;
mod promises;
mod push;
mod sign_in;
mod users;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::Broker;

/// Sends a request, and returns the answer. A status that reports an error is an answer, too.
fn run(request: ureq::http::Request<String>) -> ureq::http::Response<ureq::Body> {
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .build()
        .into();
    agent.run(request).unwrap()
}

/// Status and body.
fn call(broker: &Broker, method: &str, path: &str, body: &str) -> (u16, Value) {
    let request = ureq::http::Request::builder()
        .method(method)
        .uri(broker.api(path))
        .header("Content-Type", "application/json")
        .body(body.to_owned())
        .unwrap();
    let mut response = run(request);
    let text = response.body_mut().read_to_string().unwrap();
    (
        response.status().as_u16(),
        serde_json::from_str(&text).unwrap_or(Value::Null),
    )
}

fn meridian(arguments: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(arguments)
        .output()
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.code().unwrap(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

fn circle(id: &str, lon: f64) -> Value {
    json!({"type": "Feature", "id": id, "properties": {"radius_m": 500, "name": id, "colour": "red"},
        "geometry": {"type": "Point", "coordinates": [lon, 60.17]}})
}

/// The body of a request that publishes a position of a device.
fn fix_message(region: &str, device: &str, lon: f64, lat: f64) -> Value {
    let fix = json!({"ts": 1_700_000_000_000_u64, "lat": lat, "lon": lon}).to_string();
    json!({"topic": format!("gps/{region}/{device}/position"), "payload": fix, "qos": 1})
}

fn publish_fix(broker: &Broker, device: &str, lon: f64, lat: f64) {
    let message = fix_message("x", device, lon, lat).to_string();
    assert_eq!(call(broker, "POST", "publish", &message).0, 204);
}

/// The field that a problem document names, which must have all its members (RFC 9457 §3.1).
fn field(status: u16, answer: &Value, of: &str) -> String {
    assert_eq!(answer["status"], status, "{of}: {answer}");
    for member in ["type", "title", "detail", "field"] {
        assert!(answer[member].is_string(), "{of}: {answer}");
    }
    answer["field"].as_str().unwrap().to_owned()
}

/// Writes `text` as it is, and reads until the other side closes or nothing comes for `timeout`.
fn raw(port: u16, text: &str, timeout: Duration) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(timeout)).unwrap();
    // The server may answer a refused request, and close the connection, before everything is
    // written.
    let _cut_off = stream.write_all(text.as_bytes());
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut chunk) {
        answer.extend_from_slice(&chunk[..count]);
    }
    String::from_utf8_lossy(&answer).into_owned()
}
