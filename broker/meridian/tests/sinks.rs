//! The whole broker with sinks: everything acknowledged reaches the destination, even if a node is
//! killed or a server is frozen meanwhile.

mod commands;
mod corrections;
mod cursors;
#[path = "../../../sinks/tests/support/kafka.rs"]
mod kafka;
mod messages;
#[path = "../../../sinks/tests/support/mosquitto.rs"]
mod mosquitto;
mod moves;
#[path = "../../../sinks/tests/support/postgres.rs"]
mod postgres;
#[path = "../../../sinks/tests/support/redis.rs"]
mod redis;
mod unread;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kafka::Kafka;
use mosquitto::{Mosquitto, Subscriber};
use postgres::Postgres;
use redis::Redis;
use serde_json::Value;

use crate::support::{
    Broker, Cluster, Events, add_alert, differences, process, publish_through, publish_trace,
    read_trace,
};

fn config(url: &str) -> String {
    format!(
        "[sharding]\nregions = [\"hel\"]\n[geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\nmax_speed = \"off\"\nmax_late = \"off\"\n\
         [limits]\ndevice_rate = \"off\"\n[sinks.history]\ntype = \"timescale\"\nurl = \"{url}\"\ntimeout = \"2s\"\n\
         [sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n"
    )
}

/// Waits until the sinks have written all events, as long as they make progress.
fn wait_for_sinks(broker: &Broker, names: &[&str]) {
    let mut unwritten = u64::MAX;
    let mut deadline = Instant::now();
    loop {
        let sinks = broker.get("sinks");
        let lags = sinks["data"].as_array().unwrap().iter();
        let now: u64 = lags.filter_map(|sink| sink["lag_events"].as_u64()).sum();
        if now < unwritten {
            unwritten = now;
            deadline = Instant::now() + Duration::from_secs(60);
        }
        let done = |name: &&str| {
            let sink = sinks["data"].as_array().unwrap().iter();
            let sink = sink.clone().find(|sink| sink["name"] == *name).unwrap();
            sink["lag_events"] == 0 && sink["state"] == "running"
        };
        if names.iter().all(done) {
            return;
        }
        assert!(Instant::now() < deadline, "{sinks:#} {}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The file sink's events by id; the file sink has its own tests.
fn events_of_file(broker: &Broker) -> BTreeMap<String, Value> {
    let text = std::fs::read_to_string(broker.folder.path().join("events.ndjson")).unwrap();
    let event = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap();
        (event["event_id"].as_str().unwrap().to_owned(), event)
    };
    text.lines().map(event).collect()
}

/// Both tables hold exactly `events`, each once, and there are no dead letters.
fn assert_rows_are(postgres: &Postgres, events: &BTreeMap<String, Value>) {
    let rows = |table: &str, columns: &str| {
        let rows = postgres.query(&format!(
            "select event_id, device, (extract(epoch from time) * 1000)::bigint, {columns} \
                 from {table} order by event_id collate \"C\""
        ));
        rows.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let expected = |schema: &str, columns: fn(&Value) -> String| {
        let of_schema = events.values().filter(|event| event["schema"] == schema);
        let row = |event: &Value| {
            let text = |key: &str| event[key].as_str().unwrap().to_owned();
            let (id, device) = (text("event_id"), text("device"));
            format!("{id}|{device}|{}|{}", event["ts"], columns(event))
        };
        of_schema.map(row).collect::<Vec<_>>()
    };
    let positions = rows("positions", "lat, lon");
    assert_eq!(
        positions,
        expected("meridian.position.v1", |event| format!(
            "{}|{}",
            event["lat"], event["lon"]
        ))
    );
    let alerts = rows("alerts", "type, coalesce(fence_id, '')");
    assert_eq!(
        alerts,
        expected("meridian.alert.v1", |event| {
            let fence = event["fence"]["id"].as_str().unwrap_or_default();
            format!("{}|{fence}", event["type"].as_str().unwrap())
        })
    );
    assert!(
        positions.len() > 100 && alerts.len() > 10,
        "{} positions, {} alerts",
        positions.len(),
        alerts.len()
    );
    assert_eq!(postgres.count("meridian_dead_letters"), 0);
}

/// The table holds the events that an independent oracle expects of the trace.
fn assert_alerts_are_expected(postgres: &Postgres, trace: &str) {
    let alerts = postgres.query(
        "select jsonb_build_object('type', type, 'device', device, 'ts', (extract(epoch from time) * 1000)::bigint, \
         'fence', jsonb_build_object('id', fence_id)) from alerts",
    );
    let mut events = Events::new();
    for alert in alerts.lines() {
        add_alert(&mut events, &serde_json::from_str(alert).unwrap());
    }
    assert_eq!(differences(trace, &events), Vec::<String>::new());
}

/// Publishes a fix of a new device through `node`, and waits for its row.
fn publish_until_written(node: &Broker, postgres: &Postgres, device: &str) {
    let fix = "{\"ts\":1700000000000,\"lat\":60.17,\"lon\":24.94}";
    let topic = format!("gps/hel/{device}/position");
    let body = serde_json::json!({ "topic": topic, "payload": fix, "qos": 1 }).to_string();
    let deadline = Instant::now() + Duration::from_secs(60);
    // Refused while there is no leader; then the request is repeated.
    while let Err(error) = ureq::post(node.api("publish"))
        .header("Content-Type", "application/json")
        .send(&body)
    {
        assert!(Instant::now() < deadline, "{error}: {}", node.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    let row = format!("select count(*) from positions where device = '{device}'");
    while postgres.query(&row).trim() != "1" {
        assert!(
            Instant::now() < deadline,
            "{:#} {}",
            node.get("sinks"),
            node.log()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_of_a_shard_writes_it_to_a_shared_database() {
    let postgres = Postgres::start();
    let cluster = tokio::task::block_in_place(|| Cluster::start(3, &config(&postgres.url())));
    let standing = || {
        let history = cluster.nodes.iter().map(|node| {
            let history = node.get("sinks")["data"][1].clone();
            assert_eq!(history["name"], "history");
            (
                history["written"].as_u64().unwrap(),
                history["failed"].clone(),
            )
        });
        (cluster.leader_of("hel", 0), history.collect::<Vec<_>>())
    };
    tokio::task::block_in_place(|| {
        // At first the leaders may still change; a round counts only if the leader has stayed.
        for round in 0..10 {
            let (leader, before) = standing();
            for fix in 0..20 {
                let device = format!("device-{round}-{fix}");
                publish_until_written(&cluster.nodes[fix % 3], &postgres, &device);
            }
            let (still, after) = standing();
            let Some(leader) = leader.filter(|_| leader == still) else {
                continue;
            };
            for (node, (before, after)) in before.iter().zip(&after).enumerate() {
                if node == leader {
                    assert!(after.0 > before.0, "the leader writes: {after:?}");
                } else {
                    assert_eq!(before, after, "node {} does not even try", node + 1);
                }
            }
            return;
        }
        panic!("the lead changed in every round");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_the_event_log_exactly_while_the_leader_of_three_nodes_is_killed() {
    let postgres = Postgres::with_extensions();
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(3, &config(&postgres.url())));
    cluster.nodes[0].put_fences(&["helsinki"]);
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let total = read_trace("helsinki_quick").len();
    let publisher = tokio::spawn({
        let (port, acknowledged) = (cluster.nodes[0].mqtt, Arc::clone(&acknowledged));
        let all = Arc::new(AtomicUsize::new(usize::MAX));
        async move { publish_trace("helsinki_quick", "hel", port, acknowledged, all).await }
    });
    for kill in 1..=2 {
        while acknowledged.load(Ordering::Relaxed) < total * kill / 3 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::task::block_in_place(|| {
            let victim = cluster.leader("hel", 0);
            let other = (victim + 1) % 3;
            cluster.nodes[victim].kill();
            cluster.until("another leader", |cluster| {
                let leader = cluster.leader_of("hel", other);
                leader.is_some_and(|leader| leader != victim)
            });
            // The new leader writes while its predecessor is still down.
            let device = format!("after-kill-{kill}");
            publish_until_written(&cluster.nodes[other], &postgres, &device);
            cluster.nodes[victim].restart();
            cluster.wait_for_all_replicas();
        });
    }
    publisher.await.unwrap();
    tokio::task::block_in_place(|| {
        cluster.until("all replicas in all files", |cluster| {
            let sinks = cluster.nodes.iter().map(|node| node.get("sinks"));
            let files: Vec<Value> = sinks.map(|sinks| sinks["data"][0].clone()).collect();
            assert!(files.iter().all(|sink| sink["name"] == "audit"));
            let done =
                |sink: &Value| sink["lag_events"] == 0 && sink["cursors"] == files[0]["cursors"];
            files.iter().all(done)
        });
        let events = events_of_file(&cluster.nodes[0]);
        for node in &cluster.nodes[1..] {
            assert_eq!(
                events_of_file(node),
                events,
                "replicas have the same events"
            );
        }
        cluster.until("as many rows as events", |_| {
            let rows = postgres.count("positions") + postgres.count("alerts");
            rows >= events.len() as u64
        });
        assert_rows_are(&postgres, &events);
        for node in &cluster.nodes {
            let history = node.get("sinks")["data"][1].clone();
            assert_eq!(history["name"], "history");
            assert_eq!(history["missed"], 0, "{history}");
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_the_event_log_exactly_while_broker_and_database_are_killed_and_frozen() {
    let mut postgres = Postgres::start();
    let mut broker = Broker::start(&config(&postgres.url()));
    broker.put_fences(&["helsinki"]);
    let total = read_trace("helsinki_quick").len();
    let port = broker.mqtt;
    publish_through(
        ("helsinki_quick", "hel", port),
        6,
        |fault, acknowledged| match fault % 3 {
            0 => broker.kill_and_restart(),
            1 => {
                postgres.kill();
                postgres.run();
            }
            _ => {
                postgres.freeze();
                // A database that hangs does not delay publishers.
                let before = acknowledged.load(Ordering::Relaxed);
                let deadline = Instant::now() + Duration::from_secs(30);
                while acknowledged.load(Ordering::Relaxed) < (before + 100).min(total) {
                    assert!(
                        Instant::now() < deadline,
                        "acknowledgements wait for a sink"
                    );
                    std::thread::sleep(Duration::from_millis(5));
                }
                broker.kill_and_restart();
                postgres.thaw();
            }
        },
    )
    .await;
    tokio::task::block_in_place(|| {
        wait_for_sinks(&broker, &["history", "audit"]);
        assert_rows_are(&postgres, &events_of_file(&broker));
        assert_alerts_are_expected(&postgres, "helsinki_quick");
    });
}

/// Runs the command for a broker: exit code, output, errors.
fn meridian(arguments: &[&str], broker: &Broker) -> (Option<i32>, String, String) {
    let done = std::process::Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(arguments)
        .args(["--api", &format!("http://127.0.0.1:{}", broker.http)])
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (done.status.code(), text(done.stdout), text(done.stderr))
}

/// Publishes fixes in one message, each far enough from the previous one to be reported.
fn publish_fixes(broker: &Broker, numbers: std::ops::Range<u64>) {
    let fix = |number: u64| {
        let (ts, lon) = (1_700_000_000 + number * 100, 24.0 + number as f64 / 100.0);
        format!("{{\"ts\":{ts},\"lat\":60.17,\"lon\":{lon}}}")
    };
    let fixes: Vec<String> = numbers.map(fix).collect();
    post(broker, &format!("[{}]", fixes.join(",")));
}

fn post(broker: &Broker, payload: &str) {
    let body = serde_json::json!({ "topic": "gps/hel/d/position", "payload": payload, "qos": 1 });
    ureq::post(broker.api("publish"))
        .header("Content-Type", "application/json")
        .send(body.to_string())
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_while_the_database_of_a_sink_is_unavailable() {
    let mut postgres = Postgres::prepare();
    let mut broker = Broker::start(&config(&postgres.url()));
    tokio::task::block_in_place(|| {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let sinks = broker.get("sinks");
            let sink = &sinks["data"][1];
            if sink["state"] == "retrying" && sink["last_error"].is_string() {
                break;
            }
            assert!(Instant::now() < deadline, "{sinks:#}");
            std::thread::sleep(Duration::from_millis(50));
        }
        postgres.run();
        broker.kill_and_restart();
        wait_for_sinks(&broker, &["history", "audit"]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transactional_topic_is_the_event_log_exactly_while_the_broker_is_killed() {
    let kills = std::env::var_os("MERIDIAN_LONG").map_or(2, |_| 4);
    let kafka = tokio::task::block_in_place(Kafka::start);
    // Each shard has its own producer, which takes a while to open after each kill.
    let mut broker = Broker::start(&format!(
        "[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n[geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\n\
         [limits]\ndevice_rate = \"off\"\n[sinks.lake]\ntype = \"kafka\"\nbootstrap_servers = \"{}\"\ntransactional = true\nbatch_max = 50\n\
         [sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n",
        kafka.servers()
    ));
    broker.put_fences(&["helsinki"]);
    let port = broker.mqtt;
    publish_through(("helsinki_quick", "hel", port), kills, |_, _| {
        broker.kill_and_restart();
    })
    .await;
    tokio::task::block_in_place(|| {
        wait_for_sinks(&broker, &["lake", "audit"]);
        let mut events: Vec<String> = events_of_file(&broker).into_keys().collect();
        let mut consumed: Vec<String> = Vec::new();
        for record in kafka.consume(
            "meridian\\.(positions|alerts)",
            "read_committed",
            events.len(),
        ) {
            let value: Value = serde_json::from_str(&record.value).unwrap();
            assert_eq!(value["event_id"], record.header("event-id"));
            assert_eq!(record.time, format!("CreateTime:{}", value["ts"]));
            consumed.push(record.header("event-id").to_owned());
        }
        events.sort();
        consumed.sort();
        assert_eq!(consumed, events);
        assert!(events.len() > 100);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_remote_server_has_the_event_log_while_the_broker_is_killed() {
    let (mosquitto, redis) = (Mosquitto::start(), Redis::start());
    let subscriber = Subscriber::start(&mosquitto, "fleet/#", &[]);
    let mut broker = Broker::start(&format!(
        "[sharding]\nregions = [\"hel\"]\n[geo]\nmax_silence = \"off\"\noffline_grace = \"off\"\n\
         [limits]\ndevice_rate = \"off\"\n[sinks.far]\ntype = \"mqtt\"\nurl = \"{}\"\ntopic = \"fleet/{{region}}/{{device}}/{{kind}}\"\n\
         [sinks.live]\ntype = \"redis\"\nurl = \"{}\"\n\
         [sinks.lake]\ntype = \"file\"\nformat = \"parquet\"\npath = \"lake\"\nrotate_size = \"20KB\"\nrotate_age = \"1s\"\n\
         [sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n",
        mosquitto.url(),
        redis.url()
    ));
    broker.put_fences(&["helsinki"]);
    let port = broker.mqtt;
    publish_through(("helsinki_quick", "hel", port), 5, |_, _| {
        broker.kill_and_restart();
    })
    .await;
    tokio::task::block_in_place(|| {
        wait_for_sinks(&broker, &["far", "live", "lake", "audit"]);
        let events = events_of_file(&broker);
        assert!(events.len() > 100);
        let mut last: BTreeMap<String, &Value> = BTreeMap::new();
        for event in events.values().filter(|event| event["late"] == false) {
            let device = event["device"].as_str().unwrap().to_owned();
            let place = last.entry(device).or_insert(event);
            let key = |event: &Value| (event["ts"].as_i64(), event["offset"].as_u64());
            if key(event) > key(place) {
                *place = event;
            }
        }
        assert!(last.len() > 3);
        for (device, event) in &last {
            let event_id = redis.ask(&["hget", &format!("meridian:device:{device}"), "event_id"]);
            assert_eq!(event_id, [event["event_id"].as_str().unwrap()], "{device}");
        }
        let on_map = redis.ask(&["zcard", "meridian:positions:hel"]);
        assert_eq!(on_map, [last.len().to_string()]);

        let deadline = Instant::now() + Duration::from_secs(60);
        let received = loop {
            let mut received: BTreeMap<String, Value> = BTreeMap::new();
            for message in subscriber.received() {
                let event: Value = serde_json::from_str(&message.payload).unwrap();
                received.insert(event["event_id"].as_str().unwrap().to_owned(), event);
            }
            if received.len() >= events.len() {
                break received;
            }
            assert!(
                Instant::now() < deadline,
                "{} of {}",
                received.len(),
                events.len()
            );
            std::thread::sleep(Duration::from_millis(50));
        };
        assert_eq!(received, events);

        let lake = broker.folder.path().join("lake");
        let spool = lake.join(".open");
        while std::fs::metadata(&spool).unwrap().len() > 0 {
            assert!(Instant::now() < deadline, "the spool does not grow old");
            std::thread::sleep(Duration::from_millis(50));
        }
        let ids: Vec<String> = events.keys().cloned().collect();
        assert_eq!(parquet_ids(&lake), ids, "each once");
    });
}

/// The ids in all Parquet files, sorted, as pyarrow reads them.
fn parquet_ids(folder: &std::path::Path) -> Vec<String> {
    const READER: &str = "
import glob, sys
import pyarrow.parquet
for path in glob.glob(sys.argv[1] + '/*.parquet'):
    print('\\n'.join(pyarrow.parquet.read_table(path, columns=['event_id'])['event_id'].to_pylist()))
";
    let cache = std::env::var_os("XDG_CACHE_HOME").map(std::path::PathBuf::from);
    let cache = cache
        .unwrap_or_else(|| std::path::Path::new(&std::env::var_os("HOME").unwrap()).join(".cache"));
    let python = cache.join("meridian/python/bin/python");
    assert!(
        python.exists(),
        "pyarrow is missing: run scripts/setup --tests"
    );
    let read = std::process::Command::new(python)
        .args(["-c", READER])
        .arg(folder)
        .output()
        .unwrap();
    assert!(read.status.success(), "{read:?}");
    let text = String::from_utf8(read.stdout).unwrap();
    let mut ids: Vec<String> = text.lines().map(str::to_owned).collect();
    ids.sort();
    ids
}
