//! The cursors of destinations that keep none: in the log, so that a new leader continues where the
//! previous one stopped.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::meridian;
use super::mosquitto::{Mosquitto, Received, Subscriber};
use crate::support::{Broker, Cluster};

/// Events that were confirmed before this time are certainly logged, even on busy machines.
const LOGGED: Duration = Duration::from_secs(4);

fn config(remote: &Mosquitto) -> String {
    format!(
        "[sharding]\nregions = [\"hel\"]\n[geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\n\
         [sinks.far]\ntype = \"mqtt\"\nurl = \"{}\"\ntimeout = \"5s\"\n",
        remote.url()
    )
}

/// Publishes fixes with these numbers through the API of a node, each of which is reported. Repeats
/// a request until it is accepted.
fn publish(api: &str, numbers: std::ops::Range<u64>) {
    let fix = |number: u64| {
        let (ts, lon) = (1_700_000_000 + number * 100, 24.0 + number as f64 / 1000.0);
        format!("{{\"ts\":{ts},\"lat\":60.17,\"lon\":{lon}}}")
    };
    let fixes: Vec<String> = numbers.map(fix).collect();
    let payload = format!("[{}]", fixes.join(","));
    let body = serde_json::json!({ "topic": "gps/hel/d/position", "payload": payload, "qos": 1 });
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = ureq::post(api)
        .header("Content-Type", "application/json")
        .send(body.to_string())
    {
        assert!(Instant::now() < deadline, "{error}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Event ids in the order of arrival.
fn ids(received: &[Received]) -> Vec<String> {
    let id = |received: &Received| {
        let event: Value = serde_json::from_str(&received.payload).unwrap();
        event["event_id"].as_str().unwrap().to_owned()
    };
    received.iter().map(id).collect()
}

/// Number of different fixes: one that is published twice may cause two events.
fn fixes(received: &[Received]) -> usize {
    let ts = |received: &Received| {
        let event: Value = serde_json::from_str(&received.payload).unwrap();
        event["ts"].as_u64().unwrap()
    };
    received.iter().map(ts).collect::<BTreeSet<_>>().len()
}

fn until_received(subscriber: &Subscriber, count: usize, logs: impl Fn() -> String) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while fixes(&subscriber.received()) < count {
        assert!(
            Instant::now() < deadline,
            "{} of {count}: {}",
            fixes(&subscriber.received()),
            logs()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Kills the leader. Returns its place, and another node's.
fn kill_leader(cluster: &mut Cluster) -> (usize, usize) {
    let victim = cluster.leader("hel", 0);
    cluster.nodes[victim].kill();
    let other = (victim + 1) % 3;
    cluster.until("another leader", |cluster| {
        let leader = cluster.leader_of("hel", other);
        leader.is_some_and(|leader| leader != victim)
    });
    (victim, other)
}

/// None of the first `old` events may be repeated after them.
fn assert_none_again(received: &[Received], old: usize) {
    let ids = ids(received);
    let (old, new) = ids.split_at(old);
    let old: BTreeSet<&String> = old.iter().collect();
    let again: Vec<&String> = new.iter().filter(|id| old.contains(id)).collect();
    assert!(
        again.is_empty(),
        "of {} that were confirmed long before: {again:?}",
        old.len()
    );
}

#[test]
fn a_new_leader_sends_nothing_again_that_was_confirmed_a_while_before() {
    let remote = Mosquitto::start();
    let subscriber = Subscriber::start(&remote, "geo/#", &[]);
    let mut cluster = Cluster::start(3, &config(&remote));
    publish(&cluster.nodes[0].api("publish"), 0..80);
    until_received(&subscriber, 80, || cluster.nodes[0].log());
    std::thread::sleep(LOGGED);
    let first = subscriber.received().len();
    let (victim, other) = kill_leader(&mut cluster);
    publish(&cluster.nodes[other].api("publish"), 80..160);
    until_received(&subscriber, 160, || cluster.nodes[other].log());
    assert_none_again(&subscriber.received(), first);
    // Neither the restart of the killed node nor that of the whole cluster repeats events.
    cluster.nodes[victim].restart();
    cluster.wait_for_all_replicas();
    std::thread::sleep(LOGGED);
    let second = subscriber.received().len();
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    publish(&cluster.nodes[victim].api("publish"), 160..200);
    until_received(&subscriber, 200, || cluster.nodes[victim].log());
    std::thread::sleep(Duration::from_secs(1));
    assert_none_again(&subscriber.received(), second);
}

#[test]
fn when_the_leader_is_killed_a_sink_repeats_only_the_most_recent_events() {
    let remote = Mosquitto::start();
    let subscriber = Subscriber::start(&remote, "geo/#", &[]);
    let mut cluster = Cluster::start(3, &config(&remote));
    let over = AtomicBool::new(false);
    let leader = cluster.leader("hel", 0);
    let survivor = (leader + 1) % 3;
    let http = cluster.nodes[survivor].api("publish");
    let (published, old) = std::thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            let mut number = 0;
            while !over.load(Ordering::Relaxed) {
                publish(&http, number..number + 4);
                number += 4;
                std::thread::sleep(Duration::from_millis(20));
            }
            usize::try_from(number).unwrap()
        });
        std::thread::sleep(Duration::from_secs(3));
        until_received(&subscriber, 1, || cluster.nodes[leader].log());
        let old = subscriber.received().len();
        std::thread::sleep(LOGGED);
        cluster.nodes[leader].kill();
        cluster.until("another leader", |cluster| {
            let now = cluster.leader_of("hel", survivor);
            now.is_some_and(|now| now != leader)
        });
        std::thread::sleep(Duration::from_secs(2));
        over.store(true, Ordering::Relaxed);
        (publishing.join().unwrap(), old)
    });
    until_received(&subscriber, published, || cluster.nodes[survivor].log());
    assert_none_again(&subscriber.received(), old);
}

#[test]
fn the_files_of_an_older_version_are_taken_over_once() {
    let remote = Mosquitto::start();
    let subscriber = Subscriber::start(&remote, "geo/#", &[]);
    let mut broker = Broker::start(
        "[sharding]\nregions = [\"hel\"]\n[geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\n",
    );
    publish(&broker.api("publish"), 0..10);
    broker.kill();
    let configuration = broker.folder.path().join("meridian.toml");
    let text = std::fs::read_to_string(&configuration).unwrap();
    let (head, _) = text.split_once("[sharding]").unwrap();
    std::fs::write(&configuration, format!("{head}{}", config(&remote))).unwrap();
    let folder = broker.folder.path().join("data/sinks");
    std::fs::create_dir_all(&folder).unwrap();
    let file = folder.join("far.cursors");
    std::fs::write(&file, "{\"hel\":").unwrap();
    broker.restart();
    broker.wait_until_ready();
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let sink = broker.get("sinks")["data"][0].clone();
        let why = sink["last_error"].as_str().unwrap_or_default().to_owned();
        if sink["state"] == "blocked" && why.contains("far.cursors") {
            break;
        }
        assert!(Instant::now() < deadline, "{sink}");
        std::thread::sleep(Duration::from_millis(50));
    }
    broker.kill();
    std::fs::write(&file, "{\"hel\":6,\"gone\":3}").unwrap();
    broker.restart();
    broker.wait_until_ready();
    until_received(&subscriber, 4, || broker.log());
    while file.exists() {
        assert!(Instant::now() < deadline + LOGGED * 10, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    // The file is gone with its own cursor in the log, which may be before the sink's next one.
    std::thread::sleep(LOGGED);
    broker.kill_and_restart();
    publish(&broker.api("publish"), 10..12);
    until_received(&subscriber, 6, || broker.log());
    // No event from before the cursor was sent, and none was sent twice.
    let ids = ids(&subscriber.received());
    let offset = |id: &String| id.strip_prefix("hel-").unwrap().parse::<u64>().unwrap();
    let offsets: Vec<u64> = ids.iter().map(offset).collect();
    assert!(
        offsets[0] == 6 && offsets.is_sorted_by(|one, next| one < next),
        "{offsets:?}"
    );
    let (_, list, _) = meridian(&["sink", "list"], &broker);
    assert!(list.contains("far\tmqtt\trunning"), "{list}");
}
