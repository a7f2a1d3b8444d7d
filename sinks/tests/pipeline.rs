//! The pipeline with a destination that fails or hangs, and with logs that grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use meridian_sinks::file::{FileOptions, FileSink};
use meridian_sinks::{
    Confirmed, Cursors, DestinationScope, EventRecord, Filter, Pipeline, PipelineOptions, Sink,
    SinkError, SinkState, TopicSelector,
};
use serde_json::Value;

use crate::support::{Logs, taken_at_ms, until};

enum Fault {
    Refuse,
    /// The destination stores the batch, and its answer is lost.
    LoseAnswer,
    Hang,
    /// The sink panics.
    Panic,
}

/// A destination that stores confirmed events, and fails as instructed.
#[derive(Clone)]
struct TestDestination {
    received: Arc<Mutex<BTreeMap<(String, u64), usize>>>,
    cursors: Arc<Mutex<Cursors>>,
    calls: Arc<AtomicUsize>,
    fails: fn(usize) -> Option<Fault>,
}

impl TestDestination {
    fn new(fails: fn(usize) -> Option<Fault>) -> Self {
        TestDestination {
            received: Arc::default(),
            cursors: Arc::default(),
            calls: Arc::default(),
            fails,
        }
    }
}

impl Sink for TestDestination {
    const KIND: &'static str = "test";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn test(&self) -> Result<String, SinkError> {
        Ok("it answers".into())
    }

    async fn open(&mut self, _shards: &[String]) -> Result<Cursors, SinkError> {
        Ok(self.cursors.lock().unwrap().clone())
    }
    async fn write(
        &mut self,
        batch: &[EventRecord],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let fault = (self.fails)(self.calls.fetch_add(1, Ordering::Relaxed));
        match fault {
            Some(Fault::Refuse) => return Err(SinkError::Retry("refused".into())),
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Panic) => panic!("this was thought impossible"),
            _ => {}
        }
        for record in batch {
            let place = (record.shard.clone(), record.offset);
            *self.received.lock().unwrap().entry(place).or_default() += 1;
        }
        self.cursors.lock().unwrap().clone_from(cursors);
        if fault.is_some() {
            Err(SinkError::Retry("the answer is lost".into()))
        } else {
            Ok(Confirmed::default())
        }
    }
}

fn quick() -> PipelineOptions {
    PipelineOptions {
        batch_max: 7,
        write_timeout: Duration::from_millis(50),
        retry_min: Duration::from_millis(1),
        retry_max: Duration::from_millis(5),
        ..PipelineOptions::default()
    }
}

#[tokio::test]
async fn a_destination_that_refuses_hangs_or_loses_answers_gets_each_event_once() {
    let destination = TestDestination::new(|call| match call % 5 {
        1 => Some(Fault::Refuse),
        2 => Some(Fault::LoseAnswer),
        3 => Some(Fault::Hang),
        _ => None,
    });
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 200)]), quick());
    until(|| {
        destination.received.lock().unwrap().len() == 200
            && pipeline.status().state == SinkState::Running
    })
    .await;
    assert!(
        destination
            .received
            .lock()
            .unwrap()
            .values()
            .all(|times| *times == 1),
        "the destination's own cursor counts"
    );
    assert!(pipeline.status().failed > 0);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_hanging_sink_reports_a_timeout_and_delays_no_other_sink() {
    let healthy = TestDestination::new(|_| None);
    let stuck = Pipeline::start(
        "stuck",
        TestDestination::new(|_| Some(Fault::Hang)),
        Logs::of([("s", 100)]),
        quick(),
    );
    let fine = Pipeline::start("fine", healthy.clone(), Logs::of([("s", 100)]), quick());
    until(|| healthy.received.lock().unwrap().len() == 100).await;
    until(|| stuck.status().state == SinkState::Retrying).await;
    assert!(stuck.status().last_error.unwrap().contains("longer than"));
    stuck.stop().await;
    fine.stop().await;
}

