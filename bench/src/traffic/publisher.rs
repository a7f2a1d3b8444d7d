//! A publisher, which keeps to its rate and to its window, and measures the acknowledgements.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use mqttbytes::v4::{Packet, PubRel, Publish};
use mqttbytes::{QoS, qos};
use tokio::time::sleep_until;

use super::{HEADER, Run, Shape};
use crate::client::Client;
use crate::histogram::Histogram;

/// The messages of a publisher, or of all.
#[derive(Default)]
pub(super) struct Sent {
    pub(super) messages: u64,
    pub(super) unacknowledged: u64,
    /// From the intended time of sending to the acknowledgement.
    pub(super) latency: Histogram,
}

/// The time of the next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// At once, in another burst.
    Now,
    At(Instant),
    /// Waits until the window has room again.
    WindowOpens,
    /// The time of publishing is over.
    Never,
}

struct Publisher<'a> {
    run: &'a Run,
    index: usize,
    level: QoS,
    /// Seconds between two messages; 0 in the closed loop.
    interval_s: f64,
    /// Time of the first message, seconds.
    offset_s: f64,
    end: Instant,
    message: Publish,
    payload: Vec<u8>,
    /// For each packet identifier in flight, the intended time of sending.
    pending: Vec<Option<Instant>>,
    free: Vec<u16>,
    /// Undelivered messages that are written off as lost, so that the window opens again.
    given_up: u64,
    /// The time in the last fix, epoch milliseconds.
    fix_ms: u128,
    sent: Sent,
}

/// Publishes for the time of the run, and waits for the acknowledgements.
pub(super) async fn publish(
    mut client: Client,
    index: usize,
    tag: u32,
    run: Arc<Run>,
) -> io::Result<Sent> {
    let mut publisher = Publisher::new(&run, index, tag)?;
    let is_qos_0 = publisher.level == QoS::AtMostOnce;
    loop {
        let now = Instant::now();
        let before = publisher.sent.messages;
        let next = publisher.write_due(&mut client, now)?;
        if publisher.sent.messages > before {
            client.flush().await?;
            // Other tasks share this thread.
            tokio::task::yield_now().await;
        }
        let outstanding = usize::from(run.load.inflight) - publisher.free.len();
        let gives_up_at = publisher.end + Duration::from_secs(run.load.drain);
        if next == Next::Never && (outstanding == 0 || now >= gives_up_at) {
            publisher.sent.unacknowledged = outstanding as u64;
            return Ok(publisher.sent);
        }
        if next == Next::Now && is_qos_0 {
            continue;
        }
        let latest = now + Duration::from_secs(1);
        let until = match next {
            Next::Now => now,
            Next::At(at) => at.min(latest),
            Next::WindowOpens | Next::Never => latest,
        };
        let waits_for_delivery = next == Next::WindowOpens && publisher.counts_deliveries();
        let progress = tokio::select! {
            biased;
            filled = client.fill() => { filled?; true }
            () = run.delivered[index].1.notified(), if waits_for_delivery => true,
            () = sleep_until(until.into()) => false,
        };
        if waits_for_delivery && !progress {
            publisher.given_up = publisher.sent.messages - publisher.delivered();
        }
        publisher.take_acknowledgements(&mut client)?;
        client.flush().await?;
    }
}

impl<'a> Publisher<'a> {
    fn new(run: &'a Run, index: usize, tag: u32) -> io::Result<Self> {
        let load = &run.load;
        let level = qos(load.qos).map_err(|_| io::Error::other("no such QoS"))?;
        let region = load
            .regions
            .map(|count| format!("-{}", index % count as usize));
        let topic = match run.shape {
            Shape::Fleet => format!(
                "gps/bench{}/bench-{tag}-{index}/position",
                region.unwrap_or_default()
            ),
            _ => format!("bench/{tag}/{index}"),
        };
        let interval_s = if load.rate > 0.0 {
            run.delivered.len() as f64 / load.rate
        } else {
            0.0
        };
        Ok(Self {
            run,
            index,
            level,
            interval_s,
            // The publishers' start times are spread over the first interval.
            offset_s: interval_s * index as f64 / run.delivered.len() as f64,
            end: run.started + Duration::from_secs(load.seconds),
            message: Publish::from_bytes(topic, level, Bytes::new()),
            payload: vec![0; load.payload as usize],
            pending: vec![None; usize::from(load.inflight) + 1],
            free: (1..=load.inflight).rev().collect(),
            given_up: 0,
            fix_ms: 0,
            sent: Sent::default(),
        })
    }

