//! Interfaces that other programs rely on: the dashboard, and the names of metrics.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{call, circle, publish_fix};
use crate::support::{self, Broker};

#[test]
fn the_dashboard_loads_nothing_from_other_servers() {
    let ws = support::free_port();
    let broker = Broker::start(&format!("[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n"));
    let fetch = |path: &str| {
        let url = format!("http://127.0.0.1:{}{path}", broker.http);
        let mut answer = ureq::get(url).call().unwrap();
        let header = |name: &str| answer.headers()[name].to_str().unwrap().to_owned();
        let headers = [header("content-type"), header("content-security-policy")];
        (headers, answer.body_mut().read_to_string().unwrap())
    };
    let ([kind, policy], page) = fetch("/");
    assert!(kind.starts_with("text/html") && page.contains("<title>Meridian</title>"));
    assert!(!page.contains("://"), "{page}");
    // Markup in the name of a client could not run, even if the page took it for markup (S38).
    assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"));
    assert!(!policy.contains("unsafe"), "{policy}");
    let ws = broker.get("config")["dashboard"]["ws"].clone();
    let socket = format!("ws://127.0.0.1{}", ws.as_str().unwrap());
    assert!(
        policy.ends_with(&format!("connect-src 'self' {socket}")),
        "{policy}"
    );
    for (path, kind) in [
        ("/dashboard.css", "text/css"),
        ("/dashboard.js", "text/javascript"),
    ] {
        assert!(page.contains(path), "{path}");
        let ([found, _], text) = fetch(path);
        assert!(
            found.starts_with(kind) && !text.is_empty(),
            "{path}: {found}"
        );
    }
}

#[test]
fn a_program_follows_alerts_and_positions_without_reading_old_ones_again() {
    let broker = Broker::start("[sharding]\ndefault_shards = 3\n");
    call(&broker, "PUT", "fences/f", &circle("f", 24.94).to_string());
    let alerts = |query: &str| {
        let answer = broker.get(&format!("alerts?{query}"));
        let next = answer["meta"]["next"].as_str().unwrap().to_owned();
        (answer["data"].clone(), next)
    };
    let (_, before) = alerts("limit=10");
    publish_fix(&broker, "d", 24.94, 60.17);
    let (data, next) = alerts(&format!("cursor={before}"));
    assert_eq!(data[0]["device"], "d");
    assert_eq!(alerts(&format!("cursor={next}")).0, json!([]));

    let ts = broker.get("positions/d")["ts"].as_i64().unwrap();
    let since = |ts: i64| {
        let found = broker.get(&format!("positions?bbox=24,60,25,61&since={ts}"));
        found["data"].as_array().unwrap().len()
    };
    assert_eq!((since(ts), since(ts + 1)), (1, 0));
    let near = call(&broker, "GET", "positions?near=24.94,60.17&since=1", "");
    assert_eq!((near.0, &near.1["field"]), (422, &json!("since")));
}

/// Metrics that dashboards and alerting rules use, without `meridian_`.
const PROMISED_METRICS: [&str; 15] = [
    "connections",
    "messages_received_total",
    "messages_sent_total",
    "publish_commit_seconds",
    "delivery_seconds",
    "messages_dropped_total",
    "positions_total",
    "alerts_total",
    "fences",
    "raft_leader",
    "raft_applied_index",
    "sink_lag_events",
    "sink_written_total",
    "sink_failed_total",
    "certificate_expiry_seconds",
];

#[test]
fn metrics_have_help_texts_and_the_promised_names() {
    let (folder, cert, key) = support::certificate(Duration::from_secs(10 * 86_400));
    let tls = support::free_port();
    let broker = Broker::start(&format!(
        "[listeners.tls]\nbind = \"127.0.0.1:{tls}\"\ncert = {cert:?}\nkey = {key:?}\n\
         [sinks.log]\ntype = \"file\"\npath = \"events.ndjson\"\n"
    ));
    let subscriber = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args([
            "sub",
            "-p",
            &broker.mqtt.to_string(),
            "-t",
            "a/#",
            "-C",
            "1",
            "-W",
            "60",
        ])
        .stdout(std::process::Stdio::null())
        .spawn();
    let mut subscriber = subscriber.unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while subscriber.try_wait().unwrap().is_none() && Instant::now() < deadline {
        let message = json!({"topic": "a/b", "payload": "x", "qos": 1}).to_string();
        assert_eq!(call(&broker, "POST", "publish", &message).0, 204);
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(subscriber.wait().unwrap().code(), Some(0));
    publish_fix(&broker, "d", 24.94, 60.17);
    let metrics = ureq::get(format!("http://127.0.0.1:{}/metrics", broker.http)).call();
    let text = metrics.unwrap().body_mut().read_to_string().unwrap();
    let names = |prefix: &str| -> BTreeSet<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix(prefix));
        lines
            .map(|line| line.split(' ').next().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names("# TYPE "), names("# HELP "));
    for name in PROMISED_METRICS {
        assert!(
            names("# TYPE ").contains(&format!("meridian_{name}")),
            "{name} in {text}"
        );
    }
    let value = |name: &str| -> f64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{name} in {text}"))
            .trim()
            .parse()
            .unwrap()
    };
    assert!(value("meridian_publish_commit_seconds_count") >= 2.0);
    assert!(value("meridian_publish_commit_seconds_sum") > 0.0);
    assert!(value("meridian_delivery_seconds_count") >= 1.0);
    let left = value("meridian_certificate_expiry_seconds{listener=\"tls\"}");
    assert!((9.0 * 86_400.0..=10.0 * 86_400.0).contains(&left), "{left}");
    drop(folder);
}
