//! Messages of clients, corrections and figures that the sink sends to another broker.

use meridian_proto::sink::v1::{Message, UserProperty};
use meridian_sinks::{Record, Sink as _, SinkError};

use super::{Mosquitto, Subscriber, cursors, options, sink};
use crate::support::corrections::{json_of, one_of_each};
use crate::support::{TS_MS, logged, message, records, until};

#[tokio::test]
async fn a_message_arrives_as_it_was_published_and_is_never_forwarded_twice() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut sink = sink(options(&broker.url()), folder.path());
    sink.open(&[]).await.unwrap();
    let first = logged(message("s", 0, b"{\"rpm\":900}"));
    sink.write_records(&[first], &cursors(1)).await.unwrap();
    until(|| !subscriber.received().is_empty()).await;
    let received = subscriber.received().remove(0);
    assert_eq!(received.topic, "can/us-east/truck-0/engine");
    assert_eq!(received.payload, "{\"rpm\":900}");
    assert_eq!(received.content_type, "application/json");
    let (own, mark) = received.user.split_once(' ').unwrap();
    assert_eq!(own, "unit:rpm");
    let mark = mark.strip_prefix("meridian-via:").unwrap();
    // The other broker has a sink to this one.
    let mut back = message("s", 1, b"back");
    back.user_properties.push(UserProperty {
        name: "meridian-via".into(),
        value: mark.into(),
    });
    let expired = Message {
        message_expiry_s: Some(60),
        received_ts_ms: TS_MS - 60_000,
        ..message("s", 2, b"expired")
    };
    let mut batch: Vec<Record> = [back, expired].map(logged).into();
    batch.push(records("s", 3, 4).remove(0).into());
    let written = sink.write_records(&batch, &cursors(4)).await.unwrap();
    assert_eq!((written.dead_letters, written.unsent), (0, 0));
    until(|| subscriber.received().len() >= 2).await;
    let last = subscriber.received().remove(1);
    assert_eq!(last.topic, "fleet/us-east/truck-3/position/position");
    assert_eq!(sink.open(&["s".to_owned()]).await.unwrap(), cursors(4));
}

#[tokio::test]
async fn messages_are_not_forwarded_without_properties() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let mut options = options(&broker.url());
    options.protocol("3.1.1").unwrap();
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    let batch = [logged(message("s", 0, b"on"))];
    let refused = sink.write_records(&batch, &cursors(1)).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("{refused:?}")
    };
    assert!(error.contains("protocol must be 5.0"), "{error}");
}

#[tokio::test]
async fn corrections_and_figures_fill_the_template_of_the_topic() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut options = options(&broker.url());
    options.timeout = std::time::Duration::from_secs(60);
    options
        .topic("geo/{region}/{device}/{kind}/{type}/{fence}")
        .unwrap();
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    let batch = one_of_each();
    sink.write_records(&batch, &cursors(6)).await.unwrap();
    until(|| subscriber.received().len() == 3).await;
    let topics = [
        "geo/us-east/truck-2/correction/geofenceEnter/depot-3",
        "geo/us-east/truck-2/figures/figures/none",
        "geo/us-east/$fence/depot-3/figures/figures/depot-3",
    ];
    for ((received, sent), topic) in subscriber.received().iter().zip(&batch).zip(topics) {
        assert_eq!(
            (&*received.topic, &received.payload),
            (topic, &json_of(sent))
        );
    }
}

#[tokio::test]
async fn messages_that_are_too_old_do_not_use_up_the_rate() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let mut options = options(&broker.url());
    options.rate = Some(10);
    options.message_age_max = Some(std::time::Duration::from_secs(600));
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    let old = Vec::from_iter((0..100).map(|at| logged(message("s", at, b"old"))));
    let written = sink.write_records(&old, &cursors(100)).await.unwrap();
    assert_eq!(written.unsent, 0);
}
