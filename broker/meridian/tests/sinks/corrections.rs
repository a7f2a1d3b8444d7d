//! Late positions while leaders are killed: the API, PostgreSQL and Kafka end with the results of
//! the right order.
//!
//! `MERIDIAN_FAULTS=100` sets the number of kills.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use serde_json::Value;

use super::kafka::Kafka;
use super::postgres::Postgres;
use crate::history::all;
use crate::support::{Broker, Cluster, input_topic, now_ms, publish_all, read_trace};

const HOUR_MS: u64 = 3_600_000;
const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n\
                      [limits]\ndevice_rate = \"off\"\n[geo]\noffline_grace = \"off\"\n";

/// The fixes of some phones, oldest first, moved to some hours ago. Each phone ends with a fix at
/// `end_ms`, which is reported because of its silence, so no fix stays in the memory of a leader.
fn phones(end_ms: u64) -> BTreeMap<String, Vec<Value>> {
    let mut phones: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (device, fix) in read_trace("helsinki_quick") {
        phones
            .entry(device)
            .or_default()
            .push(serde_json::from_str(&fix).unwrap());
    }
    let mut phones: BTreeMap<_, _> = phones.into_iter().take(3).collect();
    let ts = |fix: &Value| fix["ts"].as_u64().unwrap();
    for fixes in phones.values_mut() {
        fixes.sort_by_key(ts);
        fixes.dedup_by_key(|fix| ts(fix));
        let mut last = fixes.last().unwrap().clone();
        let shift_ms = end_ms - 600_000 - ts(&last);
        fixes
            .iter_mut()
            .for_each(|fix| fix["ts"] = (ts(fix) + shift_ms).into());
        last["ts"] = end_ms.into();
        fixes.push(last);
    }
    phones
}

async fn publish(fixes: &[(&String, &Value)], ports: &[u16]) {
    let message = |(device, fix): &(&String, &Value)| (input_topic("hel", device), fix.to_string());
    let (sent, all) = (Arc::default(), Arc::new(AtomicUsize::new(usize::MAX)));
    publish_all(
        "phones",
        fixes.iter().map(message).collect(),
        ports,
        sent,
        all,
    )
    .await;
}

/// Device, time, type, fence and duration of an alert, as [`ALERTS`] has them.
fn row(alert: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (device, kind, fence) = (
        text(&alert["device"]),
        text(&alert["type"]),
        text(&alert["fence"]["id"]),
    );
    format!(
        "{device}|{}|{kind}|{fence}|{}",
        alert["ts"],
        alert["dwell_ms"].as_i64().unwrap_or(0)
    )
}

const ALERTS: &str = "select device, (extract(epoch from time) * 1000)::bigint, type, \
                      coalesce(fence_id, ''), coalesce(dwell_ms, 0) from alerts";

/// Whether an alert follows from the positions up to `end_ms`.
fn is_of_track(row: &str, end_ms: u64) -> bool {
    let cells: Vec<&str> = row.split('|').collect();
    let is_of_connection = ["deviceOnline", "deviceOffline"].contains(&cells[2]);
    cells[1].parse::<u64>().unwrap() <= end_ms && !is_of_connection
}

/// The alerts, the metres of each hour, and the trips, by the API.
fn answers(node: &Broker, devices: &[&String], end_ms: u64) -> [Vec<String>; 3] {
    let mut alerts: Vec<String> = all(node, "alerts?limit=1000").iter().map(row).collect();
    alerts.retain(|row| is_of_track(row, end_ms));
    alerts.sort();
    let (mut hours, mut trips) = (Vec::new(), Vec::new());
    for device in devices {
        let figures = all(node, &format!("figures?device={device}&until={end_ms}"));
        let metres = |hour: &Value| hour["distance_m"].as_f64().unwrap();
        hours.extend(
            figures
                .iter()
                .map(|hour| format!("{device}|{}|{:.3}", hour["starts"], metres(hour))),
        );
        let all = all(node, &format!("devices/{device}/trips?since=1000000000000"));
        trips.extend(all.iter().map(Value::to_string));
    }
    [alerts, hours, trips]
}

fn wait_for_rows(cluster: &Cluster, postgres: &Postgres, expected: &[Vec<String>; 3], end_ms: u64) {
    let hours = format!(
        "select device, (extract(epoch from starts) * 1000)::bigint, round(distance_m::numeric, 3) from figures \
             where device is not null and starts < to_timestamp({})",
        end_ms / 1000
    );
    let rows = |query: &str| {
        postgres
            .query(query)
            .lines()
            .map(str::to_owned)
            .collect::<BTreeSet<_>>()
    };
    cluster.until("the right rows", |_| {
        rows(ALERTS)
            .iter()
            .filter(|row| is_of_track(row, end_ms))
            .eq(&expected[0])
            && rows(&hours) == expected[1].iter().cloned().collect()
    });
}

