//! A recorded trace gives the same events, whichever protocol the devices use.

use std::collections::BTreeSet;

use meridian_mqtt::packet::{QoS, Version};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::coap::device::{Device, post};
use super::versions::Connection;
use super::{agent, send};
use crate::support::client::{Client, Login};
use crate::support::{Broker, free_port, input_topic, read_trace};
use crate::traces::{config, fences_of, judged, sink_events};

const TRACE: &str = "liverpool_bus";

/// The path and the body of a request that brings `fix` in a protocol.
fn request(protocol: &str, (region, device): (&str, &str), fix: &Value) -> (String, String) {
    let (ts, lat, lon) = (&fix["ts"], &fix["lat"], &fix["lon"]);
    let course = &fix["course_deg"];
    let time = jiff::Timestamp::from_millisecond(ts.as_i64().unwrap()).unwrap();
    let body = match protocol {
        "osmand" => {
            let mut path =
                format!("/osmand/{region}?id={device}&timestamp={ts}&lat={lat}&lon={lon}");
            if !course.is_null() {
                path += &format!("&bearing={course}");
            }
            return (path, String::new());
        }
        "owntracks" => json!({
            "_type": "location", "tst": time.as_second(), "lat": lat, "lon": lon, "cog": course,
        }),
        "traccar" => json!({
            "position": {
                "fixTime": time.to_string(), "latitude": lat, "longitude": lon, "course": course,
                "valid": true, "attributes": {},
            },
            "device": { "uniqueId": device },
        }),
        _ => return (format!("/gps/{region}/{device}"), fix.to_string()),
    };
    (format!("/{protocol}/{region}"), body.to_string())
}

/// Sends the fixes of one device over one connection of HTTP/2.
#[tokio::main(flavor = "current_thread")]
async fn replay_over_http2(port: u16, path: &str, fixes: impl Iterator<Item = String>) {
    let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut connection = Connection::open(socket, true).await;
    for fix in fixes {
        let json = [("Content-Type", "application/json")];
        let (status, answer) = connection.post(path, &json, fix.into_bytes()).await;
        assert_eq!(status, 200, "{answer}");
    }
}

/// Sends the fixes of one device, each after the answer to the one before.
fn replay(protocol: &str, broker: &Broker, port: u16, (region, device): (&str, &str)) {
    let trace = read_trace(TRACE).into_iter();
    let fixes = trace.filter(|(of, _)| of == device).map(|(_, fix)| fix);
    if protocol == "mqtt" {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        client.login(Login::new(device));
        for fix in fixes {
            let topic = input_topic(region, device);
            assert!(!client.publish(&topic, &fix, QoS::AtLeastOnce).is_error());
        }
        return;
    }
    if protocol == "coap" {
        let mut sender = Device::plain(port);
        for fix in fixes {
            let request = post(&input_topic(region, device), 50, fix.as_bytes());
            assert_eq!(sender.request(request).header.get_code(), "2.04");
        }
        return;
    }
    if protocol == "http2" {
        return replay_over_http2(port, &format!("/gps/{region}/{device}"), fixes);
    }
    let agent = agent();
    for fix in fixes {
        let fix: Value = serde_json::from_str(&fix).unwrap();
        let (path, body) = request(protocol, (region, device), &fix);
        let headers = [("Content-Type", "application/json"), ("X-Limit-D", device)];
        let method = if body.is_empty() { "GET" } else { "POST" };
        let answer = send(
            &agent,
            port,
            method,
            (path.as_str(), &headers[..]),
            body.as_bytes(),
        );
        assert_eq!(answer.status, 200, "{protocol}: {}", answer.text);
    }
}

/// The events after the devices have sent the trace, without what differs between two runs.
fn events(protocol: &str) -> Vec<String> {
    let port = free_port();
    let (region, fences) = fences_of(TRACE);
    let config = config(&[region]).replace("[limits]\n", "[limits]\npublish_rate = \"off\"\n");
    let broker = Broker::start(&format!(
        "{config}[listeners.http_ingest]\nbind = \"127.0.0.1:{port}\"\n\
         [listeners.coap]\nbind = \"127.0.0.1:{port}\"\n"
    ));
    broker.put_fences(&fences);
    let trace = read_trace(TRACE).into_iter();
    let devices: BTreeSet<String> = trace.map(|(device, _)| device).collect();
    let broker = &broker;
    std::thread::scope(|scope| {
        for device in &devices {
            scope.spawn(move || replay(protocol, broker, port, (region, device.as_str())));
        }
    });
    let events = sink_events(broker);
    let mut alerts = events.clone();
    alerts.retain(|_, event| event["schema"] == "meridian.alert.v1");
    assert!(judged(TRACE, &alerts, protocol) > 0);
    let comparable = |mut event: Value| {
        let fields = event.as_object_mut().unwrap();
        for of_run in ["event_id", "offset", "received_ts"] {
            assert!(fields.remove(of_run).is_some(), "{of_run} is missing");
        }
        event.to_string()
    };
    let mut events: Vec<String> = events.into_values().map(comparable).collect();
    events.sort();
    events
}

#[test]
fn a_trace_gives_equal_events_over_mqtt_coap_http2_and_the_protocols_of_apps() {
    let expected = events("mqtt");
    for protocol in ["gps", "http2", "osmand", "owntracks", "traccar", "coap"] {
        let found = events(protocol);
        let different = found.iter().zip(&expected).find(|(a, b)| a != b);
        assert_eq!(different, None, "{protocol}");
        assert_eq!(found.len(), expected.len(), "{protocol}");
    }
}
