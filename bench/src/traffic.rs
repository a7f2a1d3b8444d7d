//! Scenarios with publishers and subscribers: fan-in, fan-out, pairs, fleet.
//!
//! `publisher` decides when a message is sent. `subscriber` receives it. This file connects the
//! clients, and reports.

mod publisher;
mod subscriber;

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mqttbytes::qos;
use mqttbytes::v4::Connect;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::publisher::{Sent, publish};
use self::subscriber::{Received, subscribe};
use crate::client::Client;
use crate::options::Load;
use crate::process::Processes;
use crate::sequence::Sequence;

/// Number of publishers and subscribers, and the kind of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// N to 1.
    FanIn,
    /// 1 to N.
    FanOut,
    /// N times 1 to 1.
    Pairs,
    /// Fixes in, enriched positions and alerts out.
    Fleet,
}

/// Bytes at the head of a payload: intended time (ns), sequence number, publisher.
const HEADER: usize = 20;

/// State that the tasks of a run share.
struct Run {
    load: Load,
    shape: Shape,
    started: Instant,
    /// For each publisher: the number of its messages that were delivered, and the signal that
    /// wakes it.
    delivered: Vec<(AtomicU64, Notify)>,
    /// Number of receivers of each publisher's messages.
    receivers: u64,
    /// For each subscription, the sequence numbers that came from each publisher. The members of a
    /// shared subscription count as one.
    sequences: Vec<Mutex<Vec<Sequence>>>,
    received: AtomicU64,
    stop: AtomicBool,
}

/// Runs `shape` and returns its report.
pub(crate) async fn run(shape: Shape, load: &Load) -> io::Result<Value> {
    let tag = load.tag.unwrap_or_else(std::process::id);
    let (receiving, sending) = connect(shape, load, tag).await?;
    let broker = Processes::new(&load.broker_pid);
    let cpu_before = broker.as_ref().map(Processes::cpu_seconds).transpose()?;
    let run = Arc::new(Run {
        load: load.clone(),
        shape,
        started: Instant::now(),
        delivered: sending
            .iter()
            .map(|_| (AtomicU64::new(0), Notify::new()))
            .collect(),
        receivers: if shape == Shape::FanOut {
            receiving.len() as u64
        } else {
            1
        },
        sequences: receiving.iter().map(|_| Mutex::default()).collect(),
        received: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    });
    let mut subscribers = JoinSet::new();
    for (index, client) in receiving.into_iter().enumerate() {
        let subscription = if shape == Shape::FanIn { 0 } else { index };
        subscribers.spawn(subscribe(client, subscription, run.clone()));
    }
    let mut publishers = JoinSet::new();
    for (index, client) in sending.into_iter().enumerate() {
        publishers.spawn(publish(client, index, tag, run.clone()));
    }
    let mut sent = Sent::default();
    while let Some(joined) = publishers.join_next().await {
        let one = joined.map_err(io::Error::other)??;
        sent.messages += one.messages;
        sent.unacknowledged += one.unacknowledged;
        sent.latency.merge(&one.latency);
    }
    run.drain(&sent).await;
    let cpu_after = broker.as_ref().map(Processes::cpu_seconds).transpose()?;
    run.stop.store(true, Relaxed);
    let mut got = Received::default();
    while let Some(joined) = subscribers.join_next().await {
        let one = joined.map_err(io::Error::other)??;
        got.latency.merge(&one.latency);
        got.alerts += one.alerts;
        got.last_ns = got.last_ns.max(one.last_ns);
    }
    let cpu = cpu_before
        .zip(cpu_after)
        .map(|(before, after)| after - before);
    Ok(report(&run, &sent, &got, cpu))
}

