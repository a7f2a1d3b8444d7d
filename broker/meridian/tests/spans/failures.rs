//! Receivers that are busy, reject spans, or require a key, as OTLP over HTTP describes them.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use prost::Message as _;

use super::spans_in;
use crate::support::client::{Client, Login};
use crate::support::{Broker, http_server};

/// The body and the time of each request.
type Requests = Arc<Mutex<Vec<(Vec<u8>, Instant)>>>;

/// Starts a broker whose receiver gives these answers to its first requests, and takes the others.
fn start(answers: Vec<http_server::Answer>) -> (Broker, Requests) {
    let requests = Requests::default();
    let received = Arc::clone(&requests);
    let port = http_server::serve(move |request| {
        if !request.head.contains("\r\nx-api-key: hunter2\r\n") {
            return ("401 Unauthorized", Vec::new());
        }
        let mut received = received.lock().unwrap();
        received.push((request.body.clone(), Instant::now()));
        let answer = answers.get(received.len() - 1).cloned();
        answer.unwrap_or(("200 OK", Vec::new()))
    });
    let broker = Broker::start(&format!(
        "[tracing]\nendpoint = \"http://127.0.0.1:{port}\"\nratio = 1\nheaders.X-Api-Key = \"hunter2\"\n"
    ));
    (broker, requests)
}

/// Publishes until the receiver has got `count` requests.
fn publish_until(broker: &Broker, requests: &Requests, count: usize) {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    client.login(Login::new("truck"));
    let deadline = Instant::now() + Duration::from_secs(60);
    while requests.lock().unwrap().len() < count {
        assert!(Instant::now() < deadline, "{}", broker.log());
        assert!(!client.publish("a", "b", QoS::AtLeastOnce).is_error());
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn dropped(broker: &Broker) -> usize {
    let metrics = broker.metrics();
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("meridian_spans_dropped_total "));
    count.map_or(0, |count| count.parse().unwrap())
}

#[test]
fn a_busy_receiver_gets_the_same_spans_again_and_not_before_its_time() {
    let busy = [
        "503 Service Unavailable\r\nRetry-After: 3",
        "429 Too Many Requests",
    ];
    let (broker, requests) = start(busy.map(|status| (status, Vec::new())).into());
    publish_until(&broker, &requests, 4);
    let requests = requests.lock().unwrap().clone();
    assert!(requests[0].0 == requests[1].0 && requests[0].0 == requests[2].0);
    assert_ne!(requests[2].0, requests[3].0);
    // A busy machine can only lengthen this time.
    assert!(requests[1].1 - requests[0].1 >= Duration::from_secs(3));
    assert_eq!(dropped(&broker), 0);
    assert!(!(broker.log() + &broker.get("config").to_string()).contains("hunter2"));
}

#[test]
fn rejected_spans_are_counted_and_not_sent_again() {
    let partial = ExportTraceServiceResponse {
        partial_success: Some(ExportTracePartialSuccess {
            rejected_spans: 1,
            error_message: "too many attributes".to_owned(),
        }),
    };
    let answers = vec![
        ("200 OK", partial.encode_to_vec()),
        ("400 Bad Request", Vec::new()),
    ];
    let (broker, requests) = start(answers);
    publish_until(&broker, &requests, 3);
    let requests = requests.lock().unwrap().clone();
    assert!(requests[0].0 != requests[1].0 && requests[1].0 != requests[2].0);
    assert_eq!(dropped(&broker), 1 + spans_in(&requests[1].0).len());
    broker.until("the reason", || {
        broker.log().contains("too many attributes")
    });
}
