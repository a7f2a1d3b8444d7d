//! The MQTT sink against mosquitto. mosquitto's own subscriber reports the messages that arrive.

#[path = "support/limited_broker.rs"]
mod limited_broker;
mod messages;
#[path = "support/mosquitto.rs"]
mod mosquitto;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use limited_broker::LimitedBroker;
use meridian_proto::v1::EnrichedPosition;
use meridian_sinks::mqtt::{MqttOptions, MqttSink};
use meridian_sinks::{
    Cursors, DeadLetters, Event, EventRecord, Pipeline, PipelineOptions, Sink, SinkError,
    SinkState, TlsFiles,
};
use mosquitto::{Mosquitto, Received, Subscriber};
use serde_json::Value;

use crate::certificates::Authority;
use crate::support::{CursorsInFile, Logs, process, quick, record, records, until};

const TOPIC: &str = "fleet/{region}/{device}/{kind}/{type}";

fn options(url: &str) -> MqttOptions {
    options_with(url, TlsFiles::default())
}

fn options_with(url: &str, files: TlsFiles) -> MqttOptions {
    let mut options = MqttOptions::new(url, files, "meridian-bridge-1").unwrap();
    options.timeout = Duration::from_secs(5);
    options.topic(TOPIC).unwrap();
    options
}

