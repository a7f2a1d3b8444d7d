//! Devices over HTTP and CoAP, on the real binary.

mod apps;
mod coap;
mod limits;
mod other_apps;
mod refusals;
mod regions;
mod traces;
mod versions;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_mqtt::packet::{QoS, Version};
use serde_json::{Value, json};

use crate::support::client::{Client, Login};
use crate::support::{Broker, free_port};

/// An area whose northern border is the latitude 60.2.
const YARD: &str = r#"{"type":"Feature","id":"yard","properties":{},"geometry":{"type":"Polygon",
    "coordinates":[[[24.9,60.1],[25.0,60.1],[25.0,60.2],[24.9,60.2],[24.9,60.1]]]}}"#;

/// A broker and the port of its listener for devices.
struct Ingest {
    broker: Broker,
    port: u16,
    agent: ureq::Agent,
}

struct Answer {
    status: u16,
    headers: ureq::http::HeaderMap,
    text: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {}", self.text))
    }
}

impl Ingest {
    /// `more` is added to the section of the listener, and then to the configuration.
    fn start(more: &str) -> Ingest {
        let port = free_port();
        let broker = Broker::start(&format!(
            "[listeners.http_ingest]\nbind = \"127.0.0.1:{port}\"\n{more}"
        ));
        Ingest {
            broker,
            port,
            agent: agent(),
        }
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        send(&self.agent, self.port, method, (path, headers), body)
    }

    fn post(&self, path: &str, body: &Value) -> Answer {
        let json = [("Content-Type", "application/json")];
        self.send("POST", path, &json, body.to_string().as_bytes())
    }

    /// An MQTT client with a subscription.
    fn watcher(&self, filter: &str) -> Client {
        let mut watcher = Client::tcp(self.broker.mqtt, Version::V5);
        watcher.login(Login::new("watcher"));
        watcher.subscribe(&[filter], QoS::AtLeastOnce);
        watcher
    }

    fn put_yard(&self) {
        let put = ureq::put(self.broker.api("fences/yard")).send(YARD);
        assert!(put.is_ok(), "{put:?}");
    }
}

fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder().http_status_as_error(false);
    config.build().into()
}

fn send(
    agent: &ureq::Agent,
    port: u16,
    method: &str,
    (path, headers): (&str, &[(&str, &str)]),
    body: &[u8],
) -> Answer {
    let mut request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://127.0.0.1:{port}{path}"));
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let answer = match body {
        [] if method == "GET" => agent.run(request.body(()).unwrap()),
        _ => agent.run(request.body(body).unwrap()),
    };
    let mut answer = answer.unwrap();
    Answer {
        status: answer.status().as_u16(),
        headers: answer.headers().clone(),
        text: answer.body_mut().read_to_string().unwrap(),
    }
}

/// The time `ago_s` seconds ago, in seconds.
fn ago(ago_s: u64) -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs() - ago_s
}

fn fix(ago_s: u64, lat: f64) -> Value {
    json!({ "ts": ago(ago_s), "lat": lat, "lon": 24.95 })
}

/// The last levels of the alerts' topics. At least one alert is expected.
fn alerts(watcher: &mut Client) -> Vec<String> {
    let has_alert = |got: &[(String, _)]| got.iter().any(|(topic, _)| topic.contains("/alert/"));
    let messages = watcher
        .messages_beyond(Duration::from_secs(1), has_alert)
        .into_iter();
    let alert = |(topic, _): (String, String)| Some(topic.split_once("/alert/")?.1.to_owned());
    messages.filter_map(alert).collect()
}

#[test]
fn an_answered_position_is_stored_and_a_repeated_one_raises_no_second_alert() {
    let mut ingest = Ingest::start("");
    ingest.put_yard();
    let mut watcher = ingest.watcher("geo/#");
    let path = "/gps/hel/truck";
    let journey = [fix(300, 60.21), fix(200, 60.195), fix(100, 60.19)];
    let answer = ingest.post(path, &journey[0]);
    assert_eq!((answer.status, answer.json()), (200, json!({ "fixes": 1 })));
    assert_eq!(ingest.post(path, &json!(journey[1..])).json()["fixes"], 2);
    assert_eq!(alerts(&mut watcher), ["geofenceEnter/yard"]);
    // The device has missed the answers, and sends everything again, also in other portions.
    for again in [json!(journey[1..]), journey[1].clone(), json!(journey)] {
        assert_eq!(ingest.post(path, &again).status, 200);
    }
    let more = watcher.messages(Duration::from_secs(1));
    assert!(more.is_empty(), "{more:?}");
    ingest.broker.kill_and_restart();
    ingest.agent = agent();
    let position = ingest.broker.get("positions/truck");
    assert_eq!(
        (&position["lat"], &position["region"]),
        (&json!(60.19), &json!("hel"))
    );
    assert_eq!(ingest.post(path, &fix(10, 60.205)).status, 200);
    let known = ingest.broker.get("alerts?limit=10");
    let kinds = known["data"].as_array().unwrap().iter();
    let kinds: Vec<&str> = kinds.filter_map(|alert| alert["type"].as_str()).collect();
    assert_eq!(kinds, ["geofenceEnter", "geofenceExit"], "{known}");
}

#[test]
fn a_message_on_any_topic_reaches_subscribers_as_it_came() {
    let ingest = Ingest::start("");
    let mut watcher = ingest.watcher("telemetry/#");
    let csv = [("Content-Type", "text/csv")];
    let path = "/publish/telemetry/truck%207/engine";
    let answer = ingest.send("POST", path, &csv, b"rpm,900\n");
    assert_eq!(answer.status, 200, "{}", answer.text);
    let message = (
        "telemetry/truck 7/engine".to_owned(),
        "rpm,900\n".to_owned(),
    );
    assert_eq!(watcher.messages_until(1), [message]);
    // The same topic over both ways is one input.
    let path = "/publish/gps/hel/truck/position";
    let body = fix(10, 60.15).to_string();
    let answer = ingest.send("POST", path, &[], body.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text);
    assert_eq!(ingest.broker.get("positions/truck")["lat"], 60.15);
}

#[test]
fn a_device_answers_its_command_over_http() {
    let ingest = Ingest::start("");
    assert_eq!(ingest.post("/gps/hel/truck", &fix(10, 60.15)).status, 200);
    let commands = "devices/truck/commands";
    let request = ureq::post(ingest.broker.api(commands)).content_type("application/json");
    request.send(r#"{"name":"lock"}"#).unwrap();
    let path = "/publish/gps/hel/truck/answer/lock";
    assert_eq!(ingest.send("POST", path, &[], b"locked").status, 200);
    ingest.broker.until("the answer", || {
        ingest.broker.get(commands)["data"][0]["answer"] == "locked"
    });
}
