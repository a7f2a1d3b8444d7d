//! Access lists of the cluster: topics that an administrator has created, and each right that can
//! be missing.

use std::time::Duration;

use meridian_sinks::kafka::KafkaOptions;
use meridian_sinks::{Sink as _, SinkError};

use super::server::{Kafka, PASSWORD, USER};
use super::settings::create_topic;
use super::shared::{shared, shared_with_rights};
use super::{consume, cursors, opened, reader, shards, sink, transactional};
use crate::support::records;

/// Changes the rights of the sink's user.
fn acl(kafka: &Kafka, arguments: &str) {
    tokio::task::block_in_place(|| {
        let arguments = format!("{arguments} --allow-principal User:{USER}");
        kafka.run_tool("org.apache.kafka.tools.AclCommand", &arguments);
    });
}

/// Opens the sink and writes some events.
async fn write(options: &KafkaOptions) -> Result<(), SinkError> {
    let mut sink = sink(options.clone());
    let from = sink.open(&shards()).await?.get("s").copied().unwrap_or(0);
    let written = sink
        .write(&records("s", from, from + 6), &cursors(from + 6))
        .await;
    written.map(|_| ())
}

/// Tests the sink as an operator does. Returns the reason if it would be blocked.
async fn tested(options: &KafkaOptions) -> Option<String> {
    for _ in 0..100 {
        match sink(options.clone()).test().await {
            Ok(_) => return None,
            Err(SinkError::Blocked(error)) => return Some(error),
            // The brokers have just got the topics.
            Err(SinkError::Retry(_)) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    panic!("the cluster never answers");
}

/// Repeats [`write`] until it reports that the user lacks `right` on `resource`, or until it
/// succeeds if there is none. The brokers apply a change of the rights a moment after their answer.
async fn until_lacking(options: &KafkaOptions, right_on: Option<(&str, &str)>) {
    let mut last = String::new();
    for _ in 0..200 {
        match (write(options).await, right_on) {
            (Ok(()), None) => return,
            (Err(SinkError::Blocked(error)), Some((right, resource)))
                if error.contains(right) && error.contains(resource) =>
            {
                return;
            }
            (other, _) => last = format!("{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("expected {right_on:?}: {last}");
}

/// The options of a sink that logs in at the port `restricted`.
fn restricted_options(restricted: u16, topic_prefix: &str) -> KafkaOptions {
    let mut options = KafkaOptions::new("lake", &format!("127.0.0.1:{restricted}"));
    options.topic_prefix = topic_prefix.into();
    options.timeout = Duration::from_secs(20);
    for (name, value) in [
        ("security.protocol", "sasl_plaintext"),
        ("sasl.mechanisms", "PLAIN"),
        ("sasl.username", USER),
        ("sasl.password", PASSWORD),
    ] {
        options.property(name, value).unwrap();
    }
    options
}

/// To a user that may only create it, a new topic looks as it does on a slow cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_unknown_just_after_its_creation_gets_a_second_attempt() {
    let (kafka, restricted) = shared_with_rights();
    let options = restricted_options(restricted, "unseen.");
    acl(&kafka, "--add --topic unseen.cursors --operation Create");
    for attempt in 0.. {
        match write(&options).await {
            Err(SinkError::Retry(reason)) if reason.contains("created the topic unseen.") => break,
            // The broker has not applied the new right yet, or is busy.
            Err(SinkError::Blocked(reason)) if reason.contains("TopicAuthorizationFailed") => {}
            Err(SinkError::Retry(_)) => {}
            answer => panic!("{answer:?}"),
        }
        assert!(attempt < 200, "Kafka never creates the topic");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    until_lacking(&options, Some(("no right", "the topic unseen.cursors"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_missing_right_is_named_and_foreign_topics_need_few_rights() {
    let (kafka, restricted) = shared_with_rights();
    let options = restricted_options(restricted, "foreign.");
    let mut transactional = options.clone();
    transactional.transactional = true;
    until_lacking(
        &options,
        Some(("grant Create", "the topic foreign.cursors")),
    )
    .await;

    create_topic(&kafka, "foreign.positions", &[]).await;
    create_topic(&kafka, "foreign.alerts", &[]).await;
    let compacted = [("cleanup.policy", "compact")];
    create_topic(&kafka, "foreign.cursors", &compacted).await;
    let cursor_topic = "the topic foreign.cursors";
    acl(&kafka, "--add --topic foreign.cursors --operation Write");
    until_lacking(&options, Some(("right DescribeConfigs", cursor_topic))).await;
    acl(
        &kafka,
        "--add --topic foreign. --resource-pattern-type prefixed --operation DescribeConfigs",
    );
    until_lacking(&options, Some(("right Read", cursor_topic))).await;
    acl(&kafka, "--add --topic foreign.cursors --operation Read");
    until_lacking(&options, Some(("right Write", "the topic foreign."))).await;
    let error = tested(&options).await.unwrap();
    assert!(
        error.contains("right Write on the topic foreign."),
        "{error}"
    );
    let id = "the transactional id foreign.lake/s";
    until_lacking(&transactional, Some(("right Write", id))).await;
    acl(
        &kafka,
        "--add --transactional-id foreign. --resource-pattern-type prefixed --operation Write",
    );
    // librdkafka names the topic only if its answer comes before the end of the transaction.
    until_lacking(&transactional, Some(("right Write", "topic"))).await;
    acl(
        &kafka,
        "--add --topic foreign.positions --topic foreign.alerts --operation Write",
    );
    until_lacking(&options, None).await;
    until_lacking(&transactional, None).await;
    assert_eq!(tested(&options).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_stores_no_record_and_leaves_the_sink_its_transactions() {
    let kafka = shared();
    let options = transactional(&kafka, "tested");
    let mut at_work = sink(options.clone());
    opened(&mut at_work).await;
    assert_eq!(tested(&options).await, None);
    assert!(consume(&kafka, "tested").is_empty());
    assert!(reader::read(&kafka, &["tested.cursors".to_owned()]).is_empty());
    super::write(&mut at_work, 0, 6).await.unwrap();
    assert_eq!(consume(&kafka, "tested").len(), 6);
}