fn sink(options: MqttOptions, folder: &Path) -> MqttSink {
    let cursors = Arc::new(CursorsInFile(folder.join("bridge.cursors")));
    MqttSink::new(
        options,
        cursors,
        DeadLetters::new(folder.join("dead.ndjson")),
    )
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

fn id(received: &Received) -> String {
    let event: Value = serde_json::from_str(&received.payload).unwrap();
    event["event_id"].as_str().unwrap().to_owned()
}

/// Returns the offsets in the order of their first arrival.
fn first_arrivals(received: &[Received]) -> Vec<u64> {
    let mut seen = BTreeSet::new();
    let offset = |received: &Received| id(received).strip_prefix("s-")?.parse().ok();
    let offsets = received.iter().filter_map(offset);
    offsets.filter(|offset| seen.insert(*offset)).collect()
}

async fn blocked(sink: &mut MqttSink) -> String {
    match sink.open(&[]).await {
        Err(SinkError::Blocked(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn events_are_published_to_their_topics_with_their_properties() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut sink = sink(options(&broker.url()), folder.path());
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    let batch = records("s", 0, 500);
    sink.write(&batch, &cursors(500)).await.unwrap();
    until(|| subscriber.received().len() >= 500).await;
    let received = subscriber.received();
    assert_eq!(first_arrivals(&received), (0..500).collect::<Vec<_>>());
    for (record, received) in batch.iter().zip(&received) {
        let (device, topic) = match &record.event {
            Event::Position(position) => (&position.device, "position/position"),
            Event::Alert(alert) => (&alert.device, "alert/geofenceEnter"),
        };
        assert_eq!(received.topic, format!("fleet/us-east/{device}/{topic}"));
        assert_eq!(received.user, format!("event-id:{}", id(received)));
        assert_eq!(received.content_type, "application/json");
        let event: Value = serde_json::from_str(&received.payload).unwrap();
        assert_eq!(event["offset"], record.offset);
        let mut expected = Vec::new();
        meridian_sinks::json::write_event(&mut expected, &record.event);
        assert_eq!(received.payload.as_bytes(), expected);
    }
    let again = self::sink(options(&broker.url()), folder.path());
    assert_eq!({ again }.open(&[]).await.unwrap(), cursors(500));
}

#[tokio::test]
async fn a_broker_of_mqtt_3_1_1_gets_the_events_too() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut options = options(&broker.url());
    options.protocol("3.1.1").unwrap();
    assert!(options.protocol("4").is_err());
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    sink.write(&records("s", 0, 50), &cursors(50))
        .await
        .unwrap();
    until(|| subscriber.received().len() >= 50).await;
    assert_eq!(
        first_arrivals(&subscriber.received()),
        (0..50).collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn a_device_name_takes_exactly_one_topic_level() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut sink = sink(options(&broker.url()), folder.path());
    sink.open(&[]).await.unwrap();
    let devices = [
        "a/b", "+", "#", "../../x", "$SYS", "a\0b", "\u{1}", "\u{85}", "\u{FFFF}", "%2F", "été",
    ];
    let record = |(offset, device): (usize, &&str)| EventRecord {
        shard: "s".into(),
        offset: offset as u64,
        at_ms: 0,
        event: Event::Position(EnrichedPosition {
            event_id: format!("s-{offset}"),
            region: "r".into(),
            device: (*device).into(),
            ..EnrichedPosition::default()
        }),
    };
    let batch: Vec<EventRecord> = devices.iter().enumerate().map(record).collect();
    let confirmed = sink.write(&batch, &cursors(11)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 0);
    until(|| subscriber.received().len() == devices.len()).await;
    let mut topics = BTreeSet::new();
    for (device, received) in devices.iter().zip(subscriber.received()) {
        let levels: Vec<&str> = received.topic.split('/').collect();
        assert_eq!(levels.len(), 5, "{device:?}: {received:?}");
        assert_eq!(
            (levels[0], levels[1], levels[3]),
            ("fleet", "r", "position")
        );
        let event: Value = serde_json::from_str(&received.payload).unwrap();
        assert_eq!(event["device"], *device);
        topics.insert(received.topic);
    }
    assert_eq!(topics.len(), devices.len(), "no two devices share a topic");
}

#[tokio::test]
async fn last_positions_are_retained_and_late_ones_and_alerts_are_not() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let mut options = options(&broker.url());
    options.retain = true;
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    let mut batch = records("s", 0, 30);
    let Event::Position(late) = &mut batch[28].event else {
        panic!("28 is a position")
    };
    late.late = true;
    sink.write(&batch, &cursors(30)).await.unwrap();
    let subscriber = Subscriber::start(&broker, "fleet/#", &[]);
    until(|| subscriber.received().len() >= 5).await;
    let mut last: BTreeMap<String, String> = BTreeMap::new();
    for record in &batch {
        if let Event::Position(position) = &record.event
            && !position.late
        {
            last.insert(position.device.clone(), position.event_id.clone());
        }
    }
    let retained = subscriber.received().into_iter().map(|received| {
        assert!(received.retained, "{received:?}");
        let device = received.topic.split('/').nth(2).unwrap().to_owned();
        (device, id(&received))
    });
    assert_eq!(retained.collect::<BTreeMap<_, _>>(), last);
}

#[tokio::test]
async fn everything_arrives_in_order_while_the_broker_is_restarted_and_frozen() {
    let (mut broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "fleet/#", &[]);
    let logs = Logs::of([("s", 0)]);
    let sink = sink(options(&broker.url()), folder.path());
    let pipeline = Pipeline::start("bridge", sink, Arc::clone(&logs), quick());
    let total = 6000;
    for step in 0..6 {
        logs.grow("s", total / 6);
        // Stop the broker while it receives the new events.
        let some = total / 6 * step + 100;
        until(|| {
            pipeline
                .status()
                .cursors
                .get("s")
                .is_some_and(|next| *next >= some)
        })
        .await;
        match step % 3 {
            0 => {
                broker.shut_down();
                until(|| pipeline.status().state == SinkState::Retrying).await;
                broker.run();
            }
            1 => {
                broker.freeze();
                logs.grow("s", 1);
                until(|| pipeline.status().state == SinkState::Retrying).await;
                let error = pipeline.status().last_error.unwrap();
                assert!(error.contains("longer than"), "{error}");
                broker.thaw();
            }
            _ => {}
        }
    }
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(pipeline.status().state, SinkState::Running);
    let total = total + 2;
    until(|| first_arrivals(&subscriber.received()).len() as u64 == total).await;
    assert_eq!(
        first_arrivals(&subscriber.received()),
        (0..total).collect::<Vec<_>>()
    );
    // Two subscribers with the same client id would each get a part of the messages.
    drop(subscriber);
    // A killed broker loses the messages in its memory. Later messages must arrive all the same.
    broker.kill();
    logs.grow("s", 500);
    until(|| pipeline.status().state == SinkState::Retrying).await;
    broker.run();
    let second = Subscriber::start(&broker, "fleet/#", &[]);
    logs.grow("s", 500);
    until(|| pipeline.status().lag.events == 0).await;
    let is_there = |received: &[Received]| {
        let came = first_arrivals(received);
        (total + 500..total + 1000).all(|offset| came.contains(&offset))
    };
    until(|| is_there(&second.received())).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn a_broker_that_restarts_while_nothing_is_sent_is_no_failure() {
    let (mut broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let logs = Logs::of([("s", 10)]);
    let sink = sink(options(&broker.url()), folder.path());
    let pipeline = Pipeline::start("bridge", sink, Arc::clone(&logs), quick());
    until(|| pipeline.status().lag.events == 0 && pipeline.status().written == 10).await;
    broker.shut_down();
    broker.run();
    // The sink may or may not notice the end of the connection. On loopback it does, before a
    // process could start again.
    tokio::time::sleep(Duration::from_millis(200)).await;
    logs.grow("s", 10);
    until(|| pipeline.status().written == 20).await;
    assert_eq!(pipeline.status().failed, 0, "{:?}", pipeline.status());
    pipeline.stop().await;
}

#[tokio::test]
async fn a_message_that_the_broker_finds_too_large_becomes_a_dead_letter() {
    let mut broker = Mosquitto::prepare("allow_anonymous true\nmax_packet_size 2000");
    broker.run();
    let folder = tempfile::tempdir().unwrap();
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let mut sink = sink(options(&broker.url()), folder.path());
    sink.open(&[]).await.unwrap();
    let mut batch = records("s", 0, 9);
    let Event::Position(large) = &mut batch[4].event else {
        panic!("4 is a position")
    };
    large.fences = vec!["fence".repeat(100); 10];
    let confirmed = sink.write(&batch, &cursors(9)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 1);
    until(|| subscriber.received().len() >= 8).await;
    assert_eq!(
        first_arrivals(&subscriber.received()),
        [0, 1, 2, 3, 5, 6, 7, 8]
    );
    let dead = std::fs::read_to_string(folder.path().join("dead.ndjson")).unwrap();
    assert!(
        dead.contains("\"offset\":4") && dead.contains("2000"),
        "{dead}"
    );
    assert_eq!(dead.lines().count(), 1);
}

#[tokio::test]
async fn a_forbidden_publication_is_reported_with_its_topic_and_the_cursor_stays() {
    let mut broker =
        Mosquitto::prepare("allow_anonymous false\npassword_file DIR/passwords\nacl_file DIR/acl");
    broker.password("meridian", "hunter2 hunter2");
    let acl = broker.folder().join("acl");
    std::fs::write(&acl, "user meridian\ntopic write fleet/+/truck-0/#\n").unwrap();
    broker.run();
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    let options = |content: &str| {
        std::fs::write(&password, content).unwrap();
        let mut options = options(&broker.url());
        options.user(Some("meridian".into()), Some(password.clone()));
        let debug = format!("{options:?}");
        assert!(!debug.contains("hunter2"), "{debug}");
        options
    };
    let error = blocked(&mut sink(options("hunter2"), folder.path())).await;
    assert!(
        error.contains("password_file") && !error.contains("hunter2"),
        "{error}"
    );
    let mut sink = sink(options("hunter2 hunter2\n"), folder.path());
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    sink.write(&[record("s", 0)], &cursors(1)).await.unwrap();
    // The user has no right to publish the second event.
    let refused = sink.write(&records("s", 1, 3), &cursors(3)).await;
    let Err(SinkError::Blocked(error)) = refused else {
        panic!("{refused:?}")
    };
    assert!(
        error.contains("not authorized") && error.contains("fleet/us-east/truck-"),
        "{error}"
    );
    assert_eq!(
        sink.open(&[]).await.unwrap(),
        cursors(1),
        "nothing was lost"
    );
}

#[tokio::test]
async fn certificates_of_client_and_server_are_verified() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = Mosquitto::prepare(
        "allow_anonymous true\ncafile DIR/ca.pem\ncertfile DIR/server.pem\nkeyfile DIR/server.key\n\
         require_certificate true",
    );
    let ours = Authority::new(broker.folder(), "ca");
    ours.sign(broker.folder(), "server", &["localhost"]);
    let pair = ours.sign(folder.path(), "meridian", &["meridian"]);
    let foreign = Authority::new(folder.path(), "foreign");
    let foreign_pair = foreign.sign(folder.path(), "stranger", &["stranger"]);
    broker.run();
    let url = format!("mqtts://localhost:{}", broker.port);
    let open = async |url: &str, ca: &Path, pair: Option<&(_, _)>| {
        let files = TlsFiles {
            ca: Some(ca.to_owned()),
            pair: pair.cloned(),
        };
        let mut sink = sink(options_with(url, files), folder.path());
        sink.open(&[]).await?;
        sink.write(&records("s", 0, 20), &cursors(20)).await
    };
    open(&url, &ours.ca, Some(&pair)).await.unwrap();
    let blocked_error = |result: Result<_, SinkError>| match result {
        Err(SinkError::Blocked(error)) => error,
        other => panic!("{other:?}"),
    };
    let message = blocked_error(open(&url, &foreign.ca, Some(&pair)).await);
    assert!(
        message.contains("certificate") && message.contains("ca"),
        "{message}"
    );
    let message = blocked_error(open(&url, &ours.ca, None).await);
    assert!(message.contains("cert and key"), "{message}");
    let message = blocked_error(open(&url, &ours.ca, Some(&foreign_pair)).await);
    assert!(message.contains("cert and key"), "{message}");
    let by_address = url.replace("localhost", "127.0.0.1");
    let message = blocked_error(open(&by_address, &ours.ca, Some(&pair)).await);
    assert!(message.contains("a name of the certificate"), "{message}");
    let absent = folder.path().join("absent.pem");
    let message = blocked_error(open(&url, &absent, Some(&pair)).await);
    assert!(message.contains("absent.pem"), "{message}");
}

#[tokio::test]
async fn a_connection_test_does_not_disconnect_the_running_sink() {
    let (broker, folder) = (Mosquitto::start(), tempfile::tempdir().unwrap());
    let subscriber = Subscriber::start(&broker, "#", &[]);
    let logs = Logs::of([("s", 10)]);
    let at_work = sink(options(&broker.url()), folder.path());
    let pipeline = Pipeline::start("bridge", at_work, Arc::clone(&logs), quick());
    until(|| pipeline.status().written == 10).await;
    let beside = sink(options(&broker.url()), folder.path());
    let message = beside.test().await.unwrap();
    assert!(message.contains("meridian-bridge-1-test"), "{message}");
    logs.grow("s", 10);
    until(|| pipeline.status().written == 20).await;
    assert_eq!(pipeline.status().failed, 0);
    until(|| subscriber.received().len() >= 20).await;
    assert_eq!(subscriber.received().len(), 20, "a test publishes nothing");
    pipeline.stop().await;
}

#[tokio::test]
async fn a_broker_that_limits_the_rate_gets_everything_little_by_little() {
    for (is_silent, rate) in [(true, None), (false, None), (true, Some(15))] {
        let broker = LimitedBroker::start(20, is_silent);
        let folder = tempfile::tempdir().unwrap();
        let mut options = options(&format!("mqtt://127.0.0.1:{}", broker.port));
        options.timeout = Duration::from_secs(2);
        options.rate = rate;
        let patient = PipelineOptions {
            write_timeout: Duration::from_secs(10),
            ..quick()
        };
        let logs = Logs::of([("s", 50)]);
        let pipeline = Pipeline::start("cloud", sink(options, folder.path()), logs, patient);
        until(|| pipeline.status().lag.events == 0).await;
        pipeline.stop().await;
        let accepted = broker.accepted.lock().unwrap();
        let id = |payload: &String| {
            let event: Value = serde_json::from_str(payload).unwrap();
            event["offset"].as_u64().unwrap()
        };
        let arrived: BTreeSet<u64> = accepted.iter().map(id).collect();
        assert!(arrived.into_iter().eq(0..50));
    }
}

#[tokio::test]
async fn an_interrupted_batch_goes_on_at_its_first_message_without_a_puback() {
    let (broker, folder) = (LimitedBroker::closing(4), tempfile::tempdir().unwrap());
    let options = options(&format!("mqtt://127.0.0.1:{}", broker.port));
    let mut sink = sink(options, folder.path());
    sink.open(&[]).await.unwrap();
    let written = sink.write(&records("s", 0, 9), &cursors(9)).await.unwrap();
    assert_eq!(written.unsent, 5);
}
