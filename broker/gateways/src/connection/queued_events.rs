//! Finds the events that the references in the client's queue name.
//!
//! `event logs ─► **queued events** ─► queue`. The events for a client that keeps up are in memory.
//! A task reads the others from the disk or from another node, and the client is served meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::broker::Broker;
use meridian_core::shards::Shards;
use meridian_shard::{EventRef, Offset, log};
use tokio::sync::oneshot;

use super::link::AcceptedClient;

/// References of one read, and the size of their events.
const READ_MAX: usize = 1024;
const READ_BYTES_MAX: u64 = 512 << 10;
/// Events are read again after this time, because their device may have been erased.
const READ_LIFETIME: Duration = Duration::from_secs(2);
/// Limit of the wait for the present queue, before a deleted event counts as lost.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a read that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Events by their shards, in the order of their offsets. A deleted event is `None`. A shard that
/// is down and has not answered has no events.
type EventsByShard = BTreeMap<String, Vec<(Offset, Option<Arc<log::Event>>)>>;

/// The result of [`QueuedEvents::find`].
pub(super) enum EventLookup {
    Found(Arc<log::Event>),
    Deleted,
    Unread,
    /// The shard is down, and no replica has delivered the event.
    Unreachable,
}

/// The last read of a connection. Most of the time it has none.
#[derive(Default)]
pub(super) struct QueuedEvents(Option<Box<EventsRead>>);

enum EventsRead {
    Running(oneshot::Receiver<(EventsByShard, Instant)>),
    Done(EventsByShard, Instant),
}

impl QueuedEvents {
    /// Takes the result of a read. Returns false while one is running.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        if let Some(EventsRead::Running(result)) = self.0.as_deref_mut() {
            self.0 = match result.try_recv() {
                Ok((events, at)) => Some(Box::new(EventsRead::Done(events, at))),
                Err(oneshot::error::TryRecvError::Empty) => return false,
                Err(oneshot::error::TryRecvError::Closed) => None,
            };
        }
        self.0
            .take_if(|read| matches!(**read, EventsRead::Done(_, at) if at + READ_LIFETIME < now));
        true
    }

    pub(super) fn find(&self, shards: &Shards, wanted: &EventRef) -> EventLookup {
        let source = &wanted.kind.source;
        let recent = || match shards.named(source) {
            Some(shard) => shard.recent_event(wanted.offset).map(Some),
            None => shards.map().has_removed(source).then_some(None),
        };
        match self.read_before(wanted).or_else(recent) {
            Some(Some(event)) if wanted.means(&event) => EventLookup::Found(event),
            Some(_) => EventLookup::Deleted,
            None if self.has_failed(source) => EventLookup::Unreachable,
            None => EventLookup::Unread,
        }
    }

    fn has_failed(&self, source: &str) -> bool {
        matches!(self.0.as_deref(), Some(EventsRead::Done(by_shard, _))
            if by_shard.get(source).is_some_and(Vec::is_empty))
    }

    fn read_before(&self, wanted: &EventRef) -> Option<Option<Arc<log::Event>>> {
        let EventsRead::Done(by_shard, _) = self.0.as_deref()? else {
            return None;
        };
        let events = by_shard.get(&wanted.kind.source)?;
        let at = events.binary_search_by_key(&wanted.offset, |(offset, _)| *offset);
        Some(events[at.ok()?].1.clone())
    }

    /// Begins to read the events of the references from sequence number `first` on. The connection
    /// is woken afterwards, as if its queue had grown.
    pub(super) fn read(&mut self, broker: &Broker, link: &AcceptedClient, first: u64) {
        let mut wanted: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        let state = broker.shards.get(link.home).home_state();
        let session = state.iter().filter_map(|it| it.session(&link.client_id));
        for (_, event) in session.flat_map(|it| it.refs.iter_from(first).take(READ_MAX)) {
            match wanted.get_mut(&event.kind.source) {
                Some(offsets) if offsets.last() < Some(&event.offset.0) => {
                    offsets.push(event.offset.0)
                }
                // An older event waits for a later read, or it might crowd the first one out.
                Some(_) => {}
                None => drop(wanted.insert(event.kind.source.clone(), vec![event.offset.0])),
            }
        }
        drop(state);
        let (done, result) = oneshot::channel();
        self.0 = Some(Box::new(EventsRead::Running(result)));
        let (shards, session) = (Arc::clone(&broker.shards), Arc::clone(&link.handle));
        let home = link.home;
        let _detached = runtime::spawn(async move {
            let events = read_all(&shards, wanted).await;
            // The log deletes an event after its reference has become a copy. This node may not
            // have applied that step yet.
            if events.values().flatten().any(|(_, event)| event.is_none()) {
                (shards.catch_up_sessions(shards.get(home), CATCH_UP_TIMEOUT)).await;
            }
            if done.send((events, runtime::now())).is_ok() {
                session.queue_grew();
            }
        });
    }
}

async fn read_all(shards: &Shards, wanted: BTreeMap<String, Vec<u64>>) -> EventsByShard {
    let all: usize = wanted.values().map(Vec::len).sum();
    let reads = wanted.into_iter().map(|(source, offsets)| async move {
        let bytes_max = READ_BYTES_MAX * offsets.len() as u64 / all as u64;
        if let Some(shard) = shards.named(&source) {
            match shards.events_at(shard, offsets, bytes_max).await {
                Ok(events) => return Some((source, events)),
                Err(error) => tracing::debug!(%error, "The events of a queue are late"),
            }
        }
        runtime::sleep(RETRY_DELAY).await;
        let is_down = shards.named(&source).is_some_and(|shard| shard.is_down());
        is_down.then(|| (source, Vec::new()))
    });
    join_all(reads).await.into_iter().flatten().collect()
}