    /// Writes the messages that are due `now`, at most one burst.
    fn write_due(&mut self, client: &mut Client, now: Instant) -> io::Result<Next> {
        for _ in 0..self.run.load.burst {
            let at = if self.interval_s > 0.0 {
                let after_s = self.offset_s + self.interval_s * self.sent.messages as f64;
                self.run.started + Duration::from_secs_f64(after_s)
            } else {
                now
            };
            if at >= self.end {
                return Ok(Next::Never);
            }
            if at > now {
                return Ok(Next::At(at));
            }
            if !self.enter_window(at) {
                return Ok(Next::WindowOpens);
            }
            self.message.payload = self.next_payload(at);
            client.publish(&self.message)?;
            self.sent.messages += 1;
        }
        Ok(Next::Now)
    }

    /// Takes a place in the window for the next message, which is due at `at`. Returns whether
    /// there was one.
    fn enter_window(&mut self, at: Instant) -> bool {
        let inflight_max = u64::from(self.run.load.inflight);
        if self.counts_deliveries()
            && self.sent.messages - self.given_up >= self.delivered() + inflight_max
        {
            return false;
        }
        if self.level == QoS::AtMostOnce {
            return true;
        }
        let Some(id) = self.free.pop() else {
            return false;
        };
        self.message.pkid = id;
        self.pending[usize::from(id)] = Some(at);
        true
    }

    /// Whether a message stays in the window until all receivers have it.
    fn counts_deliveries(&self) -> bool {
        self.interval_s == 0.0 && (self.level == QoS::AtMostOnce || self.run.load.await_delivery)
    }

    /// The number of this publisher's messages that all receivers have received.
    fn delivered(&self) -> u64 {
        self.run.delivered[self.index].0.load(Relaxed) / self.run.receivers
    }

    fn next_payload(&mut self, at: Instant) -> Bytes {
        let ns = at.duration_since(self.run.started).as_nanos() as u64;
        if self.run.shape == Shape::Fleet {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            // A second fix with the same time would count as a repetition, which costs less.
            self.fix_ms = now.unwrap_or_default().as_millis().max(self.fix_ms + 1);
            return Bytes::from(fix(self.index, self.sent.messages, self.fix_ms, ns));
        }
        self.payload[..8].copy_from_slice(&ns.to_be_bytes());
        self.payload[8..16].copy_from_slice(&self.sent.messages.to_be_bytes());
        self.payload[16..HEADER].copy_from_slice(&(self.index as u32).to_be_bytes());
        Bytes::copy_from_slice(&self.payload)
    }

    /// Takes the acknowledgements that have arrived, and answers PUBREC.
    fn take_acknowledgements(&mut self, client: &mut Client) -> io::Result<()> {
        let now = Instant::now();
        while let Some(packet) = client.next()? {
            let id = match packet {
                Packet::PubAck(ack) => ack.pkid,
                Packet::PubComp(complete) => complete.pkid,
                Packet::PubRec(received) => {
                    client.acknowledge(&Packet::PubRel(PubRel::new(received.pkid)))?;
                    continue;
                }
                other => return Err(io::Error::other(format!("a publisher received {other:?}"))),
            };
            let Some(at) = self.pending.get_mut(usize::from(id)).and_then(Option::take) else {
                return Err(io::Error::other(format!(
                    "the broker acknowledged packet {id}, which was not in flight"
                )));
            };
            self.sent.latency.record(now.duration_since(at));
            self.free.push(id);
        }
        Ok(())
    }
}

/// A fix of a device that drives along its own circle, about 60 m between two fixes.
fn fix(device: usize, number: u64, ts_ms: u128, sent_ns: u64) -> String {
    let angle = number as f64 * 0.006;
    let (lat, lon) = (
        40.0 + (device % 1000) as f64 * 0.005,
        -74.0 - (device / 1000) as f64 * 0.3,
    );
    let (lat, lon) = (lat + 0.09 * angle.sin(), lon + 0.117 * angle.cos());
    format!(
        r#"{{"ts":{ts_ms},"lat":{lat:.7},"lon":{lon:.7},"speed_mps":20,"attrs":{{"sent_ns":{sent_ns}}}}}"#
    )
}
