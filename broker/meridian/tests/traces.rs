//! Real GPS traces over MQTT QoS 1, compared with an independent oracle: the alerts of a subscriber
//! and of the file sink.
//!
//! `MERIDIAN_TRACES=austin_bus,austin_dups` replays other traces than the small ones; `make
//! bench-traces` replays all. `MERIDIAN_FAULTS=100` sets the number of faults in a cluster; there
//! are a few by default.
#![allow(clippy::print_stdout, reason = "figures for runs by hand")]

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rumqttc::{AsyncClient, Event, Packet, QoS};
use serde_json::Value;

use crate::areas::expected::Reports;
use crate::areas::replay::wait_for_positions;
use crate::support::client::WAIT;
use crate::support::{
    Broker, Cluster, Events, add_alert, differences, input_topic, mqtt_options, publish_all,
    publish_through, publish_trace, read_trace,
};

/// Trace to its region and its fences.
pub(crate) fn fences_of(trace: &str) -> (&'static str, Vec<&'static str>) {
    match trace {
        "helsinki_quick" => ("hel", vec!["helsinki"]),
        "liverpool_bus" => ("liv", vec!["liverpool"]),
        "edge_synthetic" => ("syn", vec!["world"]),
        _ => (
            "atx",
            vec!["austin_neighborhoods", "texas", "austin_custom"],
        ),
    }
}

/// The longitude of a border that cuts through fences of a trace.
fn border_of(trace: &str) -> f64 {
    match trace {
        "helsinki_quick" => 24.94,
        "liverpool_bus" => -2.96,
        "edge_synthetic" => 0.0,
        _ => -97.74,
    }
}

/// Each region has a shard of its own.
pub(crate) fn config(regions: &[&str]) -> String {
    format!(
        "[sharding]\nregions = {regions:?}\n[limits]\ndevice_rate = \"off\"\nmax_queued = 60000\n\
         [geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\nmax_speed = \"off\"\nmax_late = \"off\"\n\
         [sinks.events]\ntype = \"file\"\npath = \"events.ndjson\"\nrotate_size = \"1MB\"\n"
    )
}

