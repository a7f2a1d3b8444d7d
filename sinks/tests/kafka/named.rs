//! Topics with names made from a template.

use meridian_sinks::{Event, Sink as _};

use super::reader::topics;
use super::{consume, cursors, expected, ids, opened, options, shared, sink};
use crate::support::{record, records};

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_made_as_events_name_them_up_to_a_limit_and_nothing_is_lost() {
    let kafka = shared();
    let mut options = options(&kafka, "named");
    options.topic("{region}.{device}.{kind}s").unwrap();
    // Three topics always exist: the cursor topic, and the two common ones for events beyond the
    // limit.
    options.topics_max = 3 + 4;
    for (from, to) in [(0, 15), (15, 30)] {
        let mut sink = sink(options.clone());
        opened(&mut sink).await;
        let written = sink.write(&records("s", from, to), &cursors(to)).await;
        assert_eq!(written.unwrap().dead_letters, 0);
    }
    let made = topics(&kafka, "named.");
    assert_eq!(made.len(), 7, "{made:?}");
    let fitting = made
        .iter()
        .filter(|name| name.starts_with("named.us-east.truck-"));
    assert_eq!(fitting.count(), 4, "{made:?}");
    let all = r"named\.(?!cursors).*";
    let consumed = kafka.consume(all, "read_committed", 30);
    assert_eq!(ids(&consumed), expected("s", 30));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_name_cannot_select_the_sinks_own_topics() {
    let kafka = shared();
    let mut options = options(&kafka, "bold");
    options.topic("{device}").unwrap();
    let names = ["cursors", "alerts", "messages", "../x", &"x".repeat(300)];
    let mut batch = Vec::new();
    for (offset, name) in (0..).zip(names) {
        let mut record = record("s", offset * 3);
        if let Event::Position(position) = &mut record.event {
            position.device = name.to_owned();
        }
        batch.push(record);
    }
    let mut sink = sink(options);
    opened(&mut sink).await;
    sink.write(&batch, &cursors(15)).await.unwrap();
    let made = topics(&kafka, "bold.");
    assert_eq!(
        made,
        [
            "bold._2E_2E_2Fx",
            "bold.alerts",
            "bold.cursors",
            "bold.positions"
        ]
    );
    let common = kafka.consume("bold.positions", "read_committed", 4);
    assert_eq!(common.len(), 4);
    assert_eq!(opened(&mut sink).await, cursors(15));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_whose_topic_kafka_refuses_hold_up_nothing() {
    let kafka = shared();
    // Kafka refuses a topic whose name differs from an existing one only in dots and underscores.
    let mut other = sink(options(&kafka, "clash_us-east"));
    opened(&mut other).await;
    let mut options = options(&kafka, "clash");
    options.topic("{region}.{kind}s").unwrap();
    let mut sink = sink(options);
    opened(&mut sink).await;
    for (from, to) in [(0, 15), (15, 30)] {
        let written = sink.write(&records("s", from, to), &cursors(to)).await;
        assert_eq!(written.unwrap().dead_letters, 0);
    }
    assert_eq!(ids(&consume(&kafka, "clash")), expected("s", 30));
}
