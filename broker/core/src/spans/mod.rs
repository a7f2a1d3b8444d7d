//! Traces of publications for OpenTelemetry: a sampled part of them, from the socket to the sinks.
//!
//! `connection, tracking, shards, delivery, sinks ─► **spans** ─► export ─► OTLP receiver`.
//!
//! All nodes derive the same trace id from a publication, so the log needs no field for it, and all
//! nodes choose the same publications. Without a receiver in the configuration, each call costs one
//! read of an atomic value.

mod events;
mod export;
mod otlp;
mod trace;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use events::TracedEvents;
use meridian_base::request_headers::RequestHeader;
use meridian_base::runtime;
use meridian_http_client::HttpTarget;
use meridian_proto::NodeId;
use meridian_shard::{Effect, event_id, log};
use otlp::{KIND_CONSUMER, KIND_INTERNAL, Span, attribute};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use trace::{PublicationTrace, TracedPublication};

use crate::router::RoutedMessage;

/// Receipt of a publication from its client: the span to which all others of the broker belong.
pub const RECEIVE: &str = "receive";
/// Decision of the leader about the fixes of a publication.
pub(crate) const JUDGE: &str = "judge";
/// Delivery to the connections of live subscribers, or from the queue of a session.
pub const DELIVER: &str = "deliver";
/// Waiting for the next entry of the log.
const PROPOSE: &str = "propose";
/// From the proposal of an entry until a majority of the nodes has flushed it.
const FLUSH: &str = "flush";
/// Applying an entry on one node.
const APPLY: &str = "apply";
/// Write to the destination of a sink.
const SINK_WRITE: &str = "sink write";

/// Spans that wait for the receiver. Further ones are dropped.
const WAITING_MAX: usize = 8192;

static SPANS: OnceLock<Spans> = OnceLock::new();

/// The traces of this process.
struct Spans {
    /// Part of the publications that is traced.
    ratio: f64,
    queue: mpsc::Sender<Span>,
    events: Mutex<TracedEvents>,
    next_id: AtomicU64,
}

/// Begins to trace publications. A second node in one process sends its spans with those of the
/// first one.
///
/// # Errors
/// Says why no requests to the receiver are possible.
pub fn install(
    receiver: &HttpTarget,
    headers: &[RequestHeader],
    ratio: f64,
    node: NodeId,
) -> Result<(), String> {
    let exporter = export::Exporter::new(receiver, headers, node)?;
    let (queue, spans) = mpsc::channel(WAITING_MAX);
    let first_id = runtime::wall_ms().unsigned_abs() << 20;
    let new = Spans {
        ratio,
        queue,
        events: Mutex::default(),
        // Ids of different nodes and runs differ.
        next_id: AtomicU64::new(first_id ^ (node.0 << 56)),
    };
    if SPANS.set(new).is_ok() {
        let _exports = runtime::spawn(export::run(exporter, spans));
    }
    Ok(())
}

/// The begin of a span; `None` if nothing is traced.
pub fn begin() -> Option<Instant> {
    SPANS.get().map(|_| Instant::now())
}

/// Ends the span `name` of this publication, if it is traced.
pub fn end(begun: Option<Instant>, name: &'static str, message: &RoutedMessage) {
    let (Some(spans), Some(begun)) = (SPANS.get(), begun) else {
        return;
    };
    if let Some(trace) = spans.trace(&TracedPublication::from(message)) {
        let topic = ("messaging.destination.name", message.topic.to_string());
        let client = ("messaging.client.id", message.publisher.to_string());
        spans.record(&trace, name, begun, vec![topic, client]);
    }
}

/// The traced publications of a log entry that is being proposed.
pub(crate) struct Proposed {
    traces: Vec<PublicationTrace>,
    since: Instant,
}

/// Ends the wait of these commands for their log entry. Each has the time of its arrival.
pub(crate) fn proposed<'a>(
    commands: impl Iterator<Item = (&'a log::Command, Instant)>,
) -> Option<Proposed> {
    let spans = SPANS.get()?;
    let mut traces = Vec::new();
    for (command, arrived) in commands {
        let message = match &command.body {
            Some(log::command::Body::Publish(publish)) => publish.message.as_ref(),
            Some(log::command::Body::Fixes(fixes)) => fixes.raw.as_ref(),
            _ => None,
        };
        let trace = message.and_then(|message| spans.trace(&TracedPublication::from(message)));
        if let Some(trace) = trace {
            spans.record(&trace, PROPOSE, arrived, Vec::new());
            traces.push(trace);
        }
    }
    Some(Proposed {
        traces,
        since: Instant::now(),
    })
}