/// Collects alerts by event id until told that all are published, and then until no more arrive.
async fn subscribe(
    trace: String,
    port: u16,
    done: Arc<AtomicBool>,
    subscribed: tokio::sync::oneshot::Sender<()>,
) -> BTreeMap<String, Value> {
    let (client, mut events) = AsyncClient::new(mqtt_options("subscriber", port), 100);
    client
        .subscribe("geo/+/+/alert/#", QoS::AtLeastOnce)
        .await
        .unwrap();
    // Cancelling a poll would also cancel the connection that it is making, so a task polls.
    let (sender, mut polled) = tokio::sync::mpsc::unbounded_channel();
    let _ends_with_its_receiver = tokio::spawn(async move {
        loop {
            let event = events.poll().await;
            let has_failed = event.is_err();
            if sender.send(event).is_err() {
                return;
            }
            if has_failed {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
    let mut subscribed = Some(subscribed);
    let mut is_known = false;
    let mut alerts = BTreeMap::new();
    let (mut quiet_since, mut done_at) = (Instant::now(), None);
    loop {
        match tokio::time::timeout(Duration::from_millis(100), polled.recv()).await {
            Ok(None) => panic!("the polling task has ended"),
            Ok(Some(Ok(Event::Incoming(Packet::ConnAck(connack))))) => {
                assert!(connack.session_present || !is_known, "the session was lost");
                is_known = true;
            }
            Ok(Some(Ok(Event::Incoming(Packet::SubAck(_))))) => {
                if let Some(subscribed) = subscribed.take() {
                    subscribed.send(()).unwrap();
                }
            }
            Ok(Some(Ok(Event::Incoming(Packet::Publish(publish))))) => {
                let alert: Value = serde_json::from_slice(&publish.payload).unwrap();
                let id = alert["event_id"].as_str().unwrap().to_owned();
                if let Some(before) = alerts.insert(id, alert.clone()) {
                    assert_eq!(before, alert, "an event id names one event for ever");
                }
                quiet_since = Instant::now();
            }
            Ok(Some(Ok(_))) => {}
            Ok(Some(Err(_))) => quiet_since = Instant::now(),
            Err(_) if done.load(Ordering::Relaxed) => {
                let done_at = *done_at.get_or_insert_with(Instant::now);
                // A silence shows only that no further alert comes.
                if quiet_since.elapsed() > Duration::from_secs(3) {
                    if is_complete(&trace, &alerts) || done_at.elapsed() > 2 * WAIT {
                        return alerts;
                    }
                    quiet_since = Instant::now();
                }
            }
            Err(_) => {}
        }
    }
}

/// Whether the alerts are those of the oracle.
fn is_complete(trace: &str, alerts: &BTreeMap<String, Value>) -> bool {
    let mut events = Events::new();
    for alert in alerts.values() {
        add_alert(&mut events, alert);
    }
    differences(trace, &events).is_empty()
}

/// The alerts in the file of the sink.
fn sink_alerts(broker: &Broker) -> BTreeMap<String, Value> {
    let mut events = sink_events(broker);
    events.retain(|_, event| event["schema"] == "meridian.alert.v1");
    events
}

/// All events in the file of the sink, by id; each line must occur once.
pub(crate) fn sink_events(broker: &Broker) -> BTreeMap<String, Value> {
    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline && broker.get("sinks")["data"][0]["lag_events"] != 0 {
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut events = BTreeMap::new();
    let mut files: Vec<_> = std::fs::read_dir(broker.folder.path())
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.retain(|path| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        name.starts_with("events.ndjson") && !name.contains("cursor")
    });
    assert!(!files.is_empty(), "the sink wrote a file");
    for file in files {
        let text = std::fs::read_to_string(file).unwrap();
        assert!(text.is_empty() || text.ends_with('\n'), "no line is torn");
        for line in text.lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            let id = event["event_id"].as_str().unwrap().to_owned();
            let twice = events.insert(id, event);
            assert_eq!(twice, None, "an event stands in the file twice");
        }
    }
    events
}

pub(crate) fn judged(trace: &str, alerts: &BTreeMap<String, Value>, by: &str) -> usize {
    let mut events = Events::new();
    let mut count = 0;
    for alert in alerts.values() {
        let geofence = alert["type"].as_str().unwrap().starts_with("geofence");
        count += usize::from(geofence);
        assert_eq!(
            add_alert(&mut events, alert),
            geofence,
            "{by} of {trace}: the same crossing twice: {alert}"
        );
    }
    let wrong = differences(trace, &events);
    assert!(
        wrong.is_empty(),
        "{by} of {trace}: {count} events of fences, {} differences, such as {:#?}",
        wrong.len(),
        &wrong[..wrong.len().min(8)]
    );
    count
}

async fn replay(trace: &str, kills: usize) {
    let (region, fences) = fences_of(trace);
    let mut broker = Broker::start(&config(&["hel", "liv", "syn", "atx"]));
    broker.put_fences(&fences);
    let done = Arc::new(AtomicBool::new(false));
    let (subscribed, in_place) = tokio::sync::oneshot::channel();
    let subscriber = tokio::spawn(subscribe(
        trace.into(),
        broker.mqtt,
        done.clone(),
        subscribed,
    ));
    in_place.await.unwrap();
    let started = Instant::now();
    let total = read_trace(trace).len();
    let port = broker.mqtt;
    publish_through((trace, region, port), kills, |_, _| {
        broker.kill_and_restart();
    })
    .await;
    let took = started.elapsed();
    done.store(true, Ordering::Relaxed);
    let received = subscriber.await.unwrap();
    let count = judged(trace, &received, "the subscriber's events");
    let written = tokio::task::block_in_place(|| sink_alerts(&broker));
    judged(trace, &written, "the sink's events");
    assert_eq!(
        received, written,
        "subscriber and sink have the same events"
    );
    println!(
        "{trace}: {total} fixes in {took:.1?} with {kills} kills, {count} geofence events: none missing, none unexpected"
    );
}

/// The same on three nodes, with a series of faults: a node is killed, the leader is killed, the
/// leader is paused for longer than an election takes, the leader hands over.
async fn replay_in_cluster(trace: &str, faults: usize) {
    let (region, fences) = fences_of(trace);
    let mut cluster =
        tokio::task::block_in_place(|| Cluster::start(3, &config(&["hel", "liv", "syn", "atx"])));
    cluster.nodes[2].put_fences(&fences);
    let done = Arc::new(AtomicBool::new(false));
    let (subscribed, in_place) = tokio::sync::oneshot::channel();
    let port = cluster.nodes[0].mqtt;
    let subscriber = tokio::spawn(subscribe(trace.into(), port, done.clone(), subscribed));
    in_place.await.unwrap();
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let total = read_trace(trace).len();
    // The fixes are published in slices, each during one fault, so that a fast publisher does not
    // finish earlier.
    let slice = |number: usize| total * number / (faults + 1);
    let allowed = Arc::new(AtomicUsize::new(slice(1)));
    let publisher = tokio::spawn({
        let (trace, port) = (trace.to_owned(), cluster.nodes[1].mqtt);
        let (acknowledged, allowed) = (Arc::clone(&acknowledged), Arc::clone(&allowed));
        async move { publish_trace(&trace, region, port, acknowledged, allowed).await }
    });
    for fault in 1..=faults {
        while acknowledged.load(Ordering::Relaxed) < slice(fault) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::task::block_in_place(|| {
            let any = fault % 3;
            // This includes the subscriber's node.
            if fault % 8 == 4 {
                let path = format!("shards/{region}/transfer/1");
                cluster.until("the subscriber's node to lead", |cluster| {
                    cluster.nodes[any].post(&path);
                    cluster.leader_of(region, any) == Some(0)
                });
            }
            let leader = cluster.leader_of(region, any).unwrap_or(any);
            allowed.store(slice(fault + 1), Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(20));
            match fault % 4 {
                2 => {
                    cluster.nodes[leader].pause(true);
                    std::thread::sleep(Duration::from_millis(2500));
                    cluster.nodes[leader].pause(false);
                }
                3 => {
                    let to = (leader + 1) % 3 + 1;
                    let path = format!("shards/{region}/transfer/{to}");
                    cluster.until("another node to be asked to lead", |cluster| {
                        cluster.nodes[leader].post(&path) == 202
                    });
                }
                odd => {
                    let victim = if odd == 0 { leader } else { any };
                    cluster.nodes[victim].kill();
                    std::thread::sleep(Duration::from_millis(500));
                    cluster.nodes[victim].restart();
                }
            }
            cluster.wait_for_all_replicas();
        });
    }
    publisher.await.unwrap();
    done.store(true, Ordering::Relaxed);
    let received = subscriber.await.unwrap();
    let count = judged_everywhere(trace, &received, &cluster);
    println!(
        "{trace} on three nodes with {faults} faults, {count} geofence events: exactly the expected"
    );
}

/// Compares the events of the subscriber, and those of the sinks of all nodes. Returns the number
/// of geofence events.
fn judged_everywhere(trace: &str, received: &BTreeMap<String, Value>, cluster: &Cluster) -> usize {
    // The lag of a sink counts only the events that its node has applied.
    let ends = |node: &Broker| {
        let shards = node.get("shards");
        let shards = shards["data"].as_array().unwrap().iter();
        Vec::from_iter(shards.map(|shard| shard["events_next"].clone()))
    };
    tokio::task::block_in_place(|| {
        cluster.until("equal event logs", |cluster| {
            let first = ends(&cluster.nodes[0]);
            cluster.nodes.iter().all(|node| ends(node) == first)
        });
    });
    for (at, node) in cluster.nodes.iter().enumerate() {
        let written = tokio::task::block_in_place(|| sink_alerts(node));
        judged(
            trace,
            &written,
            &format!("the events of node {}'s sink", at + 1),
        );
        assert_eq!(
            received.len(),
            written.len(),
            "the subscriber has as many events as the sink of node {}",
            at + 1
        );
        assert_eq!(
            *received, written,
            "subscriber and sinks have the same events"
        );
    }
    judged(trace, received, "the subscriber's events")
}

/// A trace whose devices publish to the regions `west` and `east` of a border.
struct BorderTrace {
    /// Topics and payloads.
    messages: Vec<(String, String)>,
    crossings: Vec<Crossing>,
    /// The last positions after all messages.
    reports: Reports,
}

#[derive(Clone, Copy)]
struct Crossing {
    /// Place of the device's first message behind the border.
    at: usize,
    from: &'static str,
    to: &'static str,
}

impl BorderTrace {
    fn read(trace: &str) -> BorderTrace {
        let border = border_of(trace);
        let (mut regions, mut reports) = (HashMap::new(), Reports::default());
        let (mut messages, mut crossings) = (Vec::new(), Vec::new());
        for (at, (device, payload)) in read_trace(trace).into_iter().enumerate() {
            // Some traces have unreadable fixes.
            let fix: Value = serde_json::from_str(&payload).unwrap_or_default();
            let is_east = fix["lon"].as_f64().is_some_and(|lon| lon >= border);
            let to = if is_east { "east" } else { "west" };
            let topic = input_topic(to, &device);
            reports.publish(&topic, &payload);
            messages.push((topic, payload));
            let from = regions.insert(device, to).filter(|from| *from != to);
            crossings.extend(from.map(|from| Crossing { at, from, to }));
        }
        BorderTrace {
            messages,
            crossings,
            reports,
        }
    }
}

/// Replays a trace on three nodes. When a device crosses the border between two regions, the leader
/// of one of their shards is killed. The events must be those of one region, and each device must
/// have one last position.
async fn replay_over_border(trace: &str, kills: usize) {
    let (_, fences) = fences_of(trace);
    let BorderTrace {
        messages,
        crossings,
        reports,
    } = BorderTrace::read(trace);
    let (total, count) = (messages.len(), crossings.len());
    assert!(kills <= count, "{trace} has only {count} crossings");
    let chosen = (0..kills).map(|kill| crossings[kill * count / kills]);
    let chosen: Vec<Crossing> = chosen.collect();
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(3, &config(&["west", "east"])));
    cluster.nodes[2].put_fences(&fences);
    let done = Arc::new(AtomicBool::new(false));
    let (subscribed, in_place) = tokio::sync::oneshot::channel();
    let port = cluster.nodes[0].mqtt;
    let subscriber = tokio::spawn(subscribe(trace.into(), port, done.clone(), subscribed));
    in_place.await.unwrap();
    // The publisher waits here for the kill. In two of three cases, the last fixes before the
    // border are still on their way then.
    let pause = |kill: usize| {
        let at = chosen.get(kill).map_or(total, |crossing| crossing.at);
        at.saturating_sub(kill % 3 * 20)
    };
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let allowed = Arc::new(AtomicUsize::new(pause(0)));
    let publisher = tokio::spawn({
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
        let (acknowledged, allowed) = (Arc::clone(&acknowledged), Arc::clone(&allowed));
        let trace = trace.to_owned();
        async move { publish_all(&trace, messages, &ports, acknowledged, allowed).await }
    });
    let started = Instant::now();
    for (kill, crossing) in chosen.iter().enumerate() {
        while acknowledged.load(Ordering::Relaxed) < pause(kill) {
            assert!(!publisher.is_finished(), "the publisher has failed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::task::block_in_place(|| {
            let leaders = [kill % 3, (kill + 1) % 3];
            cluster.lead(&[(crossing.from, leaders[0]), (crossing.to, leaders[1])]);
            let leader = leaders[kill % 2];
            let limit = pause(kill + 1).max(crossing.at + 1);
            allowed.fetch_max(limit, Ordering::Relaxed);
            // The steps of a crossing take some milliseconds.
            std::thread::sleep(Duration::from_millis(kill as u64 * 7 % 40));
            cluster.nodes[leader].kill();
            std::thread::sleep(Duration::from_millis(500));
            cluster.nodes[leader].restart();
            cluster.wait_for_all_replicas();
        });
    }
    allowed.store(total, Ordering::Relaxed);
    publisher.await.unwrap();
    let took = started.elapsed();
    done.store(true, Ordering::Relaxed);
    let received = subscriber.await.unwrap();
    let events = judged_everywhere(trace, &received, &cluster);
    tokio::task::block_in_place(|| wait_for_positions(&cluster, &reports));
    println!(
        "{trace}: {total} fixes and {count} crossings of a border in {took:.1?}, {kills} leaders killed at the border, {events} geofence events: exactly the expected"
    );
}

fn traces(default: &str) -> Vec<String> {
    let named = std::env::var("MERIDIAN_TRACES").unwrap_or_else(|_| default.to_owned());
    named.split(',').map(ToOwned::to_owned).collect()
}

/// The number of faults: `MERIDIAN_FAULTS`, or `long` with `MERIDIAN_LONG`.
fn faults(short: usize, long: usize) -> usize {
    let default = std::env::var_os("MERIDIAN_LONG").map_or(short, |_| long);
    std::env::var("MERIDIAN_FAULTS").map_or(default, |faults| faults.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_during_a_replay_in_a_cluster_lose_and_repeat_no_event() {
    for trace in traces("helsinki_quick") {
        replay_in_cluster(&trace, faults(4, 8)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_killed_while_devices_cross_a_border_change_no_event() {
    for trace in traces("helsinki_quick") {
        replay_over_border(&trace, faults(3, 4)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_trace_gives_exactly_the_oracles_events() {
    for trace in traces("liverpool_bus,helsinki_quick,edge_synthetic") {
        replay(&trace, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_during_a_replay_lose_and_repeat_no_event() {
    replay("helsinki_quick", faults(4, 10)).await;
}