#[tokio::test]
async fn a_hanging_sink_is_not_reported_as_running_during_the_next_attempt() {
    let destination = TestDestination::new(|_| Some(Fault::Hang));
    let options = PipelineOptions {
        write_timeout: Duration::from_millis(500),
        ..quick()
    };
    let pipeline = Pipeline::start("stuck", destination.clone(), Logs::of([("s", 10)]), options);
    until(|| pipeline.status().state == SinkState::Retrying).await;
    let calls = destination.calls.load(Ordering::Relaxed);
    until(|| destination.calls.load(Ordering::Relaxed) > calls).await;
    let status = pipeline.status();
    assert_eq!(status.state, SinkState::Retrying);
    assert!(status.last_error.unwrap().contains("longer than"));
    pipeline.stop().await;
}

#[tokio::test]
async fn a_sink_whose_events_wait_for_the_second_region_names_it_and_then_continues() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("s", 20)]);
    logs.hold_from(5);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| {
        let status = pipeline.status();
        let error = status.last_error.unwrap_or_default();
        status.waits_for_standby
            && status.state == SinkState::Retrying
            && error.contains("site that stands by")
    })
    .await;
    assert_eq!(destination.received.lock().unwrap().len(), 5);
    logs.hold_from(u64::MAX);
    until(|| destination.received.lock().unwrap().len() == 20).await;
    until(|| pipeline.status().state == SinkState::Running).await;
    let status = pipeline.status();
    assert_eq!((status.last_error, status.waits_for_standby), (None, false));
    pipeline.stop().await;
}

#[tokio::test]
async fn events_of_a_shard_that_waits_for_the_second_region_delay_no_other_shard() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("a", 20), ("b", 0)]);
    logs.hold_from(5);
    let options = PipelineOptions {
        write_timeout: Duration::from_secs(60),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), options);
    until(|| pipeline.status().waits_for_standby).await;
    for offset in 0..5 {
        logs.grow("b", 1);
        let last = ("b".to_owned(), offset);
        until(|| destination.received.lock().unwrap().contains_key(&last)).await;
    }
    until(|| pipeline.cursor("b") == 5).await;
    let status = pipeline.status();
    assert!(status.waits_for_standby, "{status:?}");
    assert_eq!((status.state, status.failed), (SinkState::Retrying, 0));
    assert_eq!(status.cursors["a"], 5);
    pipeline.stop().await;
}

#[tokio::test]
async fn new_events_do_not_wait_for_a_failed_batch_of_a_shard_that_has_another_leader() {
    let destination = TestDestination::new(|call| (call == 0).then_some(Fault::Refuse));
    let logs = Logs::of([("a", 0), ("b", 0)]);
    let options = PipelineOptions {
        retry_min: Duration::from_millis(300),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), options);
    logs.grow("b", 3);
    until(|| destination.calls.load(Ordering::Relaxed) > 0).await;
    logs.give_up("b");
    logs.grow("a", 2);
    let last = ("a".to_owned(), 1);
    until(|| destination.received.lock().unwrap().contains_key(&last)).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn an_event_that_comes_while_the_sink_waits_is_written_at_once_and_none_is_overlooked() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("a", 0), ("b", 0)]);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    for round in 1..=300 {
        logs.grow("a", 1);
        if round % 3 == 0 {
            tokio::task::yield_now().await;
        }
        logs.grow("b", 1);
        until(|| destination.received.lock().unwrap().len() == 2 * round).await;
    }
    pipeline.stop().await;
}

#[tokio::test]
async fn a_busy_shard_does_not_starve_the_others() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("busy", 1_000_000), ("quiet", 3)]);
    let pipeline = Pipeline::start("test", destination.clone(), logs, quick());
    until(|| pipeline.status().cursors.get("quiet") == Some(&3)).await;
    assert!(pipeline.status().cursors["busy"] < 1_000_000);
    pipeline.stop().await;
}

#[tokio::test]
async fn the_cursor_of_a_shard_that_moves_to_this_node_is_read_from_the_destination() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("a", 5)]);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| destination.received.lock().unwrap().len() == 5).await;
    // Another node has written the first two events of this shard.
    destination.cursors.lock().unwrap().insert("b".into(), 2);
    logs.grow("b", 6);
    until(|| destination.received.lock().unwrap().len() == 9).await;
    assert!(
        !destination
            .received
            .lock()
            .unwrap()
            .contains_key(&("b".into(), 1))
    );
    pipeline.stop().await;
}