impl Proposed {
    /// A majority of the nodes has flushed the entry.
    pub(crate) fn flushed(&self) {
        let Some(spans) = SPANS.get() else { return };
        for trace in &self.traces {
            spans.record(trace, FLUSH, self.since, Vec::new());
        }
    }
}

/// Ends the application of log entries with these effects. Remembers the traces of their events:
/// the positions and alerts that follow a message belong to its trace.
pub(crate) fn applied(begun: Instant, shard: &str, effects: &[Effect]) {
    let Some(spans) = SPANS.get() else { return };
    let mut current: Option<(PublicationTrace, i64)> = None;
    for effect in effects {
        let Effect::Event { offset, event, .. } = effect else {
            continue;
        };
        let received_ms = match &event.body {
            Some(log::event::Body::Message(message)) => {
                let trace = spans.trace(&TracedPublication::from(message));
                current = trace.map(|trace| (trace, message.received_ms));
                if let Some(trace) = &trace {
                    let event = ("meridian.event", event_id(shard, offset.0));
                    spans.record(trace, APPLY, begun, vec![event]);
                }
                message.received_ms
            }
            Some(log::event::Body::Position(position)) => position.received_ts_ms,
            Some(log::event::Body::Alert(alert)) => alert.received_ts_ms,
            _ => continue,
        };
        // An alert that a timer has raised follows no message.
        let trace = current.filter(|(_, of)| *of == received_ms);
        if let Some((trace, _)) = trace {
            spans.events.lock().add(shard, offset.0, trace);
        }
    }
}

/// Ends the delivery of a position or an alert to live subscribers.
pub(crate) fn delivered_event(begun: Instant, shard: &str, offset: u64) {
    if let Some(spans) = SPANS.get() {
        spans.record_event(begun, DELIVER, (shard, offset), Vec::new());
    }
}

/// Ends a write of these events to the destination of a sink.
pub fn written<'a>(begun: Instant, sink: &str, events: impl Iterator<Item = (&'a str, u64)>) {
    let Some(spans) = SPANS.get() else { return };
    for event in events {
        let sink = ("meridian.sink", sink.to_owned());
        spans.record_event(begun, SINK_WRITE, event, vec![sink]);
    }
}

impl Spans {
    fn trace(&self, publication: &TracedPublication<'_>) -> Option<PublicationTrace> {
        publication.trace(self.ratio)
    }

    fn record_event(
        &self,
        begun: Instant,
        name: &'static str,
        (shard, offset): (&str, u64),
        mut attributes: Vec<(&'static str, String)>,
    ) {
        let trace = self.events.lock().get(shard, offset);
        if let Some(trace) = trace {
            attributes.push(("meridian.event", event_id(shard, offset)));
            self.record(&trace, name, begun, attributes);
        }
    }

    /// Queues a span that ends now.
    fn record(
        &self,
        trace: &PublicationTrace,
        name: &'static str,
        begun: Instant,
        attributes: Vec<(&'static str, String)>,
    ) {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let end_ns = nanoseconds(since_epoch.unwrap_or_default());
        let own_id = || self.next_id.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let (id, parent, kind) = if name == RECEIVE {
            (trace.root, trace.parent, KIND_CONSUMER)
        } else {
            (own_id(), Some(trace.root), KIND_INTERNAL)
        };
        let span = Span {
            trace_id: trace.id.to_vec(),
            span_id: id.to_vec(),
            parent_span_id: parent.map_or_else(Vec::new, |parent| parent.to_vec()),
            name: name.to_owned(),
            kind,
            start_time_unix_nano: end_ns.saturating_sub(nanoseconds(begun.elapsed())),
            end_time_unix_nano: end_ns,
            attributes: attributes.into_iter().map(attribute).collect(),
        };
        if self.queue.try_send(span).is_err() {
            export::count_dropped(1);
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
