//! Events and growing event logs for the tests of the sinks.
#![allow(
    unreachable_pub,
    dead_code,
    reason = "shared by several test binaries, each of which uses a part"
)]

pub mod corrections;
pub mod postgres;
pub mod process;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use meridian_proto::sink::v1::{Message, UserProperty};
use meridian_proto::v1::{Alert, EnrichedPosition, FenceRef, Position};
use meridian_sinks::{
    Content, CursorStore, Cursors, Event, EventRecord, EventSource, Growth, PipelineOptions,
    ReadError, Record, SinkError, TopicSelector,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// 2025-11-24T16:00:00.123Z.
pub const TS_MS: i64 = 1_764_000_000_123;

/// Returns the event at an offset. Every third event is an alert, and there are five devices.
pub fn record(shard: &str, offset: u64) -> EventRecord {
    let (event_id, device) = (format!("{shard}-{offset}"), format!("truck-{}", offset % 5));
    let fix = Position {
        ts_ms: TS_MS + i64::try_from(offset).unwrap(),
        lat_deg: 40.7128,
        lon_deg: -74.006,
        speed_mps: Some(12.4),
        attrs_json: Some(r#"{"driver":"ann","load":[1,2.5]}"#.into()),
        ..Position::default()
    };
    let event = if offset % 3 == 2 {
        Event::Alert(Alert {
            event_id,
            r#type: "geofenceEnter".into(),
            ts_ms: fix.ts_ms,
            device,
            region: "us-east".into(),
            shard: shard.into(),
            offset,
            fence: Some(FenceRef {
                id: "depot-3".into(),
                name: "Depot 3".into(),
                rev: 7,
            }),
            previous: Some(fix.clone()),
            position: Some(fix),
            received_ts_ms: TS_MS + 9,
            ..Alert::default()
        })
    } else {
        Event::Position(EnrichedPosition {
            position: Some(fix),
            event_id,
            device,
            region: "us-east".into(),
            shard: shard.into(),
            offset,
            received_ts_ms: TS_MS + 9,
            distance_m: Some(51.5),
            odometer_calc_m: 1e6,
            fences: vec!["depot-3".into(), "town".into()],
            suppressed: 3,
            ..EnrichedPosition::default()
        })
    };
    EventRecord {
        shard: shard.into(),
        offset,
        at_ms: taken_at_ms(offset),
        event,
    }
}

pub fn records(shard: &str, from: u64, to: u64) -> Vec<EventRecord> {
    (from..to).map(|offset| record(shard, offset)).collect()
}

/// Returns a message with this offset and payload, and with most properties.
pub fn message(shard: &str, offset: u64, payload: &[u8]) -> Message {
    let device = format!("truck-{}", offset % 5);
    Message {
        event_id: format!("{shard}-{offset}"),
        topic: format!("can/us-east/{device}/engine"),
        payload: payload.to_vec().into(),
        qos: 1,
        content_type: Some("application/json".into()),
        response_topic: Some("cmd/us-east/answers".into()),
        correlation_data: Some(b"question".to_vec().into()),
        user_properties: vec![UserProperty {
            name: "unit".into(),
            value: "rpm".into(),
        }],
        client_id: format!("client-{device}"),
        username: "fleet".into(),
        received_ts_ms: TS_MS + i64::try_from(offset).unwrap(),
        region: "us-east".into(),
        device,
        shard: shard.into(),
        offset,
        ..Message::default()
    }
}

/// Returns the message as a record of the log.
pub fn logged(message: Message) -> Record {
    Record {
        shard: message.shard.clone(),
        offset: message.offset,
        at_ms: taken_at_ms(message.offset),
        content: Content::Message(message),
    }
}

/// Returns the records of a log in which each even offset is a message, and the others are events.
pub fn mixed(shard: &str, from: u64, to: u64) -> Vec<Record> {
    let one = |offset: u64| match offset % 2 {
        0 => logged(message(
            shard,
            offset,
            format!("{{\"rpm\":{offset}}}").as_bytes(),
        )),
        _ => record(shard, offset).into(),
    };
    (from..to).map(one).collect()
}

/// Stores cursors in a file in the test's folder.
pub struct CursorsInFile(pub PathBuf);

impl CursorStore for CursorsInFile {
    fn read(&self, _: &[String]) -> Result<Cursors, SinkError> {
        match std::fs::read(&self.0) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap()),
            Err(_) => Ok(Cursors::new()),
        }
    }
    fn confirmed(&self, cursors: &Cursors) {
        let mut all = self.read(&[]).unwrap();
        for (shard, next) in cursors {
            let cursor = all.entry(shard.clone()).or_default();
            *cursor = (*next).max(*cursor);
        }
        std::fs::write(&self.0, serde_json::to_vec(&all).unwrap()).unwrap();
    }
}

/// Time at which the log accepted the event at an offset.
pub fn taken_at_ms(offset: u64) -> i64 {
    TS_MS + 9 + i64::try_from(offset).unwrap() * 10
}

/// Event logs with a given number of events in each shard.
pub struct Logs {
    heads: watch::Sender<BTreeMap<&'static str, u64>>,
    /// The first offset in the log of every shard.
    first: AtomicU64,
    /// Events from this offset on wait for the site that stands by.
    held_from: AtomicU64,
    /// The clock of the logs, epoch milliseconds.
    pub now_ms: AtomicI64,
    /// The offsets 3 to 5 of shard `s` are [`corrections::one_of_each`].
    pub has_corrections: AtomicBool,
}

