//! Acknowledgements and linearizable reads need a majority of the nodes.

use std::time::{Duration, Instant};

use rumqttc::QoS;

use super::CONFIG;
use crate::support::{Broker, Cluster, now_ms};
use crate::wire::Wire;

#[test]
fn a_minority_acknowledges_nothing_and_says_that_it_is_not_ready() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let alone = &cluster.nodes[0];
    let deadline = Instant::now() + Duration::from_secs(20);
    while ureq::get(format!("http://127.0.0.1:{}/readyz", alone.http))
        .call()
        .is_ok()
    {
        assert!(Instant::now() < deadline, "it should know by now");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(
        ureq::get(format!("http://127.0.0.1:{}/healthz", alone.http))
            .call()
            .is_ok()
    );
    cluster.nodes[1].restart();
    cluster.nodes[0].wait_until_ready();
    let mut publisher = Wire::connect(cluster.nodes[0].mqtt, "publisher", true);
    publisher.publish("t", QoS::AtLeastOnce, "served again");
}

/// A device's position as a node answers: the status, the consistency in the headers, and the time
/// of the fix.
fn position(node: &Broker, query: &str) -> (u16, String, Option<u64>) {
    let mut answer = ureq::get(node.api(&format!("positions/d{query}")))
        .config()
        .http_status_as_error(false)
        .build()
        .call()
        .unwrap();
    let consistency = answer.headers().get("meridian-consistency");
    let consistency = consistency
        .map_or("", |value| value.to_str().unwrap())
        .to_owned();
    let text = answer.body_mut().read_to_string().unwrap();
    let body: serde_json::Value = serde_json::from_str(&text).unwrap();
    (answer.status().as_u16(), consistency, body["ts"].as_u64())
}

#[test]
fn a_linearizable_read_shows_every_acknowledged_fix_on_every_node_and_needs_a_majority() {
    let mut cluster = Cluster::start(3, CONFIG);
    let start_ms = now_ms() - 1_000_000;
    let mut publisher = Wire::connect(cluster.nodes[0].mqtt, "publisher", true);
    for round in 0..60 {
        // Every third fix is far enough from the previous one to be logged; the others are in no
        // log.
        let (ts, lat) = (start_ms + round * 10_000, 60.0 + (round / 3) as f64 * 0.005);
        let fix = serde_json::json!({ "ts": ts, "lat": lat, "lon": 25.0 }).to_string();
        publisher.publish("gps/hel/d/position", QoS::AtLeastOnce, &fix);
        for node in &cluster.nodes {
            let read = position(node, "?consistency=linearizable");
            assert_eq!(
                read,
                (200, "linearizable".to_owned(), Some(ts)),
                "round {round}"
            );
        }
    }
    assert_eq!(position(&cluster.nodes[1], "?consistency=often").0, 422);
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let started = Instant::now();
    let (status, ..) = position(&cluster.nodes[2], "?consistency=linearizable");
    assert_eq!(status, 503);
    assert!(
        started.elapsed() < Duration::from_secs(15),
        "{:?}",
        started.elapsed()
    );
    let (status, consistency, ts) = position(&cluster.nodes[2], "");
    assert_eq!((status, &*consistency), (200, "cache"));
    assert!(ts.is_some());
}
