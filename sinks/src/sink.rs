//! The [`Sink`] trait, and the event logs that sinks read.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Instant;

use meridian_events::TopicSelector;
use meridian_proto::sink::v1::Message;
use meridian_proto::v1::{Alert, Correction, EnrichedPosition, Figures};

/// For each shard, the first offset that the destination does not have.
pub type Cursors = BTreeMap<String, u64>;

/// An event for the sinks.
#[derive(Debug, Clone, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "most of them are of the large kind"
)]
pub enum Event {
    /// A position that the movement filter passed.
    Position(EnrichedPosition),
    /// An alert.
    Alert(Alert),
}

/// An event with its position in the event log.
#[derive(Debug, Clone, PartialEq)]
pub struct EventRecord {
    /// The shard whose event log contains the event.
    pub shard: String,
    /// Offset in that log.
    pub offset: u64,
    /// Time at which the log accepted the event, epoch milliseconds.
    pub at_ms: i64,
    /// The event.
    pub event: Event,
}

/// The content of a [`Record`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
#[allow(
    clippy::large_enum_variant,
    reason = "most of them are of the large kind"
)]
pub enum Content {
    /// An event.
    Event(Event),
    /// A message that a client has published.
    Message(Message),
    /// Late positions have shown that an alert was wrong, or that one was missed.
    Correction(Correction),
    /// The sums of one period, for a device or for a fence.
    Figures(Figures),
}

/// Returns the alert that gives a correction its type and its fence: the right one, or else the
/// withdrawn one.
pub(crate) fn corrected_alert(correction: &Correction) -> Option<&Alert> {
    correction.alert.as_ref().or(correction.before.as_ref())
}

/// An event or a message, with its position in the event log. For sinks that take messages.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The shard whose event log contains the record.
    pub shard: String,
    /// Offset in that log.
    pub offset: u64,
    /// Time at which the log accepted the record, epoch milliseconds.
    pub at_ms: i64,
    /// The event or the message.
    pub content: Content,
}

impl Record {
    /// Returns the position or the alert; `None` for other content.
    #[must_use]
    pub fn into_event(self) -> Option<EventRecord> {
        let Record {
            shard,
            offset,
            at_ms,
            content,
        } = self;
        match content {
            Content::Event(event) => Some(EventRecord {
                shard,
                offset,
                at_ms,
                event,
            }),
            Content::Message(_) | Content::Correction(_) | Content::Figures(_) => None,
        }
    }
}

impl From<EventRecord> for Record {
    fn from(record: EventRecord) -> Self {
        Record {
            shard: record.shard,
            offset: record.offset,
            at_ms: record.at_ms,
            content: Content::Event(record.event),
        }
    }
}

/// Reasons why a write failed.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    /// The destination cannot accept the batch now. The pipeline sends the same batch again, and
    /// after some failures single events.
    #[error("{0}")]
    Retry(String),
    /// The problem needs an operator: the configuration or the destination is wrong. The pipeline
    /// tries again with single events, so that the others do not arrive again and again.
    #[error("{0}")]
    Blocked(String),
}

/// The part of a batch that the destination has processed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Confirmed {
    /// Number of events that the destination rejects permanently. They were stored with the reason.
    pub dead_letters: u64,
    /// Number of events at the end of the batch that were not sent. They are sent again at once. A
    /// destination uses this if it accepts a batch in parts, and each part may take as long as a
    /// whole write.
    pub unsent: usize,
}

/// Returns the cursors before `unsent`, which is the end of a batch; `cursors` are those after the
/// batch.
pub(crate) fn cursors_before(unsent: &[Record], mut cursors: Cursors) -> Cursors {
    for record in unsent.iter().rev() {
        cursors.insert(record.shard.clone(), record.offset);
    }
    cursors
}

/// Returns those of `cursors` that differ from the `stored` ones.
pub(crate) fn moved_cursors(stored: &Cursors, cursors: &Cursors) -> Cursors {
    let mut moved = cursors.clone();
    moved.retain(|shard, next| stored.get(shard) != Some(next));
    moved
}

