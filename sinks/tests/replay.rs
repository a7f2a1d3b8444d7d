//! Replays, with a destination that counts its events.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use meridian_sinks::{
    Confirmed, Cursors, DestinationScope, Event, EventRecord, Filter, Pipeline, PipelineOptions,
    ReplayBound, ReplayError, ReplayRequest, ReplayState, ReplayStatus, Sink, SinkError, SinkState,
};

use crate::support::{Logs, quick, taken_at_ms, until};

/// Records its events in order, and fails as instructed.
#[derive(Clone, Default)]
struct TestDestination {
    received: Arc<Mutex<Vec<(String, u64)>>>,
    cursors: Arc<Mutex<Cursors>>,
    calls: Arc<AtomicUsize>,
    /// Every call with a multiple of this number fails after the events were stored; 0 for none.
    fails_each: usize,
    /// Whether the destination refuses events that it has had already.
    refuses_replays: Arc<AtomicBool>,
}

impl Sink for TestDestination {
    const KIND: &'static str = "test";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, _shards: &[String]) -> Result<Cursors, SinkError> {
        Ok(self.cursors.lock().unwrap().clone())
    }

    async fn write(
        &mut self,
        batch: &[EventRecord],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        // Keeps the call in progress long enough for a test to observe it.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let is_replay = *self.cursors.lock().unwrap() == *cursors;
        if is_replay && self.refuses_replays.load(Ordering::Relaxed) {
            return Err(SinkError::Blocked("there is no partition".into()));
        }
        for record in batch {
            let (Event::Position(_) | Event::Alert(_)) = &record.event;
            let place = (record.shard.clone(), record.offset);
            self.received.lock().unwrap().push(place);
        }
        self.cursors.lock().unwrap().clone_from(cursors);
        if self.fails_each > 0 && call.is_multiple_of(self.fails_each) {
            return Err(SinkError::Retry("the answer is lost".into()));
        }
        Ok(Confirmed::default())
    }

    async fn test(&self) -> Result<String, SinkError> {
        Ok("it answers".into())
    }
}

impl TestDestination {
    fn times(&self) -> BTreeMap<(String, u64), usize> {
        let mut times = BTreeMap::new();
        for place in self.received.lock().unwrap().iter() {
            *times.entry(place.clone()).or_default() += 1;
        }
        times
    }

    fn times_of(&self, shard: &str, offset: u64) -> usize {
        let times = self.times();
        times.get(&(shard.to_owned(), offset)).copied().unwrap_or(0)
    }
}

fn from_to(from: ReplayBound, to: Option<ReplayBound>) -> ReplayRequest {
    ReplayRequest {
        from,
        to,
        shard: None,
        held_only: false,
    }
}

fn from(offset: u64) -> ReplayRequest {
    from_to(ReplayBound::Offset(offset), None)
}

fn replay(pipeline: &Pipeline) -> ReplayStatus {
    pipeline.status().replay.unwrap()
}

async fn started(
    destination: &TestDestination,
    logs: &Arc<Logs>,
    options: PipelineOptions,
) -> Pipeline {
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(logs), options);
    until(|| pipeline.status().lag.events == 0).await;
    pipeline
}

#[tokio::test]
async fn a_range_is_written_once_more_and_the_cursors_stay() {
    let (destination, logs) = (
        TestDestination::default(),
        Logs::of([("a", 400), ("b", 300)]),
    );
    let pipeline = started(&destination, &logs, quick()).await;
    assert!(pipeline.status().replay.is_none());
    let wanted = from_to(ReplayBound::Offset(100), Some(ReplayBound::Offset(250)));
    let status = pipeline.replay(&wanted).unwrap();
    assert_eq!((status.total, status.left), (300, 300));
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!((replay(&pipeline).left, replay(&pipeline).missed), (0, 0));
    for ((shard, offset), times) in destination.times() {
        let expected = if (100..250).contains(&offset) { 2 } else { 1 };
        assert_eq!(times, expected, "{shard}-{offset}");
    }
    assert_eq!(destination.times().len(), 700);
    let cursors = pipeline.status().cursors;
    assert_eq!((cursors["a"], cursors["b"]), (400, 300));
    assert_eq!(*destination.cursors.lock().unwrap(), cursors);
    assert_eq!(pipeline.status().missed, 0);
    // Start a second replay, for one shard.
    let only = ReplayRequest {
        shard: Some("b".into()),
        ..from(290)
    };
    assert_eq!(pipeline.replay(&only).unwrap().total, 10);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!(
        (
            destination.times_of("a", 295),
            destination.times_of("b", 295)
        ),
        (1, 2)
    );
    pipeline.stop().await;
}