/// Connects the subscribers, and then the publishers.
async fn connect(shape: Shape, load: &Load, tag: u32) -> io::Result<(Vec<Client>, Vec<Client>)> {
    let (publishers, subscribers) = match shape {
        Shape::FanIn => (load.clients, load.members.unwrap_or(1)),
        Shape::Fleet => (load.clients, 1),
        Shape::FanOut => (1, load.clients),
        Shape::Pairs => (load.clients, load.clients),
    };
    let level = load.subscriber_qos.unwrap_or(load.qos);
    let level = qos(level).map_err(|_| io::Error::other("no such QoS"))?;
    let tls = load.tls()?;
    let tls = tls.as_ref();
    let at = load.subscribe_at.unwrap_or(load.broker);
    let mut receiving = Vec::new();
    for index in 0..subscribers {
        let mut connect = Connect::new(format!("bench-{tag}-sub-{index}"));
        connect.clean_session = !load.persistent;
        let mut client = Client::connect_with(at, tls, connect).await?;
        let filter = match shape {
            Shape::Pairs => format!("bench/{tag}/{index}"),
            Shape::Fleet if load.alerts_only => "geo/+/+/alert/+/+".to_owned(),
            Shape::Fleet => "geo/#".to_owned(),
            Shape::FanIn if load.members.is_some() => format!("$share/bench/bench/{tag}/+"),
            Shape::FanIn | Shape::FanOut => format!("bench/{tag}/+"),
        };
        client.subscribe(&filter, level).await?;
        receiving.push(client);
    }
    let mut sending = Vec::new();
    for index in 0..publishers {
        let turn = (index / load.regions.unwrap_or(1)) as usize;
        let at = load.publish_at.get(turn % load.publish_at.len().max(1));
        let at = at.copied().unwrap_or(load.broker);
        sending.push(Client::connect(at, tls, &format!("bench-{tag}-pub-{index}")).await?);
    }
    Ok((receiving, sending))
}

impl Run {
    fn sequences_of(&self, subscription: usize) -> MutexGuard<'_, Vec<Sequence>> {
        let sequences = self.sequences[subscription].lock();
        sequences.unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of messages that must arrive.
    fn expected(&self, sent: &Sent) -> u64 {
        sent.messages * self.receivers
    }

    /// Waits until all messages have arrived, or until none has come for `drain` seconds.
    async fn drain(&self, sent: &Sent) {
        let expected = self.expected(sent);
        let mut seen = (self.received.load(Relaxed), Instant::now());
        while (self.shape == Shape::Fleet || seen.0 < expected)
            && seen.1.elapsed() < Duration::from_secs(self.load.drain)
        {
            sleep(Duration::from_millis(20)).await;
            let now = self.received.load(Relaxed);
            if now != seen.0 {
                seen = (now, Instant::now());
            }
        }
    }
}

/// The figures of a run, in which the broker used `cpu` seconds of CPU time.
fn report(run: &Run, sent: &Sent, got: &Received, cpu: Option<f64>) -> Value {
    let (load, is_fleet) = (&run.load, run.shape == Shape::Fleet);
    let sum = |of: fn(&Sequence) -> u64| {
        let of_one = |subscription| run.sequences_of(subscription).iter().map(of).sum::<u64>();
        (0..run.sequences.len()).map(of_one).sum::<u64>()
    };
    let seconds = (got.last_ns as f64 / 1e9).max(if is_fleet { load.seconds as f64 } else { 0.0 });
    let received = run.received.load(Relaxed);
    // The subscriber's filter and the rules decide which output of a fleet arrives, so only missing
    // acknowledgements show a loss.
    let lost = if is_fleet {
        sent.unacknowledged
    } else {
        run.expected(sent) - sum(|of| of.unique) + sent.unacknowledged
    };
    let counted = if is_fleet { sent.messages } else { received };
    let mut report = json!({
        "clients": load.clients, "qos": load.qos, "payload_bytes": load.payload, "rate": load.rate, "burst": load.burst,
        "sent": sent.messages, "received": received, "lost": lost, "unacknowledged": sent.unacknowledged,
        "duplicated": sum(|of| of.duplicated), "reordered": sum(|of| of.reordered), "seconds": seconds,
        "sent_per_second": sent.messages as f64 / seconds, "received_per_second": received as f64 / seconds,
        "acknowledged_us": sent.latency.summary_us(), "delivered_us": got.latency.summary_us(),
        "broker_cpu_seconds": cpu,
        "messages_per_cpu_second": cpu.filter(|cpu| *cpu > 0.0).map(|cpu| counted as f64 / cpu),
    });
    if is_fleet {
        report["alerts"] = json!(got.alerts);
        report["positions"] = json!(received - got.alerts);
    }
    report
}