/// Takes the open connection out of a sink for one write, which puts it back after its success. A
/// write that fails or is cancelled therefore closes the connection, with its half-sent batch or
/// open transaction, and the next [`Sink::open`] reads from the destination how far it got.
pub(crate) fn take_open<T>(open: &mut Option<T>) -> Result<T, SinkError> {
    let closed = || SinkError::Retry("the connection is closed".into());
    open.take().ok_or_else(closed)
}

/// Whether several nodes with the same shards write to one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DestinationScope {
    /// Each node has its own destination, which gets all events of that node's replica.
    Own,
    /// All nodes share one destination. Each node writes only the shards that it leads, so that
    /// every event has one writer.
    Shared,
}

/// The earlier name of [`DestinationScope`].
#[deprecated(note = "renamed to `DestinationScope`")]
pub type FarSide = DestinationScope;

/// A destination of events.
///
/// `open` is called before the first write and after each failure. It returns the events that the
/// destination already has, as cursors. A sink that stores its cursor together with the data can
/// therefore deliver each event exactly once.
///
/// The pipeline may drop both futures at any point if they take too long. The next `open` must then
/// find out whether the interrupted operation took effect, or undo it.
pub trait Sink: Send + 'static {
    /// The value of `type` in the configuration.
    const KIND: &'static str;
    /// Whether each node has its own destination, or all nodes share one, which is the default.
    #[allow(deprecated, reason = "sinks with the earlier name keep working")]
    const DESTINATION_SCOPE: DestinationScope = Self::FAR_SIDE;
    /// The earlier name of [`Sink::DESTINATION_SCOPE`].
    #[deprecated(note = "renamed to `DESTINATION_SCOPE`")]
    const FAR_SIDE: DestinationScope = DestinationScope::Shared;
    /// Whether users read the destination as the truth. The sink then gets the corrections of its
    /// alerts, and figures, although [`Filter::events`](crate::Filter::events) does not name them.
    const KEEPS_TABLES_RIGHT: bool = false;

    /// Connects to the destination or opens it, and reads the cursors stored there. `shards` are
    /// the shards that will be written.
    fn open(
        &mut self,
        shards: &[String],
    ) -> impl Future<Output = Result<Cursors, SinkError>> + Send;

    /// Writes a batch together with `cursors`. `Ok` means that the destination has confirmed both,
    /// except for the records reported as unsent. An empty batch moves the cursors past records
    /// that this sink does not need. Between the events, there may be messages that
    /// [`Filter::topics`](crate::Filter::topics) selects, and corrections and figures if
    /// [`Filter::events`](crate::Filter::events) names them.
    ///
    /// The pipeline calls only this function. The default is for a sink that implements
    /// [`Sink::write`] instead, and stops at the first message, correction or figures.
    fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> impl Future<Output = Result<Confirmed, SinkError>> + Send {
        let events: Option<Vec<_>> = batch.iter().cloned().map(Record::into_event).collect();
        let is_message = |record: &Record| matches!(record.content, Content::Message(_));
        async move {
            let Some(events) = events else {
                let message = if batch.iter().any(is_message) {
                    "sinks of this type take no messages: remove topics from the configuration of \
                     the sink"
                } else {
                    "sinks of this type take no corrections and no figures: remove them from \
                     events in the configuration of the sink"
                };
                return Err(SinkError::Blocked(message.into()));
            };
            self.write(&events, cursors).await
        }
    }

    /// Writes a batch of positions and alerts, as [`Sink::write_records`] does.
    ///
    /// A sink implements one of the two functions. With neither, each future would contain the
    /// other, and the compiler reports the cycle; so do not box them here.
    fn write(
        &mut self,
        batch: &[EventRecord],
        cursors: &Cursors,
    ) -> impl Future<Output = Result<Confirmed, SinkError>> + Send {
        let records: Vec<Record> = batch.iter().cloned().map(Record::from).collect();
        async move { self.write_records(&records, cursors).await }
    }

    /// Runs while no event waits, and is dropped when one does. For work that does not begin with
    /// an event, such as the upload of an old file. Returns only if the destination fails. The
    /// pipeline then opens the sink again.
    fn idle(&mut self) -> impl Future<Output = SinkError> + Send {
        std::future::pending()
    }

    /// Called when an operator has resumed the sink. A sink that had stopped because the
    /// destination refused too many events may then store further ones as dead letters.
    fn resumed(&mut self) {}

    /// Returns the number of dead letters that were stored since the last call although their write
    /// failed, so that no [`Confirmed`] has them. Called after each [`Sink::open`].
    fn take_late_dead_letters(&mut self) -> u64 {
        0
    }

    /// Returns what an operator should know about the destination although the sink works, such as
    /// a file that another program has removed. The status of the sink shows it.
    fn notice(&self) -> Option<String> {
        None
    }

    /// Checks the destination for an operator, and returns the result as text. Writes no event,
    /// moves no cursor, does not disturb a running instance of the same sink, and needs no `open`.
    fn test(&self) -> impl Future<Output = Result<String, SinkError>> + Send;
}

