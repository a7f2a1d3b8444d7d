//! Reads the event log of a shard: in the replica of this node, or in that of another one.
//!
//! `streams, queries ─► **event reads** ─► tail, replica, questions`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};
use prost::Message as _;

use super::feed::{EventFeed, from_numbered};
use super::questions::{Question, Respondent, Unanswered};
use super::selection::EventSelection;
use super::single_events::EventsAtQuestion;
use super::{Shard, Shards};
use crate::router::ShardIndex;

/// Maximum wait of a replica for the events that the asking node knows of.
const EVENTS_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of events of one answer, and the size at which it is closed.
const ANSWER_EVENTS_MAX: u32 = 4096;
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Maximum wait for the leader before a watch begins: longer than an election takes.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for events that are in the log: longer than the change to another source takes.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// While this lives, the tail of a shard gets the selected events, also without a replica.
pub struct EventWatch {
    shard: ShardIndex,
    feed: Arc<EventFeed>,
    selection: EventSelection,
    start: Offset,
}

impl EventWatch {
    /// The offset of the first event since the watch began.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// Like [`Shards::read_events`], but events that are not selected may be empty records.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn read(
        &self,
        shards: &Shards,
        from: Offset,
        max: usize,
    ) -> Result<Vec<(Offset, Arc<log::Event>)>, Unanswered> {
        let shard = shards.get(self.shard);
        match shard.tail.read(from, max).filter(|_| from >= self.start) {
            Some(events) => Ok(events),
            None => shards.read_events(shard, from, max).await,
        }
    }
}

impl Drop for EventWatch {
    fn drop(&mut self) {
        self.feed.end_watch(self.selection);
    }
}

impl Shard {
    /// Watches events from the head of the tail on, which may lag.
    pub(crate) fn watch_from_head(&self, selection: EventSelection) -> EventWatch {
        EventWatch {
            shard: self.index,
            feed: Arc::clone(&self.feed),
            selection,
            start: self.begin_watch(selection),
        }
    }

    /// Waits until this node has delivered the events below `end`. Returns whether it has.
    async fn has_delivered(&self, end: Offset, timeout: Duration) -> bool {
        let mut head = self.tail.watch();
        let reached = async move { head.wait_for(|head| *head >= end).await.is_ok() };
        self.tail.head() >= end || runtime::timeout(timeout, reached).await == Ok(true)
    }

    /// Waits until this replica has the events below `known_end` of the asking node.
    #[runtime::boxed_future]
    pub(crate) async fn reach_known_end(&self, known_end: u64) -> Result<(), String> {
        let has_all = self.has_delivered(Offset(known_end), EVENTS_TIMEOUT).await;
        (has_all.then_some(())).ok_or_else(|| "its replica lags".to_owned())
    }

    /// [`Shard::events`], if this node uses a replica. An error is in words.
    pub(crate) fn replica_events(
        &self,
        from: Offset,
        max: usize,
    ) -> Result<Vec<(Offset, Arc<log::Event>)>, String> {
        let events = self.with_replica(|| self.events(from, max));
        let events = events.ok_or("it has no replica of the shard")?;
        events.map_err(|error| format!("its event log cannot be read: {error}"))
    }
}

impl Shards {
    /// Answers the questions of this module from now on.
    pub(crate) fn serve_event_reads(&self) {
        self.questions.register(LogEndsQuestion);
        self.questions.register(LogEventsQuestion);
        self.questions.register(EventsAtQuestion);
    }

    /// The offset of the oldest event in the log, and that of the next event.
    ///
    /// # Errors
    /// [`Unanswered`].
    #[runtime::boxed_future]
    pub async fn event_range(&self, shard: &Shard) -> Result<(Offset, Offset), Unanswered> {
        self.ask_for_ends(shard, Respondent::Replica).await
    }

    async fn ask_for_ends(
        &self,
        shard: &Shard,
        respondent: Respondent,
    ) -> Result<(Offset, Offset), Unanswered> {
        let asked = self.ask(shard, &LogEndsQuestion, v1::LogEndsQuery {}, respondent);
        let ends = asked.await?;
        shard.note_end(Offset(ends.next));
        Ok((Offset(ends.first), Offset(ends.next)))
    }