#[tokio::test]
async fn new_events_do_not_wait_for_a_replay() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 10_000)]));
    let pipeline = started(&destination, &logs, quick()).await;
    pipeline.replay(&from(0)).unwrap();
    until(|| replay(&pipeline).left < 9_500).await;
    logs.grow("s", 10);
    until(|| destination.times_of("s", 10_009) == 1).await;
    let left = replay(&pipeline).left;
    assert!(left > 0, "it came in the middle");
    assert_eq!(replay(&pipeline).state, ReplayState::Running);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    // New events were written once during the replay, and old events twice.
    let times = destination.times();
    let expected = |offset| if offset < 10_000 { 2 } else { 1 };
    assert!((0..10_010).all(|offset| times[&("s".into(), offset)] == expected(offset)));
    pipeline.stop().await;
}

#[tokio::test]
async fn new_events_do_not_wait_for_a_replay_that_keeps_failing() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 100)]));
    destination.refuses_replays.store(true, Ordering::Relaxed);
    let pipeline = started(&destination, &logs, quick()).await;
    pipeline.replay(&from(0)).unwrap();
    until(|| pipeline.status().failed > 0).await;
    for last in 100..120 {
        logs.grow("s", 1);
        until(|| destination.times_of("s", last) == 1).await;
    }
    until(|| {
        let status = pipeline.status();
        let notice = status.notice.unwrap_or_default();
        status.state == SinkState::Running && notice.contains("there is no partition")
    })
    .await;
    assert_eq!(replay(&pipeline).left, 100);
    // An operator creates the partition.
    destination.refuses_replays.store(false, Ordering::Relaxed);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    until(|| pipeline.status().notice.is_none()).await;
    assert_eq!(
        (
            destination.times_of("s", 99),
            destination.times_of("s", 100)
        ),
        (2, 1)
    );
    pipeline.stop().await;
}

#[tokio::test]
async fn a_replay_range_can_be_given_as_times() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 100)]));
    let pipeline = started(&destination, &logs, quick()).await;
    // One time between two events, and one equal to that of an event.
    let wanted = from_to(
        ReplayBound::TimeMs(taken_at_ms(40) - 3),
        Some(ReplayBound::TimeMs(taken_at_ms(60))),
    );
    let range = pipeline.replay(&wanted).unwrap().shards["s"];
    assert_eq!((range.from, range.to), (40, 60));
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    let far_future = from_to(ReplayBound::TimeMs(taken_at_ms(1000)), None);
    assert_eq!(pipeline.replay(&far_future), Err(ReplayError::Empty));
    let past = from_to(
        ReplayBound::TimeMs(0),
        Some(ReplayBound::TimeMs(taken_at_ms(0))),
    );
    assert_eq!(pipeline.replay(&past), Err(ReplayError::Empty));
    let backwards = from_to(ReplayBound::Offset(50), Some(ReplayBound::Offset(20)));
    assert_eq!(pipeline.replay(&backwards), Err(ReplayError::Empty));
    let nowhere = ReplayRequest {
        shard: Some("t".into()),
        ..from(0)
    };
    let refused = pipeline.replay(&nowhere);
    assert_eq!(refused, Err(ReplayError::NoSuchShard("t".into())));
    pipeline.stop().await;
}

#[tokio::test]
async fn a_replay_of_dropped_events_is_refused_unless_it_asks_for_held_events_only() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 100)]));
    let pipeline = started(&destination, &logs, quick()).await;
    logs.drop_before(70);
    for place in [
        ReplayBound::Offset(69),
        ReplayBound::Offset(0),
        // The log may have dropped another record with the same millisecond.
        ReplayBound::TimeMs(taken_at_ms(70)),
        ReplayBound::TimeMs(0),
    ] {
        let refused = pipeline.replay(&from_to(place, None)).unwrap_err();
        let expected = ReplayError::NotHeld {
            shard: "s".into(),
            first: 70,
            taken: Some(taken_at_ms(70)),
        };
        assert_eq!(refused, expected, "{place:?}");
        let message = refused.to_string();
        assert!(message.contains("offset 70") && message.contains("held_only"));
    }
    assert!(pipeline.status().replay.is_none());
    let held = ReplayRequest {
        held_only: true,
        ..from(0)
    };
    assert_eq!(pipeline.replay(&held).unwrap().total, 30);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!(
        (destination.times_of("s", 69), destination.times_of("s", 70)),
        (1, 2)
    );
    pipeline.stop().await;
}