impl Logs {
    pub fn of<const N: usize>(logs: [(&'static str, u64); N]) -> Arc<Self> {
        Arc::new(Logs {
            heads: watch::channel(BTreeMap::from(logs)).0,
            first: AtomicU64::new(0),
            held_from: AtomicU64::new(u64::MAX),
            now_ms: AtomicI64::new(TS_MS),
            has_corrections: AtomicBool::new(false),
        })
    }

    /// Drops all events before `first`.
    pub fn drop_before(&self, first: u64) {
        self.first.store(first, Ordering::Relaxed);
    }

    /// Lets events leave only below `end`, because the site that stands by does not answer.
    pub fn hold_from(&self, end: u64) {
        self.held_from.store(end, Ordering::Relaxed);
    }

    pub fn grow(&self, shard: &'static str, by: u64) {
        self.heads
            .send_modify(|logs| *logs.entry(shard).or_default() += by);
    }

    /// Another node becomes the leader of a shard.
    pub fn give_up(&self, shard: &str) {
        self.heads.send_modify(|logs| {
            logs.remove(shard);
        });
    }
}

pub struct LogsGrowth(watch::Receiver<BTreeMap<&'static str, u64>>);

impl Growth for LogsGrowth {
    fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }
    async fn changed(&mut self) {
        self.0.changed().await.unwrap();
    }
}

impl EventSource for Logs {
    type Growth = LogsGrowth;

    fn shards(&self) -> Vec<String> {
        let logs = self.heads.borrow();
        logs.keys().map(|&shard| shard.to_owned()).collect()
    }
    fn bounds(&self, shard: &str) -> (u64, u64) {
        let head = self.heads.borrow().get(shard).copied().unwrap_or(0);
        (self.first.load(Ordering::Relaxed).min(head), head)
    }
    fn read(
        &self,
        shard: &str,
        from: u64,
        max: usize,
    ) -> Result<(Vec<EventRecord>, u64), ReadError> {
        let held_from = self.held_from.load(Ordering::Relaxed);
        if from >= held_from {
            let shard = shard.to_owned();
            return Err(ReadError::Held { shard });
        }
        let to = self.bounds(shard).1.min(from + max as u64).min(held_from);
        Ok((records(shard, from, to), to))
    }
    /// For a sink with topics, the log is [`mixed`].
    fn read_records(
        &self,
        shard: &str,
        from: u64,
        max: usize,
        topics: &[TopicSelector],
    ) -> Result<(Vec<Record>, u64), ReadError> {
        if topics.is_empty() {
            let (events, next) = self.read(shard, from, max)?;
            let mut records: Vec<Record> = events.into_iter().map(Record::from).collect();
            if shard == "s" && self.has_corrections.load(Ordering::Relaxed) {
                for other in corrections::one_of_each() {
                    if let Some(at) = records.iter().position(|at| at.offset == other.offset) {
                        records[at] = other;
                    }
                }
            }
            return Ok((records, next));
        }
        let to = self.bounds(shard).1.min(from + max as u64);
        Ok((mixed(shard, from, to), to))
    }
    fn now_ms(&self, _: &str) -> i64 {
        self.now_ms.load(Ordering::Relaxed)
    }
    fn taken_at_ms(&self, shard: &str, offset: u64) -> Option<i64> {
        let (first, head) = self.bounds(shard);
        (offset < head).then(|| taken_at_ms(offset.max(first)))
    }
    fn growth(&self) -> LogsGrowth {
        LogsGrowth(self.heads.subscribe())
    }
}

/// Options with small batches and short pauses.
pub fn quick() -> PipelineOptions {
    PipelineOptions {
        batch_max: 50,
        write_timeout: Duration::from_secs(2),
        retry_min: Duration::from_millis(20),
        retry_max: Duration::from_millis(200),
        ..PipelineOptions::default()
    }
}

/// Adds events to logs in rounds, until it is stopped.
pub struct Growing {
    over: Arc<AtomicBool>,
    rounds: JoinHandle<u64>,
}

impl Growing {
    /// Starts the rounds. Each adds the given number of events to each shard.
    pub fn start(logs: &Arc<Logs>, by: [(&'static str, u64); 2], every: Duration) -> Growing {
        let over = Arc::new(AtomicBool::new(false));
        let (logs, ends) = (Arc::clone(logs), Arc::clone(&over));
        let rounds = tokio::spawn(async move {
            let mut rounds = 0;
            while !ends.load(Ordering::Relaxed) {
                by.iter().for_each(|(shard, by)| logs.grow(shard, *by));
                rounds += 1;
                tokio::time::sleep(every).await;
            }
            rounds
        });
        Growing { over, rounds }
    }

    /// Stops, and returns the number of rounds.
    pub async fn stop(self) -> u64 {
        self.over.store(true, Ordering::Relaxed);
        self.rounds.await.unwrap()
    }
}

/// Waits until the condition holds. The limit is several minutes, because a busy machine may need
/// them.
pub async fn until(condition: impl Fn() -> bool) {
    for _ in 0..50_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the condition did not hold in time");
}
