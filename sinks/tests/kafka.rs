//! The Kafka sink against Apache Kafka. Kafka's own consumer reads the records back where a test
//! concerns their form, and librdkafka elsewhere.

mod corrections;
mod messages;
mod named;
mod reader;
mod rights;
mod secured;
#[path = "support/kafka.rs"]
mod server;
mod settings;
mod shared;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::v1::EnrichedPosition;
use meridian_sinks::kafka::{KafkaOptions, KafkaSink, ValueFormat};
use meridian_sinks::{
    Cursors, DeadLetters, Event, EventRecord, Pipeline, Sink, SinkError, SinkState,
};
use prost::Message as _;
use serde_json::Value;
use server::{Consumed, Kafka};
use shared::shared;

use crate::support::{Growing, Logs, TS_MS, process, quick, record, records, until};

fn options(kafka: &Kafka, prefix: &str) -> KafkaOptions {
    let mut options = KafkaOptions::new("lake", &kafka.servers());
    options.topic_prefix = format!("{prefix}.");
    options.timeout = Duration::from_secs(10);
    options
}

fn transactional(kafka: &Kafka, prefix: &str) -> KafkaOptions {
    let mut options = options(kafka, prefix);
    options.transactional = true;
    options
}

fn sink(options: KafkaOptions) -> KafkaSink {
    KafkaSink::new(options, DeadLetters::new("/nonexistent/dead-letters"))
}

/// Opens the sink, with retries as in the pipeline. A broker that has just created a topic may not
/// know its leader yet, and then the sink reports a temporary error.
async fn opened(sink: &mut KafkaSink) -> Cursors {
    for _ in 0..100 {
        match sink.open(&shards()).await {
            Err(SinkError::Retry(_)) => tokio::time::sleep(Duration::from_millis(200)).await,
            opened => return opened.unwrap(),
        }
    }
    panic!("the server is never ready");
}