#[tokio::test]
async fn events_dropped_during_a_replay_are_counted_as_missed() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 1000)]));
    let pipeline = started(&destination, &logs, quick()).await;
    pipeline.set_paused(true);
    let range = from_to(ReplayBound::Offset(0), Some(ReplayBound::Offset(800)));
    pipeline.replay(&range).unwrap();
    assert_eq!(replay(&pipeline).state, ReplayState::Waiting);
    logs.drop_before(790);
    pipeline.set_paused(false);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!(replay(&pipeline).missed, 790);
    assert_eq!(
        destination
            .times()
            .values()
            .filter(|times| **times == 2)
            .count(),
        10
    );
    assert_eq!(
        pipeline.status().missed,
        0,
        "the sink itself missed nothing"
    );
    // Now the log drops the whole range.
    pipeline.set_paused(true);
    pipeline
        .replay(&from_to(
            ReplayBound::Offset(790),
            Some(ReplayBound::Offset(900)),
        ))
        .unwrap();
    logs.drop_before(950);
    pipeline.set_paused(false);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!((replay(&pipeline).missed, replay(&pipeline).left), (110, 0));
    pipeline.stop().await;
}

#[tokio::test]
async fn only_one_replay_runs_at_a_time_and_it_can_be_stopped() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 20_000)]));
    let pipeline = started(&destination, &logs, quick()).await;
    assert!(!pipeline.stop_replay());
    pipeline.replay(&from(0)).unwrap();
    until(|| replay(&pipeline).left < 19_500).await;
    assert_eq!(pipeline.replay(&from(0)), Err(ReplayError::UnderWay));
    assert!(pipeline.stop_replay() && !pipeline.stop_replay());
    assert_eq!(replay(&pipeline).state, ReplayState::Stopped);
    let received = destination.received.lock().unwrap().len();
    logs.grow("s", 5);
    until(|| destination.times_of("s", 20_004) == 1).await;
    // The batch in progress at the stop may have arrived.
    assert!(destination.received.lock().unwrap().len() <= received + 50 + 5);
    assert_eq!(pipeline.replay(&from(20_000)).unwrap().total, 5);
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    pipeline.stop().await;
}

#[tokio::test]
async fn a_failing_destination_gets_the_whole_replay() {
    let destination = TestDestination {
        fails_each: 3,
        ..TestDestination::default()
    };
    let logs = Logs::of([("s", 1000)]);
    let pipeline = Pipeline::start("test", destination.clone(), Arc::clone(&logs), quick());
    until(|| pipeline.status().cursors.get("s") == Some(&1000)).await;
    let before = destination.times();
    pipeline.replay(&from(0)).unwrap();
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    let after = destination.times();
    assert!((0..1000).all(|offset| {
        let place = ("s".to_owned(), offset);
        after[&place] > before[&place]
    }));
    assert_eq!(destination.cursors.lock().unwrap()["s"], 1000);
    pipeline.stop().await;
}

#[tokio::test]
async fn a_replay_does_not_repeat_events_that_the_sink_has_not_had_yet() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 1000)]));
    let options = PipelineOptions {
        paused: true,
        ..quick()
    };
    destination.cursors.lock().unwrap().insert("s".into(), 500);
    let pipeline = Pipeline::start("test", destination.clone(), logs, options);
    pipeline.replay(&from(400)).unwrap();
    pipeline.set_paused(false);
    until(|| pipeline.status().lag.events == 0 && replay(&pipeline).state == ReplayState::Done)
        .await;
    let expected = (400..1000).map(|offset| (("s".to_owned(), offset), 1));
    assert_eq!(destination.times(), expected.collect());
    assert_eq!(pipeline.status().state, SinkState::Running);
    pipeline.stop().await;
}

#[tokio::test]
async fn the_filter_holds_for_a_replay_too() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 300)]));
    let options = PipelineOptions {
        filter: Filter {
            events: vec!["alert".into()],
            ..Filter::default()
        },
        ..quick()
    };
    let pipeline = started(&destination, &logs, options).await;
    pipeline.replay(&from(0)).unwrap();
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    let times = destination.times();
    assert_eq!(times.len(), 100);
    assert!(
        times
            .iter()
            .all(|((_, offset), times)| offset % 3 == 2 && *times == 2)
    );
    pipeline.stop().await;
}

#[tokio::test]
async fn a_replay_moves_no_cursor_past_records_that_the_sink_has_skipped() {
    let (destination, logs) = (TestDestination::default(), Logs::of([("s", 300)]));
    let options = PipelineOptions {
        filter: Filter {
            events: vec!["alert".into()],
            ..Filter::default()
        },
        ..quick()
    };
    let pipeline = started(&destination, &logs, options).await;
    // A position, which the sink skips without a write.
    logs.grow("s", 1);
    until(|| pipeline.status().cursors["s"] == 301).await;
    assert_eq!(destination.cursors.lock().unwrap()["s"], 300);
    pipeline.replay(&from(0)).unwrap();
    until(|| replay(&pipeline).state == ReplayState::Done).await;
    assert_eq!(destination.times_of("s", 2), 2);
    assert_eq!(destination.cursors.lock().unwrap()["s"], 300);
    pipeline.stop().await;
}
