//! Topics, brokers and rights that administrators have set in other ways than the sink would.

use std::time::{Duration, Instant};

use meridian_sinks::kafka::{KafkaOptions, KafkaSink};
use meridian_sinks::{DeadLetters, Event, Sink as _};
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, ConfigResource, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;

use super::server::{Kafka, PASSWORD, USER};
use super::shared::shared_with_rights;
use super::{cursors, expected, ids, opened, options, shared, sink, transactional, write};
use crate::support::records;

fn admin(kafka: &Kafka) -> AdminClient<DefaultClientContext> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", kafka.servers());
    config.create().unwrap()
}

pub(super) async fn create_topic(kafka: &Kafka, name: &str, settings: &[(&str, &str)]) {
    let mut topic = NewTopic::new(name, 1, TopicReplication::Fixed(1));
    for (name, value) in settings {
        topic = topic.set(name, value);
    }
    let admin = admin(kafka);
    let created = admin.create_topics([&topic], &AdminOptions::new()).await;
    created.unwrap()[0].as_ref().unwrap();
}

/// Returns the settings of a topic.
pub(super) async fn describe_topic(kafka: &Kafka, name: &str) -> ConfigResource {
    let topic = ResourceSpecifier::Topic(name);
    let admin = admin(kafka);
    let described = admin.describe_configs([&topic], &AdminOptions::new()).await;
    described.unwrap().remove(0).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn cursors_that_the_brokers_compress_with_gzip_are_read_back() {
    let kafka = shared();
    let compacted = [("cleanup.policy", "compact"), ("compression.type", "gzip")];
    create_topic(&kafka, "gzip.cursors", &compacted).await;
    let mut first = sink(options(&kafka, "gzip"));
    opened(&mut first).await;
    write(&mut first, 0, 6).await.unwrap();
    let mut options = options(&kafka, "gzip");
    options.property("compression.type", "gzip").unwrap();
    let mut second = sink(options);
    assert_eq!(opened(&mut second).await, cursors(6));
    write(&mut second, 6, 9).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn records_and_cursors_of_every_codec_are_read_back() {
    let kafka = shared();
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let mut options = options(&kafka, &format!("codec-{codec}"));
        options.property("compression.codec", codec).unwrap();
        let mut first = sink(options.clone());
        opened(&mut first).await;
        write(&mut first, 0, 30).await.unwrap();
        assert_eq!(opened(&mut sink(options)).await, cursors(30), "{codec}");
    }
    let consumed = kafka.consume(r"codec-\w+\.(positions|alerts)", "read_committed", 120);
    let of_each = expected("s", 30).into_iter().flat_map(|id| vec![id; 4]);
    assert_eq!(ids(&consumed), of_each.collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_are_no_larger_than_the_smallest_limit_of_the_topics() {
    let kafka = shared();
    create_topic(&kafka, "small.positions", &[("max.message.bytes", "16384")]).await;
    for options in [options(&kafka, "small"), transactional(&kafka, "small")] {
        let mut sink = sink(options);
        let from = opened(&mut sink).await.get("s").copied().unwrap_or(0);
        assert_eq!(write(&mut sink, from, from + 2000).await.unwrap(), 0);
    }
    // A topic that appears while the sink is open.
    let mut options = options(&kafka, "later");
    options.topic("{region}.{kind}s").unwrap();
    let mut sink = sink(options);
    opened(&mut sink).await;
    let limit = [("max.message.bytes", "16384")];
    create_topic(&kafka, "later.us-east.positions", &limit).await;
    assert_eq!(write(&mut sink, 0, 2000).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_and_its_cursor_wait_only_once_for_more_records() {
    let kafka = shared();
    for (name, mut options) in [
        ("queue.buffering.max.ms", options(&kafka, "linger")),
        ("linger.ms", transactional(&kafka, "linger-exact")),
    ] {
        // Long, so that a busy machine does not look like a second wait.
        options.property(name, "4000").unwrap();
        options.timeout = Duration::from_secs(60);
        let mut sink = sink(options);
        opened(&mut sink).await;
        write(&mut sink, 0, 6).await.unwrap();
        let started = Instant::now();
        write(&mut sink, 6, 12).await.unwrap();
        let took = started.elapsed();
        assert!(took < Duration::from_millis(7500), "{name}: {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_that_was_raised_since_costs_no_event() {
    let kafka = shared();
    let folder = tempfile::tempdir().unwrap();
    let limit = [("max.message.bytes", "2000")];
    create_topic(&kafka, "raised.positions", &limit).await;
    let dead = DeadLetters::new(folder.path().join("dead.ndjson"));
    let mut sink = KafkaSink::new(options(&kafka, "raised"), dead);
    opened(&mut sink).await;
    let mut batch = records("s", 0, 9);
    let Event::Position(large) = &mut batch[4].event else {
        panic!("4 is a position")
    };
    large.fences = vec!["fence".repeat(100); 10];
    let written = sink.write(&batch, &cursors(9)).await.unwrap();
    assert_eq!(written.dead_letters, 1);
    let raise = AlterConfig::new(ResourceSpecifier::Topic("raised.positions"))
        .set("max.message.bytes", "100000");
    let admin = admin(&kafka);
    let raised = admin.alter_configs([&raise], &AdminOptions::new()).await;
    raised.unwrap()[0].as_ref().unwrap();
    // The broker applies the new limit a moment after its answer.
    for _ in 0..1000 {
        let written = sink.write(&batch, &cursors(9)).await.unwrap();
        if written.dead_letters == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the sink never reads the limit again");
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_to_the_topics_are_enough() {
    let (kafka, restricted) = shared_with_rights();
    tokio::task::block_in_place(|| {
        kafka.run_tool(
            "org.apache.kafka.tools.AclCommand",
            &format!(
                "--add --allow-principal User:{USER} --operation Create --operation Write --operation Read \
                 --operation Describe --operation DescribeConfigs --topic limited. --resource-pattern-type prefixed"
            ),
        )
    });
    let mut options = KafkaOptions::new("lake", &format!("127.0.0.1:{restricted}"));
    options.topic_prefix = "limited.".into();
    options.timeout = Duration::from_secs(20);
    for (name, value) in [
        ("security.protocol", "sasl_plaintext"),
        ("sasl.mechanisms", "PLAIN"),
        ("sasl.username", USER),
        ("sasl.password", PASSWORD),
    ] {
        options.property(name, value).unwrap();
    }
    for from in [0, 6] {
        let mut sink = sink(options.clone());
        let found = opened(&mut sink).await;
        assert_eq!(found.get("s").copied().unwrap_or(0), from);
        write(&mut sink, from, from + 6).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_beyond_the_brokers_limit_for_transactions_is_no_obstacle() {
    let kafka = shared();
    let mut options = transactional(&kafka, "patient");
    options.timeout = Duration::from_secs(3600);
    let mut sink = sink(options);
    opened(&mut sink).await;
    write(&mut sink, 0, 6).await.unwrap();
}