#[tokio::test]
async fn a_paused_sink_writes_nothing_and_resumes_at_its_cursor() {
    let destination = TestDestination::new(|_| None);
    let options = PipelineOptions {
        paused: true,
        ..quick()
    };
    let logs = Logs::of([("s", 20)]);
    // The lag is measured with the log's own clock, which differs from the system time here.
    logs.now_ms.store(taken_at_ms(0) + 2500, Ordering::Relaxed);
    let pipeline = Pipeline::start("test", destination.clone(), logs, options);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(destination.calls.load(Ordering::Relaxed), 0);
    let status = pipeline.status();
    assert_eq!((status.state, status.lag.events), (SinkState::Paused, 20));
    assert!((status.lag.seconds - 2.5).abs() < 1e-9, "{status:?}");
    pipeline.set_paused(false);
    until(|| destination.received.lock().unwrap().len() == 20).await;
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(pipeline.status().state, SinkState::Running);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_sink_that_starts_paused_reports_the_cursors_that_it_had() {
    let destination = TestDestination::new(|_| None);
    destination.cursors.lock().unwrap().insert("s".into(), 12);
    let options = PipelineOptions {
        paused: true,
        cursors: [("s".to_owned(), 12)].into(),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 20)]), options);
    let status = pipeline.status();
    assert_eq!((status.cursors["s"], status.lag.events), (12, 8));
    assert_eq!(pipeline.cursor("s"), 12);
    pipeline.set_paused(false);
    until(|| destination.received.lock().unwrap().len() == 8).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn the_lag_grows_while_a_sink_hangs() {
    let logs = Logs::of([("s", 10)]);
    let destination = TestDestination::new(|_| Some(Fault::Hang));
    let pipeline = Pipeline::start("stuck", destination, Arc::clone(&logs), quick());
    assert_eq!(pipeline.status().lag.events, 10);
    logs.grow("s", 7);
    assert_eq!(pipeline.status().lag.events, 17);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_hanging_destination_does_not_delay_the_stop() {
    let options = PipelineOptions {
        write_timeout: Duration::from_secs(600),
        ..quick()
    };
    let destination = TestDestination::new(|_| Some(Fault::Hang));
    let pipeline = Pipeline::start("stuck", destination.clone(), Logs::of([("s", 10)]), options);
    until(|| destination.calls.load(Ordering::Relaxed) == 1).await;
    let started = Instant::now();
    pipeline.stop().await;
    assert!(started.elapsed() < Duration::from_secs(60));
}

#[tokio::test]
async fn the_cursor_moves_past_events_that_the_filter_excludes() {
    let destination = TestDestination::new(|_| None);
    let options = PipelineOptions {
        filter: Filter {
            events: vec!["deviceOverspeed".into()],
            ..Filter::default()
        },
        batch_max: 1000,
        ..quick()
    };
    let pipeline = Pipeline::start(
        "test",
        destination.clone(),
        Logs::of([("s", 25_500)]),
        options,
    );
    until(|| pipeline.status().lag.events == 0).await;
    assert!(destination.received.lock().unwrap().is_empty());
    assert_eq!(destination.cursors.lock().unwrap()["s"], 20_000);
    let cursors = (pipeline.cursor("s"), pipeline.confirmed_cursor("s"));
    assert_eq!(cursors, (25_500, 20_000));
    pipeline.stop().await;
}

#[tokio::test]
async fn the_destination_gets_the_cursor_after_skipped_records_without_another_event() {
    let destination = TestDestination::new(|_| None);
    let options = PipelineOptions {
        filter: Filter {
            events: vec!["deviceOverspeed".into()],
            ..Filter::default()
        },
        cursors_age_max: Duration::from_millis(50),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 30)]), options);
    until(|| pipeline.confirmed_cursor("s") == 30).await;
    assert_eq!(destination.cursors.lock().unwrap()["s"], 30);
    // Once is enough.
    let calls = destination.calls.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(destination.calls.load(Ordering::Relaxed), calls);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_panic_of_a_sink_is_reported_and_does_not_stop_it() {
    let destination = TestDestination::new(|call| (call < 3).then_some(Fault::Panic));
    let options = PipelineOptions {
        retry_min: Duration::from_millis(300),
        retry_max: Duration::from_millis(300),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 20)]), options);
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(error.contains("this was thought impossible"), "{error}");
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(destination.received.lock().unwrap().len(), 20);
    assert_eq!(pipeline.status().state, SinkState::Running);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_destination_with_a_cursor_of_another_log_is_refused_before_events_are_skipped() {
    let destination = TestDestination::new(|_| None);
    // The broker starts with an empty data folder, but the destination has old cursors.
    destination.cursors.lock().unwrap().insert("s".into(), 500);
    let logs = Logs::of([("s", 20)]);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let status = pipeline.status();
    let error = status.last_error.unwrap();
    assert!(
        error.contains("up to 500") && error.contains("ends at 20"),
        "{error}"
    );
    assert_eq!(status.lag.events, 20);
    // An operator deletes the cursors.
    destination.cursors.lock().unwrap().clear();
    until(|| destination.received.lock().unwrap().len() == 20).await;
    pipeline.stop().await;
}

