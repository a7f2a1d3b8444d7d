//! Devices as their owners see them. This file has what the tests in its modules share.

mod alerts;
mod forgetting;
mod regions;

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_mqtt::packet::{QoS, Version};
use serde_json::Value;

use crate::support::Broker;
use crate::support::client::{Client, Login};

const YARD: &str = r#"{"type":"Feature","id":"yard","properties":{"name":"The yard"},"geometry":{"type":"Polygon",
    "coordinates":[[[24.9,60.1],[25.0,60.1],[25.0,60.2],[24.9,60.2],[24.9,60.1]]]}}"#;

fn now_s() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_secs()
}

/// The time of the first call in this test. Fixes that count their ages from it keep their
/// distances, however long the test takes.
fn begun_s() -> u64 {
    thread_local!(static BEGUN_S: u64 = now_s());
    BEGUN_S.with(|begun_s| *begun_s)
}

fn client(port: u16, id: &str) -> Client {
    let mut client = Client::tcp(port, Version::V5);
    client.login(Login::new(id));
    client
}

/// Publishes a fix of `ago_s` seconds before [`begun_s`].
fn publish(client: &mut Client, region: &str, device: &str, ago_s: u64, lat: f64) {
    let ts = begun_s() - ago_s;
    let payload = format!(r#"{{"ts":{ts},"lat":{lat},"lon":24.95}}"#);
    let topic = format!("gps/{region}/{device}/position");
    assert!(
        !client
            .publish(&topic, &payload, QoS::AtLeastOnce)
            .is_error()
    );
}

fn put_fence(broker: &Broker, feature: &str) -> Value {
    let mut answer = ureq::put(broker.api("fences/yard"))
        .send(feature)
        .expect("taken");
    let text = answer.body_mut().read_to_string().expect("a body");
    serde_json::from_str(&text).expect("JSON")
}

fn delete(broker: &Broker, path: &str) -> Value {
    let mut answer = ureq::delete(broker.api(path)).call().expect("done");
    let text = answer.body_mut().read_to_string().expect("a body");
    serde_json::from_str(&text).unwrap_or_default()
}

/// The `enter` and `exit` alerts with the regions of their topics.
fn crossings(messages: &[(String, String)]) -> Vec<String> {
    let crossing = |(topic, _): &(String, String)| {
        let levels: Vec<&str> = topic.split('/').collect();
        let kind = levels.get(4)?.strip_prefix("geofence")?;
        Some(format!("{kind} {}", levels[1]))
    };
    messages.iter().filter_map(crossing).collect()
}