fn assert_kafka_has(kafka: &Kafka, postgres: &Postgres, right: &[String], end_ms: u64) {
    let corrections = usize::try_from(postgres.count("corrections")).unwrap();
    let records = kafka.consume("meridian.corrections", "read_committed", corrections);
    let ids: BTreeSet<&str> = records
        .iter()
        .map(|record| record.header("event-id"))
        .collect();
    assert_eq!(
        (ids.len(), records.len()),
        (corrections, corrections),
        "each once"
    );
    let missed = postgres.count("corrections where corrects is null");
    let withdrawn = records
        .iter()
        .filter(|record| record.value.contains(r#""alert":null"#))
        .count();
    let sent = usize::try_from(postgres.count("alerts")).unwrap() + withdrawn
        - usize::try_from(missed).unwrap();
    let mut alerts = BTreeMap::new();
    for record in kafka
        .consume("meridian.alerts", "read_committed", sent)
        .iter()
        .chain(&records)
    {
        let event: Value = serde_json::from_str(&record.value).unwrap();
        alerts.remove(event["corrects"].as_str().unwrap_or_default());
        let alert = event.get("alert").unwrap_or(&event);
        alerts.extend(
            alert["event_id"]
                .as_str()
                .map(|id| (id.to_owned(), row(alert))),
        );
    }
    let mut alerts: Vec<String> = alerts
        .into_values()
        .filter(|row| is_of_track(row, end_ms))
        .collect();
    alerts.sort();
    assert_eq!(alerts, right);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_consumers_end_with_the_results_of_the_right_order_while_leaders_are_killed() {
    let kills = std::env::var("MERIDIAN_FAULTS").map_or(2, |kills| kills.parse().unwrap());
    let (kafka, postgres) =
        tokio::task::block_in_place(|| (Kafka::start(), Postgres::with_extensions()));
    let end_ms = (now_ms() / HOUR_MS - 2) * HOUR_MS;
    let phones = phones(end_ms);
    let devices: Vec<&String> = phones.keys().collect();
    let fixes = phones
        .iter()
        .flat_map(|(device, fixes)| fixes.iter().map(move |fix| (device, fix)));
    let fixes: Vec<_> = fixes.collect();
    let right = Broker::start(CONFIG);
    right.put_fences(&["helsinki"]);
    publish(&fixes, &[right.mqtt]).await;
    let sinks = format!(
        "[sinks.history]\ntype = \"timescale\"\nurl = \"{}\"\n[sinks.lake]\ntype = \"kafka\"\n\
         bootstrap_servers = \"{}\"\ntransactional = true\nevents = [\"alert\", \"correction\"]\n",
        postgres.url(),
        kafka.servers()
    );
    let mut cluster = Cluster::start(3, &format!("{CONFIG}{sinks}"));
    cluster.nodes[0].put_fences(&["helsinki"]);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
    let is_on_time = |at: &usize| at.is_multiple_of(40) || fixes[*at].1["ts"] == end_ms;
    let (on_time, mut late): (Vec<_>, Vec<_>) = (0..fixes.len()).partition(is_on_time);
    let taken = |numbers: &[usize]| numbers.iter().map(|at| fixes[*at]).collect::<Vec<_>>();
    publish(&taken(&on_time), &ports).await;
    late.sort_by_key(|at| at.wrapping_mul(2_654_435_761) % 1009);
    for (number, portion) in (0..).zip(late.chunks(late.len().div_ceil(kills))) {
        publish(&taken(portion), &ports).await;
        // The repairs begin 2 to 2.5 s after the last late position.
        tokio::time::sleep(Duration::from_millis(2000 + number * 137 % 600)).await;
        tokio::task::block_in_place(|| {
            let leader = cluster.leader("hel", 0);
            cluster.nodes[leader].kill_and_restart();
        });
    }
    tokio::task::block_in_place(|| {
        let last_hours = |hours: &[String]| {
            hours
                .iter()
                .filter(|hour| hour.contains(&format!("|{}|", end_ms - HOUR_MS)))
                .count()
        };
        right.until("closed hours", || {
            last_hours(&answers(&right, &devices, end_ms)[1]) == devices.len()
        });
        let expected = answers(&right, &devices, end_ms);
        assert!(
            expected.iter().all(|results| !results.is_empty()),
            "{expected:?}"
        );
        cluster.until("the right answers", |cluster| {
            answers(&cluster.nodes[0], &devices, end_ms) == expected
        });
        wait_for_rows(&cluster, &postgres, &expected, end_ms);
        assert_kafka_has(&kafka, &postgres, &expected[0], end_ms);
    });
}