/// Starts a sink whose destination has a cursor of another log, which the present log then passes.
async fn passed_by_another_log(destination: &TestDestination) -> Pipeline {
    destination.cursors.lock().unwrap().insert("s".into(), 500);
    let logs = Logs::of([("s", 20)]);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| pipeline.status().state == SinkState::Blocked).await;
    logs.grow("s", 600);
    let has_error = |expected: &str| {
        let error = pipeline.status().last_error;
        error.is_some_and(|error| error.contains(expected))
    };
    let has_events = || !destination.received.lock().unwrap().is_empty();
    until(|| has_error("from another log") || has_events()).await;
    assert!(!has_events(), "the events before the cursor were skipped");
    assert_eq!(pipeline.status().state, SinkState::Blocked);
    pipeline
}

#[tokio::test]
async fn a_destination_with_a_cursor_of_another_log_stays_refused_after_the_log_has_passed_it() {
    let destination = TestDestination::new(|_| None);
    let pipeline = passed_by_another_log(&destination).await;
    // An operator deletes the cursors.
    destination.cursors.lock().unwrap().clear();
    until(|| destination.received.lock().unwrap().len() == 620).await;
    assert_eq!(pipeline.status().missed, 0);
    pipeline.stop().await;
}

#[tokio::test]
async fn an_operator_may_skip_the_events_before_a_cursor_of_another_log_and_they_are_counted() {
    let destination = TestDestination::new(|_| None);
    let pipeline = passed_by_another_log(&destination).await;
    pipeline.set_paused(false);
    until(|| destination.received.lock().unwrap().len() == 120).await;
    assert_eq!(pipeline.status().missed, 480);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_log_that_is_read_late_is_not_taken_for_another_log() {
    let destination = TestDestination::new(|_| None);
    destination.cursors.lock().unwrap().insert("s".into(), 30);
    let logs = Logs::of([("s", 20)]);
    // All events are older than the start of the sink.
    logs.now_ms.store(taken_at_ms(1000), Ordering::Relaxed);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| pipeline.status().state == SinkState::Blocked).await;
    logs.grow("s", 20);
    until(|| destination.received.lock().unwrap().len() == 10).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn a_log_that_is_still_being_read_is_waited_for() {
    let destination = TestDestination::new(|_| None);
    destination.cursors.lock().unwrap().insert("s".into(), 30);
    let logs = Logs::of([("s", 20)]);
    // All events are older than the start of the sink.
    logs.now_ms.store(taken_at_ms(1000), Ordering::Relaxed);
    let pipeline = grown_during_the_open(&destination, logs).await;
    until(|| destination.received.lock().unwrap().len() == 10).await;
    assert_eq!(pipeline.status().failed, 0);
    pipeline.stop().await;
}

/// Starts a sink, and adds 20 events while it waits for the log to reach its cursor.
async fn grown_during_the_open(destination: &TestDestination, logs: Arc<Logs>) -> Pipeline {
    let options = PipelineOptions {
        write_timeout: Duration::from_secs(60),
        ..quick()
    };
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), options);
    tokio::time::sleep(Duration::from_millis(50)).await;
    logs.grow("s", 20);
    pipeline
}