    /// Returns up to `max` events from offset `from`, or from the beginning of the log if that is
    /// later. Returns none only at the end of the log.
    ///
    /// # Errors
    /// [`Unanswered`].
    #[runtime::boxed_future]
    pub async fn read_events(
        &self,
        shard: &Shard,
        from: Offset,
        max: usize,
    ) -> Result<Vec<(Offset, Arc<log::Event>)>, Unanswered> {
        if let Some(events) = shard.with_replica(|| shard.events(from, max)) {
            return events.map_err(|error| Unanswered {
                shard: shard.name.clone(),
                reason: error.to_string(),
            });
        }
        let query = v1::LogEventsQuery {
            from: from.0,
            events_max: u32::try_from(max).unwrap_or(u32::MAX),
            known_end: shard.known_end().0,
        };
        let asked = self.ask(shard, &LogEventsQuestion, query, Respondent::Replica);
        Ok(from_numbered(asked.await?.events))
    }

    /// The first of `offsets` whose event was logged at `at_ms` or later. The time of a log never
    /// runs back.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn first_logged_since(
        &self,
        shard: &Shard,
        offsets: Range<Offset>,
        at_ms: i64,
    ) -> Result<Offset, Unanswered> {
        let (mut low, mut high) = (offsets.start.0, offsets.end.0);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.read_events(shard, Offset(middle), 1).await?.first() {
                Some((_, event)) if event.at_ms < at_ms => low = middle + 1,
                // Without an event, it was purged meanwhile, or is not in the log yet.
                Some(_) | None => high = middle,
            }
        }
        Ok(Offset(low))
    }

    /// Watches the events of `shard` from now on.
    ///
    /// # Errors
    /// [`Unanswered`]: this node has not heard of the shard since its start.
    pub async fn watch_events(
        &self,
        shard: &Shard,
        selection: EventSelection,
    ) -> Result<EventWatch, Unanswered> {
        self.catch_up_events(shard, WATCH_TIMEOUT).await;
        let watch = (shard.has_event_cursor()).then(|| shard.watch_from_head(selection));
        watch.ok_or_else(|| Unanswered {
            shard: shard.name.clone(),
            reason: "no leader is known".to_owned(),
        })
    }

    /// On a node without a replica, waits until the events of all acknowledged commands are
    /// delivered. If no leader answers within `timeout`, the events of any replica must do.
    #[runtime::boxed_future]
    pub async fn catch_up_events(&self, shard: &Shard, timeout: Duration) {
        if shard.has_replica() {
            return;
        }
        let asked = runtime::timeout(timeout, self.ask_for_ends(shard, Respondent::Leader));
        let end = match (asked.await, shard.remote.source()) {
            (Ok(Ok((_, end))), _) => Some(end),
            (_, Some(source)) => {
                let query = v1::LogEndsQuery {};
                let asked = shard.ask_node::<LogEndsQuestion>(source, &query, Respondent::Replica);
                asked.await.ok().map(|ends| Offset(ends.next))
            }
            (_, None) => None,
        };
        if let Some(end) = end {
            shard.expect_events(end);
            shard.has_delivered(end, DELIVERY_TIMEOUT).await;
        }
    }
}

struct LogEndsQuestion;

impl Question for LogEndsQuestion {
    const NAME: &'static str = "log_ends";
    type Query = v1::LogEndsQuery;
    type Answer = v1::LogEndsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        _: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        Ok(v1::LogEndsAnswer {
            first: state.first_offset().0,
            next: state.next_offset().0,
        })
    }
}

struct LogEventsQuestion;

impl Question for LogEventsQuestion {
    const NAME: &'static str = "log_events";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
    type Query = v1::LogEventsQuery;
    type Answer = v1::LogEventsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        shard.reach_known_end(query.known_end).await?;
        let max = query.events_max.min(ANSWER_EVENTS_MAX) as usize;
        let (mut events, mut bytes) = (Vec::new(), 0);
        for (offset, event) in shard.replica_events(Offset(query.from), max)? {
            if bytes >= ANSWER_BYTES_MAX {
                break;
            }
            bytes += event.encoded_len();
            events.push(v1::NumberedEvent {
                offset: offset.0,
                event: Some(Arc::unwrap_or_clone(event)),
            });
        }
        Ok(v1::LogEventsAnswer { events })
    }
}