fn shards() -> Vec<String> {
    vec!["s".to_owned()]
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

async fn write(sink: &mut KafkaSink, from: u64, to: u64) -> Result<u64, SinkError> {
    let confirmed = sink.write(&records("s", from, to), &cursors(to)).await?;
    Ok(confirmed.dead_letters)
}

/// Reads both event topics.
fn consume(kafka: &Kafka, prefix: &str) -> Vec<Consumed> {
    let topics = ["positions", "alerts"].map(|kind| format!("{prefix}.{kind}"));
    reader::read(kafka, &topics)
}

fn ids(consumed: &[Consumed]) -> Vec<&str> {
    let mut ids: Vec<_> = consumed
        .iter()
        .map(|record| record.header("event-id"))
        .collect();
    ids.sort_by_key(|id| {
        let (shard, offset) = id.rsplit_once('-').unwrap();
        (shard, offset.parse::<u64>().unwrap())
    });
    ids
}

fn expected(shard: &str, count: u64) -> Vec<String> {
    (0..count)
        .map(|offset| format!("{shard}-{offset}"))
        .collect()
}

/// Checks that each device's records keep the order of the log in each topic, without regard to
/// duplicates.
fn assert_order(consumed: &[Consumed]) {
    let mut last: BTreeMap<(&str, &str, &str), u64> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for record in consumed {
        if !seen.insert(record.header("event-id")) {
            continue;
        }
        let offset = record.header("offset").parse().unwrap();
        let of = (
            record.header("schema"),
            record.header("shard"),
            &*record.key,
        );
        if let Some(before) = last.insert(of, offset) {
            assert!(before < offset, "{before} before {offset} of {of:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_have_the_key_time_headers_and_value_that_were_promised() {
    let kafka = shared();
    let mut sink = sink(options(&kafka, "promised"));
    assert_eq!(opened(&mut sink).await, Cursors::new());
    assert_eq!(write(&mut sink, 0, 30).await.unwrap(), 0);
    let positions = kafka.consume("promised.positions", "read_uncommitted", 20);
    let alerts = kafka.consume("promised.alerts", "read_uncommitted", 10);
    assert_eq!((positions.len(), alerts.len()), (20, 10));
    let one = positions
        .iter()
        .find(|r| r.header("offset") == "1")
        .unwrap();
    assert_eq!(one.key, "truck-1");
    assert_eq!(one.time, format!("CreateTime:{}", TS_MS + 1));
    assert_eq!(
        one.headers,
        "event-id:s-1,region:us-east,shard:s,offset:1,schema:meridian.position.v1,content-type:application/json"
    );
    let value: Value = serde_json::from_str(&one.value).unwrap();
    assert_eq!(value["fences"], serde_json::json!(["depot-3", "town"]));
    let alert: Value = serde_json::from_str(&alerts[0].value).unwrap();
    assert_eq!(alert["fence"]["id"], "depot-3");
    assert_eq!(alerts[0].header("schema"), "meridian.alert.v1");
    assert_order(&[positions.clone(), alerts].concat());
    let mut places: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    for record in &positions {
        places
            .entry(&record.key)
            .or_default()
            .insert(record.partition);
    }
    assert!(places.values().all(|partitions| partitions.len() == 1));
    assert!(
        places.values().flatten().collect::<BTreeSet<_>>().len() > 1,
        "devices spread over partitions"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_is_kept_in_kafka_and_read_back() {
    let kafka = shared();
    for (prefix, options) in [
        ("kept", options(&kafka, "kept")),
        ("kept-tx", transactional(&kafka, "kept-tx")),
    ] {
        let mut first = sink(options.clone());
        opened(&mut first).await;
        write(&mut first, 0, 12).await.unwrap();
        first.write(&[], &cursors(400)).await.unwrap();
        drop(first);
        let mut second = sink(options.clone());
        assert_eq!(opened(&mut second).await, cursors(400), "{prefix}");
        let mut other = options;
        other.sink = "other".into();
        assert_eq!(opened(&mut sink(other)).await, Cursors::new());
        assert_eq!(ids(&consume(&kafka, prefix)), expected("s", 12));
    }
}

/// The cursors of both shards are in one topic, which grows constantly during this test.
#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_taken_up_while_another_one_writes_without_a_pause() {
    let kafka = shared();
    let mut busy = sink(transactional(&kafka, "unresting"));
    opened(&mut busy).await;
    write(&mut busy, 0, 1).await.unwrap();
    let writing = tokio::spawn(async move {
        for next in 1..u64::MAX {
            write(&mut busy, next, next + 1).await.unwrap();
        }
    });
    for _ in 0..5 {
        let mut other = sink(transactional(&kafka, "unresting"));
        let found = other.open(&["other".to_owned()]).await.unwrap();
        assert!(found.contains_key("s"), "{found:?}");
    }
    assert!(!writing.is_finished(), "{writing:?}");
    writing.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_writer_is_fenced_off() {
    let kafka = shared();
    let mut old = sink(transactional(&kafka, "fenced"));
    opened(&mut old).await;
    write(&mut old, 0, 6).await.unwrap();
    let mut new = sink(transactional(&kafka, "fenced"));
    assert_eq!(opened(&mut new).await, cursors(6));
    let refused = write(&mut old, 6, 30).await;
    assert!(matches!(refused, Err(SinkError::Retry(_))), "{refused:?}");
    write(&mut new, 6, 12).await.unwrap();
    assert_eq!(ids(&consume(&kafka, "fenced")), expected("s", 12));
    assert_eq!(opened(&mut old).await, cursors(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_kafka_cluster_is_opened_although_earlier_attempts_timed_out() {
    let kafka = shared();
    let (mut sink, shards) = (sink(transactional(&kafka, "slow")), shards());
    let started = Instant::now();
    let opened = loop {
        let moment = Duration::from_millis(20);
        match tokio::time::timeout(moment, sink.open(&shards)).await {
            Ok(opened) => break opened,
            Err(_) => assert!(started.elapsed() < Duration::from_secs(120)),
        }
    };
    assert_eq!(opened.unwrap(), Cursors::new());
    write(&mut sink, 0, 6).await.unwrap();
    assert_eq!(sink.open(&shards).await.unwrap(), cursors(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn cursors_that_were_read_during_a_pause_are_read_again_after_it() {
    let kafka = shared();
    let new = || sink(options(&kafka, "paused"));
    let (mut paused, mut other, shards) = (new(), new(), shards());
    opened(&mut other).await;
    write(&mut other, 0, 6).await.unwrap();
    // The caller gives up, and the attempt continues without it.
    let moment = Duration::from_millis(1);
    let late = tokio::time::timeout(moment, paused.open(&shards)).await;
    assert!(late.is_err());
    // It ends before these, which begin later and take as long.
    for _ in 0..3 {
        opened(&mut new()).await;
    }
    write(&mut other, 6, 12).await.unwrap();
    paused.resumed();
    assert_eq!(opened(&mut paused).await, cursors(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_name_cannot_choose_the_kafka_topic() {
    let kafka = shared();
    let names = [
        "a:b",
        "/etc/passwd",
        "..",
        "__consumer_offsets",
        "'; --",
        "ünï😀",
    ];
    let long = "x".repeat(300);
    let names = [&names[..], &[&long]].concat();
    let batch: Vec<EventRecord> = (0..)
        .zip(&names)
        .map(|(offset, name)| {
            let mut record = record("s", offset * 3);
            if let Event::Position(position) = &mut record.event {
                position.device = (*name).to_owned();
            }
            record
        })
        .collect();
    let mut sink = sink(options(&kafka, "names"));
    opened(&mut sink).await;
    sink.write(&batch, &cursors(30)).await.unwrap();
    let keys: BTreeSet<String> = kafka
        .consume("names.positions", "read_committed", 7)
        .into_iter()
        .map(|record| record.key)
        .collect();
    assert_eq!(keys, names.iter().map(|&name| name.to_owned()).collect());
    let ours = reader::topics(&kafka, "names");
    assert_eq!(ours, ["names.alerts", "names.cursors", "names.positions"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_topic_of_cursors_stays_short_however_many_there_were() {
    let kafka = shared();
    opened(&mut sink(options(&kafka, "short"))).await;
    let described = settings::describe_topic(&kafka, "short.cursors").await;
    for (name, value) in [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("delete.retention.ms", "600000"),
    ] {
        let found = described.get(name).unwrap();
        assert_eq!(found.value.as_deref(), Some(value), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_kafka_refuses_become_dead_letters_and_do_not_delay_others() {
    let kafka = shared();
    for (prefix, options) in [
        ("dead", options(&kafka, "dead")),
        ("dead-tx", transactional(&kafka, "dead-tx")),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sinks/lake.dead-letters.ndjson");
        let mut sink = KafkaSink::new(options, DeadLetters::new(&file));
        let mut batch = records("s", 0, 20);
        if let Event::Position(position) = &mut batch[4].event {
            let attrs = format!("{{\"a\":\"{}\"}}", "x".repeat(2 << 20));
            position.position.as_mut().unwrap().attrs_json = Some(attrs);
        }
        if let Event::Alert(alert) = &mut batch[8].event {
            alert.ts_ms = i64::MAX / 2;
        }
        if let Event::Alert(alert) = &mut batch[11].event {
            alert.ts_ms = -5;
        }
        // The sink must reject a time near the epoch, which comes from a clock that was never set.
        if let Event::Alert(alert) = &mut batch[14].event {
            alert.ts_ms = 5;
        }
        opened(&mut sink).await;
        let confirmed = sink.write(&batch, &cursors(20)).await.unwrap();
        assert_eq!(confirmed.dead_letters, 4);
        let mut rest = expected("s", 20);
        rest.retain(|id| !["s-4", "s-8", "s-11", "s-14"].contains(&&**id));
        assert_eq!(ids(&consume(&kafka, prefix)), rest);
        let dead = std::fs::read_to_string(&file).unwrap();
        let dead: Vec<Value> = dead
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let offsets: Vec<u64> = dead.iter().map(|d| d["offset"].as_u64().unwrap()).collect();
        assert_eq!(offsets, [4, 8, 11, 14]);
        assert_eq!(dead[1]["event"]["event_id"], "s-8");
        assert!(dead[0]["reason"].as_str().unwrap().contains("bytes"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_topic_that_deletes_cursors_is_refused() {
    let kafka = shared();
    settings::create_topic(&kafka, "forgets.cursors", &[]).await;
    let mut sink = sink(options(&kafka, "forgets"));
    let error = loop {
        match sink.open(&shards()).await {
            Err(SinkError::Blocked(error)) => break error,
            // The broker does not know the leader of the new topic yet.
            Err(SinkError::Retry(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
            Ok(_) => panic!("it was taken"),
        }
    };
    assert!(
        error.contains("forgets.cursors") && error.contains("cleanup.policy"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn protobuf_values_read_back() {
    let kafka = shared();
    let mut options = options(&kafka, "protobuf");
    options.format = ValueFormat::Protobuf;
    let mut sink = sink(options);
    opened(&mut sink).await;
    write(&mut sink, 0, 1).await.unwrap();
    let consumed = kafka.consume_as(
        "protobuf.positions",
        "read_committed",
        1,
        "BytesDeserializer",
    );
    assert_eq!(consumed[0].header("content-type"), "application/x-protobuf");
    let mut bytes = Vec::new();
    let mut text = &*consumed[0].value;
    while let Some((plain, rest)) = text.split_once("\\x") {
        bytes.extend_from_slice(plain.as_bytes());
        bytes.push(u8::from_str_radix(&rest[..2], 16).unwrap());
        text = &rest[2..];
    }
    bytes.extend_from_slice(text.as_bytes());
    let Event::Position(position) = record("s", 0).event else {
        panic!("an alert stands here")
    };
    assert_eq!(EnrichedPosition::decode(&*bytes).unwrap(), position);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_not_there_yet_is_waited_for() {
    let mut kafka = tokio::task::block_in_place(Kafka::prepare);
    let logs = Logs::of([("s", 120)]);
    let options = options(&kafka, "late");
    // A server that has just started is slow, and a write that times out would repeat records.
    let mut settings = quick();
    settings.write_timeout = 3 * options.timeout;
    let pipeline = Pipeline::start("lake", sink(options), logs, settings);
    until(|| pipeline.status().state == SinkState::Retrying).await;
    assert!(pipeline.status().last_error.is_some());
    tokio::task::block_in_place(|| kafka.run());
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(ids(&consume(&kafka, "late")), expected("s", 120));
    pipeline.stop().await;
}

/// Kills and freezes the cluster while events arrive. Returns the records that a consumer got, and
/// the expected number. Starts again if the cluster has forgotten a transaction, because no writer
/// can repair that.
async fn over_faults(prefix: &str, transactional: bool) -> (Vec<Consumed>, u64) {
    for _ in 0..5 {
        if let Some(seen) = over_faults_once(prefix, transactional).await {
            return seen;
        }
    }
    panic!("Kafka forgets a transaction each time")
}

async fn over_faults_once(prefix: &str, transactional: bool) -> Option<(Vec<Consumed>, u64)> {
    let mut kafka = tokio::task::block_in_place(Kafka::start);
    let mut options = options(&kafka, prefix);
    options.transactional = transactional;
    options.timeout = Duration::from_secs(4);
    let logs = Logs::of([("a", 0), ("b", 0)]);
    let mut settings = quick();
    settings.write_timeout = Duration::from_secs(5);
    let pipeline = Pipeline::start("lake", sink(options), Arc::clone(&logs), settings);
    // Slow enough for the sink to catch up quickly on a busy machine.
    let growing = Growing::start(&logs, [("a", 3), ("b", 2)], Duration::from_millis(50));
    until(|| pipeline.status().written > 100).await;
    let faults = std::env::var_os("MERIDIAN_LONG").map_or(2, |_| 4);
    let has_forgotten = |kafka: &Kafka| {
        transactional && tokio::task::block_in_place(|| kafka.has_forgotten_transactions())
    };
    for round in 0..faults {
        tokio::time::sleep(Duration::from_millis(700 + 37 * round)).await;
        if round % 2 == 0 {
            tokio::task::block_in_place(|| {
                kafka.kill();
                kafka.run();
            });
        } else {
            // Freeze the broker for longer than the sink's timeout. It may still process the
            // abandoned requests when it continues.
            kafka.freeze();
            let failed = pipeline.status().failed;
            until(|| pipeline.status().failed > failed).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            kafka.thaw();
        }
        let written = pipeline.status().written;
        let continues = until(|| pipeline.status().written > written);
        let mut continues = std::pin::pin!(continues);
        let standstill = Duration::from_secs(40);
        while tokio::time::timeout(standstill, &mut continues)
            .await
            .is_err()
        {
            if has_forgotten(&kafka) {
                growing.stop().await;
                pipeline.stop().await;
                return None;
            }
        }
    }
    let rounds = growing.stop().await;
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    if has_forgotten(&kafka) {
        return None;
    }
    Some((consume(&kafka, prefix), rounds))
}

#[tokio::test(flavor = "multi_thread")]
async fn with_transactions_every_event_is_there_once_and_in_order_over_kills_and_hangs() {
    let (consumed, rounds) = over_faults("once", true).await;
    let all = [expected("a", 3 * rounds), expected("b", 2 * rounds)].concat();
    assert_eq!(ids(&consumed), all);
    assert_order(&consumed);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_transactions_no_event_is_missing_and_first_arrivals_are_in_order() {
    let (consumed, rounds) = over_faults("least", false).await;
    let mut there = ids(&consumed);
    there.dedup();
    let all = [expected("a", 3 * rounds), expected("b", 2 * rounds)].concat();
    assert_eq!(there, all);
    assert_order(&consumed);
}

#[tokio::test]
async fn a_replay_in_transactions_repeats_the_records_and_leaves_the_cursor() {
    let kafka = shared();
    let mut sink = sink(transactional(&kafka, "replayed"));
    opened(&mut sink).await;
    write(&mut sink, 0, 60).await.unwrap();
    // Write some events again without moving the cursor, as the pipeline does in a replay.
    let again = sink.write(&records("s", 10, 20), &cursors(60)).await;
    assert_eq!(again.unwrap().dead_letters, 0);
    write(&mut sink, 60, 70).await.unwrap();
    let consumed = consume(&kafka, "replayed");
    let mut wanted = expected("s", 70);
    let repeated = (10..20).map(|offset| format!("s-{offset}"));
    wanted.extend(repeated);
    let mut found: Vec<String> = ids(&consumed).into_iter().map(str::to_owned).collect();
    found.sort();
    wanted.sort();
    assert_eq!(found, wanted);
    assert_eq!(opened(&mut sink).await, cursors(70));
    assert!(sink.test().await.unwrap().contains("replayed.positions"));
}