/// After a restore, the devices return and send what they have stored.
#[tokio::test]
async fn a_cursor_of_another_log_is_refused_although_new_events_pass_it_at_once() {
    let destination = TestDestination::new(|_| None);
    destination.cursors.lock().unwrap().insert("s".into(), 30);
    let pipeline = grown_during_the_open(&destination, Logs::of([("s", 20)])).await;
    let has_events = || !destination.received.lock().unwrap().is_empty();
    until(|| pipeline.status().state == SinkState::Blocked || has_events()).await;
    assert!(!has_events(), "the events before the cursor were skipped");
    pipeline.stop().await;
}

#[tokio::test]
async fn the_pauses_of_a_failing_sink_grow_although_it_skips_events_before_each_attempt() {
    let destination = TestDestination::new(|_| Some(Fault::Refuse));
    let options = PipelineOptions {
        filter: Filter {
            events: vec!["alert".into()],
            ..Filter::default()
        },
        batch_max: 1,
        retry_max: Duration::from_secs(60),
        ..quick()
    };
    let begun = Instant::now();
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 9)]), options);
    until(|| destination.calls.load(Ordering::Relaxed) > 9).await;
    // The pauses are 1, 2, … 256 ms. A slow machine only makes them longer.
    assert!(begun.elapsed() >= Duration::from_millis(511));
    pipeline.stop().await;
}

#[tokio::test]
async fn missed_events_are_counted_once_even_if_the_remote_server_fails_repeatedly() {
    let destination = TestDestination::new(|call| (call < 5).then_some(Fault::Refuse));
    let logs = Logs::of([("s", 30)]);
    logs.drop_before(10);
    let pipeline = Pipeline::start("test", destination, logs, quick());
    until(|| pipeline.status().lag.events == 0).await;
    let status = pipeline.status();
    assert_eq!((status.failed, status.missed), (5, 10));
    pipeline.stop().await;
}

#[tokio::test]
async fn missed_events_are_not_missed_again_after_a_restart_although_no_event_was_written() {
    let destination = TestDestination::new(|_| None);
    let logs = Logs::of([("s", 30)]);
    logs.drop_before(10);
    for missed in [10, 0] {
        let options = PipelineOptions {
            filter: Filter {
                events: vec!["deviceOverspeed".into()],
                ..Filter::default()
            },
            batch_max: 1000,
            ..quick()
        };
        let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), options);
        until(|| pipeline.status().cursors.get("s") == Some(&30)).await;
        assert_eq!(pipeline.status().missed, missed);
        pipeline.stop().await;
        assert_eq!(destination.cursors.lock().unwrap().get("s"), Some(&30));
    }
}

/// Options for a sink with topics, and with these events.
fn with_topics(events: &[&str]) -> PipelineOptions {
    PipelineOptions {
        filter: Filter {
            events: events.iter().map(|&event| event.to_owned()).collect(),
            topics: vec![TopicSelector::parse("can/#").unwrap()],
            ..Filter::default()
        },
        ..quick()
    }
}

#[tokio::test]
async fn a_sink_with_topics_gets_only_messages_unless_it_also_names_events() {
    for (events, expected) in [
        (&[][..], (0..40).step_by(2).collect::<Vec<u64>>()),
        (&["position", "alert"], (0..40).collect()),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events.ndjson");
        let sink = FileSink::new(FileOptions::new(&path));
        let logs = Logs::of([("s", 40)]);
        let options = PipelineOptions {
            write_timeout: Duration::from_secs(60),
            ..with_topics(events)
        };
        let pipeline = Pipeline::start("audit", sink, logs, options);
        until(|| pipeline.status().written == expected.len() as u64).await;
        pipeline.stop().await;
        let text = std::fs::read_to_string(path).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        let offsets = lines.map(|event: Value| event["offset"].as_u64().unwrap());
        assert_eq!(offsets.collect::<Vec<_>>(), expected, "{events:?}");
    }
}

#[tokio::test]
async fn a_sink_without_support_for_messages_reports_an_error_and_loses_none() {
    let destination = TestDestination::new(|_| None);
    let options = with_topics(&["alert"]);
    let pipeline = Pipeline::start("test", destination.clone(), Logs::of([("s", 20)]), options);
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(error.contains("take no messages"), "{error}");
    assert!(destination.received.lock().unwrap().is_empty());
    pipeline.stop().await;
}