/// Reasons why events could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The storage returned an error.
    #[error("could not read the event log of {shard}: {source}")]
    Storage {
        /// The shard.
        shard: String,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The next events must not leave yet.
    #[error(
        "the next events of {shard} wait for the site that stands by, which does not answer: repair the network to its \
         nodes or start them; only if they are lost permanently, remove them with `meridian cluster evict`"
    )]
    Held {
        /// The shard.
        shard: String,
    },
}

/// Wakes a reader of the event logs. To lose no wake-up, call `mark_seen`, then read, and only then
/// wait.
pub trait Growth: Send + 'static {
    /// Marks the current content of the logs as seen.
    fn mark_seen(&mut self);

    /// Returns when a log has grown since the last mark.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

/// The event logs, as the broker provides them to its sinks.
pub trait EventSource: Send + Sync + 'static {
    /// See [`EventSource::growth`].
    type Growth: Growth;

    /// The shards whose events this node writes, in a fixed order. When the list changes, the
    /// pipeline opens its sink again.
    fn shards(&self) -> Vec<String>;

    /// Returns the first offset in the log, and the offset of the next event.
    fn bounds(&self, shard: &str) -> (u64, u64);

    /// The first offset of `shard` that this node has to write. Earlier events were the work of
    /// other nodes, so they do not count as missed if the log no longer has them.
    fn owed_from(&self, shard: &str) -> u64 {
        let _all_events = shard;
        0
    }

    /// Another shard with events that `sink` must write before it begins `shard`, because topics
    /// have moved from there. `cursors` has all shards that this node writes.
    fn awaited_shard(&self, sink: &str, shard: &str, cursors: &Cursors) -> Option<String> {
        let _without_moves = (sink, shard, cursors);
        None
    }

    /// Reads events from offset `from` on, out of at most `max` records. Returns them with the
    /// offset to continue from. Skips records that are not events for sinks.
    ///
    /// # Errors
    /// [`ReadError`].
    fn read(
        &self,
        shard: &str,
        from: u64,
        max: usize,
    ) -> Result<(Vec<EventRecord>, u64), ReadError>;

    /// Reads like [`EventSource::read`], and also returns the messages that one of `topics`
    /// selects. A source without messages need not implement this. A source with messages may
    /// return fewer records than `max`, so that large ones do not use much memory.
    ///
    /// # Errors
    /// [`ReadError`].
    fn read_records(
        &self,
        shard: &str,
        from: u64,
        max: usize,
        topics: &[TopicSelector],
    ) -> Result<(Vec<Record>, u64), ReadError> {
        let _without_messages = topics;
        let (events, next) = self.read(shard, from, max)?;
        Ok((events.into_iter().map(Record::from).collect(), next))
    }

    /// The log's clock: the time that an event would get now, epoch milliseconds. It may lag behind
    /// the wall clock.
    fn now_ms(&self, shard: &str) -> i64;

    /// Time at which the log accepted the first event at or after `offset`, epoch milliseconds;
    /// `None` if there is no such event yet.
    fn taken_at_ms(&self, shard: &str, offset: u64) -> Option<i64>;

    /// Returns a handle that reports when any log grows.
    fn growth(&self) -> Self::Growth;

    /// Called when the destination of `sink` has confirmed `records`. The write began at `begun`.
    /// For observation only.
    fn written(&self, sink: &str, records: &[Record], begun: Instant) {
        let _unobserved = (sink, records, begun);
    }
}
